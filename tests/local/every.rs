//! `every` on the embedded store: one successful run in each period, whatever happens to the leader.

mod backoff;
mod manual_clock;
mod unfinished;
mod warnings;

use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::{LONG, MS, SAFE_TTL, follows, leads, side_by_side};
use harness::{CAP, Gate, eventually, wait_until};
use taskrunner::election::RunOutcome::{Failed, Interrupted, Succeeded};
use taskrunner::election::{
    Builder, Elector, ErrorKind, JobControl, Leadership, MemoryStore, Reason, RunOutcome, WorkResult,
    control_job, group_status, history, once_per,
};
use taskrunner::runner::TaskRunner;

/// As a period, it does not end during a test.
const DECADE: Duration = Duration::from_secs(3650 * 86400);

fn builder(store: &MemoryStore) -> Builder {
    Elector::builder(store.clone(), "report").ttl(LONG).wait(LONG)
}

/// Starts an instance. The channel gets the term of each run as that begins.
fn start(
    builder: Builder,
    period: Duration,
    job: impl Fn(Leadership) -> WorkResult + Send + Sync + 'static,
) -> (Elector, Receiver<Leadership>) {
    let (began, runs) = unbounded();
    let job = move |leadership: Leadership| {
        began.send(leadership.clone()).ok();
        job(leadership)
    };
    (builder.every(period, job).start().expect("valid options"), runs)
}

fn succeeds(_: Leadership) -> WorkResult {
    Ok(())
}

/// Waits until the history has these outcomes, the oldest first.
#[track_caller]
fn expect_history(store: &MemoryStore, expected: &[RunOutcome]) {
    eventually(CAP, || {
        let runs = history(store, "report").expect("it answers").runs;
        let outcomes = Vec::from_iter(runs.iter().rev().map(|run| run.outcome));
        (outcomes == expected).then_some(()).ok_or(outcomes)
    });
}

/// Checks that this instance leads and starts no run. A stop would wait for one that it had started.
#[track_caller]
fn expect_no_run((elector, runs): (Elector, Receiver<Leadership>)) {
    leads(&elector);
    thread::sleep(100 * MS);
    elector.stop().expect("a clean stop");
    assert!(runs.is_empty());
}

fn millis(time: SystemTime) -> u128 {
    time.duration_since(UNIX_EPOCH).expect("after 1970").as_millis()
}

#[test]
fn a_new_group_runs_at_once_and_later_leaders_wait_for_the_next_period() {
    let store = MemoryStore::new();
    let (first, runs) = start(builder(&store), DECADE, succeeds);
    expect_history(&store, &[Succeeded]);
    first.stop().expect("a clean stop");
    expect_no_run(start(builder(&store), DECADE, succeeds));
    assert_eq!(runs.len(), 1);

    let status = group_status(&store, "report").expect("it answers");
    assert_eq!(status.schedule.as_deref(), Some("every 3650d"));
    let due = status.last_run.and_then(|run| run.due).expect("a due time");
    assert_eq!((millis(due) % DECADE.as_millis(), status.next_due), (0, Some(due + DECADE)));
}

#[test]
fn a_run_its_repeat_and_its_spawned_jobs_have_the_same_due_time_and_other_code_has_none() {
    let store = MemoryStore::new();
    let (_broken, failed_runs) = start(builder(&store), DECADE, |_| Err("as planned".into()));
    let due = failed_runs.recv_timeout(CAP).expect("a run").due().expect("a due time");
    assert_eq!(millis(due), millis(SystemTime::now()) / DECADE.as_millis() * DECADE.as_millis());

    let (sender, spawned) = unbounded();
    let (healthy, repeats) = start(builder(&store), DECADE, move |leadership| {
        let sender = sender.clone();
        leadership.spawn(move |it| Ok(sender.send(it.due())?));
        Ok(leadership.sleep(LONG)?)
    });
    assert_eq!(repeats.recv_timeout(CAP).expect("a repeat").due(), Some(due));
    assert_eq!(spawned.recv_timeout(CAP), Ok(Some(due)));
    assert_eq!(leads(&healthy).due(), None);
}

#[test]
fn each_run_has_a_period_of_its_own_and_missed_periods_get_one_run() {
    const PERIOD: Duration = Duration::from_millis(50);
    let store = MemoryStore::new();
    for _ in 0..2 {
        let (elector, runs) = start(builder(&store), PERIOD, succeeds);
        (0..4).for_each(|_| drop(runs.recv_timeout(CAP).expect("a run")));
        elector.stop().expect("a clean stop");
        thread::sleep(5 * PERIOD);
    }

    let mut runs = history(&store, "report").expect("it answers").runs;
    runs.retain(|run| run.outcome == Succeeded);
    for run in &runs {
        let started_at = millis(run.started_at);
        assert_eq!(run.due.map(millis), Some(started_at - started_at % PERIOD.as_millis()));
    }
    assert!(runs.len() >= 8 && runs.is_sorted_by(|later, earlier| later.due > earlier.due), "{runs:#?}");
}

#[test]
fn a_run_that_fails_is_repeated_by_another_instance() {
    let faults: [fn(Leadership) -> WorkResult; 4] = [
        |_| Err("as planned".into()),
        |_| panic!("as planned"),
        |leadership| {
            leadership.fail("as planned");
            Ok(())
        },
        |leadership| {
            leadership.spawn(|_| Err("as planned".into()));
            Ok(())
        },
    ];
    side_by_side(faults, |fault| {
        let store = MemoryStore::new();
        let (broken, _) = start(builder(&store), DECADE, fault);
        assert_eq!(broken.on_demote().recv_timeout(CAP).expect("a demotion").reason, Reason::WorkFailed);
        let _healthy = start(builder(&store), DECADE, succeeds);
        expect_history(&store, &[Failed, Succeeded]);
        assert!(history(&store, "report").expect("it answers").runs[1].detail.contains("as planned"));
        assert!(broken.on_error().recv_timeout(CAP).expect("an error").to_string().contains("as planned"));
    });
}

#[test]
fn a_run_that_a_stop_interrupts_is_repeated() {
    let jobs: [fn(Leadership) -> WorkResult; 3] = [
        |leadership| {
            leadership.spawn(|it| Ok(it.sleep(LONG)?));
            Ok(())
        },
        |leadership| Ok(leadership.sleep(LONG)?),
        |leadership| {
            leadership.fail(leadership.sleep(LONG).expect_err("the term ends"));
            Ok(())
        },
    ];
    side_by_side(jobs, |job| {
        let store = MemoryStore::new();
        let (old, runs) = start(builder(&store), DECADE, job);
        runs.recv_timeout(CAP).expect("a run");
        let _new = start(builder(&store), DECADE, succeeds);
        old.stop().expect("a clean stop");
        expect_history(&store, &[Interrupted, Succeeded]);
        assert!(old.on_error().is_empty());
    });
}

#[test]
fn a_run_that_finishes_during_a_stop_is_not_repeated() {
    let store = MemoryStore::new();
    // The error of a job that is no part of the run does not matter.
    let bystander =
        |leadership: Leadership| leadership.spawn(|it| it.sleep(LONG).or(Err("as planned".into())));
    let (demoted, demotions) = unbounded();
    // The run never asks about its term.
    let finishes = move |_| {
        demotions.recv_timeout(CAP)?;
        thread::sleep(100 * MS);
        Ok(())
    };
    let old = builder(&store).on_promote(bystander).on_demote(move |_| _ = demoted.send(()));
    let (old, runs) = start(old, DECADE, finishes);
    runs.recv_timeout(CAP).expect("a run");
    let new = start(builder(&store), DECADE, succeeds);
    follows(&new.0);
    old.stop().expect("a clean stop");
    expect_no_run(new);
    expect_history(&store, &[Succeeded]);
}

#[test]
fn a_result_that_an_outage_has_held_up_is_recorded_in_the_next_term_without_another_run() {
    let (store, gate) = (MemoryStore::new(), Gate::new());
    let ((cuttable, switch), passing) = (store.with_switch(), gate.clone());
    let (elector, runs) =
        start(builder(&cuttable).ttl(SAFE_TTL).wait(10 * MS), DECADE, move |_| passing.pass());
    let errors = elector.events();
    gate.hold(|| switch.cut());
    let is_warning = |event| format!("{event:?}").contains("another instance may repeat it");
    while !is_warning(errors.recv_timeout(CAP).expect("the result is given up")) {}

    switch.mend();
    expect_history(&store, &[Succeeded]);
    assert_eq!(runs.try_iter().count(), 1);
    expect_no_run((elector, runs));
}

#[test]
fn a_changed_period_counts_the_last_success_and_so_does_a_change_from_once_per() {
    let store = MemoryStore::new();
    once_per(&store, "report", DECADE, |_| Ok(())).expect("it runs");
    expect_no_run(start(builder(&store), DECADE, succeeds));

    let (often, runs) = start(builder(&store), 10 * MS, succeeds);
    runs.recv_timeout(CAP).expect("the shorter period has no success yet");
    often.stop().expect("a clean stop");
    expect_no_run(start(builder(&store), DECADE, succeeds));
}

#[test]
fn a_heartbeat_watches_the_runs_and_not_the_time_between_them() {
    const HEARTBEAT: Duration = Duration::from_secs(2);
    side_by_side([false, true], |hangs| {
        let job = move |leadership: Leadership| {
            if hangs {
                leadership.lost().recv().ok();
            }
            Ok(())
        };
        let (elector, runs) = start(builder(&MemoryStore::new()).heartbeat(HEARTBEAT), DECADE, job);
        let leadership = runs.recv_timeout(CAP).expect("a run");
        if hangs {
            assert_eq!(elector.on_demote().recv_timeout(CAP).expect("a demotion").reason, Reason::Silent);
        } else {
            thread::sleep(HEARTBEAT + 500 * MS);
            assert!(elector.health().is_ok() && leadership.is_valid());
        }
    });
}

#[test]
fn a_job_can_keep_state_between_its_runs() {
    let (mut count, (sender, counts)) = (0, unbounded());
    let job = move |_| {
        count += 1;
        Ok(sender.send(count)?)
    };
    let _elector = builder(&MemoryStore::new()).every(MS, job).start().expect("valid options");
    assert_eq!([(); 2].map(|()| counts.recv_timeout(CAP)), [Ok(1), Ok(2)]);
}

#[test]
fn a_bad_period_or_a_second_job_is_refused() {
    let (store, hour) = (MemoryStore::new(), Duration::from_secs(3600));
    let every = |period| builder(&store).every(period, succeeds);
    for (builder, words) in [
        (every(Duration::ZERO), "the period of every() is 0ns"),
        (every(Duration::MAX), "ten years"),
        (every(hour).lead(succeeds), "lead() and every() are both set"),
        (every(hour).service(succeeds, drop), "service() and every() are both set"),
        (every(hour).every(hour, succeeds), "every() is set more than once"),
        (builder(&store).retry_backoff(|_| LONG), "retry_backoff() is set without every()"),
        (builder(&store).lead(succeeds).retry_backoff(|_| LONG), "retry_backoff() is set without every()"),
        (every(Duration::ZERO).retry_backoff(|_| LONG), "the period of every() is 0ns"),
    ] {
        assert!(builder.validate().is_err(), "{words}");
        let error = builder.start().expect_err(words);
        assert!(error.kind() == ErrorKind::Permanent && error.to_string().contains(words), "{error}");
    }

    let runner =
        TaskRunner::builder("redis://127.0.0.1:1", "shop").election(move |it| it.every(hour, succeeds));
    assert!(runner.start().expect_err("it has its own work").to_string().contains("leader work"));
}

#[test]
fn an_operators_request_is_refused_with_or_without_a_leader() {
    let store = MemoryStore::new();
    let (elector, _) = start(builder(&store), DECADE, succeeds);
    wait_until(|| group_status(&store, "report").expect("it answers").last_success.is_some());
    for _ in 0..2 {
        for control in [JobControl::RunNow, JobControl::Pause, JobControl::Abort] {
            let error = control_job(&store, "report", control).expect_err("it would have no effect");
            assert!(error.to_string().contains("Builder::every"), "{error}");
        }
        elector.stop().expect("a clean stop");
    }
}
