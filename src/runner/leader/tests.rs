//! The chores on a real server, by leaders whose lease is written by hand: two of them can believe that they lead.

mod cleanup;
mod decisions;
mod delayed;
mod fencing;
mod predictions;
mod schedules;
mod stored;
mod timings;
mod upcoming;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use base32::Alphabet;
use crossbeam_channel::Receiver;
use redis::Value;
use servers::{CAP, Reply, Server};
use sha1::{Digest, Sha1};

use super::capacity::{self, PublishedCapacity};
use super::closures::ClosureThread;
use super::delayed::{DelayedScheduler, MAX_POSTPONEMENTS};
use super::periodic::{self, PeriodicScheduler};
use super::planner;
use super::pruner::Pruner;
use super::queues::move_retries;
use super::term::{CapacityPolicy, Chores, LeaderTerm};
use super::timings::{CollectedTimings, measure};
use crate::base::{Instant, millis};
use crate::election::{Elector, Leadership, MemoryStore, RedisStore};
use crate::runner::backoff::LOOK_FOR_RETRIES_EVERY;
use crate::runner::client::Context;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    DeclaredSchedule, Load, Retention, Task, TaskMessage, TaskTiming, UniqueLock, by_name,
};
use crate::runner::settings::{Queue, Settings};
use crate::runner::shared::callbacks::{CallbackEvent, CallbackQueue};
use crate::runner::shared::schedule_watch::ScheduleWatch;
use crate::runner::shared::timings::{RunTimes, TimingReporter};
use crate::runner::shared::wakeups::Wakeups;
use crate::runner::store::{
    ADD_MOVED, BoundedConnection, ChoreError, ChoreFence, DELETE_TIMINGS, DelayedSet, DueWindow, MAX_ENTRIES,
    MoveReport, MoveResult, PlannedMove, QueueStore,
};
use crate::runner::task_runner::TaskRunner;
use crate::runner::threads::StopSignal;
use crate::runner::worker::upkeep;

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

fn plan(chores: &Chores, entry: Vec<u8>) -> PlannedMove {
    planner::Router::of(chores, &chores.store, DelayedSet::Shared).plan(&chores.tasks, entry)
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
        let exiting = Arc::<StopSignal>::default();
        let connection = store.connection(&exiting, CAP);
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
        let [policy_thread, key_thread] = [(); 2].map(|()| {
            let (mut closures, body) = ClosureThread::new();
            closures.first_wait = CAP;
            // It ends with the chores.
            thread::spawn(move || body(&StopSignal::default()));
            closures
        });
        let (group, id) = elector.identity();
        let chores = Chores {
            store,
            settings: Arc::new(Settings { queue, ..Settings::default() }),
            tasks: Arc::new(by_name(tasks).expect("good tasks")),
            scheduled_queues: Vec::new(),
            schedule_watch: ScheduleWatch::default(),
            started_at: Instant::now(),
            callbacks,
            exiting,
            wakeups: Wakeups::default(),
            policy: policy.map(Arc::from),
            policy_thread,
            key_thread,
            has_measurement_callback: true,
            identity: Arc::new((group.clone(), id.clone()).into()),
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

    fn with<T>(&mut self, chore: impl FnOnce(&mut LeaderTerm<'_>) -> T) -> T {
        self.with_term(false, chore)
    }

    /// The same, in a cluster or not.
    fn with_term<T>(&mut self, is_cluster: bool, chore: impl FnOnce(&mut LeaderTerm<'_>) -> T) -> T {
        let (group, id) = self.elector.identity();
        self.chores.store = Arc::new(self.chores.store.with_cluster_rules(is_cluster));
        let fence = ChoreFence::new(&self.chores.store, &self.leadership, group, id);
        let session = self.chores.store.session(&mut self.connection);
        chore(&mut LeaderTerm { chores: &self.chores, fence, session })
    }

    /// Is from now on this user, with these rights.
    fn is_user_with(&mut self, server: &Server, rights: &[&str]) {
        server.command(&[&["ACL", "SETUSER", "few", "reset", "on", ">few"], rights].concat());
        let url = server.url().replace("redis://", "redis://few:few@");
        self.chores.store = open(&url);
        self.connection = self.chores.store.connection(&self.chores.exiting, CAP);
    }

    /// Moves what is due.
    fn run(&mut self) -> Result<Option<Instant>, Error> {
        self.run_in(false)
    }

    /// The same, in a cluster or not.
    fn run_in(&mut self, is_cluster: bool) -> Result<Option<Instant>, Error> {
        let (times, mut scheduler) = (std::mem::take(&mut self.times), std::mem::take(&mut self.scheduler));
        let next = self.with_term(is_cluster, |term| scheduler.run(term, &times));
        (self.times, self.scheduler) = (times, scheduler);
        answered(next)
    }

    /// Moves what is due, all of which can be read or none, and calls `between` between the read and the move.
    fn move_due(&mut self, is_cluster: bool, between: impl FnOnce()) -> Option<Vec<MoveResult>> {
        let report = self.with_term(is_cluster, |term| {
            let due = term.session.delayed().read_due(FIRST_DUE).expect("an answer").entries;
            let moves: Vec<_> = due.into_iter().map(|due| plan(term.chores, due)).collect();
            between();
            term.session.delayed().move_entries(&term.fence, &moves)
        });
        answered(report).expect("an answer").map(|report| report.results)
    }

    /// Measures, and returns what was found; none if it does not lead.
    fn measure(&mut self, collected: &mut CollectedTimings) -> Option<BTreeMap<String, (u64, u64)>> {
        let measured = self.with(|term| measure(term, collected));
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

const FIRST_DUE: DueWindow = DueWindow { set: DelayedSet::Shared, skipped: 0, max_bytes: 1 << 20 };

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
        + &UniqueLock::scope_of(STREAM, "unique")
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
