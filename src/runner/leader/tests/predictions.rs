//! Compares the predicted wait with the true one, in virtual time.
//!
//! A seeded model plans when each task of a flood starts and ends. The real scripts and the real leader get those runs on
//! a server whose clock the test sets. Add `--nocapture` to see the errors.

mod group;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::group::{Group, Neighbour};

/// When the flood arrives, in Unix ms. All times here are in ms.
const FLOOD: u64 = 1_800_000_000_000;
/// The default time between measurements.
const MINUTE: u64 = 60_000;
/// How many of a flood's measurements are compared, after those in which a prediction may lag.
const MEASUREMENTS: usize = 3;

#[derive(Clone, Copy)]
enum RunTime {
    /// Within 5 %.
    About(u64),
    Exponential(u64),
    Mixed {
        slow_one_in: u32,
        quick: u64,
        slow: u64,
    },
}

/// Runs before the flood that differ from the usual ones.
#[derive(Clone, Copy)]
struct OddRuns {
    count: u64,
    takes: u64,
    /// The time between their ends.
    every: u64,
    /// How long before the flood the last one ends.
    before: u64,
}

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    workers: usize,
    neighbours: &'static [Neighbour],
    /// The run time of the queue's earlier tasks.
    usual: RunTime,
    odd_runs: OddRuns,
    /// A usual run comes before each odd one.
    has_usual_runs_between: bool,
    tasks: usize,
    /// How many of the flood's first tasks return at once.
    instant_tasks: usize,
    /// The run time of the tasks that start at least `change_after` into the flood.
    changed: Option<RunTime>,
    change_after: u64,
    /// The time from the flood to its first measurement.
    measured_after: u64,
    /// For how many measurements `Stats` may lag. So may the leader, if a busy neighbour's runs dilute the group's timings.
    lag: usize,
    /// By what factor a prediction may be wrong, with the worst seed.
    tolerance: f64,
    /// The same without a neighbour. A lone queue is predicted from the group's last measurement, which is a smaller sample.
    lone_tolerance: f64,
}

/// 200 tasks of 8 s on ten workers.
const STEADY: Case = Case {
    name: "steady",
    workers: 10,
    neighbours: &[Neighbour::None, Neighbour::Idle, Neighbour::Busy],
    usual: RunTime::About(8000),
    odd_runs: OddRuns { count: 0, ..INSTANT_RUNS },
    has_usual_runs_between: false,
    tasks: 200,
    instant_tasks: 0,
    changed: None,
    change_after: 0,
    measured_after: 100,
    lag: 0,
    tolerance: 1.3,
    lone_tolerance: 1.3,
};
/// A lone queue has no rounds, and follows any odd runs.
const SEVERAL_QUEUES: Case = Case { neighbours: &[Neighbour::Idle, Neighbour::Busy], ..STEADY };

const INSTANT_RUNS: OddRuns = OddRuns { count: 3, takes: 1, every: 7000, before: 4000 };
const SLOW_RUNS: OddRuns = OddRuns { takes: 2000, ..INSTANT_RUNS };

const AFTER_INSTANT_RUNS: Case =
    Case { name: "three instant runs", odd_runs: INSTANT_RUNS, ..SEVERAL_QUEUES };
/// A flood of 2 s. The slow runs make the queue's average four times what it was.
const AFTER_SLOW_RUNS: Case = Case {
    name: "three slow runs",
    usual: RunTime::About(20),
    odd_runs: SLOW_RUNS,
    tasks: 1000,
    tolerance: 4.5,
    ..SEVERAL_QUEUES
};

#[test]
#[ignore = "needs a server"]
fn three_instant_runs_before_a_flood_hide_no_wait() {
    compare(1, &[AFTER_INSTANT_RUNS]);
}

#[test]
#[ignore = "needs a server"]
fn three_slow_runs_before_a_flood_predict_no_long_wait() {
    compare(1, &[AFTER_SLOW_RUNS]);
}

#[test]
#[ignore = "slow, needs a server"]
fn a_few_odd_runs_mislead_no_pool_even_if_they_are_reported_late() {
    let instant = Case {
        name: "instant runs, reported late",
        odd_runs: OddRuns { every: 0, before: 1, ..INSTANT_RUNS },
        measured_after: 4000,
        ..SEVERAL_QUEUES
    };
    let odd_runs = OddRuns { every: 0, before: 1500, ..SLOW_RUNS };
    let slow = Case { name: "slow runs, reported late", odd_runs, ..AFTER_SLOW_RUNS };
    let odd_runs = OddRuns { every: 20_000, ..SLOW_RUNS };
    let between = Case {
        name: "slow runs between usual ones",
        odd_runs,
        has_usual_runs_between: true,
        ..AFTER_SLOW_RUNS
    };
    let cases = [2, 4, 10]
        .map(|workers| [instant, slow, between, AFTER_SLOW_RUNS].map(|case| Case { workers, ..case }));
    compare(2, cases.as_flattened());
}

/// Quick tasks end first, so the first runs of a flood are a biased sample.
#[test]
#[ignore = "slow, needs a server"]
fn quick_first_runs_hide_no_wait() {
    let long = Case { usual: RunTime::About(5 * MINUTE), measured_after: 10_000, ..SEVERAL_QUEUES };
    let usual = RunTime::Mixed { slow_one_in: 2, quick: 50, slow: 4 * MINUTE };
    let even_mix = Case { name: "even mix", usual, tolerance: 1.6, ..long };
    let cases = [
        Case { name: "six instant tasks", instant_tasks: 6, ..long },
        Case {
            name: "two instant tasks",
            instant_tasks: 2,
            workers: 1,
            usual: RunTime::About(MINUTE),
            ..long
        },
        even_mix,
        Case { workers: 2, ..even_mix },
    ];
    compare(4, &cases);
}

#[test]
#[ignore = "slow, needs a server"]
fn a_lasting_change_before_a_flood_counts() {
    let change = |name, from, odd_runs: OddRuns| Case {
        name,
        usual: RunTime::About(from),
        odd_runs,
        changed: Some(RunTime::About(odd_runs.takes)),
        tasks: 300,
        ..SEVERAL_QUEUES
    };
    let cases = [
        change(
            "ten slower runs",
            1000,
            OddRuns { count: 10, takes: 2 * MINUTE, every: 30_000, before: 4000 },
        ),
        change(
            "ten slower runs, one by one",
            100,
            OddRuns { count: 10, takes: 8000, every: 10_000, before: 4000 },
        ),
        change("sixty faster runs", MINUTE, OddRuns { count: 60, takes: 100, every: 4000, before: 4000 }),
    ];
    compare(2, &cases);
}

#[test]
#[ignore = "slow, needs a server"]
fn varying_run_times_are_no_change_of_pace() {
    let varying = Case { tasks: 1000, measured_after: 10_000, lone_tolerance: 4.5, ..STEADY };
    // The quick runs are six times faster than the average, and the first slow ones end only after two measurements.
    let usual = RunTime::Mixed { slow_one_in: 20, quick: 1000, slow: 100_000 };
    let mixed = Case { name: "mixed", usual, tolerance: 5.0, lone_tolerance: 7.5, ..varying };
    let cases = [
        STEADY,
        Case { name: "exponential", usual: RunTime::Exponential(8000), ..varying },
        // A lone queue is first predicted from the few runs that ended within 10 s.
        Case {
            name: "exponential, long",
            usual: RunTime::Exponential(MINUTE),
            lone_tolerance: 22.0,
            ..varying
        },
        mixed,
        Case { workers: 2, ..mixed },
        Case {
            name: "mixed, short",
            usual: RunTime::Mixed { slow_one_in: 20, quick: 100, slow: 6000 },
            tasks: 6000,
            tolerance: 1.5,
            ..varying
        },
    ];
    compare(4, &cases);
}

#[test]
#[ignore = "slow, needs a server"]
fn the_next_measurement_follows_a_change_of_pace() {
    let change = |name, from, to, measured_after| Case {
        name,
        usual: RunTime::About(from),
        changed: Some(RunTime::About(to)),
        tasks: 1000,
        measured_after,
        lag: 1,
        ..STEADY
    };
    let cases = [
        change("a flood of slower tasks", 5, 4000, 7500),
        change("three times slower", 3000, 9000, 13_000),
        change("eight times slower, perhaps not yet recorded", 1000, 8000, 9000),
        Case { workers: 1, ..change("eight times slower", 1000, 8000, 20_000) },
        // The last quick runs are reported just before the measurement's minute, and may share a round with slow ones.
        Case {
            change_after: 10_000,
            lag: 3,
            tolerance: 1.7,
            ..change("slower during a flood", 200, 50_000, 74_000)
        },
        // The runs that have ended after a minute took a tenth of the mean.
        Case {
            workers: 200,
            tasks: 4000,
            changed: Some(RunTime::Exponential(5 * MINUTE)),
            lag: 3,
            tolerance: 12.0,
            lone_tolerance: 12.0,
            ..change("slower and exponential", 1000, 0, MINUTE)
        },
        // The average takes over again once it is within a factor of ten.
        Case { tasks: 3000, tolerance: 3.5, ..change("a flood of faster tasks", 10 * MINUTE, 1000, 12_000) },
    ];
    compare(2, &cases);
}

/// Runs each case beside each of its neighbours, and fails if a prediction is beyond its tolerance.
#[allow(clippy::print_stdout, reason = "the errors are the comparison's result")]
fn compare(seeds: u64, cases: &[Case]) {
    let mut group = Group::start();
    let mut wrong = Vec::new();
    for case in cases {
        for &neighbour in case.neighbours {
            let trials = Vec::from_iter((0..seeds).map(|seed| trial(&mut group, case, neighbour, seed)));
            let measurements = trials.iter().map(Vec::len).min().unwrap_or(0);
            assert!(measurements > case.stats_lag(neighbour), "{}: the flood is too short", case.name);

            for index in 0..measurements {
                let stats = worst_error(trials.iter().map(|ratios| ratios[index].stats));
                let measured = worst_error(trials.iter().map(|ratios| ratios[index].measured));
                let row = format!(
                    "{}, {} workers, neighbour {neighbour:?}, measurement {index}: Stats is off by {stats:.2}, \
                     Measurement by {measured:.2}",
                    case.name, case.workers
                );
                println!("{row}");

                if !case.accepts(neighbour, index, &Ratios { stats, measured }) {
                    wrong.push(row);
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The largest factor by which one of these ratios differs from 1.
fn worst_error(ratios: impl Iterator<Item = f64>) -> f64 {
    ratios.map(|ratio| ratio.max(ratio.recip())).fold(1.0, f64::max)
}

/// By what factor each prediction differs from the true wait.
struct Ratios {
    stats: f64,
    measured: f64,
}

/// Returns the ratios at each measurement of the flood.
fn trial(group: &mut Group, case: &Case, neighbour: Neighbour, seed: u64) -> Vec<Ratios> {
    let plan = case.plan(&mut StdRng::seed_from_u64(seed));
    let next_start = plan.next_start;
    group.begin(plan, case.workers, neighbour);

    let first = FLOOD + case.measured_after;
    group.advance_to(first - MINUTE);
    group.measure();

    let times = (first..).step_by(MINUTE as usize).take(case.lag + MEASUREMENTS);
    // In the second half of a flood, the age of its tasks is more than their wait.
    let times = times.take_while(|now| *now < FLOOD.midpoint(next_start));
    Vec::from_iter(times.map(|now| {
        group.advance_to(now);
        let true_wait = (next_start - now) as f64 / 1000.0;
        let stats = group.stats().as_secs_f64() / true_wait;
        Ratios { stats, measured: group.measure().as_secs_f64() / true_wait }
    }))
}

struct Run {
    ends: u64,
    takes: u64,
}

/// What happens in the queue.
#[derive(Default)]
struct Plan {
    /// All its runs, in the order in which they end.
    runs: Vec<Run>,
    /// When each task of the flood starts.
    starts: Vec<u64>,
    /// When a task behind the flood would start.
    next_start: u64,
    /// The time of the first report to the history.
    first_report: u64,
}

impl Case {
    fn plan(&self, random: &mut StdRng) -> Plan {
        let earlier = (0..200)
            .map(|index| Run { ends: FLOOD - 10 * MINUTE + index * 100, takes: self.usual.draw(random) });
        let mut runs = Vec::from_iter(earlier);
        let OddRuns { count, takes, every, before } = self.odd_runs;
        runs.extend((0..count).map(|index| Run { ends: FLOOD - before - index * every, takes }));
        if self.has_usual_runs_between {
            let usual = |index| Run {
                ends: FLOOD - before - index * every - every / 2,
                takes: self.usual.draw(random),
            };
            runs.extend((0..count).map(usual));
        }

        let mut free_at = vec![FLOOD; self.workers];
        let mut starts = Vec::new();
        for index in 0..self.tasks {
            let start = free_at[0];
            let changed = self.changed.filter(|_| start >= FLOOD + self.change_after);
            let takes =
                if index < self.instant_tasks { 1 } else { changed.unwrap_or(self.usual).draw(random) };
            starts.push(start);
            runs.push(Run { ends: start + takes, takes });
            free_at[0] += takes;
            free_at.sort_unstable();
        }
        runs.sort_by_key(|run| run.ends);

        let first_report = FLOOD - 10 * MINUTE + random.random_range(0..group::RECORD_EVERY);
        Plan { runs, starts, next_start: free_at[0], first_report }
    }

    /// The `Stats` of a lone queue count all runs before the flood until its first measurement.
    fn stats_lag(&self, neighbour: Neighbour) -> usize {
        self.lag.max(usize::from(neighbour == Neighbour::None))
    }

    fn accepts(&self, neighbour: Neighbour, measurement: usize, error: &Ratios) -> bool {
        let tolerance = if neighbour == Neighbour::None { self.lone_tolerance } else { self.tolerance };
        let stats_may_lag = measurement < self.stats_lag(neighbour);
        let leader_may_lag = stats_may_lag && neighbour == Neighbour::Busy;
        (stats_may_lag || error.stats <= tolerance) && (leader_may_lag || error.measured <= tolerance)
    }
}

impl RunTime {
    fn draw(self, random: &mut StdRng) -> u64 {
        let time = match self {
            Self::About(mean) => mean as f64 * random.random_range(0.95..1.05),
            Self::Exponential(mean) => mean as f64 * -(1.0 - random.random::<f64>()).ln(),
            Self::Mixed { slow_one_in, quick, slow } => {
                (if random.random_ratio(1, slow_one_in) { slow } else { quick }) as f64
            }
        };
        time.ceil() as u64
    }
}
