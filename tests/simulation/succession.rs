//! Who leads after restart loops and outages, with the default options.

use super::bugs::Bug;
use super::chance::Random;
use super::plan::{Conditions, Fault, FaultKind, MS, Nanos, Plan, Settings};
use super::world::run;
use crate::election::model::Options;
use crate::redis::ErrorClass;

const SECOND: Nanos = 1000 * MS;
const WORLDS: usize = 20;

/// In how many worlds an instance of priority 1 leads in the end.
fn preferred_leaders(priorities: &[i64], faults: &[Fault], bug: Option<Bug>) -> usize {
    let timing = Options::default().check().expect("the defaults are valid");
    let settings = |priority: &i64| Settings {
        timing,
        ppm: 0,
        origin: 1 << 40,
        works: false,
        ends_in_callback: false,
        has_reader: false,
        priority: *priority,
    };
    let is_preferred = |seed: &u64| {
        let plan = Plan {
            seed: *seed,
            conditions: Conditions::Within,
            instances: priorities.iter().map(settings).collect(),
            go: false,
            replicas: 0,
            faults: faults.to_vec(),
            quiet_at: faults.iter().map(|fault| fault.at + fault.lasts).max().expect("a fault"),
            bug,
            ..Plan::default()
        };
        let result = run(&plan, &mut Random::new(*seed), false);
        assert_eq!(result.broken, None, "{plan}");
        priorities[result.leader.expect("somebody leads")] == 1
    };
    (0..WORLDS as u64).filter(is_preferred).count()
}

#[test]
fn preferred_instances_in_a_crash_loop_do_not_keep_the_job_from_a_healthy_one() {
    let faults = |stops, lasts| {
        let crash_loop = |who| Fault { at: 0, lasts, kind: FaultKind::CrashLoop { who, stops } };
        [crash_loop(0), crash_loop(1), Fault { at: 0, lasts: SECOND, kind: FaultKind::Crash(2) }]
    };
    let (stopped, killed) = (faults(true, 30 * SECOND), faults(false, 150 * SECOND));
    assert_eq!(preferred_leaders(&[1, 1, 0], &stopped, None), 0);
    assert_eq!(preferred_leaders(&[1, 1, 0], &killed, None), 0);
    assert_eq!(preferred_leaders(&[1, 1, 0], &stopped, Some(Bug::ShortTermsIgnored)), WORLDS);
}

#[test]
fn priorities_survive_an_outage() {
    for priorities in [&[1, 1, 0, 0][..], &[1, 0, 0]] {
        for seconds in [5, 8, 60] {
            let outage = [Fault { at: 11 * SECOND, lasts: seconds * SECOND, kind: FaultKind::Restart }];
            assert_eq!(preferred_leaders(priorities, &outage, None), WORLDS, "{priorities:?}, {seconds} s");
        }
        // After a restart, the parked lease gives everybody the time to return.
        let outage =
            [Fault { at: 11 * SECOND, lasts: 20 * SECOND, kind: FaultKind::Refuse(ErrorClass::Transient) }];
        assert_eq!(preferred_leaders(priorities, &outage, None), WORLDS);
        assert!(preferred_leaders(priorities, &outage, Some(Bug::OutageForgotten)) < WORLDS);
    }
}

#[test]
fn another_instance_leads_in_time_if_the_preferred_one_does_not_return() {
    let fault = |seconds: Nanos, kind| Fault { at: 11 * SECOND, lasts: seconds * SECOND, kind };
    assert_eq!(
        preferred_leaders(&[1, 0], &[fault(8, FaultKind::Restart), fault(14, FaultKind::Crash(0))], None),
        0
    );
}
