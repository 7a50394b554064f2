//! Declaring and running schedules.

use super::*;
use crate::runner::store::declare_schedules;

const SCHEDULES: &str = "tests:queue:schedules:group";
const DECLARATIONS: &str = "tests:queue:declarations:group";
const INSTANCES: &str = "taskrunner:group:instances";

/// The server's time, in Unix ms.
fn server_ms(server: &Server) -> u64 {
    let time = server.command(&["TIME"]);
    let [seconds, micros] = [0, 1].map(|at| time.list()[at].text().parse::<u64>().expect("a number"));
    seconds * 1000 + micros / 1000
}

/// Declares a schedule of this task, as a live instance named after the task does when it starts, or later.
fn declare(server: &Server, timing: &str, task: &str, is_start: bool) {
    declare_in(server, false, timing, task, is_start);
}

fn declare_in(server: &Server, is_cluster: bool, timing: &str, task: &str, is_start: bool) {
    let message = format!(r#"{{"task_name":"{task}","payload":1}}"#);
    let schedule = DeclaredSchedule {
        name: "name".into(),
        timing: timing.into(),
        missed: "all",
        message,
        warning: None,
    };
    let store = open(&server.url()).with_cluster_rules(is_cluster);
    let mut connection = store.connection(&Arc::default(), CAP);
    record(server, task, server_ms(server));
    // Starts are ordered by the millisecond.
    thread::sleep(Duration::from_millis(2));
    declare_schedules(&mut connection, task, &[(&store, &[schedule])], is_start).expect("an answer");
}

fn record(server: &Server, id: &str, at: u64) {
    server.command(&["HSET", INSTANCES, id, &format!("{at} 1 host\t{STREAM}")]);
}

/// Makes it look as if the instance had been killed this long ago.
fn kill(server: &Server, id: &str, ago: Duration) {
    let (field, at) = (format!("instance:{id}"), server_ms(server) - millis(ago));
    let declaration = server.command(&["HGET", DECLARATIONS, &field]);
    let parts: Vec<_> = declaration.text().split(' ').collect();
    server.command(&["HSET", DECLARATIONS, &field, &format!("{} {at} {}", parts[0], parts[2])]);
    record(server, id, at);
}

#[test]
#[ignore = "needs a server"]
fn a_declaration_counts_while_its_instance_has_a_valid_record_and_is_forgotten_later() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let mut timing = || {
        leader.with(|term| term.session.schedules().reconcile(&term.fence)).expect("an answer");
        let schedules =
            leader.chores.store.session(&mut leader.connection).schedules().read_all().expect("an answer");
        assert!(!schedules[0].is_retired);
        schedules[0].timing.clone()
    };
    declare(&server, "every 10s", "stable", true);
    let fields = server.command(&["HLEN", DECLARATIONS]);
    declare(&server, "every 1d", "canary", true);
    kill(&server, "canary", Duration::from_secs(16));
    assert_eq!(timing(), "every 10s");
    record(&server, "canary", server_ms(&server));
    assert_eq!(timing(), "every 1d", "it was only cut off");
    kill(&server, "canary", Duration::from_secs(11 * 60));
    assert_eq!(timing(), "every 10s");
    assert_eq!(server.command(&["HLEN", DECLARATIONS]), fields);
    kill(&server, "stable", Duration::from_secs(30));
    server.command(&["SET", INSTANCES, "of the wrong type"]);
    assert_eq!(timing(), "every 10s", "without records, a recent declaration counts");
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
#[ignore = "needs a server"]
fn thousands_of_missed_times_are_each_added_once_though_two_instances_believe_that_they_lead() {
    let server = Server::start();
    for is_cluster in [false, true] {
        // The key of a cluster has other braces.
        let key = if is_cluster { "{tests:queue}:schedules:group" } else { SCHEDULES };
        let done = server_ms(&server) / 10_000 * 10_000 - 20_000_000;
        server.command(&["DEL", STREAM, SCHEDULES]);
        declare_in(&server, is_cluster, "every 10s", "plain", true);
        server.command(&["HSET", key, "done:name", &done.to_string()]);
        let mut leaders = [Leader::new(&server).holds(&server), Leader::new(&server).holds(&server)];
        let mut schedulers = [PeriodicScheduler::default(), PeriodicScheduler::default()];
        let (mut refused, mut calls) = (0, 0);
        // Each adds at most 100 in a call, so that it never keeps the server busy for long.
        while server.command(&["XLEN", STREAM]).int() < 2000 {
            for (leader, scheduler) in leaders.iter_mut().zip(&mut schedulers) {
                let before = server.command(&["XLEN", STREAM]).int();
                let outcome = leader.with_term(is_cluster, |term| scheduler.run(term));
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
#[ignore = "needs a server"]
fn a_periodic_task_whose_reply_was_lost_is_not_added_again() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    declare(&server, "every 10s", "plain", true);
    let done = server_ms(&server) - 20_000;
    server.command(&["HSET", SCHEDULES, "done:name", &done.to_string()]);
    let schedules =
        leader.chores.store.session(&mut leader.connection).schedules().read_all().expect("an answer");
    for _ in 0..2 {
        // The same, with what was read before the first call.
        let run = |term: &mut LeaderTerm<'_>| {
            PeriodicScheduler::default().planner.run_schedules(term, &schedules, 0, done + 20_000)
        };
        leader.with(run).expect("an answer");
        assert_eq!(dues(&server).len(), 2);
    }
}

#[test]
#[ignore = "needs a server"]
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

    declare(&server, "every 10s", "old", false);
    assert_eq!(timing(), "0 3 * * * UTC", "an old instance that still runs has undone it");

    // But if Redis has lost the schedule, it is there again.
    server.command(&["DEL", SCHEDULES, DECLARATIONS]);
    declare(&server, "every 10s", "old", false);
    assert_eq!(timing(), "every 10s");
}

#[test]
#[ignore = "needs a server"]
fn a_schedule_that_no_instance_declares_does_not_run_and_is_removed_after_a_day() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    let now = server_ms(&server);
    let mut run = |leads_for| {
        let mut scheduler = PeriodicScheduler::default();
        scheduler.planner.leads_since = Some(now - leads_for);
        leader.with(|term| scheduler.run(term)).expect("it leads");
        (server.command(&["HLEN", SCHEDULES]).int() > 0, server.command(&["XLEN", STREAM]).int())
    };
    declare(&server, "every 10s", "plain", true);
    kill(&server, "plain", CAP);
    server.command(&["HSET", SCHEDULES, "done:name", "1000"]);
    assert_eq!(run(0), (true, 0));
    let retire = |ago: Duration| {
        server.command(&["HSET", SCHEDULES, "retired:name", &(now - millis(ago)).to_string()])
    };
    retire(periodic::declared::KEPT_FOR - CAP);
    assert_eq!(run(periodic::declared::REMOVES_NONE_FOR + 1), (true, 0));
    retire(periodic::declared::KEPT_FOR + CAP);
    assert_eq!(run(0), (true, 0), "its instance may just be starting, too");
    assert_eq!(run(periodic::declared::REMOVES_NONE_FOR + 1), (false, 0));
}

#[test]
#[ignore = "needs a server"]
fn a_unique_periodic_task_is_left_out_while_another_one_has_not_ended_and_that_is_told() {
    let server = Server::start();
    for is_cluster in [false, true] {
        let key = if is_cluster { "{tests:queue}:schedules:group" } else { SCHEDULES };
        server.command(&["FLUSHALL"]);
        let mut leader = Leader::new(&server).holds(&server);
        let message =
            r#"{"unique":true,"unique_for":60,"unique_key":"unique:a","task_name":"unique","payload":"a"}"#;
        declare_in(&server, is_cluster, "every 10s", "unique", true);
        let mut run = || {
            server.command(&[
                "HSET",
                key,
                "message:name",
                message,
                "missed:name",
                "once",
                "done:name",
                "1000",
            ]);
            let run = |term: &mut LeaderTerm<'_>| PeriodicScheduler::default().run(term);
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
        server.command(&["SET", "taskrunner:unique:unique:a", &format!("{}of another", &lock[..16])]);
        assert_eq!(run(), (1, vec![ErrorKind::Duplicate]));
        // Behind a task from elsewhere, it stays due.
        server.command(&["SET", "taskrunner:unique:unique:a", "of another"]);
        assert_eq!(run(), (1, vec![]));
        server.command(&["DEL", "taskrunner:unique:unique:a"]);
        assert_eq!(run(), (2, vec![]));
    }
}

#[test]
#[ignore = "needs a server"]
fn a_look_and_a_renewal_cost_the_same_however_many_schedules_are_not_due() {
    let traffic = |count: usize| {
        let (server, mut scheduler) = (Server::start(), PeriodicScheduler::default());
        let mut leader = Leader::new(&server).holds(&server);
        let schedules = Vec::from_iter((0..count).map(|number| DeclaredSchedule {
            name: number.to_string(),
            timing: "every 300d".into(),
            missed: "all",
            message: r#"{"task_name":"rare"}"#.into(),
            warning: None,
        }));
        let mut look = |is_first| {
            record(&server, "one", server_ms(&server));
            declare_schedules(&mut leader.connection, "one", &[(&leader.chores.store, &schedules)], is_first)
                .expect("an answer");
            scheduler.declared.reconciled_at = None;
            leader.with(|term| scheduler.run(term)).expect("it leads");
        };
        look(true);
        look(false);
        server.command(&["CONFIG", "RESETSTAT"]);
        look(false);
        // The only hash that is read whole is that of the instances, once by each.
        ["hgetall", "hset", "hget", "hmget"].map(|command| server.admin().calls(command))
    };
    assert_eq!((traffic(200), traffic(1)[0]), (traffic(1), 2));
}

#[test]
#[ignore = "needs a server"]
fn a_declared_schedule_restarts_after_the_clock_is_set_back() {
    let (server, mut scheduler) = (Server::start(), PeriodicScheduler::default());
    let mut leader = Leader::new(&server).holds(&server);
    let done = || field_of_schedule(&server, "done").parse::<u64>().expect("a time");
    declare(&server, "every 1m", "plain", true);
    leader.with(|term| scheduler.run(term)).expect("it leads");

    let (now, ahead) = (server_ms(&server), 30 * 60_000);
    let PeriodicScheduler { declared, planner, .. } = &mut scheduler;
    planner.leads_since = Some(now + ahead);
    leader.with(|term| declared.run(term, planner, now + ahead, |_| ())).expect("it leads");
    assert!(done() > now + ahead / 2);

    leader.with(|term| scheduler.run(term)).expect("it leads");
    assert!(done() <= server_ms(&server));
    assert!(scheduler.planner.leads_since <= Some(server_ms(&server)), "nothing later counts as missed");
}

#[test]
#[ignore = "needs a server"]
fn a_set_that_is_applied_in_parts_arrives_whole_whatever_its_names_and_payloads() {
    let (server, odd) = (Server::start(), r#"}"],"\"#);
    let Leader { chores, mut connection, .. } = Leader::new(&server);
    let schedules = Vec::from_iter((1000..2000).map(|number| DeclaredSchedule {
        name: format!("{number}{odd}"),
        timing: "every 300d".into(),
        missed: "all",
        message: serde_json::json!({"task_name": "rare", "payload": [odd, number]}).to_string(),
        warning: None,
    }));
    for declared in [&schedules[..], &schedules[600..]] {
        declare_schedules(&mut connection, "one", &[(&chores.store, declared)], true).expect("an answer");
        record(&server, "one", server_ms(&server));
        let stored = chores.store.session(&mut connection).schedules().read_all().expect("an answer");
        let active = stored.iter().filter(|it| !it.is_retired).map(|it| (&it.name, &it.message));
        assert!(active.eq(declared.iter().map(|it| (&it.name, &it.message))));
    }
}

/// Stores a schedule for each message, named by its position from 1000 on. Each has an occurrence every 10 s, and is done
/// until time 0. Returns their names.
fn store_schedules(server: &Server, messages: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut words = vec!["HSET".to_owned(), SCHEDULES.to_owned()];
    let mut names = Vec::new();
    for (name, message) in (1000..).zip(messages) {
        for (kind, value) in
            [("timing", "every 10s"), ("message", &message), ("declared", "1"), ("done", "0")]
        {
            words.extend([format!("{kind}:{name}"), value.to_owned()]);
        }
        names.push(name.to_string());
    }
    server.command(&Vec::from_iter(words.iter().map(String::as_str)));
    names
}

fn plain_message(padding: usize) -> String {
    format!(r#"{{"task_name":"plain","payload":"{}"}}"#, "x".repeat(padding))
}

fn unique_message(key: usize, seconds: u32) -> String {
    format!(
        r#"{{"unique":true,"unique_for":{seconds},"unique_key":"unique:{key}","task_name":"unique","payload":{key}}}"#
    )
}

/// Reads these schedules, and runs them at this time.
fn run_at(leader: &mut Leader, names: &[String], now: u64) {
    let names = Vec::from_iter(names.iter().map(String::as_str));
    leader.with(|term| {
        let schedules = term.session.schedules().read_many(&names, 100).expect("an answer");
        PeriodicScheduler::default().planner.run_schedules(term, &schedules, 0, now).expect("it leads");
    });
}

#[test]
#[ignore = "needs a server"]
fn schedules_that_are_due_together_share_round_trips_within_a_budget() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    // The connection's handshake is not counted.
    run_at(&mut leader, &store_schedules(&server, [plain_message(0)]), 10_000);

    // The messages, the occurrences of each, and the scripts for them. A script adds 125 tasks or 256 KiB.
    let cases = [
        (vec![plain_message(0); 1000], 1, 8),
        (Vec::from_iter((0..500).flat_map(|key| [plain_message(0), unique_message(key, 60)])), 1, 8),
        (vec![plain_message(0); 100], 5, 4),
        (vec![plain_message(60_000); 12], 1, 3),
    ];
    for (messages, occurrences, expected) in cases {
        server.command(&["DEL", STREAM]);
        let names = store_schedules(&server, messages);
        server.command(&["CONFIG", "RESETSTAT"]);
        run_at(&mut leader, &names, occurrences * 10_000);
        // One ZADD before each script checks the server's memory.
        assert_eq!([server.admin().scripts(), server.admin().calls("zadd")], [expected; 2]);
        assert_eq!(dues(&server).len() as u64, names.len() as u64 * occurrences);
    }
}

#[test]
#[ignore = "needs a server"]
fn a_broken_or_locked_schedule_affects_no_other_in_its_call() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    // The server refuses a lock of 0 s. The two after that compete for one lock.
    let unique = [(1, 0), (2, 60), (2, 60), (3, 60)].map(|(key, seconds)| unique_message(key, seconds));
    let names = store_schedules(&server, ["no JSON".to_owned()].into_iter().chain(unique));
    run_at(&mut leader, &names, 10_000);

    assert_eq!(payloads(&server), ["2", "3"]);
    let done = |name| server.command(&["HGET", SCHEDULES, &format!("done:{name}")]).text().to_owned();
    assert_eq!(Vec::from_iter(names.iter().map(done)), ["0", "0", "10000", "0", "10000"]);
    assert_eq!(leader.events.len(), 2);
}

#[test]
#[ignore = "needs a server"]
fn a_denied_lock_key_delays_no_other_unique_schedule() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    leader.is_user_with(&server, &["+@all", "~tests:*", "~*leader*", "~*group*", "~*unique:2*"]);
    run_at(&mut leader, &store_schedules(&server, [1, 2].map(|key| unique_message(key, 60))), 10_000);
    assert_eq!(payloads(&server), ["2"]);
    assert_eq!(leader.events.len(), 1);
}

/// A new leader, and a schedule that is due every second and done until `zero`. In seconds from then, the last term lasted
/// from 1.5 to 3.5, this one has begun at 5.5, and now is 6 or later.
struct Succession {
    leader: Leader,
    scheduler: PeriodicScheduler,
    server: Server,
    zero: u64,
}

impl Succession {
    fn new(ending: &str, policy: &str) -> Self {
        let server = Server::start();
        let mut leader = Leader::new(&server).holds(&server);
        let zero = server_ms(&server) / 1000 * 1000 - 6000;
        let [since, ended, began] = [1500, 3500, 5500].map(|ms| (zero + ms) * 1000);
        let last = format!("0 {since} {ended} {ending} old");
        let own = format!("{} {began} - open new", leader.leadership.token());
        server.command(&["HSET", leader.elector.identity().0.term(), "term:1", &last, "term:2", &own]);
        declare(&server, "every 1s", "plain", true);
        server.command(&["HSET", SCHEDULES, "done:name", &zero.to_string(), "missed:name", policy]);
        // It was no standby when the last term ended.
        leader.chores.started_at = Instant::NEVER;

        let mut scheduler = PeriodicScheduler::default();
        // Reconciling could restore the declared policy.
        scheduler.declared.reconciled_at = Some(Instant::now() + 10 * CAP);
        Self { leader, scheduler, server, zero }
    }

    fn set(&self, field: &str, value: &str) {
        self.server.command(&["HSET", SCHEDULES, &format!("{field}:name"), value]);
    }

    fn look(&mut self) -> Result<Instant, ChoreError> {
        self.leader.with(|term| self.scheduler.run(term))
    }

    /// Looks twice, and returns the seconds up to 6 that have a task. Earlier times count as 0.
    fn dispatched(&mut self) -> Vec<u64> {
        for _ in 0..2 {
            self.look().expect("it leads");
        }
        let seconds = dues(&self.server).into_iter().map(|due| due.saturating_sub(self.zero) / 1000);
        seconds.filter(|second| *second <= 6).collect()
    }
}

#[test]
#[ignore = "needs a server"]
fn an_occurrence_is_missed_after_a_crash_or_between_terms_but_not_in_a_term_that_was_stopped() {
    let cases: [(_, _, &[u64]); 4] = [
        ("stopped", "skip", &[2, 3, 6]),
        ("stopped", "once", &[1, 2, 3, 4, 6]),
        ("open", "skip", &[]),
        ("open", "once", &[1]),
    ];
    for (ending, policy, expected) in cases {
        assert_eq!(Succession::new(ending, policy).dispatched(), expected, "{ending}, {policy}");
    }
}

#[test]
#[ignore = "needs a server"]
fn a_leader_inherits_the_occurrences_of_a_stored_schedule() {
    let mut succession = Succession::new("stopped", "skip");
    let server = &succession.server;
    let keys = &succession.leader.chores.store.keys;
    let hash = keys.stored_schedules();
    server.command(&["RENAME", SCHEDULES, &hash]);
    server.command(&["DEL", DECLARATIONS]);
    server.command(&["HSET", SCHEDULES, "stored", "1"]);
    server.command(&["ZADD", &keys.stored_due(), "0", "name"]);
    succession.scheduler.declared.reconciled_at = None;

    assert_eq!(succession.dispatched(), [2, 3, 6]);
}

#[test]
#[ignore = "needs a server"]
fn a_standby_dispatches_what_was_due_in_a_handover_but_not_in_a_longer_gap() {
    let cases: [(_, &[u64]); 2] = [(4900, &[2, 3, 4, 5, 6]), (4100, &[2, 3, 4, 6])];
    for (released_at, expected) in cases {
        let mut succession = Succession::new("stopped", "skip");
        succession.leader.chores.started_at = Instant::now().saturating_sub(CAP);
        let [since, ended] = [1500, released_at].map(|ms| (succession.zero + ms) * 1000);
        let term = succession.leader.elector.identity().0.term();
        succession.server.command(&["HSET", term, "term:1", &format!("0 {since} {ended} stopped old")]);
        assert_eq!(succession.dispatched(), expected);
    }
}

#[test]
#[ignore = "needs a server"]
fn a_schedule_that_a_stopped_leader_has_left_far_behind_runs_once() {
    let mut succession = Succession::new("stopped", "once");
    succession.set("done", &(succession.zero - 120_000).to_string());
    assert_eq!(succession.dispatched(), [0]);
}

#[test]
#[ignore = "needs a server"]
fn a_leader_that_finds_the_server_full_inherits_no_occurrences() {
    let mut succession = Succession::new("stopped", "once");
    succession.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    succession.look().ok();
    succession.server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    assert_eq!(succession.dispatched(), [1]);
}

#[test]
#[ignore = "needs a server"]
fn a_leader_inherits_no_occurrences_from_one_that_has_just_found_the_server_full() {
    let mut succession = Succession::new("stopped", "once");
    succession.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    succession.look().ok();
    succession.server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    // The next leader knows only what is in Redis.
    succession.scheduler.planner = Default::default();
    assert_eq!(succession.dispatched(), [1]);
}

#[test]
#[ignore = "needs a server"]
fn a_server_that_was_full_over_a_minute_ago_costs_no_occurrence() {
    let mut succession = Succession::new("stopped", "skip");
    let term = succession.leader.elector.identity().0.term();
    succession.server.command(&["HSET", term, "full", &(succession.zero - 60_000).to_string()]);
    assert_eq!(succession.dispatched(), [2, 3, 6]);
}

#[test]
#[ignore = "needs a server"]
fn a_unique_schedule_runs_only_its_first_inherited_occurrence() {
    for (policy, first) in [("once", 1000), ("skip", 2000)] {
        let mut succession = Succession::new("stopped", policy);
        succession.set("message", &unique_message(1, 60));
        succession.look().expect("it leads");
        assert_eq!(dues(&succession.server), [succession.zero + first]);
        let done: u64 = field_of_schedule(&succession.server, "done").parse().expect("a number");
        assert!(done >= succession.zero + 6000, "{policy}");
    }
}

#[test]
#[ignore = "needs a server"]
fn a_unique_schedule_catches_up_on_what_was_due_before_its_leader_was_ready() {
    let mut succession = Succession::new("stopped", "all");
    succession.set("message", &unique_message(1, 600));
    succession.scheduler.planner.leads_since = Some(succession.zero);
    assert_eq!(succession.dispatched(), [1]);
    assert_eq!(field_of_schedule(&succession.server, "done"), (succession.zero + 1000).to_string());
}

#[test]
#[ignore = "needs a server"]
fn unreadable_terms_delay_the_schedules_only_for_a_while() {
    let server = Server::start();
    let mut leader = Leader::new(&server).holds(&server);
    declare_in(&server, true, "every 10s", "plain", true);
    let now = server_ms(&server);
    server.command(&["HSET", "{tests:queue}:schedules:group", "done:name", &(now - 20_000).to_string()]);
    server.command(&["SET", leader.elector.identity().0.term(), "of the wrong type"]);

    let mut scheduler = PeriodicScheduler::default();
    scheduler.planner.leads_since = Some(now + millis(CAP));
    assert!(leader.with_term(true, |term| scheduler.run(term)).is_err());
    scheduler.planner.leads_since = Some(now - periodic::planner::AWAITS_TERMS_FOR);
    leader.with_term(true, |term| scheduler.run(term)).expect("it leads");
    assert!(!dues(&server).is_empty());
    assert_eq!(leader.events.len(), 1);
}

#[test]
#[ignore = "needs a server"]
fn occurrences_that_are_skipped_soon_after_a_warning_wait_for_the_next() {
    let mut succession = Succession::new("open", "skip");
    for is_logged in [true, false] {
        succession.set("done", &succession.zero.to_string());
        succession.look().expect("it leads");
        assert_eq!(succession.scheduler.planner.skipped.count == 0, is_logged);
    }
}

#[test]
#[ignore = "needs a server"]
fn a_new_leader_retires_no_schedule_before_its_instance_has_declared() {
    let server = Server::start();
    declare(&server, "every 300d", "plain", true);
    kill(&server, "plain", CAP);
    let mut leader = Leader::new(&server).holds(&server);
    leader.chores.scheduled_queues.push(Arc::clone(&leader.chores.store.name));
    let id = leader.elector.identity().1.as_str().to_owned();

    let mut scheduler = PeriodicScheduler::default();
    leader.with(|term| scheduler.run(term)).expect("it leads");
    assert_eq!(server.command(&["HEXISTS", SCHEDULES, "retired:name"]).int(), 0);
    declare(&server, "every 300d", &id, true);
    leader.with(|term| scheduler.run(term)).expect("it leads");
    assert!(scheduler.declared.reconciled_at.is_some());
}

#[test]
#[ignore = "needs a server"]
fn a_schedule_that_is_retired_while_its_next_instance_starts_misses_nothing() {
    for was_starting in [true, false] {
        let server = Server::start();
        // After or before the record that `declare` writes.
        let retired_at = if was_starting { server_ms(&server) + millis(CAP) } else { 1000 };
        server.command(&[
            "HSET",
            SCHEDULES,
            "timing:name",
            "every 10s",
            "retired:name",
            &retired_at.to_string(),
        ]);
        declare(&server, "every 10s", "plain", true);
        let has = |field| server.command(&["HEXISTS", SCHEDULES, field]).int() == 1;
        assert_eq!([has("retired:name"), has("revived:name")], [false, !was_starting]);
    }
}
