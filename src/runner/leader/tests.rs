//! The chores on a real server, by leaders whose lease is written by hand: two of them can believe that they lead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use base32::Alphabet;
use crossbeam_channel::Receiver;
use redis::Value;
use sha1::{Digest, Sha1};

use super::capacity::{self, CollectedTimings, PublishedCapacity};
use super::delayed::{DelayedScheduler, MAX_POSTPONEMENTS, plan};
use super::move_retries;
use super::periodic::{self, PeriodicScheduler};
use super::pruner::Pruner;
use super::term::{CapacityPolicy, Chores, LeaderTerm};
use crate::clock::Instant;
use crate::election::{Elector, Leadership, MemoryStore, RedisStore};
use crate::runner::backoff::LOOK_FOR_RETRIES_EVERY;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{Load, Retention, Task, TaskMessage, by_name, millis};
use crate::runner::settings::{Queue, Settings};
use crate::runner::shared::callbacks::{CallbackEvent, CallbackQueue, Closures};
use crate::runner::shared::context::Context;
use crate::runner::shared::timings::{RunTimes, TimingReporter};
use crate::runner::shared::wakeups::Wakeups;
use crate::runner::store::{
    ADD_TASKS, BoundedConnection, COLLECT_TIMINGS, ChoreError, DECLARE_SCHEDULES, DELETE_TIMINGS,
    FencedStore, MAX_ENTRIES, MoveReport, MoveResult, QueueStore,
};
use crate::runner::task_runner::TaskRunner;
use crate::runner::threads::StopSignal;
use crate::runner::worker::keeper;
use crate::server::{Reply, Server};

const CAP: Duration = Duration::from_secs(20);

/// One leader of the group `group`, as it sees itself.
struct Leader {
    chores: Chores,
    elector: Elector,
    leadership: Leadership,
    connection: BoundedConnection,
    events: Receiver<CallbackEvent>,
    times: RunTimes,
    scheduler: DelayedScheduler,
}

/// The result of a chore. `None` if the leader has lost its lease.
fn answered<T>(result: Result<T, ChoreError>) -> Result<Option<T>, Error> {
    match result {
        Ok(done) => Ok(Some(done)),
        Err(ChoreError::NotLeader) => Ok(None),
        Err(ChoreError::Failed(error)) => Err(error),
    }
}

fn open(url: &str) -> Arc<QueueStore> {
    let redis = RedisStore::open(url).expect("a good URL");
    Arc::new(QueueStore::new(redis, "group", &Queue::new("tests", "queue")).expect("good names"))
}

impl Leader {
    fn new(server: &Server) -> Self {
        Self::with_policy(server, None)
    }

    fn with_policy(server: &Server, policy: Option<Box<CapacityPolicy>>) -> Self {
        // Its lease is in a store of its own, so that it leads whatever is on the server.
        let elector = Elector::builder(MemoryStore::new(), "group").start().expect("it starts");
        let leadership = elector.wait_for_leadership(CAP).expect("it leads");
        let store = open(&server.url());
        let ending = Arc::<StopSignal>::default();
        let connection = store.connection(&ending, CAP);
        let queue = Queue::new("tests", "queue");
        let key = |key: &String| match key.as_str() {
            "panic" => panic!("no key"),
            key => key.to_owned(),
        };
        let tasks = [
            Task::<()>::new("plain").reservation_timeout(Duration::from_nanos(7)).into(),
            Task::new("unique").unique_by(Duration::from_secs(60), key).into(),
        ];
        let (callbacks, events) = CallbackQueue::new();
        let (closures, calls) = Closures::new(callbacks.clone(), Arc::clone(&ending));
        // It ends with the chores.
        thread::spawn(move || Closures::run(&calls, &StopSignal::default()));
        let chores = Chores {
            store,
            settings: Arc::new(Settings { queue, ..Settings::default() }),
            tasks: Arc::new(by_name(tasks).expect("good tasks")),
            callbacks,
            ending,
            wakeups: Wakeups::default(),
            policy: policy.map(Arc::from),
            closures,
            identity: Arc::default(),
        };
        let (times, scheduler) = Default::default();
        Self { chores, elector, leadership, connection, events, times, scheduler }
    }

    /// Writes on the server that the lease is this one's.
    fn holds(self, server: &Server) -> Self {
        let (group, id) = self.elector.identity();
        let token = self.leadership.token().to_string();
        server.command(&["SET", group.lease(), id.as_str()]);
        server.command(&["HSET", group.term(), "token", &token]);
        self
    }

    fn with<T>(&mut self, chore: impl FnOnce(&LeaderTerm<'_>, &mut BoundedConnection) -> T) -> T {
        self.with_term(false, chore)
    }

    /// The same, in a cluster or not.
    fn with_term<T>(
        &mut self,
        is_cluster: bool,
        chore: impl FnOnce(&LeaderTerm<'_>, &mut BoundedConnection) -> T,
    ) -> T {
        let (group, id) = self.elector.identity();
        self.chores.store = Arc::new(self.chores.store.with_cluster_rules(is_cluster));
        let fenced = FencedStore::new(&self.chores.store, &self.leadership, group, id);
        let term = LeaderTerm { chores: &self.chores, fenced };
        chore(&term, &mut self.connection)
    }

    /// Is from now on this user, with these rights.
    fn is_user_with(&mut self, server: &Server, rights: &[&str]) {
        server.command(&[&["ACL", "SETUSER", "few", "reset", "on", ">few"], rights].concat());
        let url = server.url().replace("redis://", "redis://few:few@");
        self.chores.store = open(&url);
        self.connection = self.chores.store.connection(&self.chores.ending, CAP);
    }

    /// Moves what is due.
    fn run(&mut self) -> Result<Option<Instant>, Error> {
        self.run_in(false)
    }

    /// The same, in a cluster or not.
    fn run_in(&mut self, is_cluster: bool) -> Result<Option<Instant>, Error> {
        let (times, mut scheduler) = (std::mem::take(&mut self.times), std::mem::take(&mut self.scheduler));
        let next = self.with_term(is_cluster, |term, connection| scheduler.run(term, connection, &times));
        (self.times, self.scheduler) = (times, scheduler);
        answered(next)
    }

    /// Moves what is due, all of which can be read or none, and calls `between` between the read and the move.
    fn move_due(&mut self, is_cluster: bool, between: impl FnOnce()) -> Option<Vec<MoveResult>> {
        let report = self.with_term(is_cluster, |term, connection| {
            let due = term.chores.store.read_due(connection, 0, 1 << 20).expect("an answer").entries;
            let moves: Vec<_> = due.into_iter().filter_map(|due| plan(term.chores, due)).collect();
            between();
            term.fenced.move_entries(connection, &moves)
        });
        answered(report).expect("an answer").map(|report| report.results)
    }

    /// Measures, and returns what was found; none if it does not lead.
    fn measure(&mut self, collected: &mut CollectedTimings) -> Option<BTreeMap<String, (u64, u64)>> {
        let measured = self.with(|term, connection| capacity::measure(term, connection, collected));
        answered(measured).expect("the server answers")?;
        let found = self.events.try_iter().find_map(|event| match event {
            CallbackEvent::Measured(found) => Some(found),
            _ => None,
        });
        let timings = found.expect("it is reported").timings.into_iter();
        Some(timings.map(|(task, timing)| (task, (timing.sum_ms, timing.count))).collect())
    }

    fn errors(&self, kind: ErrorKind) -> Vec<String> {
        let errors = self.events.try_iter().filter_map(|event| match event {
            CallbackEvent::Error(error) if error.kind() == kind => Some(error.to_string()),
            _ => None,
        });
        errors.collect()
    }
}

const DELAYED: &str = "taskrunner:group:delayed_tasks";
const METRICS: &str = "taskrunner:group:metrics";
const CAPACITY: &str = "taskrunner:group:capacity";
const STREAM: &str = "tests:queue";
const DEAD: &str = "tests:queue:dead";
const RETRIES: &str = "tests:queue:retries:group";

fn add(server: &Server, score: &str, member: &str) {
    assert_eq!(server.command(&["ZADD", DELAYED, score, member]).int(), 1);
}

/// Adds a failed task that is due at this time in Unix ms.
fn add_failed(server: &Server, due: &str, payload: &str) {
    let script = "return redis.call('ZADD', KEYS[1], ARGV[1], \
                  cmsgpack.pack('1-0', {'payload', ARGV[2], 'retry', '1-0 1 group'}))";
    let message = format!(r#"{{"task_name":"plain","payload":{payload}}}"#);
    assert_eq!(server.command(&["EVAL", script, "1", RETRIES, due, &message]).int(), 1);
}

fn member(number: usize, task: &str, payload: &str) -> String {
    format!(r#"{{"id":"{number}","task":"{task}","time":1,"payload":{payload}}}"#)
}

/// The value of a delayed task's lock.
fn of_entry(member: &str) -> String {
    base32::encode(Alphabet::Rfc4648 { padding: false }, &Sha1::digest(member))
}

/// The fields of a stream's entries.
fn entries(server: &Server, stream: &str) -> Vec<Vec<String>> {
    let entries = server.command(&["XRANGE", stream, "-", "+"]);
    let fields = |entry: &Reply| entry.list()[1].list().iter().map(|field| field.text().to_owned()).collect();
    entries.list().iter().map(fields).collect()
}

fn payloads(server: &Server) -> Vec<String> {
    entries(server, STREAM)
        .into_iter()
        .map(|fields| {
            let message = TaskMessage::parse(fields[1].as_bytes()).expect("a message");
            message.payload.get().to_owned()
        })
        .collect()
}

/// All that is on the server, but for the lease's keys.
fn all(server: &Server) -> Vec<String> {
    let script = "local all = {} for _, key in ipairs(redis.call('KEYS', '*')) do \
        if not string.find(key, 'leader') then all[#all + 1] = key .. redis.sha1hex(redis.call('DUMP', key)) end end \
        table.sort(all) return all";
    let reply = server.command(&["EVAL", script, "0"]);
    reply.list().iter().map(|key| key.text().to_owned()).collect()
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn what_a_leader_without_the_lease_or_with_an_old_token_sends_changes_nothing() {
    let server = Server::start();
    let mut leader = Leader::with_policy(&server, Some(Box::new(|_| 3))).holds(&server);
    let (group, id) = leader.elector.identity();
    let (lease, term, id) = (group.lease().to_owned(), group.term().to_owned(), id.as_str().to_owned());
    let token = leader.leadership.token();
    add(&server, "1", &member(1, "plain", "1"));
    add(&server, "1", &member(2, "unique", "\"a\""));
    add(&server, "1", "poison");
    add_failed(&server, "1", "3");
    server.command(&["HSET", METRICS, "plain_sum", "5", "plain_count", "1"]);
    server.command(&["XGROUP", "CREATE", STREAM, "group", "0-0", "MKSTREAM"]);
    server.command(&["XGROUP", "CREATECONSUMER", STREAM, "group", "gone"]);
    let before = all(&server);
    let newer = (token + 1).to_string();
    let losses: [&[&str]; 4] =
        [&["DEL", &lease], &["SET", &lease, "another"], &["HSET", &term, "token", &newer], &["DEL", &term]];
    for loss in losses {
        server.command(&["SET", &lease, &id]);
        server.command(&["HSET", &term, "token", &token.to_string()]);
        server.command(loss);
        assert_eq!(leader.run().expect("an answer"), None, "{loss:?}");
        assert_eq!(leader.measure(&mut CollectedTimings::default()), None, "{loss:?}");
        let outcomes = leader.with(|term, connection| {
            let mut published = PublishedCapacity::default();
            let decided = capacity::decide(term, connection, Duration::ZERO, &mut published);
            let deleted = term.fenced.delete_idle_consumers(connection, Duration::ZERO);
            let moved = move_retries(term, connection);
            let dropped = term.fenced.eval(DELETE_TIMINGS, &[METRICS, METRICS]);
            let dropped = term.fenced.send(connection, METRICS, &dropped, || "drop".to_owned());
            [decided, deleted.map(drop), moved.map(drop), dropped.map(drop)]
                .map(|outcome| answered(outcome).expect("an answer"))
        });
        assert_eq!(outcomes, [None; 4], "{loss:?}");
        assert_eq!(all(&server), before, "{loss:?}");
    }
    // With the lease each of them does something.
    server.command(&["SET", &lease, &id]);
    server.command(&["HSET", &term, "token", &token.to_string()]);
    assert!(leader.run().expect("an answer").is_some());
    assert_eq!(leader.measure(&mut CollectedTimings::default()).expect("it leads")["plain"], (5, 1));
    assert_eq!(entries(&server, STREAM).len(), 2);
    leader.with(move_retries).expect("it leads");
    assert_eq!(payloads(&server).last().map(String::as_str), Some("3"));
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn in_a_cluster_the_highest_token_that_wrote_beside_the_data_bars_older_ones() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let token = leader.leadership.token();
    let mark = format!("{{{STREAM}}}:token");
    let mut add = |number: u32| {
        leader.with_term(true, |term, connection| {
            let mut add = term.fenced.eval(ADD_TASKS, &[STREAM]);
            add.arg(number).arg("");
            answered(term.fenced.send(connection, STREAM, &add, || "add".to_owned())).expect("an answer")
        })
    };
    assert!(matches!(add(1), Some(Value::Array(ids)) if ids.len() == 1));
    assert_eq!(server.command(&["GET", &mark]).text(), token.to_string());
    assert!(add(2).is_some());
    // Compared as numbers: as text the longer one would be less.
    server.command(&["SET", &mark, &format!("{}", token * 10)]);
    assert_eq!(add(3), None);
    server.command(&["SET", &mark, "99"]);
    assert!(add(4).is_some());
    assert_eq!(entries(&server, STREAM).len(), 3);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn in_a_cluster_a_token_that_no_later_leader_has_written_is_told() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    server.command(&["SET", &format!("{{{STREAM}}}:token"), "9007199254740990"]);
    // It is known once the lease is renewed.
    let error = leader.with_term(true, |term, connection| {
        let from = Instant::now();
        while from.elapsed() < CAP {
            let add = term.fenced.eval(ADD_TASKS, &[STREAM]);
            match answered(term.fenced.send(connection, STREAM, &add, || "add".to_owned())) {
                Ok(answer) => assert_eq!(answer, None),
                Err(error) => return error,
            }
            thread::sleep(Duration::from_millis(50));
        }
        panic!("nothing is reported");
    });
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains(&format!("{{{STREAM}}}:token")), "{error}");
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn in_a_cluster_entries_are_added_and_then_removed_and_a_lock_is_kept_only_with_its_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    add(&server, "1", &member(1, "plain", "1"));
    add(&server, "2", &member(2, "unique", "\"a\""));
    add(&server, "3", &member(3, "unique", "\"a\""));
    let members = |server: &Server| server.command(&["ZCARD", DELAYED]).int();
    // The stream's slot has been written by a later leader.
    let mark = format!("{{{STREAM}}}:token");
    server.command(&["SET", &mark, "9007199254740990"]);
    assert_eq!(leader.move_due(true, || ()), None);
    assert_eq!((members(&server), entries(&server, STREAM).len()), (3, 0));
    // It may have added the task meanwhile, and the lock is that task's then: both know it by the same value.
    let value = |server: &Server| server.command(&["GET", "taskrunner:unique:unique:a"]).text().to_owned();
    assert_eq!(value(&server), of_entry(&member(2, "unique", "\"a\"")));
    server.command(&["DEL", &mark]);
    assert_eq!(
        leader.move_due(true, || ()),
        Some(vec![MoveResult::Moved, MoveResult::Moved, MoveResult::Duplicate])
    );
    assert_eq!((members(&server), entries(&server, STREAM).len()), (0, 2));
    add(&server, "4", "poison");
    assert_eq!(leader.move_due(true, || ()), Some(vec![MoveResult::Moved]));
    assert_eq!((members(&server), entries(&server, DEAD).len()), (0, 1));
}

/// A lock is beside no mark: what bars an old leader from it is its own clock.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn in_a_cluster_whose_term_has_ended_takes_no_lock_and_releases_none() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let entry = member(1, "unique", "\"a\"");
    let key = "taskrunner:unique:unique:a";
    leader.with_term(true, |term, connection| {
        let moves = [plan(term.chores, entry.clone().into_bytes()).expect("its key is known")];
        let mut take = || term.fenced.take_locks(connection, &moves).expect("it leads").taken.len();
        assert_eq!(take(), 1);
        assert_eq!(server.command(&["GET", key]).text(), of_entry(&entry));
        assert_eq!(take(), 0, "it is there already");
        let locks = [&moves[0].lock().expect("it needs one").0];
        term.fenced.release_locks(connection, &locks);
        assert_eq!(server.command(&["EXISTS", key]).int(), 0);
    });
    leader.elector.stop().expect("it stops");
    leader.with_term(true, |term, connection| {
        let moves = [plan(term.chores, entry.clone().into_bytes()).expect("its key is known")];
        assert!(matches!(term.fenced.take_locks(connection, &moves), Err(ChoreError::NotLeader)));
        assert_eq!(server.command(&["EXISTS", key]).int(), 0);
        // As its successor has taken it.
        server.command(&["SET", key, &of_entry(&entry)]);
        term.fenced.release_locks(connection, &[&moves[0].lock().expect("it needs one").0]);
        assert_eq!(server.command(&["EXISTS", key]).int(), 1);
    });
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn in_a_cluster_a_lock_that_is_refused_holds_up_only_its_own_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let unique = |number: usize, key: &str| member(number, "unique", &format!("\"{key}\""));
    add(&server, "1", &unique(1, "no"));
    add(&server, "2", &unique(2, "data"));
    add(&server, "3", &unique(3, "yes"));
    add(&server, "4", &member(4, "plain", "4"));
    // Somebody's data is as good as a lock of another.
    server.command(&["HSET", "taskrunner:unique:unique:data", "some", "data"]);
    let keys = [
        "~taskrunner:group:*",
        "~{*",
        "~tests:*",
        "~taskrunner:unique:unique:yes",
        "~taskrunner:unique:unique:data",
    ];
    leader.is_user_with(&server, &[&keys[..], &["+@all"]].concat());
    for _ in 0..3 {
        leader.run_in(true).expect("an answer");
        assert_eq!(payloads(&server), ["\"yes\"", "4"]);
        assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 1);
    }
    let told: Vec<_> = leader
        .events
        .try_iter()
        .filter_map(|event| match event {
            CallbackEvent::Error(error) => Some((error.kind(), error.to_string())),
            _ => None,
        })
        .collect();
    let of = |kind| told.iter().filter(|told| told.0 == kind).map(|told| &*told.1).collect::<Vec<_>>();
    let refused = of(ErrorKind::Permanent);
    assert!((1..=3).contains(&refused.len()) && refused[0].contains("\"unique:no\""), "{told:?}");
    assert!(of(ErrorKind::Duplicate)[0].contains("\"unique:data\""), "{told:?}");
    server.command(&["ACL", "SETUSER", "few", "~*"]);
    let given = Instant::now();
    while server.command(&["ZCARD", DELAYED]).int() > 0 {
        assert!(given.elapsed() < CAP, "it is not tried again");
        leader.run_in(true).expect("an answer");
    }
    assert_eq!(payloads(&server), ["\"yes\"", "4", "\"no\""]);
}

/// What nobody knows whether it was added is added again: its own lock does not keep it out.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn in_a_cluster_a_lock_of_an_attempt_without_an_answer_does_not_lose_the_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let entry = member(1, "unique", "\"a\"");
    add(&server, "1", &entry);
    // The lock was taken; whether the message was added is not known.
    let own = of_entry(&entry);
    server.command(&["SET", "taskrunner:unique:unique:a", &own, "PX", "60000"]);
    assert_eq!(leader.move_due(true, || ()), Some(vec![MoveResult::Moved]));
    assert_eq!(payloads(&server), ["\"a\""]);
    assert_eq!(server.command(&["GET", "taskrunner:unique:unique:a"]).text(), own);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn of_two_who_believe_that_they_lead_and_move_at_once_each_entry_is_moved_once() {
    let server = Server::start();
    let old = Leader::new(&server).holds(&server);
    // The elections are apart, so that the tokens say nothing of which is later; what counts is the one on the server.
    let new = Leader::new(&server).holds(&server);
    for number in 0..3000 {
        add(&server, "1", &member(number, "plain", &number.to_string()));
    }
    thread::scope(|scope| {
        for mut leader in [old, new] {
            let server = &server;
            scope.spawn(move || {
                for _ in 0..100 {
                    leader.run().expect("an answer");
                    if server.command(&["ZCARD", DELAYED]).int() == 0 {
                        break;
                    }
                }
            });
        }
    });
    let mut numbers: Vec<usize> =
        payloads(&server).iter().map(|payload| payload.parse().expect("a number")).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, (0..3000).collect::<Vec<_>>());
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn two_schedulers_of_one_term_move_each_entry_once() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add(&server, "1", &member(1, "plain", "1"));
    let moved = leader.with(|term, connection| {
        let both =
            [(); 2].map(|()| term.chores.store.read_due(connection, 0, 1 << 20).expect("an answer").entries);
        both.map(|entries| {
            let moves: Vec<_> = entries.into_iter().filter_map(|due| plan(term.chores, due)).collect();
            term.fenced.move_entries(connection, &moves).expect("it leads").results
        })
    });
    assert_eq!(moved, [[MoveResult::Moved], [MoveResult::Gone]]);
    assert_eq!(entries(&server, STREAM).len(), 1);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn what_is_cancelled_between_the_look_and_the_move_never_runs() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add(&server, "1", &member(1, "plain", "1"));
    add(&server, "1", &member(2, "unique", "\"a\""));
    let moved = leader.move_due(false, || drop(server.command(&["DEL", DELAYED])));
    assert_eq!(moved, Some(vec![MoveResult::Gone, MoveResult::Gone]));
    assert_eq!(entries(&server, STREAM).len(), 0);
    assert_eq!(server.command(&["EXISTS", "taskrunner:unique:unique:a"]).int(), 0);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn what_is_due_to_the_microsecond_is_moved_in_order_and_the_rest_is_waited_for() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let now = server.command(&["TIME"]);
    let now: u64 = now.list()[0].text().parse().expect("seconds");
    add(&server, &format!("{}.5", now - 1), &member(2, "plain", "2"));
    add(&server, &format!("{}.25", now - 1), &member(1, "plain", "1"));
    add(&server, &format!("{}", now + 3600), &member(3, "plain", "3"));
    add(&server, "+inf", &member(4, "plain", "4"));
    leader.run().expect("an answer");
    assert_eq!(payloads(&server), ["1", "2"]);
    let due = leader
        .with(|term, connection| term.chores.store.read_due(connection, 0, 1 << 20))
        .expect("an answer");
    assert!(due.entries.is_empty());
    let next = due.next.expect("there is one");
    assert!((3500..=3600).contains(&next.as_secs()), "{next:?}");
    // The one that is left is never due.
    server.command(&["ZREM", DELAYED, &member(3, "plain", "3")]);
    leader.run().expect("an answer");
}

/// Each payload could be as large as a message may be: hundreds of them fit into no call.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn tasks_that_do_not_fit_into_one_call_are_moved_in_several() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    const LIMIT: usize = 1 << 20;
    let sizes = [LIMIT / 3, LIMIT / 3, LIMIT / 3, 10, 3 * LIMIT, 10, 10, LIMIT / 3];
    for (number, size) in sizes.into_iter().enumerate() {
        let payload = format!("\"{}\"", "x".repeat(size));
        add(&server, &number.to_string(), &member(number, "plain", &payload));
    }
    let mut moved = Vec::new();
    while moved.len() < sizes.len() {
        leader.run().expect("an answer");
        let all: Vec<_> = payloads(&server).iter().map(|payload| payload.len() - 2).collect();
        let last = &all[moved.len()..];
        assert!(last.len() == 1 || !last.is_empty() && last.iter().sum::<usize>() <= LIMIT, "{last:?}");
        moved = all;
    }
    assert_eq!(moved, sizes);
}

/// Has the first delayed task be due, whether or not it was.
fn makes_due(server: &Server) -> bool {
    let script = "return redis.call('ZADD', KEYS[1], 'XX', 'CH', 1, redis.call('ZRANGE', KEYS[1], 0, 0)[1])";
    server.command(&["EVAL", script, "1", DELAYED]).int() == 1
}

/// As on a slow network, on which it takes longer than a call may.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_task_that_is_too_large_for_any_call_is_put_off_and_holds_up_nothing_behind_it() {
    for is_cluster in [false, true] {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        let large = member(1, "plain", &format!("\"{}\"", "x".repeat(3 << 20)));
        add(&server, "1", &large);
        add(&server, "2", &member(2, "plain", "2"));
        // The server ends a connection for which more than that waits.
        server.command(&["CONFIG", "SET", "client-output-buffer-limit", "normal 2mb 0 0"]);
        let told = leader.run_in(is_cluster).expect_err("it is too large").to_string();
        assert!(told.contains("call_limit") && told.contains(&large.len().to_string()), "{told}");
        leader.run_in(is_cluster).expect("an answer");
        assert_eq!(payloads(&server), ["2"]);
        server.command(&["CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0"]);
        assert!(makes_due(&server), "it is due later");
        leader.run_in(is_cluster).expect("an answer");
        assert_eq!(payloads(&server).len(), 2);
    }
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_task_that_is_too_large_for_any_call_becomes_a_dead_letter_after_some_attempts() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let large = member(1, "plain", &format!("\"{}\"", "x".repeat(3 << 20)));
    add(&server, "1", &large);
    server.command(&["CONFIG", "SET", "client-output-buffer-limit", "normal 2mb 0 0"]);
    for _ in 0..MAX_POSTPONEMENTS {
        assert_eq!(leader.run().expect_err("it is too large").kind(), ErrorKind::Unknown);
        assert!(makes_due(&server), "it is due later");
    }
    let told = leader.run().expect_err("it is too large");
    assert!(
        told.kind() == ErrorKind::Lost && told.to_string().contains("call_limit"),
        "{}",
        told.to_string()
    );
    assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 0);
    server.command(&["CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0"]);
    let dead = entries(&server, DEAD);
    assert!(dead.len() == 1 && dead[0][1] == large && dead[0][5].contains("call_limit"));
    assert_eq!(dead[0][2..4], ["format", "2"], "the default retention applies to it");
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn an_entry_becomes_the_message_that_a_dispatch_would_have_written_and_its_payload_keeps_its_text() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let payloads = [
        "null",
        "1790000000000001",
        "123456789012345678901234567890",
        "1.0e-7",
        "[]",
        "{}",
        r#""a\u0026b \u0000 ü""#,
        r#"{"b":[[],{}],"a":{"a":null}}"#,
    ];
    for (number, payload) in payloads.iter().enumerate() {
        add(&server, &format!("{}", number + 1), &member(number, "plain", payload));
    }
    // As the Go version writes them.
    add(
        &server,
        "50",
        r#"{"id":"0b3f5bb0-7a5b-4b5e-9a53-9a6e6f1f3c2d","task":"elsewhere","time":50,"payload":"\u003c"}"#,
    );
    leader.run().expect("an answer");
    let written: Vec<_> = entries(&server, STREAM).into_iter().map(|fields| fields[1].clone()).collect();
    for (message, payload) in written.iter().zip(payloads) {
        let expected = format!(
            r#"{{"unique":false,"unique_for":0,"unique_key":"","unique_lock_value":"","reservation_timeout":7,"task_name":"plain","payload":{payload}}}"#
        );
        assert_eq!(*message, expected);
    }
    assert!(written[payloads.len()].ends_with(r#""task_name":"elsewhere","payload":"\u003c"}"#));
    let (millis, count) = leader.times.take();
    assert!(count == 1 && millis < 20_000);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_unique_task_that_is_due_takes_its_lock_and_is_dropped_and_told_where_another_has_it() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    for number in 0..3 {
        add(&server, &format!("{}", number + 1), &member(number, "unique", "\"a\""));
    }
    leader.run().expect("an answer");
    let entries = entries(&server, STREAM);
    let value = server.command(&["GET", "taskrunner:unique:unique:a"]).text().to_owned();
    assert_eq!(entries.len(), 1);
    assert!(entries[0][1].contains(&format!(r#""unique_key":"unique:a","unique_lock_value":"{value}""#)));
    let told = leader.errors(ErrorKind::Duplicate);
    assert_eq!(told.len(), 2);
    assert!(told[0].contains("\"unique:a\""), "{told:?}");
    assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 0);
}

/// Of two leaders one may be older: both must know the lock of an entry for its own.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn the_lock_of_a_delayed_task_has_the_value_that_every_leader_gives_it() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    for (payload, value) in
        [("\"a\"", "SHWYNRVXEQZ3BUYCIH4KVSMDR6CJ2AZP"), ("\"\\u00fc\"", "TQZYB3UGMGL34K76LINNMNFUFEGE7ZMO")]
    {
        add(&server, "1", &member(1, "unique", payload));
        leader.run().expect("an answer");
        let key: String = serde_json::from_str(payload).expect("a text");
        assert_eq!(server.command(&["GET", &format!("taskrunner:unique:unique:{key}")]).text(), value);
    }
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn what_cannot_be_read_goes_to_the_dead_and_holds_up_nothing_behind_it() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let poison =
        ["", "{", "[]", r#"{"id":"1"}"#, &member(5, "unique", "7"), &member(6, "unique", "\"panic\"")];
    for (number, member) in poison.iter().enumerate() {
        add(&server, &format!("{}", number + 1), member);
    }
    let script = r"return redis.call('ZADD', KEYS[1], 0, '\255\254')";
    server.command(&["EVAL", script, "1", DELAYED]);
    add(&server, "99", &member(9, "plain", "9"));
    leader.run().expect("an answer");
    assert_eq!(payloads(&server), ["9"]);
    assert_eq!(server.command(&["XLEN", DEAD]).int(), 7);
    assert_eq!(leader.errors(ErrorKind::Lost).len(), 7);
    let same = r"return redis.call('XRANGE', KEYS[1], '-', '+')[1][2][2] == '\255\254' and 1 or 0";
    assert_eq!(server.command(&["EVAL", same, "1", DEAD]).int(), 1);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_key_of_the_wrong_type_loses_no_delayed_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add(&server, "1", &member(1, "unique", "\"a\""));
    server.command(&["SET", STREAM, "no stream"]);
    let error = leader.run().expect_err("no stream");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains(STREAM), "{}", error.to_string());
    server.command(&["DEL", STREAM]);
    assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 1);
    assert_eq!(server.command(&["EXISTS", "taskrunner:unique:unique:a"]).int(), 0);
    // A problem with the dead letters delays nothing else.
    server.command(&["SET", DEAD, "no stream"]);
    leader.run().expect("an answer");
    assert_eq!(payloads(&server), ["\"a\""]);
    server.command(&["SET", DELAYED, "no set"]);
    assert_eq!(leader.run().expect_err("no set").kind(), ErrorKind::Permanent);
}

/// Tasks can only leave such a server by being done.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn delayed_tasks_are_moved_on_a_server_that_has_no_memory_left() {
    for is_cluster in [false, true] {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        add(&server, "1", &member(1, "plain", "1"));
        add(&server, "2", &member(2, "unique", "\"a\""));
        add(&server, "3", "poison");
        server.command(&["CONFIG", "SET", "maxmemory", "1"]);
        leader.run_in(is_cluster).expect("an answer");
        assert_eq!(leader.errors(ErrorKind::Transient), [""; 0], "in a cluster: {is_cluster}");
        assert_eq!(payloads(&server), ["1", "\"a\""]);
        assert_eq!(entries(&server, DEAD).len(), 1);
        assert_eq!(server.command(&["ZCARD", DELAYED]).int(), 0);
    }
}

/// However long the server refuses the dead letters, all other tasks are moved; and so they are for a user who may not write
/// there.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn what_the_dead_refuse_stays_and_holds_up_nothing_behind_it_however_many_they_are() {
    let poison = 2 * MAX_ENTRIES + 100;
    for (is_cluster, is_of_rights) in [(false, false), (false, true), (true, false), (true, true)] {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        for number in 0..poison {
            add(&server, "1", &format!("poison {number}"));
        }
        if is_of_rights {
            let keys = ["~taskrunner:*", "~{taskrunner:*", "~tests:queue", "~{tests:*"];
            leader.is_user_with(&server, &[&keys[..], &["+@all"]].concat());
        } else {
            server.command(&["SET", DEAD, "no stream"]);
        }
        let (began, mut told, mut turns) = (Instant::now(), Vec::new(), 0);
        let scripts = || server.admin().calls("eval");
        let before = scripts();
        for number in 0..30 {
            add(&server, "2", &member(number, "plain", &number.to_string()));
            add(&server, "3", &member(number, "unique", &format!("\"{number}\"")));
            // As many as there are parts of what is due, and one that ends the pass.
            for _ in 0..4 {
                assert!(leader.run_in(is_cluster).expect("an answer").is_some());
                turns += 1;
            }
            told.extend(leader.errors(ErrorKind::Permanent));
            assert_eq!(payloads(&server).len(), 2 * (number + 1), "{is_cluster} {is_of_rights}");
        }
        assert_eq!(server.command(&["ZCARD", DELAYED]).int(), i64::try_from(poison).expect("a few"));
        // The first pause is 50 ms, and each one longer than the one before.
        let most = 1 + u64::try_from(began.elapsed().as_millis() / 50).expect("not long");
        let refused = u64::try_from(told.len()).expect("a few");
        assert!((1..=most.min(turns / 4)).contains(&refused), "told {refused} times in {turns} turns");
        if !is_cluster {
            // A look each, and a move of each two that can be read; of those that cannot, one for each time that it is reported.
            let most = turns + 30 + refused;
            assert!(
                scripts() - before <= most,
                "{} scripts, and no more than {most} are needed",
                scripts() - before
            );
        }
        assert!(told[0].contains(DEAD) && told[0].contains("cannot be read"), "{}", told[0]);
        server.command(&["ACL", "SETUSER", "few", "~*"]);
        server.command(&["DEL", DEAD]);
        let given = Instant::now();
        loop {
            let Some(next) = leader.run_in(is_cluster).expect("an answer") else { panic!("it leads") };
            if server.command(&["ZCARD", DELAYED]).int() == 0 {
                break;
            }
            assert!(next <= Instant::now() + Duration::from_secs(1), "no pause is longer than the longest");
            assert!(given.elapsed() < CAP, "they are not tried again");
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        assert_eq!(server.command(&["XLEN", DEAD]).int(), i64::try_from(poison).expect("a few"));
        assert_eq!(payloads(&server).len(), 60);
    }
}

/// Nothing is rolled back: what was done before the refusal, each turn would do again.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_user_who_lacks_any_right_that_a_move_needs_moves_nothing_at_all() {
    for is_cluster in [false, true] {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        add(&server, "1", &member(1, "plain", "1"));
        add(&server, "2", &member(2, "unique", "\"a\""));
        add(&server, "3", "poison");
        let needed = ["-zrem", "-zscore", "-xadd", "-get", "-zrange"];
        let others: &[_] = if is_cluster { &[] } else { &["-type"] };
        for right in needed.iter().chain(others) {
            leader.is_user_with(&server, &["~*", "&*", "+@all", right]);
            for _ in 0..3 {
                let error = leader.run_in(is_cluster).expect_err("no right");
                assert_eq!(error.kind(), ErrorKind::Permanent, "{right}: {}", error);
                assert_eq!(
                    server.command(&["ZCARD", DELAYED]).int(),
                    3,
                    "{right} in a cluster: {is_cluster}"
                );
                assert_eq!(
                    server.command(&["EXISTS", STREAM, DEAD]).int(),
                    0,
                    "{right} in a cluster: {is_cluster}"
                );
            }
            assert_eq!(server.command(&["EXISTS", "taskrunner:unique:unique:a"]).int(), 0, "{right}");
        }
        leader.is_user_with(&server, &["~*", "&*", "+@all"]);
        leader.run_in(is_cluster).expect("an answer");
        assert_eq!((payloads(&server).len(), entries(&server, DEAD).len()), (2, 1));
    }
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn without_the_right_to_its_lock_a_unique_task_stays_and_all_others_are_moved() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add(&server, "1", &member(1, "unique", "\"a\""));
    add(&server, "2", &member(2, "plain", "2"));
    leader.is_user_with(&server, &["~*", "&*", "+@all", "-set"]);
    for _ in 0..3 {
        let error = leader.run().expect_err("no right");
        assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
        assert_eq!((payloads(&server), server.command(&["ZCARD", DELAYED]).int()), (vec!["2".to_owned()], 1));
        assert_eq!(server.command(&["EXISTS", "taskrunner:unique:unique:a"]).int(), 0);
    }
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn failed_tasks_that_are_due_are_moved_in_order_in_calls_of_bounded_size_and_the_next_one_is_waited_for() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let mut run = || leader.with(move_retries).expect("it leads").saturating_duration_since(Instant::now());
    assert!(run() > LOOK_FOR_RETRIES_EVERY / 2, "there is none");
    let [second, third] = ["x", "y"].map(|text| format!("\"{}\"", text.repeat(700_000)));
    for (due, payload) in [("4", "4"), ("2", &second), ("1", "1"), ("3", &third)] {
        add_failed(&server, due, payload);
    }
    let now = server.command(&["TIME"]).list()[0].text().parse::<u64>().expect("seconds");
    add_failed(&server, &format!("{}", (now + 3) * 1000), "5");
    assert_eq!(run(), Duration::ZERO, "there are more");
    assert_eq!(payloads(&server), ["1", &second]);
    let next = run();
    assert_eq!(payloads(&server), ["1", &second, &third, "4"]);
    assert!(next > Duration::ZERO && next <= Duration::from_secs(3), "{next:?}");
    assert_eq!(entries(&server, STREAM)[0][2..], ["retry", "1-0 1 group"]);
    assert_eq!(server.command(&["ZCARD", RETRIES]).int(), 1);
}

/// Nothing is rolled back: what was added before the refusal would be added again and again.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_user_who_lacks_any_right_that_it_needs_moves_no_failed_task() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    add_failed(&server, "1", "1");
    for right in ["-zrem", "-zrange", "-xadd"] {
        leader.is_user_with(&server, &["~*", "&*", "+@all", right]);
        let error = answered(leader.with(move_retries)).expect_err("no right");
        assert_eq!(error.kind(), ErrorKind::Permanent, "{right}: {error}");
        assert_eq!(server.command(&["ZCARD", RETRIES]).int(), 1, "{right}");
        assert_eq!(server.command(&["EXISTS", STREAM]).int(), 0, "{right}");
    }
    leader.is_user_with(&server, &["~*", "&*", "+@all"]);
    leader.with(move_retries).expect("it leads");
    assert_eq!(payloads(&server), ["1"]);
}

/// A right, or the term, is lost between the two.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn in_a_cluster_what_was_added_and_is_surely_not_removed_is_taken_back() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    for (number, entry) in [member(1, "plain", "1"), "poison".to_owned()].into_iter().enumerate() {
        let stream = [STREAM, DEAD][number];
        server.command(&["DEL", DELAYED]);
        add(&server, "1", &entry);
        leader.is_user_with(&server, &["~*", "&*", "+@all"]);
        let mut advance_but = |between: &[&str]| {
            leader.with_term(true, |term, connection| {
                let moves = [plan(term.chores, entry.clone().into_bytes()).expect("its key is known")];
                let mut results = vec![MoveResult::Moved];
                let added = term.fenced.add_moved(connection, &moves, &mut results).expect("an answer");
                let (ids, None) = added else { panic!("{added:?}") };
                assert_eq!(entries(&server, stream).len(), 1);
                server.command(between);
                let report = MoveReport { results, error: None, is_error_isolated: true };
                let removed = term.fenced.remove_moved(connection, &moves, report, &ids);
                answered(removed).map(|removed| removed.is_some())
            })
        };
        let error = advance_but(&["ACL", "SETUSER", "few", "-zrem"]).expect_err("no right");
        assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
        assert_eq!((entries(&server, stream).len(), server.command(&["ZCARD", DELAYED]).int()), (0, 1));
        server.command(&["ACL", "SETUSER", "few", "+zrem"]);
        let mark = format!("{{{DELAYED}}}:token");
        assert!(!advance_but(&["SET", &mark, "9007199254740990"]).expect("an answer"), "it leads no more");
        assert_eq!((entries(&server, stream).len(), server.command(&["ZCARD", DELAYED]).int()), (0, 1));
        assert!(advance_but(&["DEL", &mark]).expect("an answer"));
        assert_eq!((entries(&server, stream).len(), server.command(&["ZCARD", DELAYED]).int()), (1, 0));
    }
}

/// Nobody knows whether it was removed: without it the task could be nowhere.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn in_a_cluster_what_was_added_stays_where_nobody_knows_whether_it_was_removed() {
    let server = Server::start();
    let mut leader = Leader::new(&server);
    let entry = member(1, "plain", "1");
    add(&server, "1", &entry);
    leader.with_term(true, |term, connection| {
        let moves = [plan(term.chores, entry.into_bytes()).expect("its key is known")];
        let mut results = vec![MoveResult::Moved];
        let added = term.fenced.add_moved(connection, &moves, &mut results).expect("an answer");
        let (ids, None) = added else { panic!("{added:?}") };
        // It waits, and its connection is cut before there is an answer.
        server.command(&["CLIENT", "PAUSE", "100000", "WRITE"]);
        let report = MoveReport { results, error: None, is_error_isolated: true };
        let removed = thread::scope(|scope| {
            scope.spawn(|| {
                let waits = |clients: Reply| clients.text().lines().any(|client| client.contains("flags=b"));
                let began = Instant::now();
                while !waits(server.command(&["CLIENT", "LIST"])) && began.elapsed() < CAP {}
                server.command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
                server.command(&["CLIENT", "UNPAUSE"]);
            });
            term.fenced.remove_moved(connection, &moves, report, &ids)
        });
        assert_eq!(answered(removed).expect_err("no answer").kind(), ErrorKind::Unknown);
    });
    assert_eq!(entries(&server, STREAM).len(), 1);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn timings_are_in_one_measurement_each_and_the_last_average_is_kept() {
    let server = Server::start();
    let (mut leader, mut collected) = (Leader::new(&server).holds(&server), CollectedTimings::default());
    let schedule = "taskrunner:group:delayed_tasks_schedule";
    server.command(&[
        "HSET",
        METRICS,
        "a_b_sum",
        "30",
        "a_b_count",
        "3",
        "c:_sum_sum",
        "8",
        "c:_sum_count",
        "1",
    ]);
    server.command(&["HSET", METRICS, &format!("{schedule}_sum"), "9", &format!("{schedule}_count"), "1"]);
    server.command(&["HSET", METRICS, "odd_sum", "x", "neither", "7"]);
    let expected = BTreeMap::from([("a_b".to_owned(), (30, 3)), ("c:_sum".to_owned(), (8, 1))]);
    let found = leader.measure(&mut collected).expect("it leads");
    assert_eq!(
        found
            .iter()
            .filter(|(task, _)| *task != "odd")
            .map(|(task, timing)| (task.clone(), *timing))
            .collect::<BTreeMap<_, _>>(),
        expected
    );
    assert_eq!(leader.measure(&mut collected).expect("it leads"), BTreeMap::new());
    let last = server.command(&["HMGET", &format!("{{{METRICS}}}:last"), "sum_ms", "count"]);
    assert_eq!((last.list()[0].text(), last.list()[1].text()), ("38", "4"));
    assert_eq!(server.command(&["EXISTS", METRICS, &format!("{{{METRICS}}}:taken")]).int(), 0);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn neither_a_lost_reply_of_the_taking_nor_one_of_the_deletion_loses_or_doubles_a_timing() {
    let server = Server::start();
    let (mut leader, mut collected) = (Leader::new(&server).holds(&server), CollectedTimings::default());
    let token = leader.leadership.token().to_string();
    let own = format!("{{{METRICS}}}:{token}");
    let expected = |sum, count| BTreeMap::from([("a".to_owned(), (sum, count))]);
    server.command(&["HSET", METRICS, "a_sum", "30", "a_count", "3"]);
    leader.with(|term, connection| {
        let mut take = term.fenced.eval(COLLECT_TIMINGS, &[METRICS, &format!("{{{METRICS}}}:taken")]);
        take.arg(format!("{{{METRICS}}}:")).arg(collected.next);
        collected.next += 1;
        term.fenced
            .send(connection, &term.chores.store.keys.metrics, &take, || "take".to_owned())
            .expect("an answer, that nobody reads")
    });
    server.command(&["HSET", METRICS, "a_sum", "5", "a_count", "1"]);
    let taken = server.command(&["DUMP", &own]);
    assert!(!matches!(taken, Reply::Nil));
    server.command(&["COPY", &own, "kept"]);
    assert_eq!(leader.measure(&mut collected), Some(expected(30, 3)));
    // As if the deletion had not been done.
    server.command(&["COPY", "kept", &own]);
    server.command(&["SADD", &format!("{{{METRICS}}}:taken"), &token]);
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::new()));
    assert_eq!(leader.measure(&mut collected), Some(expected(5, 1)));
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_deletion_that_comes_late_takes_nothing_with_it_that_was_taken_since() {
    let server = Server::start();
    let (mut leader, mut collected) = (Leader::new(&server).holds(&server), CollectedTimings::default());
    let (taken, last) = (format!("{{{METRICS}}}:taken"), format!("{{{METRICS}}}:last"));
    server.command(&["HSET", METRICS, "a_sum", "30", "a_count", "3"]);
    let number = collected.next;
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::from([("a".to_owned(), (30, 3))])));
    server.command(&["HSET", METRICS, "a_sum", "5", "a_count", "1"]);
    leader.with(|term, connection| {
        let metrics = &term.chores.store.keys.metrics;
        let mut take = term.fenced.eval(COLLECT_TIMINGS, &[METRICS, &taken]);
        take.arg(format!("{{{METRICS}}}:")).arg(collected.next);
        collected.next += 1;
        term.fenced
            .send(connection, metrics, &take, || "take".to_owned())
            .expect("an answer, that nobody reads");
        let mut drop = term.fenced.eval(DELETE_TIMINGS, &[&taken, &last]);
        drop.arg(format!("{{{METRICS}}}:")).arg(30).arg(3).arg(&term.fenced.token).arg(number);
        term.fenced.send(connection, metrics, &drop, || "drop".to_owned()).expect("an answer");
    });
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::from([("a".to_owned(), (5, 1))])));
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn what_a_leader_that_died_had_taken_is_in_the_next_ones_measurement_once() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    server.command(&["HSET", &format!("{{{METRICS}}}:77"), "a_sum", "30", "a_count", "3", "taken", "5"]);
    server.command(&["SADD", &format!("{{{METRICS}}}:taken"), "77"]);
    server.command(&["HSET", METRICS, "a_sum", "5", "a_count", "1"]);
    let mut collected = CollectedTimings::default();
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::from([("a".to_owned(), (35, 4))])));
    assert!(
        format!("{collected:?}").contains("used_tokens: {}"),
        "deleted timings are forgotten: {collected:?}"
    );
    assert_eq!(leader.measure(&mut collected), Some(BTreeMap::new()));
    assert_eq!(server.command(&["EXISTS", &format!("{{{METRICS}}}:77")]).int(), 0);
}

/// An instance of the leader's group whose connections are those of this user.
fn instance(server: &Server, user: &str) -> TaskRunner {
    server.command(&["ACL", "SETUSER", user, "on", &format!(">{user}"), "~*", "&*", "+@all"]);
    let url = server.url().replace("redis://", &format!("redis://{user}:{user}@"));
    let builder = TaskRunner::builder(url, "group").queue(Queue::new("tests", "queue")).workers(1);
    builder.task("a", |_: &Context, (): ()| Ok::<(), std::io::Error>(())).start().expect("it starts")
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn of_a_million_increments_during_constant_taking_none_is_lost_and_none_counted_twice() {
    const INSTANCES: u64 = 4;
    const ROUNDS: u64 = 500;
    const AT_ONCE: u64 = 500;
    let server = Server::start();
    let (mut leader, mut collected) = (Leader::new(&server).holds(&server), CollectedTimings::default());
    let instances: Vec<_> = (0..INSTANCES).map(|_| instance(&server, "reporter")).collect();
    let (mut sum, mut count, mut takings, mut unanswered) = (0, 0, 0_u64, 0_u64);
    thread::scope(|scope| {
        let report = |runner: &TaskRunner| {
            let instance = &runner.instance;
            let mut connection = instance.queue.store.connection(&instance.ending, CAP);
            let mut unanswered = 0;
            for _ in 0..ROUNDS {
                (0..AT_ONCE).for_each(|_| instance.handlers["a"].times.add(Duration::from_millis(3)));
                match keeper::report_timings(instance, &mut connection) {
                    Err(error) if error.kind() == ErrorKind::Unknown => unanswered += 1,
                    _ => {}
                }
            }
            unanswered
        };
        let threads: Vec<_> = instances.iter().map(|runner| scope.spawn(move || report(runner))).collect();
        let mut admin = server.admin();
        let mut is_last = false;
        while !is_last {
            is_last = threads.iter().all(|thread| thread.is_finished());
            // Some are killed between what they asked for and its answer.
            admin.command(&["CLIENT", "KILL", "USER", "reporter"]);
            if is_last {
                // What was not answered is reported still.
                for runner in &instances {
                    let instance = &runner.instance;
                    let mut connection = instance.queue.store.connection(&instance.ending, CAP);
                    let until = Instant::now() + CAP;
                    while let Err(error) = keeper::report_timings(instance, &mut connection) {
                        assert!(Instant::now() < until, "{}", error.to_string());
                    }
                }
            }
            let found = leader.measure(&mut collected).expect("it leads");
            takings += u64::from(!found.is_empty());
            for (found_sum, found_count) in found.values() {
                (sum, count) = (sum + found_sum, count + found_count);
            }
        }
        unanswered = threads.into_iter().map(|thread| thread.join().expect("no panic")).sum();
    });
    let expected = INSTANCES * ROUNDS * AT_ONCE;
    assert_eq!((sum, count), (3 * expected, expected), "in {takings} takings, {unanswered} unanswered");
    assert!(takings > 10 && unanswered > 10, "{takings} takings, {unanswered} unanswered");
}

/// Else each sign of life costs the server as much as the group has instances.
#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn only_a_new_instance_looks_through_the_record_of_all_and_forgets_those_that_are_gone() {
    const INSTANCES: &str = "taskrunner:group:instances";
    let server = Server::start();
    server.command(&["HSET", INSTANCES, "gone", "1790000000000 10 host", "odd", "?"]);
    let runner = instance(&server, "new");
    let mut admin = server.admin();
    let until = Instant::now() + CAP;
    while admin.command(&["HKEYS", INSTANCES]).list() != [Reply::Text(runner.instance.id.clone())] {
        assert!(Instant::now() < until);
    }
    let looks = admin.calls("hgetall");
    let mut connection = runner.instance.queue.store.connection(&runner.instance.ending, CAP);
    for _ in 0..10 {
        keeper::record_instance(&runner.instance, &mut connection, true).expect("an answer");
    }
    // The leader looks for schedules in the same way, but not ten times.
    assert!(admin.calls("hgetall") < looks + 10);
    assert_eq!(admin.command(&["HLEN", INSTANCES]).int(), 1);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_report_that_comes_twice_or_late_is_counted_once_and_what_is_refused_of_one_comes_again() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let (name, timing) = (Arc::<str>::from("a"), RunTimes::default());
    let stored = || {
        let values = server.command(&["HMGET", METRICS, "a_sum", "a_count"]);
        values.list().iter().map(|value| value.text().to_owned()).collect::<Vec<_>>()
    };
    let mut reporter = TimingReporter::new("id".to_owned());
    let mut report = |reporter: &mut TimingReporter| {
        leader.with(|term, connection| {
            reporter.report(&term.chores.store, connection, [(&name, &timing)].into_iter())
        })
    };
    timing.add(Duration::from_millis(5));
    // As if no answer had come: what is sent again is the same. (Nothing answers here.)
    server.command(&["ACL", "SETUSER", "default", "-hincrby"]);
    report(&mut reporter).expect_err("no right");
    server.command(&["ACL", "SETUSER", "default", "+hincrby"]);
    let before = reporter.clone();
    report(&mut reporter).expect("an answer");
    assert_eq!(stored(), ["5", "1"]);
    report(&mut before.clone()).expect("an answer");
    assert_eq!(stored(), ["5", "1"], "it came twice");
    timing.add(Duration::from_millis(2));
    report(&mut reporter).expect("an answer");
    report(&mut before.clone()).expect("an answer");
    assert_eq!(stored(), ["7", "2"], "it came late");
    // Somebody has written a text into a field.
    server.command(&["HSET", METRICS, "a_sum", "text"]);
    timing.add(Duration::from_millis(4));
    let error = report(&mut reporter).expect_err("no number");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    assert!(error.to_string().contains("\"a_sum\""), "{}", error.to_string());
    assert_eq!(stored(), ["text", "3"]);
    server.command(&["HSET", METRICS, "a_sum", "0"]);
    timing.add(Duration::from_millis(1));
    report(&mut reporter).expect("an answer");
    assert_eq!(stored(), ["5", "4"]);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_decision_is_published_when_it_changes_whatever_stands_there() {
    let server = Server::start();
    let wanted = Arc::new(std::sync::atomic::AtomicU32::new(7));
    let of_policy = Arc::clone(&wanted);
    let policy = move |_: &Load| match of_policy.load(std::sync::atomic::Ordering::SeqCst) {
        0 => panic!("no idea"),
        workers => workers,
    };
    let mut leader = Leader::with_policy(&server, Some(Box::new(policy))).holds(&server);
    let token = leader.leadership.token().to_string();
    let mut published = PublishedCapacity::default();
    let mut decide = |workers: u32| {
        wanted.store(workers, std::sync::atomic::Ordering::SeqCst);
        answered(
            leader
                .with(|term, connection| capacity::decide(term, connection, Duration::ZERO, &mut published)),
        )
    };
    let stored = || {
        let values = server.command(&["HMGET", CAPACITY, "token", "sequence", "workers"]);
        values.list().iter().map(|value| value.text().to_owned()).collect::<Vec<_>>()
    };
    for _ in 0..2 {
        assert_eq!(decide(7).expect("an answer"), Some(()));
        assert_eq!(stored(), [token.as_str(), "1", "7"]);
    }
    assert_eq!(decide(0).expect_err("a panic").kind(), ErrorKind::Panicked);
    decide(8).expect("an answer");
    assert_eq!(stored(), [token.as_str(), "2", "8"]);
    server.command(&["HSET", CAPACITY, "token", "9007199254740990", "sequence", "10"]);
    assert_eq!(decide(9).expect("an answer"), Some(()));
    assert_eq!(stored(), [token.as_str(), "3", "9"]);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn of_one_term_no_decision_is_published_after_a_later_one_nor_twice() {
    let server = Server::start();
    let mut leader = Leader::with_policy(&server, Some(Box::new(|_| 9))).holds(&server);
    let token = leader.leadership.token().to_string();
    let mut listener = server.admin();
    listener.command(&["SUBSCRIBE", "taskrunner:group:capacity:wake"]);
    let stored = || {
        let values = server.command(&["HMGET", CAPACITY, "token", "sequence", "workers"]);
        values.list().iter().map(|value| value.text().to_owned()).collect::<Vec<_>>()
    };
    server.command(&["HSET", CAPACITY, "token", &token, "sequence", "2", "workers", "8"]);
    let mut published = PublishedCapacity::default();
    let mut decide = || {
        leader.with(|term, connection| {
            let decided = capacity::decide(term, connection, Duration::ZERO, &mut published);
            decided.expect("it leads");
        });
    };
    for _ in 0..2 {
        // The number before the one that is stored, and the same one.
        decide();
        assert_eq!(stored(), [token.as_str(), "2", "8"]);
    }
    for _ in 0..2 {
        decide();
        assert_eq!(stored(), [token.as_str(), "3", "9"], "a refused decision is published later");
    }
    let told = listener.read().expect("it is reported");
    assert_eq!(told.list()[2].text(), format!("{token} 3 9"), "a refused decision is not announced");
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_leader_without_a_policy_takes_back_once_what_an_earlier_one_decided() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let token = leader.leadership.token().to_string();
    let mut decide = |published: &mut PublishedCapacity| {
        leader.with(|term, connection| {
            capacity::decide(term, connection, Duration::ZERO, published).expect("it leads");
        });
    };
    let stored = || {
        let values = server.command(&["HMGET", CAPACITY, "token", "sequence", "workers"]);
        values.list().iter().map(|value| value.text().to_owned()).collect::<Vec<_>>()
    };
    decide(&mut PublishedCapacity::default());
    assert_eq!(server.command(&["EXISTS", CAPACITY]).int(), 0, "there is nothing to be taken back");

    server.command(&["HSET", CAPACITY, "token", "7", "sequence", "5", "workers", "30"]);
    let mut published = PublishedCapacity::default();
    decide(&mut published);
    assert_eq!(stored(), [token.as_str(), "1", "none"]);
    server.command(&["HSET", CAPACITY, "token", "7", "sequence", "5", "workers", "30"]);
    decide(&mut published);
    assert_eq!(stored(), ["7", "5", "30"], "once in a term");
    // Another one, to whom none was decided.
    server.command(&["HSET", CAPACITY, "token", "7", "sequence", "5", "workers", "none"]);
    decide(&mut PublishedCapacity::default());
    assert_eq!(stored(), ["7", "5", "none"]);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn consumers_that_are_gone_are_deleted_unless_they_have_something_pending() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let mut delete_idle = |after| {
        leader
            .with(|term, connection| term.fenced.delete_idle_consumers(connection, after))
            .expect("it leads")
    };
    assert_eq!(delete_idle(Duration::ZERO), 0, "there is no stream");
    server.command(&["XADD", STREAM, "*", "payload", "{}"]);
    assert_eq!(delete_idle(Duration::ZERO), 0, "there is no group");
    server.command(&["XGROUP", "CREATE", STREAM, "group", "0-0"]);
    for consumer in ["busy", "gone", "gone too"] {
        server.command(&["XREADGROUP", "GROUP", "group", consumer, "STREAMS", STREAM, ">"]);
    }
    assert_eq!(delete_idle(CAP), 0, "all were there a moment ago");
    thread::sleep(Duration::from_millis(5));
    // On 6.2 one that found nothing was not made.
    assert!(delete_idle(Duration::from_millis(1)) <= 2);
    let left = server.command(&["XINFO", "CONSUMERS", STREAM, "group"]);
    let names: Vec<_> = left.list().iter().map(|consumer| consumer.list()[1].text()).collect();
    assert_eq!(names, ["busy"]);
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn of_too_many_dead_letters_the_oldest_are_deleted_in_parts_and_reported_together() {
    const DEAD: &str = "tests:queue:dead";
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let script = "for i = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', '{\"task_name\":\"t' .. i % 30 .. '\"}') end";
    let pruner = |most| Pruner::new(Retention::unlimited().max_count(most));
    let mut pruners = BTreeMap::new();
    let mut drop = |leader: &mut Leader, most| {
        let (began, pruner) = (Instant::now(), pruners.entry(most).or_insert_with(|| pruner(most)));
        let next = leader.with(|term, connection| pruner.run(term, connection));
        let is_done = next.expect("it leads") > began + CAP;
        (is_done, server.command(&["XLEN", DEAD]).int())
    };
    assert_eq!(drop(&mut leader, 10), (true, 0), "there are none");
    server.command(&["EVAL", script, "1", DEAD, "1200"]);
    let first = server.command(&["XREVRANGE", DEAD, "+", "-", "COUNT", "10"]).list()[9].clone();
    assert_eq!(drop(&mut leader, 1200), (true, 1200));
    let parts = [(false, 700), (false, 200), (true, 10)];
    assert_eq!(parts.map(|_| drop(&mut leader, 10)), parts);
    assert_eq!(server.command(&["XRANGE", DEAD, "-", "+", "COUNT", "1"]).list()[0], first);
    let told: Vec<_> = leader.events.try_iter().collect();
    let [CallbackEvent::Error(error)] = &told[..] else { panic!("{told:?}") };
    let told = error.to_string();
    assert!(told.contains("deleted 1190 dead letters") && told.contains("of others"), "{told}");
    // Large ones would keep the server busy.
    let large = "for _ = 1, 3 do redis.call('XADD', KEYS[1], '*', 'payload', string.rep('x', 700000)) end";
    server.command(&["EVAL", large, "1", DEAD]);
    let parts = [(false, 1), (true, 0)];
    server.command(&["XTRIM", DEAD, "MAXLEN", "3"]);
    assert_eq!(parts.map(|_| drop(&mut leader, 0)), parts);
    // An earlier leader deletes none.
    let mut late = Leader::new(&server);
    let outcome = late.with(|term, connection| pruner(0).run(term, connection));
    assert!(matches!(outcome, Err(ChoreError::NotLeader)));
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn dead_letters_of_format_1_are_spared_wherever_they_are_and_do_not_count_towards_the_limit() {
    const DEAD: &str = "tests:queue:dead";
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let add = |count: &str, fields: &[&str]| {
        let script = "for _ = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', unpack(ARGV, 2)) end";
        server.command(&[&["EVAL", script, "1", DEAD, count], fields].concat());
    };
    let mut pruner = Pruner::new(Retention::DEFAULT.max_count(10));
    for round in 1..=2 {
        add("600", &["payload", "old", "id", "1-0", "attempts", "4", "error", "e"]);
        add("5", &["delayed", "new", "format", "2", "error", "e"]);
        add("700", &["payload", "new", "id", "1-0", "attempts", "4", "group", "group", "error", "e"]);
        add("600", &["delayed", "old", "error", "e"]);
        let mut run = || leader.with(|term, connection| pruner.run(term, connection)).expect("it leads");
        assert!((0..20).any(|_| run() > Instant::now()), "it finishes");
        let left = server.command(&["XRANGE", DEAD, "-", "+"]);
        let count = |text| left.list().iter().filter(|it| it.list()[1].list()[1].text() == text).count();
        assert_eq!((count("old"), count("new")), (1200 * round, 10));
    }
}

const SCHEDULES: &str = "tests:queue:schedules:group";

/// The server's time, in Unix ms.
fn server_ms(server: &Server) -> u64 {
    let time = server.command(&["TIME"]);
    let [seconds, micros] = [0, 1].map(|at| time.list()[at].text().parse::<u64>().expect("a number"));
    seconds * 1000 + micros / 1000
}

/// Declares a schedule of this task for every 10 s, as an instance does when it starts, or later.
fn declare(server: &Server, timing: &str, task: &str, is_start: bool) {
    let message = format!(r#"{{"task_name":"{task}","payload":1}}"#);
    let declare = DECLARE_SCHEDULES.0.concat();
    let is_start = if is_start { "1" } else { "0" };
    server.command(&["EVAL", &declare, "1", SCHEDULES, is_start, "wake", "name", timing, "all", &message]);
}

fn field_of_schedule(server: &Server, field: &str) -> String {
    server.command(&["HGET", SCHEDULES, &format!("{field}:name")]).text().to_owned()
}

/// The times of the periodic tasks in the stream, in the order in which they were added.
fn dues(server: &Server) -> Vec<u64> {
    let entries = server.command(&["XRANGE", STREAM, "-", "+"]);
    let due = |entry: &Reply| {
        let fields = entry.list()[1].list();
        assert_eq!(fields[2].text(), "due");
        fields[3].text().parse().expect("a number")
    };
    entries.list().iter().map(due).collect()
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn thousands_of_missed_times_are_each_added_once_though_two_instances_believe_that_they_lead() {
    let server = Server::start();
    for is_cluster in [false, true] {
        // The key of a cluster has other braces.
        let key = if is_cluster { "{tests:queue}:schedules:group" } else { SCHEDULES };
        let done = server_ms(&server) / 10_000 * 10_000 - 20_000_000;
        server.command(&["DEL", STREAM, SCHEDULES]);
        declare(&server, "every 10s", "plain", true);
        server.command(&["HSET", SCHEDULES, "done:name", &done.to_string()]);
        if is_cluster {
            server.command(&["RENAME", SCHEDULES, key]);
        }
        let mut leaders = [Leader::new(&server).holds(&server), Leader::new(&server).holds(&server)];
        let mut schedulers = [PeriodicScheduler::default(), PeriodicScheduler::default()];
        let (mut refused, mut calls) = (0, 0);
        // Each adds at most 100 in a call, so that it never keeps the server busy for long.
        while server.command(&["XLEN", STREAM]).int() < 2000 {
            for (leader, scheduler) in leaders.iter_mut().zip(&mut schedulers) {
                let before = server.command(&["XLEN", STREAM]).int();
                let outcome =
                    leader.with_term(is_cluster, |term, connection| scheduler.run(term, connection));
                let added = server.command(&["XLEN", STREAM]).int() - before;
                assert!(added <= 100, "{added}");
                refused += i32::from(answered(outcome).expect("an answer").is_none());
                calls += 1;
            }
            assert!(calls < 100, "{calls} calls");
        }
        assert!(refused > 0, "only one of them leads");
        let expected: Vec<_> = (1..=2000).map(|number| done + number * 10_000).collect();
        assert_eq!(dues(&server)[..2000], expected);
    }
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_periodic_task_whose_reply_was_lost_is_not_added_again() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    declare(&server, "every 10s", "plain", true);
    let done = server_ms(&server) - 20_000;
    server.command(&["HSET", SCHEDULES, "done:name", &done.to_string()]);
    let (_, schedules) = leader.chores.store.read_schedules(&mut leader.connection).expect("an answer");
    for _ in 0..2 {
        // The same, with what was read before the first call.
        let run = |term: &LeaderTerm<'_>, connection: &mut BoundedConnection| {
            periodic::run_schedule(term, connection, &schedules[0], 0, done + 20_000)
        };
        leader.with(run).expect("an answer");
        assert_eq!(dues(&server).len(), 2);
    }
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn during_a_deploy_the_schedule_of_the_instance_that_started_last_counts() {
    let server = Server::start();
    let timing = || field_of_schedule(&server, "timing");
    declare(&server, "every 10s", "old", true);
    server.command(&["HSET", SCHEDULES, "done:name", "1000"]);
    // A restart, and another payload, do not change what was missed.
    declare(&server, "every 10s", "newer", true);
    assert_eq!(field_of_schedule(&server, "done"), "1000");
    assert!(field_of_schedule(&server, "message").contains("newer"));
    declare(&server, "0 3 * * * UTC", "newer", true);
    assert_ne!(field_of_schedule(&server, "done"), "1000", "another timing begins now");
    server.command(&["HSET", SCHEDULES, "declared:name", "1000"]);
    declare(&server, "every 10s", "old", false);
    assert_eq!(timing(), "0 3 * * * UTC", "an old instance that still runs has undone it");
    assert_ne!(field_of_schedule(&server, "declared"), "1000");
    // But if Redis has lost the schedule, it is there again.
    server.command(&["DEL", SCHEDULES]);
    declare(&server, "every 10s", "old", false);
    assert_eq!(timing(), "every 10s");
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_schedule_that_no_instance_has_declared_for_a_day_is_removed_and_runs_no_more() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let now = server_ms(&server);
    let mut run = |leads_for| {
        let mut scheduler = PeriodicScheduler { leads_since: Some(now - leads_for) };
        leader.with(|term, connection| scheduler.run(term, connection)).expect("it leads");
        (server.command(&["HLEN", SCHEDULES]).int() > 0, server.command(&["XLEN", STREAM]).int())
    };
    declare(&server, "every 10s", "plain", true);
    let declared = |ago: Duration| (now - millis(ago)).to_string();
    let set = |declared: &str| {
        server.command(&[
            "HSET",
            SCHEDULES,
            "done:name",
            "1000",
            "declared:name",
            declared,
            "paused:other",
            "1",
        ]);
        server.command(&["HDEL", SCHEDULES, "paused:other"]);
    };
    set(&declared(periodic::KEPT_FOR - CAP));
    assert_eq!(run(periodic::REMOVES_NONE_FOR + 1), (true, 100));
    set(&declared(periodic::KEPT_FOR + CAP));
    assert_eq!(run(0), (true, 200), "its instance may just be starting, too");
    assert_eq!(run(periodic::REMOVES_NONE_FOR + 1), (false, 200));
}

#[test]
#[ignore = "needs a Redis server: tests/run.sh"]
fn a_unique_periodic_task_is_left_out_while_another_one_has_not_ended_and_that_is_told() {
    let server = Server::start();
    for is_cluster in [false, true] {
        let key = if is_cluster { "{tests:queue}:schedules:group" } else { SCHEDULES };
        server.command(&["FLUSHALL"]);
        let mut leader = Leader::new(&server).holds(&server);
        let message =
            r#"{"unique":true,"unique_for":60,"unique_key":"unique:a","task_name":"unique","payload":"a"}"#;
        let now = server_ms(&server).to_string();
        let fields =
            ["timing:name", "every 10s", "message:name", message, "declared:name", &now, "done:name"];
        let mut run = || {
            server.command(&[&["HSET", key], &fields[..], &["1000"]].concat());
            let run = |term: &LeaderTerm<'_>, connection: &mut BoundedConnection| {
                PeriodicScheduler::default().run(term, connection)
            };
            leader.with_term(is_cluster, run).expect("it leads");
            let told = leader.events.try_iter().map(|event| match event {
                CallbackEvent::Error(error) => error.kind(),
                other => panic!("{other:?}"),
            });
            (server.command(&["XLEN", STREAM]).int(), told.collect::<Vec<_>>())
        };
        assert_eq!(run(), (1, vec![]));
        let lock = server.command(&["GET", "taskrunner:unique:unique:a"]).text().to_owned();
        let entry =
            server.command(&["XRANGE", STREAM, "-", "+"]).list()[0].list()[1].list()[1].text().to_owned();
        assert!(!lock.is_empty() && entry.contains(&format!(r#""unique_lock_value":"{lock}""#)), "{entry}");
        // Another run, whose time is later than that of the first.
        server.command(&["SET", "taskrunner:unique:unique:a", "of another"]);
        assert_eq!(run(), (1, vec![ErrorKind::Duplicate]));
        server.command(&["DEL", "taskrunner:unique:unique:a"]);
        assert_eq!(run(), (2, vec![]));
    }
}
