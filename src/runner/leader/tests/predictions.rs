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
/// How many of a flood's measurements are compared.
const MEASUREMENTS: u64 = 3;

#[derive(Clone, Copy)]
enum RunTime {
    /// Within 5 %.
    About(u64),
    Exponential(u64),
    /// One run in twenty is slow.
    Mixed {
        quick: u64,
        slow: u64,
    },
}

#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    workers: usize,
    /// The run time of the queue's earlier tasks.
    usual: RunTime,
    /// The runs just before the flood: how long before it each ends, and its run time.
    odd_runs: &'static [(u64, u64)],
    tasks: usize,
    /// The run time of the tasks that start at least `change_after` into the flood.
    changed: Option<RunTime>,
    change_after: u64,
    /// The time from the flood to its first measurement.
    measured_after: u64,
    /// How many measurements `Stats` may lag behind.
    stats_lag: usize,
    /// By what factor a prediction may be wrong, as the geometric mean of all seeds.
    tolerance: f64,
    /// The same without a neighbour. A lone queue is predicted from the group's last measurement, which is a smaller sample.
    lone_tolerance: f64,
}

/// 200 tasks of 8 s on ten workers.
const STEADY: Case = Case {
    name: "steady",
    workers: 10,
    usual: RunTime::About(8000),
    odd_runs: &[],
    tasks: 200,
    changed: None,
    change_after: 0,
    measured_after: 100,
    stats_lag: 0,
    tolerance: 1.3,
    lone_tolerance: 1.3,
};

#[test]
#[ignore = "needs a server"]
fn three_instant_runs_before_a_flood_hide_no_wait() {
    let odd_runs = &[(18_000, 1), (11_000, 1), (4000, 1)];
    compare(1, &[Case { name: "three instant runs", odd_runs, ..STEADY }]);
}

#[test]
#[ignore = "needs a server"]
fn three_slow_runs_before_a_flood_predict_no_long_wait() {
    compare(
        1,
        &[Case {
            name: "three slow runs",
            ..after_slow_runs(&[(18_000, 2000), (11_000, 2000), (4000, 2000)])
        }],
    );
}

/// A flood of 2 s. The slow runs make the queue's average four times what it was.
fn after_slow_runs(odd_runs: &'static [(u64, u64)]) -> Case {
    Case { usual: RunTime::About(20), odd_runs, tasks: 1000, tolerance: 4.5, ..STEADY }
}

#[test]
#[ignore = "slow, needs a server"]
fn a_few_odd_runs_are_no_sample_of_a_flood_even_if_they_are_reported_after_it() {
    let cases = [
        Case { name: "instant runs, reported late", odd_runs: &[(1, 1); 3], measured_after: 4000, ..STEADY },
        Case { name: "slow runs, reported late", ..after_slow_runs(&[(1500, 2000); 3]) },
        Case { name: "slow runs on two workers", workers: 2, ..after_slow_runs(&[(4000, 2000); 3]) },
    ];
    compare(4, &cases);
}

#[test]
#[ignore = "slow, needs a server"]
fn varying_run_times_are_no_change_of_pace() {
    let varying = Case { tasks: 1000, measured_after: 10_000, lone_tolerance: 4.0, ..STEADY };
    // The quick runs are six times faster than the average, and the first slow ones end only after two measurements.
    let usual = RunTime::Mixed { quick: 1000, slow: 100_000 };
    let mixed = Case { name: "mixed", usual, tolerance: 3.0, lone_tolerance: 6.5, ..varying };
    let cases = [
        STEADY,
        Case { name: "exponential", usual: RunTime::Exponential(8000), ..varying },
        Case { name: "exponential, long", usual: RunTime::Exponential(MINUTE), ..varying },
        mixed,
        Case { name: "mixed, on two workers", workers: 2, ..mixed },
        Case {
            name: "mixed, short",
            usual: RunTime::Mixed { quick: 100, slow: 6000 },
            tasks: 3000,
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
        ..STEADY
    };
    let cases = [
        change("a flood of slower tasks", 5, 4000, 7500),
        change("three times slower", 3000, 9000, 13_000),
        Case { workers: 1, ..change("slower, on one worker", 1000, 8000, 20_000) },
        // The last quick runs are reported just before the measurement's minute, and may share a round with slow ones.
        Case {
            change_after: 10_000,
            stats_lag: 3,
            tolerance: 1.5,
            ..change("slower during a flood", 200, 50_000, 74_000)
        },
        // The average takes over again once it is within a factor of ten.
        Case { tasks: 3000, tolerance: 3.5, ..change("a flood of faster tasks", 10 * MINUTE, 1000, 5000) },
    ];
    compare(2, &cases);
}

/// Runs each case beside each neighbour, and fails if a prediction is beyond its tolerance.
#[allow(clippy::print_stdout, reason = "the errors are the comparison's result")]
fn compare(seeds: u64, cases: &[Case]) {
    let mut group = Group::start();
    let mut wrong = Vec::new();
    for case in cases {
        for neighbour in [Neighbour::None, Neighbour::Idle, Neighbour::Busy] {
            let trials = Vec::from_iter((0..seeds).map(|seed| trial(&mut group, case, neighbour, seed)));
            let measurements = trials.iter().map(Vec::len).min().unwrap_or(0);
            assert!(measurements > 0, "{}: the flood is too short", case.name);

            for index in 0..measurements {
                let stats = mean_error(trials.iter().map(|ratios| ratios[index].stats));
                let measured = mean_error(trials.iter().map(|ratios| ratios[index].measured));
                let row = format!(
                    "{}, neighbour {neighbour:?}, measurement {index}: Stats is off by {stats:.2}, Measurement by \
                     {measured:.2}",
                    case.name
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

/// The geometric mean of the factors by which these ratios differ from 1.
fn mean_error(ratios: impl ExactSizeIterator<Item = f64>) -> f64 {
    let count = ratios.len() as f64;
    (ratios.map(|ratio| ratio.ln().abs()).sum::<f64>() / count).exp()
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

    let times = (0..MEASUREMENTS).map(|index| first + index * MINUTE);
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
            .map(|index| Run { ends: FLOOD - 5 * MINUTE + index * 100, takes: self.usual.draw(random) });
        let mut runs = Vec::from_iter(earlier);
        runs.extend(self.odd_runs.iter().map(|&(before, takes)| Run { ends: FLOOD - before, takes }));

        let mut free_at = vec![FLOOD; self.workers];
        let mut starts = Vec::new();
        for _ in 0..self.tasks {
            let start = free_at[0];
            let changed = self.changed.filter(|_| start >= FLOOD + self.change_after);
            let takes = changed.unwrap_or(self.usual).draw(random);
            starts.push(start);
            runs.push(Run { ends: start + takes, takes });
            free_at[0] += takes;
            free_at.sort_unstable();
        }
        runs.sort_by_key(|run| run.ends);

        let first_report = FLOOD - 5 * MINUTE + random.random_range(0..group::RECORD_EVERY);
        Plan { runs, starts, next_start: free_at[0], first_report }
    }

    fn accepts(&self, neighbour: Neighbour, measurement: usize, error: &Ratios) -> bool {
        let is_lone = neighbour == Neighbour::None;
        let tolerance = if is_lone { self.lone_tolerance } else { self.tolerance };
        // For a lone queue, the runs before the flood still count at first: in `Stats` all, and in a measurement the odd ones.
        let counts_earlier_runs = is_lone && measurement == 0;
        let stats_may_lag = counts_earlier_runs || measurement < self.stats_lag;
        let measurement_may_lag = counts_earlier_runs && !self.odd_runs.is_empty();
        (stats_may_lag || error.stats <= tolerance) && (measurement_may_lag || error.measured <= tolerance)
    }
}

impl RunTime {
    fn draw(self, random: &mut StdRng) -> u64 {
        let time = match self {
            Self::About(mean) => mean as f64 * random.random_range(0.95..1.05),
            Self::Exponential(mean) => mean as f64 * -(1.0 - random.random::<f64>()).ln(),
            Self::Mixed { quick, slow } => (if random.random_ratio(1, 20) { slow } else { quick }) as f64,
        };
        time.ceil() as u64
    }
}
