//! The schedules follow the instances that are alive, through deploys, crashes and rollbacks.

use std::collections::HashSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, unbounded};
use harness::calendar::distant_interval;
use harness::cluster::join;
use harness::{CAP, Proxy, Reply, Server, command_proxy, eventually, wait_until};
use taskrunner::runner::{Builder, Client, Context, ErrorKind, Missed, Queue, Schedule, Task, TaskRunner};

use super::TICK;

const INSTANCES: &str = "taskrunner:shop:instances";
const OFTEN: &str = "every 50ms";
const YEARLY: &str = "@yearly UTC";

/// A payload, and when its task was due in Unix ms.
type Run = (String, u128);

struct Group {
    server: Server,
    url: String,
    schedules: &'static str,
    runs: (Sender<Run>, Receiver<Run>),
}

fn ms(time: SystemTime) -> u128 {
    time.duration_since(UNIX_EPOCH).expect("after 1970").as_millis()
}

fn now() -> u128 {
    ms(SystemTime::now())
}

fn often() -> Schedule {
    Schedule::every(TICK)
}

fn yearly() -> Schedule {
    Schedule::cron("@yearly", "UTC")
}

impl Group {
    fn on_server() -> Self {
        let server = Server::start();
        Self { url: server.url(), server, schedules: "tests:queue:schedules:shop", runs: unbounded() }
    }

    fn on_cluster() -> Self {
        let server = Server::with(&["--cluster-enabled", "yes"]);
        join(&[(&server, server.port())]);
        let url = server.cluster_url();
        Self { url, server, schedules: "{tests:queue}:schedules:shop", runs: unbounded() }
    }

    fn builder(&self) -> Builder {
        self.builder_at(&self.url)
    }

    fn builder_at(&self, url: &str) -> Builder {
        let runs = self.runs.0.clone();
        let note = move |context: &Context, payload| runs.send((payload, ms(context.due().expect("a time"))));
        TaskRunner::builder(url, "shop")
            .call_limit(CAP)
            .queue(Queue::new("tests", "queue"))
            .workers(1)
            .task("tick", note)
    }

    /// Starts an instance, and waits until its definition applies.
    fn start(&self, name: &str, payload: &str, schedule: Schedule) -> TaskRunner {
        let runner =
            self.builder().periodic("tick", payload, schedule.name(name)).start().expect("it starts");
        eventually(CAP, || {
            self.get(&format!("message:{name}")).filter(|it| it.contains(payload)).ok_or(name)
        });
        runner
    }

    /// Starts a leader whose own schedule, `clock`, shows that time passes.
    fn start_leader(&self) -> TaskRunner {
        let leader = self.start("clock", "clock", often());
        self.runs_again("clock");
        leader
    }

    fn get(&self, field: &str) -> Option<String> {
        match self.server.command(&["HGET", self.schedules, field]) {
            Reply::Nil => None,
            value => Some(value.text().to_owned()),
        }
    }

    fn set(&self, field: &str, value: impl ToString) {
        self.server.command(&["HSET", self.schedules, field, &value.to_string()]);
    }

    /// Waits for a run that is due from now on. Returns the other such runs that came first.
    #[track_caller]
    fn runs_again(&self, payload: &str) -> Vec<String> {
        let (from, mut others) = (now(), Vec::new());
        loop {
            let (ran, due) = self.runs.1.recv_timeout(CAP).expect("a run");
            assert!(due < from + CAP.as_millis(), "{payload} does not run");
            if due > from + 2 * TICK.as_millis() && ran == payload {
                return others;
            }
            others.extend((due > from && ran != payload).then_some(ran));
        }
    }

    #[track_caller]
    fn retires(&self, name: &str) {
        eventually(CAP, || self.get(&format!("retired:{name}")).ok_or(name));
    }
}

#[test]
#[ignore = "slow"]
fn a_canarys_definition_applies_only_while_it_runs() {
    for group in [Group::on_server(), Group::on_cluster()] {
        let _stable = group.start("job", "stable", often());
        group.runs_again("stable");
        let canary = group.start("job", "canary", yearly());
        assert_eq!(group.get("timing:job").as_deref(), Some(YEARLY));
        canary.stop(CAP).expect("it stops");
        assert_eq!(group.get("timing:job").as_deref(), Some(OFTEN));
        group.runs_again("stable");
    }
}

#[test]
#[ignore = "slow"]
fn after_an_outage_a_silent_instance_keeps_its_schedules_for_a_few_seconds() {
    let group = Group::on_server();
    let proxy = Proxy::to(&group.server);
    let _leader = group.start_leader();
    let late = group.builder_at(&proxy.url()).periodic("tick", "late", yearly().name("job"));
    let _late = late.start().expect("it starts");
    eventually(CAP, || group.get("timing:job").ok_or("it is not declared"));
    wait_until(|| group.server.command(&["HLEN", INSTANCES]).int() == 2);

    proxy.hold();
    group.server.command(&["PING"]);
    let skip_a_minute = "local earlier = function(time) return string.format('%.0f', time - 60000) end
        for _, key in ipairs(KEYS) do
          for _, field in ipairs(redis.call('HKEYS', key)) do
            local value = string.gsub(redis.call('HGET', key, field), '%d%d%d%d%d%d%d%d%d%d%d%d%d ', function(time) return earlier(time) .. ' ' end)
            redis.call('HSET', key, field, value)
          end
        end";
    let returned = now();
    group.server.command(&["EVAL", skip_a_minute, "2", INSTANCES, "tests:queue:declarations:shop"]);

    group.retires("job");
    let retired: u128 = group.get("retired:job").and_then(|at| at.parse().ok()).expect("a time");
    assert!(retired >= returned + 4000, "it was retired after {} ms", retired - returned);
    proxy.pass();
    wait_until(|| group.get("retired:job").is_none());
}

#[test]
fn a_renamed_schedule_runs_only_under_its_new_name() {
    let group = Group::on_server();
    let before = group.start("tick", "before", often());
    group.runs_again("before");
    before.stop(CAP).expect("it stops");
    let after = group.start("named", "after", often());
    assert_eq!(group.runs_again("after"), [""; 0]);
    let listed = after.client().schedules().expect("a list");
    let listed: Vec<_> =
        listed.iter().map(|it| (it.name.as_str(), it.next.is_some(), it.last.is_some())).collect();
    assert_eq!(listed, [("named", true, true), ("tick", false, true)]);
}

#[test]
#[ignore = "slow"]
fn a_removed_schedule_stops_and_a_rollback_makes_up_for_it_once() {
    let group = Group::on_server();
    let _leader = group.start_leader();
    group.start("job", "before", often()).stop(CAP).expect("it stops");
    let done: u128 = group.get("done:job").and_then(|done| done.parse().ok()).expect("its state is kept");
    assert_eq!(group.runs_again("clock"), [""; 0]);

    let restarted = now();
    let _back = group.start("job", "back", often());
    let mut missed = Vec::new();
    eventually(CAP, || {
        missed.extend(group.runs.1.try_iter().filter(|(ran, _)| ran == "back").map(|(_, due)| due));
        (missed.len() > 3 && missed.iter().any(|due| *due < restarted)).then_some(()).ok_or(missed.clone())
    });
    missed.retain(|due| *due < restarted);
    assert_eq!(missed, [(done + 1).next_multiple_of(TICK.as_millis())]);
}

#[test]
#[ignore = "slow"]
fn a_unique_task_runs_every_missed_occurrence_in_turn_and_still_skips_overlapping_ones() {
    let long = distant_interval();
    for group in [Group::on_server(), Group::on_cluster()] {
        let ((began, dues), (finish, finished), (report, errors)) = (unbounded(), unbounded(), unbounded());
        let start = |interval| {
            let (began, finished, report) = (began.clone(), finished.clone(), report.clone());
            let work = move |context: &Context, (): ()| {
                began.send(context.due().map(ms)).ok();
                finished.recv_timeout(CAP).map_err(io::Error::other)
            };
            let builder = group.builder().workers(2).task(Task::new("one").unique(3 * CAP), work);
            let builder = builder.on_error(move |error| _ = report.send(error.kind()));
            builder
                .periodic("one", &(), Schedule::every(interval).missed(Missed::All))
                .start()
                .expect("it starts")
        };
        let step = long.as_millis();
        let done = (now() / step - 8) * step;
        group.set("timing:one", format!("every {}d", long.as_secs() / (24 * 60 * 60)));
        group.set("done:one", done);
        let runner = start(long);
        for number in 1..=8 {
            assert_eq!(dues.recv_timeout(CAP), Ok(Some(done + number * step)));
            assert_eq!(group.get("done:one"), Some((done + number * step).to_string()), "two run at once");
            finish.send(()).expect("it is open");
        }
        assert_eq!(errors.try_recv().ok(), None);

        let frequent = start(TICK);
        dues.recv_timeout(CAP).expect("a run");
        assert_eq!(errors.recv_timeout(CAP), Ok(ErrorKind::Duplicate));
        drop((finish, frequent, runner));
    }
}

/// Stops a leader that has added half of the reports that are due together. Its successor starts before or after that.
fn deploy_while_reports_are_added(group: &Group, is_rolling: bool) {
    let start = |url: &str| {
        let mut builder = group.builder_at(url).election(|election| election.ttl(4 * CAP));
        for name in (0..1000).map(|number| format!("report-{number:03}")) {
            let schedule = Schedule::every(Duration::from_secs(1)).name(&name).missed(Missed::Skip);
            builder = builder.periodic("tick", &name, schedule);
        }
        builder.start().expect("it starts")
    };
    let done = |name: &str| group.get(&format!("done:{name}")).and_then(|done| done.parse::<u64>().ok());
    // The tasks stay in the stream, where they are counted.
    let client = Client::builder(&group.url, "shop").queue(Queue::new("tests", "queue")).call_limit(CAP);
    client.connect().and_then(|client| client.inspector().pause("tests:queue")).expect("it is paused");

    // Given a channel, the proxy holds the next call that runs this schedule, until the channel is closed.
    let (hold, holds) = unbounded::<Receiver<()>>();
    let proxy = command_proxy::start(&group.server, move |words| {
        if words.iter().any(|word| word == b"report-500")
            && let Ok(released) = holds.try_recv()
        {
            released.recv_timeout(CAP).ok();
        }
    });
    let old = start(&group.url.replace(&group.server.address().to_string(), &proxy.address.to_string()));
    wait_until(|| group.get("last:report-999").is_some());
    let standby = is_rolling.then(|| start(&group.url));
    if let Some(standby) = &standby {
        let declarations = group.schedules.replace("schedules", "declarations");
        let field = format!("instance:{}", standby.elector().id());
        wait_until(|| group.server.command(&["HEXISTS", &declarations, &field]).int() == 1);
    }

    let (release, released) = unbounded();
    hold.send(released).expect("the proxy runs");
    wait_until(|| hold.is_empty());
    let due = done("report-000").expect("it has run");
    assert!(done("report-999") < Some(due));
    thread::scope(|scope| {
        scope.spawn(|| old.stop(CAP).expect("it stops"));
        wait_until(|| !old.elector().is_leader());
        drop(release);
    });

    let new = standby.unwrap_or_else(|| start(&group.url));
    wait_until(|| done("report-999") >= Some(due));
    new.stop(CAP).expect("it stops");
    let entries = group.server.command(&["XRANGE", "tests:queue", &due.to_string(), "+"]);
    let fields = entries.list().iter().map(|entry| entry.list()[1].list());
    let reports = Vec::from_iter(fields.filter(|it| it[3].text() == due.to_string()).map(|it| it[1].text()));
    assert_eq!((reports.len(), reports.iter().collect::<HashSet<_>>().len()), (1000, 1000));
}

#[test]
#[ignore = "slow"]
fn a_rolling_deploy_neither_skips_nor_repeats_an_occurrence() {
    deploy_while_reports_are_added(&Group::on_server(), true);
}

#[test]
#[ignore = "slow"]
fn a_rolling_deploy_on_a_cluster_neither_skips_nor_repeats_an_occurrence() {
    deploy_while_reports_are_added(&Group::on_cluster(), true);
}

#[test]
#[ignore = "slow"]
fn a_restart_adds_the_occurrences_that_the_stopped_leader_has_left() {
    deploy_while_reports_are_added(&Group::on_server(), false);
}
