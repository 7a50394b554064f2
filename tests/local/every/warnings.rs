//! What the log says about a job that is set up badly or misses a period, and that it spares the healthy programs that look like it.

use std::thread;
use std::time::{Duration, SystemTime};

use harness::electors::{LONG, MS, idles, leads};
use harness::warnings::warnings;
use harness::{CAP, Gate, in_own_process, wait_until};
use taskrunner::election::RunOutcome::{Failed, Interrupted, Succeeded};
use taskrunner::election::{Elector, Leadership, MemoryStore, history};

use super::{DECADE, builder, expect_history, start, succeeds};

const HOUR: Duration = Duration::from_secs(3600);
const HEARTBEAT: Duration = Duration::from_secs(1);

#[test]
fn each_further_job_in_a_group_is_warned_of_once() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::new();
        let _jobs = [1, 2, 3].map(|hours| start(builder(&store), hours * HOUR, succeeds));
        let found = logged.with("give each job a group of its own");
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[1].contains("every 1h and every 3h"), "{found:?}");
    });
}

#[test]
fn other_leader_work_is_warned_of_only_if_it_shares_its_group_with_every() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::new();
        let _loops = [(); 2].map(|()| builder(&store).lead(idles).start().expect("valid options"));
        assert_eq!(logged.with(""), [""; 0]);
        let _hourly = start(builder(&store), HOUR, succeeds);
        assert_eq!(logged.with("(other leader work and every 1h)").len(), 1);
    });
}

#[test]
fn instances_of_one_job_and_jobs_of_other_groups_or_stores_get_no_warning() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::new();
        let _electors = [
            start(builder(&store), HOUR, succeeds),
            start(builder(&store), HOUR, succeeds),
            start(builder(&store), HOUR, |_| Ok(())),
            start(Elector::builder(store.clone(), "billing").ttl(LONG), DECADE, succeeds),
            start(builder(&MemoryStore::new()), DECADE, succeeds),
        ];
        assert_eq!(logged.with(""), [""; 0]);
    });
}

#[test]
fn a_restart_with_a_shorter_period_gets_no_warning() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::with_manual_clock();
        let (old, _) = start(builder(&store), DECADE, succeeds);
        expect_history(&store, &[Succeeded]);
        old.stop().expect("a clean stop");
        // By the new period, four have had no run.
        store.advance(5 * HOUR);

        let (new, runs) = start(builder(&store), HOUR, succeeds);
        runs.recv_timeout(CAP).expect("a run");
        new.stop().expect("a clean stop");
        assert_eq!(logged.with(""), [""; 0]);
    });
}

#[test]
fn runs_that_outlast_whole_periods_are_warned_of_once_with_their_number() {
    const PERIOD: Duration = Duration::from_millis(20);
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::new();
        let (elector, runs) = start(builder(&store), PERIOD, |it| Ok(it.sleep(5 * PERIOD)?));
        (0..3).for_each(|_| drop(runs.recv_timeout(CAP).expect("a run")));
        elector.stop().expect("a clean stop");

        let first = history(&store, "report").expect("it answers").runs.pop().expect("a run");
        let span = first.ended_at.expect("its end").duration_since(first.due.expect("its due time"));
        let skipped = span.expect("in order").as_millis() / PERIOD.as_millis() - 1;
        let found = logged.with("shorten the runs");
        assert!(found.len() == 1 && found[0].contains(&format!("skipped {skipped} periods")), "{found:?}");
    });
}

#[test]
fn a_heartbeat_warns_that_it_does_not_watch_a_job_beside_the_runs() {
    in_own_process(|| {
        let logged = warnings();
        let hangs = |leadership: Leadership| {
            leadership.lost().recv().ok();
            Ok(())
        };
        let instance = || builder(&MemoryStore::new()).heartbeat(HEARTBEAT).wait(10 * MS);
        let _spawned = start(instance().on_promote(move |it| it.spawn(hangs)), DECADE, succeeds);
        // This thread is the job beside the other elector's runs.
        let (polled, _) = start(instance(), DECADE, succeeds);
        wait_until(|| {
            leads(&polled).alive();
            logged.with("heartbeat watches only the runs").len() == 2
        });
    });
}

#[test]
fn a_heartbeat_does_not_warn_of_a_job_that_a_run_has_spawned() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::new();
        let (_elector, runs) =
            start(builder(&store).heartbeat(HEARTBEAT).wait(10 * MS), DECADE, |leadership| {
                leadership.spawn(|it| Ok(it.sleep(HEARTBEAT + HEARTBEAT / 2)?));
                Ok(())
            });
        runs.recv_timeout(CAP).expect("a run");
        // The heartbeat is checked once during the run, and once after it.
        thread::sleep(3 * HEARTBEAT);
        assert_eq!(logged.with("only the runs"), [""; 0]);
    });
}

/// How the log names the period that begins at this time.
fn from(due: SystemTime) -> String {
    format!("from {}", humantime::format_rfc3339_millis(due)).replace(".000Z", "Z")
}

#[test]
fn a_run_that_a_stop_interrupts_after_its_period_is_warned_of() {
    const PERIOD: Duration = Duration::from_millis(50);
    in_own_process(|| {
        let logged = warnings();
        let (elector, runs) = start(builder(&MemoryStore::new()), PERIOD, |it| Ok(it.sleep(LONG)?));
        let due = runs.recv_timeout(CAP).expect("a run").due().expect("a due time");
        thread::sleep(PERIOD);
        elector.stop().expect("a clean stop");
        let found = logged.with(&format!("the period {} has ended without", from(due)));
        assert!(found.len() == 1 && found[0].contains("was interrupted"), "{:?}", logged.with(""));
    });
}

#[test]
fn an_interrupted_run_that_is_repeated_in_time_gets_no_warning() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::with_manual_clock();
        let (old, runs) = start(builder(&store), DECADE, |it| Ok(it.sleep(LONG)?));
        runs.recv_timeout(CAP).expect("a run");
        old.stop().expect("a clean stop");
        let _new = start(builder(&store), DECADE, succeeds);
        expect_history(&store, &[Interrupted, Succeeded]);
        store.advance(DECADE);
        expect_history(&store, &[Interrupted, Succeeded, Succeeded]);
        assert_eq!(logged.with("period"), [""; 0]);
    });
}

#[test]
fn the_next_leader_warns_of_a_failed_period_and_of_those_without_a_run() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::with_manual_clock();
        let (old, runs) = start(builder(&store), DECADE, |_| Err("as planned".into()));
        let due = runs.recv_timeout(CAP).expect("a run").due().expect("a due time");
        old.stop().expect("a clean stop");
        store.advance(3 * DECADE);

        let _new = start(builder(&store), DECADE, succeeds);
        expect_history(&store, &[Failed, Succeeded]);
        // This gap comes within a minute of the first, so it is only counted.
        store.advance(2 * DECADE);
        expect_history(&store, &[Failed, Succeeded, Succeeded]);

        let found = logged.with("without a recorded success");
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains(&from(due)) && found[0].contains("failed"), "{found:?}");
        assert!(found[1].contains(&format!("the 2 periods {}", from(due + DECADE))), "{found:?}");
    });
}

#[test]
fn both_instances_warn_of_a_period_whose_run_outlasts_its_lease() {
    in_own_process(|| {
        let logged = warnings();
        let store = MemoryStore::with_manual_clock();
        let gate = Gate::new();
        let passing = gate.clone();
        let (_slow, runs) = start(builder(&store), DECADE, move |_| passing.pass());
        let due = runs.recv_timeout(CAP).expect("a run").due().expect("a due time");
        let found = || logged.with(&format!("the period {} may be done twice", from(due)));

        // The first run goes on while its lease expires and another instance repeats it.
        gate.hold(|| {
            store.advance(2 * LONG);
            let (_next, repeats) = start(builder(&store), DECADE, succeeds);
            repeats.recv_timeout(CAP).expect("a repeat");
            assert_eq!(found().len(), 1);
        });
        wait_until(|| found().iter().any(|warning| warning.contains("has succeeded here")));
    });
}
