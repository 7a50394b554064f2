//! Periodic tasks: each time runs once in the group, whoever leads, and people can look and step in.

mod deploys;
mod stored;

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crossbeam_channel::{Receiver, unbounded};
use harness::calendar::{distant_cron, distant_interval};
use harness::electors::key_of;
use harness::own_process::in_own_process;
use harness::warnings::warnings;
use harness::{CAP, eventually, wait_until};
use taskrunner::runner::{Builder, Context, ErrorKind, Missed, Schedule, Task};

use super::{QueueFixture, STREAM, noting};

const TICK: Duration = Duration::from_millis(50);

/// When each run was due, in Unix ms.
type Dues = Receiver<Option<u64>>;

/// An instance with a task that notes when it was due.
fn noting_due(fixture: &QueueFixture) -> (Builder, Dues) {
    let (sender, dues) = unbounded();
    let note = move |context: &Context, (): ()| {
        let due =
            context.due().map(|due| due.duration_since(UNIX_EPOCH).expect("a time of today").as_millis());
        sender.send(due.map(|due| u64::try_from(due).expect("ms"))).ok();
        Ok::<(), io::Error>(())
    };
    (fixture.builder().workers(1).task("tick", note), dues)
}

#[test]
fn a_periodic_task_runs_once_in_the_group_also_if_its_leader_does_not_declare_it() {
    let fixture = QueueFixture::new("periodic");
    let (builder, dues) = noting_due(&fixture);
    // It leads, and knows the task but not the schedule.
    let leader = builder.start().expect("it starts");
    leader.elector().wait_for_leadership(CAP).expect("nobody else is there");
    let mut others: Vec<_> = (0..2)
        .map(|_| {
            // By default, a leader that is more than one interval late would leave out a run.
            let schedule = Schedule::every(TICK).missed(Missed::All);
            fixture.builder().declare("tick").periodic("tick", &(), schedule).start().expect("it starts")
        })
        .collect();
    let next = || dues.recv_timeout(CAP).expect("a run").expect("a time");
    let mut found: Vec<_> = (0..20).map(|_| next()).collect();
    // One instance that declares it is enough.
    drop(others.pop());
    found.extend((0..20).map(|_| next()));
    drop(others);
    // What the others fetched and returned comes a little later.
    fixture.wait_until_empty();
    found.extend(dues.try_iter().flatten());
    found.sort_unstable();
    let interval = u64::try_from(TICK.as_millis()).expect("ms");
    assert!(found.windows(2).all(|pair| pair[1] - pair[0] == interval), "{found:?}");
}

#[test]
fn what_was_missed_while_no_instance_ran_runs_once_or_not_or_each_time() {
    let interval = distant_interval();
    for (missed, expected) in [(Missed::Once, 1), (Missed::Skip, 0), (Missed::All, 3)] {
        let fixture = QueueFixture::new("missed");
        let start = || {
            let (builder, dues) = noting_due(&fixture);
            let schedule = Schedule::every(interval).missed(missed);
            (builder.periodic("tick", &(), schedule).start().expect("it starts"), dues)
        };
        let (runner, _) = start();
        let declared = |name: &str| {
            eventually(CAP, || {
                let found = runner.client().schedules().expect("an answer");
                found.into_iter().find(|schedule| schedule.name == name).ok_or("it is not declared")
            })
        };
        assert_eq!((declared("tick").missed, declared("tick").last), (missed, None));
        runner.stop(CAP).expect("it stops");
        // As if it had run three intervals ago, and been declared long before.
        let ago = SystemTime::now() - 3 * interval;
        let ago = ago.duration_since(UNIX_EPOCH).expect("a time of today").as_millis().to_string();
        server_sets_done(&fixture, &ago);
        let (runner, dues) = start();
        // The leader has dealt with the last due time once it has recorded it.
        let key = format!("{STREAM}:schedules:{}", fixture.group);
        let done = || fixture.server.command(&["HGET", &key, "done:tick"]).text().parse().expect("a time");
        wait_until(|| UNIX_EPOCH + Duration::from_millis(done()) + interval > SystemTime::now());
        fixture.wait_until_empty();
        assert_eq!(dues.try_iter().flatten().count(), expected, "{missed:?}");
        runner.stop(CAP).expect("it stops");
    }
}

#[test]
fn one_warning_counts_the_occurrences_that_the_policies_skip() {
    in_own_process(|| {
        let (warnings, fixture) = (warnings(), QueueFixture::new("skipped"));
        let key = format!("{STREAM}:schedules:{}", fixture.group);
        let interval = distant_interval();
        let timing = format!("every {}d", interval.as_secs() / (24 * 60 * 60));
        let done = (UNIX_EPOCH.elapsed().expect("after 1970") - 3 * interval).as_millis().to_string();
        let (mut builder, dues) = noting_due(&fixture);
        for missed in [Missed::Once, Missed::Skip, Missed::All] {
            let name = missed.as_str();
            fixture.server.command(&[
                "HSET",
                &key,
                &format!("timing:{name}"),
                &timing,
                &format!("done:{name}"),
                &done,
            ]);
            builder = builder.periodic("tick", &(), Schedule::every(interval).name(name).missed(missed));
        }

        let runner = builder.start().expect("it starts");
        dues.recv_timeout(CAP).expect("a run");
        runner.stop(CAP).expect("it stops");
        // Of three occurrences each, `Once` skips two and `Skip` all.
        let found = warnings.with("missed occurrence");
        assert!(
            matches!(&found[..], [only] if only.contains("skipped 5 missed occurrences of 2 schedules")),
            "{found:?}"
        );
    });
}

fn server_sets_done(fixture: &QueueFixture, ms: &str) {
    let key = format!("{STREAM}:schedules:{}", fixture.group);
    fixture.server.command(&["HSET", &key, "done:tick", ms, "declared:tick", "1000"]);
}

#[test]
fn a_schedule_is_listed_run_by_hand_paused_and_resumed() {
    let fixture = QueueFixture::new("by-hand");
    let (builder, dues) = noting_due(&fixture);
    let cron = distant_cron();
    let nightly = Schedule::cron(&cron, "Europe/Berlin").name("nightly");
    let builder = builder.periodic("tick", &(), Schedule::every(TICK)).periodic("tick", &(), nightly);
    let runner = builder.start().expect("it starts");
    dues.recv_timeout(CAP).expect("a run").expect("it was due");
    let client = runner.client();
    client.pause_schedule("tick").expect("it is there");
    let paused = SystemTime::now();
    fixture.wait_until_empty();
    dues.try_iter().for_each(drop);

    let found = client.schedules().expect("an answer");
    let [nightly, tick] = &found[..] else { panic!("{found:?}") };
    assert_eq!((nightly.timing.as_str(), nightly.task.as_str()), (&*format!("{cron} Europe/Berlin"), "tick"));
    assert!(
        nightly.next.is_some_and(|next| next > SystemTime::now()) && nightly.last.is_none(),
        "{nightly:?}"
    );
    assert!(tick.paused && tick.next.is_none() && tick.last.is_some(), "{tick:?}");

    let id = client.run_schedule("nightly").expect("it is dispatched");
    assert_eq!(dues.recv_timeout(CAP), Ok(None));
    let ran = client.schedules().expect("an answer").remove(0);
    let ms = ran.last.expect("it ran").duration_since(UNIX_EPOCH).expect("a time of today").as_millis();
    assert!(id.starts_with(&ms.to_string()) && ran.next == nightly.next, "{id} {ran:?}");

    wait_until(|| SystemTime::now() > paused + 4 * TICK);
    client.resume_schedule("tick").expect("it is there");
    let resumed = dues.recv_timeout(CAP).expect("a run").expect("it was due");
    assert!(UNIX_EPOCH + Duration::from_millis(resumed) > paused + 2 * TICK, "it makes up for the pause");
    for refused in
        [client.run_schedule("none").map(drop), client.pause_schedule("none"), client.resume_schedule("none")]
    {
        let error = refused.expect_err("there is none");
        assert!(
            error.kind() == ErrorKind::UnknownTask && error.to_string().contains("no schedule \"none\""),
            "{error}"
        );
    }
}

#[test]
fn a_unique_periodic_task_runs_by_hand_only_if_another_one_has_ended() {
    let fixture = QueueFixture::new("by-hand-unique");
    let unique = Task::new("note").unique_by(Duration::from_secs(60), |number: &u32| number.to_string());
    // Nobody runs it.
    let runner = fixture
        .builder()
        .declare(unique)
        .periodic("note", &7, Schedule::every(distant_interval()))
        .start()
        .expect("it starts");
    let run = || runner.client().run_schedule("note");
    eventually(CAP, run);
    let error = run().expect_err("it has not ended");
    assert!(error.kind() == ErrorKind::Duplicate && error.to_string().contains("\"note\""), "{error}");
}

#[test]
fn a_periodic_task_that_cannot_run_is_refused_at_the_start() {
    let fixture = QueueFixture::new("refused");
    let hourly = || Schedule::every(Duration::from_secs(60 * 60));
    let task = || fixture.builder().declare("note");
    let cases = [
        (
            fixture.builder().task("note", noting::<u32>().0).periodic("other", &1, hourly()),
            "\"other\" is not declared here",
        ),
        (
            fixture.builder().task("note", noting::<u32>().0).periodic("note", "one", hourly()),
            "is not of the type that it takes",
        ),
        (task().periodic("note", &1, hourly()).periodic("note", &2, hourly()), "two schedules \"note\""),
        (task().periodic("note", &1, Schedule::cron("0 3 * * *", "Berlin")), "no time zone \"Berlin\""),
        (
            task().periodic("note", &1, Schedule::cron("61 3 * * *", "UTC")),
            "\"61 3 * * *\" is not a cron expression",
        ),
    ];
    for (builder, expected) in cases {
        let error = builder.start().expect_err("refused");
        assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn under_a_go_leader_a_warning_says_that_no_periodic_task_runs() {
    in_own_process(|| {
        let (warnings, fixture) = (warnings(), QueueFixture::new("go-leads"));
        fixture.server.command(&["SET", &key_of(&fixture.group), "go-instance", "PX", "60000"]);
        let (builder, dues) = noting_due(&fixture);
        let runner = builder.periodic("tick", &(), Schedule::every(TICK)).start().expect("it starts");
        eventually(CAP, || {
            let found = warnings.lock().expect("no panic").clone();
            found.iter().any(|line| line.contains("no periodic task runs")).then_some(()).ok_or(found)
        });
        assert!(dues.is_empty());
        runner.stop(CAP).expect("it stops");
    });
}

#[test]
fn an_expression_that_debian_reads_differently_is_refused() {
    let (fixture, ambiguous) = (QueueFixture::new("dialect"), || Schedule::cron("0 3 */1 * MON", "UTC"));
    let declared = noting_due(&fixture).0.periodic("tick", &(), ambiguous()).start().map(drop);
    let stored = fixture.client().connect().and_then(|client| client.set_schedule("tick", &(), ambiguous()));
    for result in [declared, stored] {
        let error = result.expect_err("it is refused").to_string();
        assert!(error.contains("schedule \"tick\"") && error.contains("'0 3 */1 * +MON'"), "{error}");
    }
}

#[test]
fn a_schedule_that_has_had_its_last_time_is_logged_and_stops_no_other() {
    in_own_process(|| {
        let (warnings, fixture) = (warnings(), QueueFixture::new("run-out"));
        let (builder, dues) = noting_due(&fixture);
        let launch = Schedule::cron("0 0 9 1 6 * 2020", "UTC").name("launch");
        let builder = builder.periodic("tick", &(), launch).periodic("tick", &(), Schedule::every(TICK));
        let runner = builder.start().expect("it starts");
        dues.recv_timeout(CAP).expect("a run");
        let launch = runner.client().schedules().expect("an answer").remove(0);
        assert_eq!((launch.name.as_str(), launch.last, launch.next), ("launch", None, None));
        runner.stop(CAP).expect("it stops");
        assert_eq!(warnings.with("has had its last due time").len(), 1);
    });
}

#[test]
fn a_periodic_task_without_a_usable_key_is_logged_at_the_start() {
    in_own_process(|| {
        let (warnings, fixture) = (warnings(), QueueFixture::new("empty-key"));
        let schedule = |name| Schedule::every(distant_interval()).name(name);
        let builder = fixture.builder().declare(Task::new("sync").coalesce_by(String::clone));
        let builder = builder.periodic("sync", "", schedule("empty")).periodic("sync", "7", schedule("good"));
        builder.start().expect("it starts").stop(CAP).expect("it stops");
        let found = warnings.with("its runs will fail");
        assert!(matches!(&found[..], [only] if only.contains("\"empty\"")), "{found:?}");
    });
}
