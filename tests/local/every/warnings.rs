//! What the log says about a job that is set up badly, and that it spares the healthy programs that look like it.

use std::thread;
use std::time::Duration;

use taskrunner::election::RunOutcome::Succeeded;
use taskrunner::election::{Elector, Leadership, MemoryStore, history};

use super::{DECADE, builder, expect_history, start, succeeds};
use crate::support::electors::{LONG, MS, leads};
use crate::support::warnings::warnings;
use crate::support::{CAP, in_own_process, wait_until};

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
        let _loops = [(); 2].map(|()| builder(&store).lead(succeeds).start().expect("valid options"));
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
