//! The loads on which autoscaling is judged: in virtual time by its unit tests, and on real runners by `benches/capacity`.

use std::f64::consts::TAU;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// For how long tasks arrive.
pub const DURATION: Duration = Duration::from_secs(30 * 60);

/// Tasks arrive at random, and take a second on average unless a load says otherwise.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Workload {
    /// 30 a second.
    Steady,
    /// From 5 a second up to 55, and back.
    DayCurve,
    /// 10, 40, 20, 80 and 30 a second.
    Steps,
    /// 2 a second, and 500 within one second every five minutes.
    Bursts,
    /// 10 a second, which take 10 s during the middle third.
    Slowdown,
    /// One every 2 s, which takes two minutes.
    LongTasks,
}

/// One task of a load.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    pub at: Duration,
    pub takes: Duration,
}

impl Workload {
    pub const ALL: [Self; 6] =
        [Self::Steady, Self::DayCurve, Self::Steps, Self::Bursts, Self::Slowdown, Self::LongTasks];

    /// Its tasks, in the order of their arrival.
    pub fn tasks(self, seed: u64) -> Vec<Arrival> {
        let mut random = StdRng::seed_from_u64(seed);
        let mut tasks = Vec::new();
        for second in 0..DURATION.as_secs() {
            let (rate, run_time) = self.rate_and_run_time(second);
            let mut offset = 0.0;
            loop {
                offset -= random.random::<f64>().ln() / rate;
                if offset >= 1.0 {
                    break;
                }
                let at = Duration::from_secs_f64(second as f64 + offset);
                let takes = Duration::from_secs_f64(run_time * random.random_range(0.5..1.5));
                tasks.push(Arrival { at, takes });
            }
        }
        tasks
    }

    fn rate_and_run_time(self, second: u64) -> (f64, f64) {
        let progress = second as f64 / DURATION.as_secs_f64();
        match self {
            Self::Steady => (30.0, 1.0),
            Self::DayCurve => (30.0 - 25.0 * (TAU * progress).cos(), 1.0),
            Self::Steps => ([10.0, 40.0, 20.0, 80.0, 30.0][(5.0 * progress) as usize], 1.0),
            // Not 300, so that the bursts fall at different times between two decisions.
            Self::Bursts => (if second % 301 == 100 { 500.0 } else { 2.0 }, 1.0),
            Self::Slowdown => (10.0, [1.0, 10.0, 1.0][(3.0 * progress) as usize]),
            Self::LongTasks => (0.5, 120.0),
        }
    }
}

/// How many workers would be busy on average during [`DURATION`], if no task had to wait.
pub fn needed_workers(tasks: &[Arrival]) -> f64 {
    let work: Duration = tasks.iter().map(|task| task.takes.min(DURATION - task.at)).sum();
    work.div_duration_f64(DURATION)
}
