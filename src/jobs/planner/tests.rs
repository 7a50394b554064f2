//! The planner in virtual time.

mod world;

use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed, TestRunner};

use self::world::{Bug, Event, File, MACHINES, World};
use crate::jobs::crontab::catalog::Catalog;
use crate::jobs::crontab::evidence::{Evidence, FailuresElsewhere, failing_since};
use crate::jobs::planner::{NextStep, POLL_INTERVAL};
use crate::records::crontab::Listed;
use crate::records::store::RawRecord;
use crate::schedule::{Missed, Schedule};

const FILE: File = File { name: Some("a"), is_frequent: false };

fn event() -> impl Strategy<Value = Event> {
    let names = proptest::sample::select(&[None, Some("a"), Some("b"), Some("c")]);
    let file = (names, any::<bool>()).prop_map(|(name, is_frequent)| File { name, is_frequent });
    prop_oneof![
        2 => (file, 0..2 * MACHINES).prop_map(|(file, missed_by)| Event::Deploy { file, missed_by }),
        16 => (0..MACHINES).prop_map(Event::Visit),
        6 => (1..50_u64).prop_map(Event::Minutes),
        6 => any::<bool>().prop_map(|succeeds| Event::End { succeeds }),
        1 => (0..MACHINES).prop_map(Event::Die),
        2 => (0..MACHINES).prop_map(Event::Restart),
        1 => proptest::bool::weighted(0.3).prop_map(Event::Pause),
        1 => Just(Event::Retire),
    ]
}

/// The world checks each start: no overlap, no due time that has succeeded, and none outside the file.
fn search(config: Config, bug: Bug) -> Result<(), String> {
    let events = proptest::collection::vec(event(), 50..200);
    let missed = proptest::sample::select(&[Missed::Once, Missed::Skip, Missed::All]);
    // Two hours before the clocks of Berlin change.
    let start = proptest::sample::select(&["2027-03-27T23:00:00Z", "2027-10-30T23:00:00Z"]);
    let result = TestRunner::new(config).run(
        &(events, missed, start, any::<bool>()),
        |(events, missed, start, is_nightly)| {
            let mut world = World::new(start, missed, FILE);
            world.bug = bug;
            if is_nightly {
                world.schedules =
                    ["30 4 * * *", "30 4,16 * * *"].map(|it| Schedule::cron(it, "Europe/Berlin"));
            }
            world.apply(events.into_iter().map(|event| match event {
                Event::Minutes(minutes) if is_nightly => Event::Minutes(24 * minutes),
                event => event,
            }));
            world.apply((0..MACHINES).map(Event::Restart));
            world.apply([Event::Deploy { file: FILE, missed_by: MACHINES }, Event::Minutes(45)]);
            for _ in 0..200 {
                world.apply([Event::Pause(false), Event::Visit(0), Event::End { succeeds: true }]);
                if world.unrecorded.is_empty() {
                    break;
                }
            }
            prop_assert!(world.unrecorded.is_empty(), "not recorded: {:?}", world.unrecorded);
            Ok(())
        },
    );
    result.map_err(|error| error.to_string())
}

#[test]
#[ignore = "slow"]
fn each_due_time_is_recorded_and_none_overlaps_or_succeeds_twice() -> Result<(), String> {
    search(servers::cases(8), |_, _| {})
}

#[test]
fn the_search_notices_planted_bugs() {
    let bugs: [Bug; 4] = [
        |_, record| record.leader_since = None,
        |planner, _| planner.definition.listing.aliases.clear(),
        |planner, _| planner.definition.listing.since = None,
        |_, record| record.last_due = Some(record.now),
    ];
    let verdicts = ["overlaps itself", "runs again", "not in the file", "lost its pause", "not recorded"];
    for bug in bugs {
        let config = Config { rng_seed: RngSeed::Fixed(1), max_shrink_iters: 0, ..servers::cases(8) };
        let error = search(config, bug).expect_err("the bug is noticed");
        assert!(verdicts.iter().any(|verdict| error.contains(verdict)), "{error}");
    }
}

/// The first machine has just started the run of 00:30.
fn running() -> World {
    let mut world = World::new("2027-01-01T00:00:00Z", Missed::Once, FILE);
    world.apply([Event::Visit(0), Event::Minutes(30), Event::Visit(0)]);
    world
}

#[test]
fn a_run_hangs_once_it_blocks_a_due_time_and_takes_three_times_as_long_as_any_success() {
    for (usual, expected) in [(1, 60), (40, 120)] {
        let mut world = running();
        world.apply([
            Event::Minutes(usual),
            Event::End { succeeds: true },
            Event::Minutes(60 - usual),
            Event::Visit(0),
        ]);
        let notified = (1..600).filter(|_| {
            world.apply([Event::Minutes(1), Event::Visit(0)]);
            std::mem::take(&mut world.is_hang_notified)
        });
        let notified = Vec::from_iter(notified);
        assert!(notified == [expected] || notified == [expected + 1], "{notified:?}");
    }
}

#[test]
fn a_machine_avoids_a_failed_job_until_that_has_succeeded_elsewhere_five_times_however_long_that_takes() {
    let mut world = running();
    world.apply([Event::End { succeeds: false }, Event::Visit(0)]);
    for is_avoided in [true, true, true, true, false] {
        world.apply([
            Event::Minutes(24 * 60),
            Event::Visit(1),
            Event::End { succeeds: true },
            Event::Visit(0),
        ]);
        assert_eq!(world.planner(0).avoids_job(), is_avoided);
        assert_eq!(world.planner(0).evidence().is_some(), is_avoided);
    }
}

#[test]
fn no_finished_run_is_repeated_when_redis_returns_with_an_older_record() {
    for next_leader in [0, 1] {
        let mut world = World::new("2027-01-01T00:00:00Z", Missed::Once, FILE);
        world.apply([Event::Visit(0)]);
        let mut snapshot = world.history("a").clone();
        (snapshot.status.lease.leader, snapshot.status.leader_since) = (None, None);
        world.apply([Event::Minutes(30), Event::Visit(0), Event::End { succeeds: true }, Event::Visit(1)]);
        let lost = std::mem::replace(world.history("a"), snapshot).status;
        world.apply([Event::Visit(next_leader)]);
        assert!(world.record("a").last_due >= lost.last_due);
        world.apply([Event::Minutes(60), Event::Visit(next_leader)]);
        assert_eq!(world.record("a").last_run.as_ref().expect("the schedule goes on").due, lost.next_due);
    }
}

#[test]
fn a_leader_that_finds_its_lease_lost_reads_the_record_again_soon() {
    let mut world = running();
    world.apply([Event::End { succeeds: true }, Event::Pause(true), Event::Visit(0)]);
    let lost =
        RawRecord { time: Some(2_000_000_000_000_000), ..RawRecord::default() }.history("a", "a").status;

    let next = world.planner(0).clone().lead(&lost, &[], &[]).next;
    assert!(matches!(next, NextStep::Sleep(POLL_INTERVAL)));
}

#[test]
fn a_new_name_continues_a_job_only_if_the_old_name_leaves_the_file() {
    let file = |text: &str| {
        let line = |it: &str| Listed {
            name: it[..1].to_owned(),
            command: it[1..2].to_owned(),
            timing: it[2..].to_owned(),
        };
        Vec::from_iter(text.split(' ').map(line))
    };
    // A line is a name, a command and a schedule. Expected are the aliases of the last file's lines.
    for (files, expected) in [
        (&["aX1", "bX2"][..], &["a"][..]),
        (&["aX1", "bY1"], &[""]),
        (&["aX1", "bX1 aX1"], &["", ""]),
        (&["aX1", "bX2 cX1"], &["", "a"]),
        (&["aX1", "bX1", "bY1", "aX1"], &["b"]),
        (&["aX1", "bX1", "aX1 bX1"], &["", ""]),
    ] {
        let now = std::time::UNIX_EPOCH + Duration::from_secs(1);
        let catalog =
            files.iter().fold(Catalog::first(&[]), |catalog, text| catalog.with_file(&file(text), now));
        let aliases = catalog.listings(now).take(expected.len()).map(|(_, listing)| listing.aliases.concat());
        assert_eq!(Vec::from_iter(aliases), expected, "{files:?}");
    }
}

#[test]
fn a_machine_is_failing_once_two_jobs_have_failed_only_there_since_its_last_success() {
    let mut world = running();
    world.apply([Event::End { succeeds: false }, Event::Visit(0)]);
    assert!(world.planner(0).evidence().is_none(), "it may fail everywhere");
    world.apply([Event::Minutes(45), Event::Visit(1), Event::End { succeeds: true }, Event::Visit(0)]);
    let [failure, later] = [0, 1].map(|machine| world.planner(machine).evidence().expect("it has run"));
    let earlier = Evidence::Succeeded(std::time::UNIX_EPOCH);
    let cases = [&[failure][..], &[failure, failure, earlier], &[failure, failure, later]];
    let is_failing =
        |jobs: &[Evidence]| failing_since(jobs.iter().copied(), &FailuresElsewhere::default()).is_some();
    assert_eq!(cases.map(is_failing), [false, true, false]);
}

#[test]
fn a_run_is_expected_to_take_as_long_as_its_history_says_or_else_its_interval() {
    for (succeeds, expected) in [(true, [10, 10]), (false, [60, 10])] {
        let mut world = running();
        let planned = world.planner(0).term.run.planned;
        assert_eq!(world.planner(0).expected_duration(None, &[]), Duration::from_secs(60));
        world.apply([Event::Minutes(8), Event::End { succeeds }]);
        let history = world.history("a").runs.clone();
        let minutes =
            [planned, None].map(|run| world.planner(0).expected_duration(run, &history).as_secs() / 60);
        assert_eq!(minutes, expected);
    }
}

/// Whether the first machine is blamed for two jobs that fail there at the second due time, and then succeed on another.
/// A third job runs on a third machine, with these results.
fn is_blamed_beside(results: [bool; 3]) -> bool {
    let jobs = [([0, 0, 1], [true, false, true]), ([0, 0, 1], [true, false, true]), ([2; 3], results)];
    let mut elsewhere = FailuresElsewhere::default();
    let worlds = jobs.map(|(holders, results)| {
        let mut world = World::new("2027-01-01T02:00:00Z", Missed::Once, FILE);
        world.schedules[0] = Schedule::cron("0 3 * * *", "UTC");
        world.apply([holders[0], 0, 1, 2].map(Event::Visit));
        for (holder, succeeds) in holders.into_iter().zip(results) {
            (0..MACHINES).for_each(|machine| world.release((machine, "a")));
            world.apply([Event::Minutes(60), Event::Visit(holder), Event::End { succeeds }]);
            world.apply([holder, 0, 1, 2].map(Event::Visit));
            if let Some(at) = world.planner(0).failed_elsewhere_at() {
                elsewhere.add(at);
            }
            world.apply([Event::Minutes(23 * 60)]);
        }
        world
    });
    failing_since(worlds.iter().filter_map(|world| world.planner(0).evidence()), &elsewhere).is_some()
}

#[test]
fn what_fails_everywhere_is_no_evidence_against_a_machine() {
    assert!(!is_blamed_beside([true, false, true]));
    assert!(is_blamed_beside([true; 3]));
}

#[test]
fn a_job_that_always_fails_does_not_excuse_a_broken_machine() {
    assert!(is_blamed_beside([false; 3]));
}

#[test]
fn a_flaky_job_counts_as_an_outage_only_once_an_hour() {
    let mut world = World::new("2027-01-01T02:00:30Z", Missed::Once, FILE);
    world.schedules[0] = Schedule::cron("*/10 * * * *", "UTC");
    world.apply([2, 0].map(Event::Visit));
    let mut outages = std::collections::BTreeSet::new();
    for succeeds in [false, true].repeat(6) {
        world.apply([
            Event::Minutes(10),
            Event::Visit(2),
            Event::End { succeeds },
            Event::Visit(2),
            Event::Visit(0),
        ]);
        outages.extend(world.planner(0).failed_elsewhere_at());
    }
    assert_eq!(outages.len(), 2, "six failures in two hours");
}

/// The first machine is broken. Its two jobs return after five successes, in case it has been repaired.
#[test]
fn a_broken_machine_is_reported_all_day_after_failing_two_of_six_nightly_jobs() {
    let mut jobs = [0, 0, 1, 1, 2, 2].map(|home| {
        let mut world = World::new("2027-01-01T02:00:00Z", Missed::Once, FILE);
        world.schedules[0] = Schedule::cron("0 3 * * *", "UTC");
        world.apply([home, 0, 1, 2].map(Event::Visit));
        (home, world)
    });
    let first_due = jobs[0].1.record("a").next_due.expect("it was announced");
    let nights = [(); 6].map(|()| {
        let mut failures = 0;
        for (home, world) in &mut jobs {
            let holder = *home + usize::from(world.planner(*home).avoids_job());
            (0..MACHINES).for_each(|machine| world.release((machine, "a")));
            world.apply([Event::Minutes(60), Event::Visit(holder), Event::End { succeeds: holder != 0 }]);
            failures += usize::from(holder == 0);
            world.apply([
                Event::Visit(holder),
                Event::Minutes(60),
                Event::Visit(1),
                Event::End { succeeds: true },
            ]);
            world.apply([Event::Minutes(22 * 60), Event::Visit(0), Event::Visit(1), Event::Visit(2)]);
        }
        let [broken, healthy @ ..] = [0, 1, 2].map(|machine| {
            let evidence = jobs.iter().filter_map(|(_, world)| world.planner(machine).evidence());
            failing_since(evidence, &FailuresElsewhere::default())
        });
        assert_eq!(healthy, [None; 2]);
        (
            failures,
            broken.map(|since| since.duration_since(first_due).expect("it is later").as_secs() / 86_400),
        )
    });
    assert_eq!(nights, [(2, Some(0)), (0, Some(0)), (0, Some(0)), (0, Some(0)), (0, None), (2, Some(5))]);
}
