//! Lives of the task names of one queue, through the real diagnosis. A model stands in for Redis and the workers.
//!
//! The judge knows only since when a task of each name could have run, and when one last did.

use std::time::{Duration, SystemTime};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::ago;
use super::super::queues::{idle, shop};
use super::{HOUR, MINUTE, SECOND, pick, problems_of, search, seeds};
use crate::base::{between, unix_ms};
use crate::runner::model::{
    HistoryPoint, Holder, LimitInfo, Line, LongRun, QueueDetails, QueueHistory, QueueSnapshot, RunReport,
    TaskHistory, Wait, WaitReason,
};
use crate::runner::{Problem, Severity};

const TICK: Duration = Duration::from_secs(5);
/// A minute, the time that a report of a run may take, and one step of the model.
const BOUND: Duration = Duration::from_secs(75);

/// Tampers with what the diagnosis sees.
type Bug = fn(&mut QueueDetails);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Limit {
    None,
    OneAtATime,
    OnePer(Duration),
}

/// Why the tasks of a name stop running.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Instances fetch them, and do not start them.
    Refused(WaitReason),
    /// Their limit admits none, although it has room.
    LimitStands,
}

#[derive(Clone, Copy)]
struct QueuedTask {
    dispatched: SystemTime,
    /// The end of its backoff, or else when it was dispatched.
    due: SystemTime,
}

struct TaskName {
    name: &'static str,
    limit: Limit,
    /// How long a run takes.
    length: Duration,
    /// A task arrives in one of this many ticks.
    arrival_odds: u32,
    fault: Option<Fault>,
    /// In the order of their dispatch.
    queued: Vec<QueuedTask>,
    running: Option<(QueuedTask, SystemTime)>,
    last_start: Option<SystemTime>,
    last_end: Option<SystemTime>,
}

impl TaskName {
    fn new(name: &'static str, random: &mut StdRng) -> Self {
        let rates = [Limit::OnePer(TICK), Limit::OnePer(10 * MINUTE)];
        Self {
            name,
            limit: pick(random, &[Limit::None, Limit::OneAtATime, rates[0], rates[1]]),
            length: pick(random, &[Duration::ZERO, TICK, 5 * MINUTE]),
            arrival_odds: pick(random, &[1, 30]),
            fault: None,
            queued: Vec::new(),
            running: None,
            last_start: None,
            last_end: None,
        }
    }

    fn advance(&mut self, now: SystemTime, is_paused: bool, random: &mut StdRng) {
        if self.queued.len() < 20 && random.random_ratio(1, self.arrival_odds) {
            self.queued.push(QueuedTask { dispatched: now, due: now });
        }
        if let Some((task, _)) = self.running.take_if(|(_, started)| *started + self.length <= now) {
            self.last_end = Some(now);
            if random.random_ratio(1, 10) {
                self.queued.insert(0, QueuedTask { due: now + pick(random, &[TICK, 10 * MINUTE]), ..task });
            }
        }

        let has_rate = self.last_start.is_none_or(|at| at + self.period() <= now);
        let next = self.startable().iter().position(|task| task.due <= now);
        if let Some(next) =
            next.filter(|_| has_rate && !is_paused && self.fault.is_none() && self.running.is_none())
        {
            self.running = Some((self.queued.remove(next), now));
            self.last_start = Some(now);
        }
    }

    /// With a limit of one at a time, a failed task keeps its turn.
    fn startable(&self) -> &[QueuedTask] {
        let count = if self.limit == Limit::OneAtATime { 1 } else { usize::MAX };
        &self.queued[..self.queued.len().min(count)]
    }

    fn period(&self) -> Duration {
        if let Limit::OnePer(period) = self.limit { period } else { Duration::ZERO }
    }

    /// For how long a task could have run, and none has. A rate excuses two of its turns.
    fn stopped_for(&self, now: SystemTime) -> Duration {
        let first_due = self.startable().iter().map(|task| task.due).min();
        let since =
            first_due.filter(|_| self.running.is_none()).map(|due| due.max(self.last_end.unwrap_or(due)));
        since.map_or(Duration::ZERO, |since| between(since, now).saturating_sub(2 * self.period()))
    }

    /// Adds what the store would read of this name.
    fn describe(&self, now: SystemTime, queue: &mut QueueSnapshot) {
        let details = &mut queue.details;
        details.last_runs.extend(self.last_end.map(|at| (self.name.to_owned(), at)));
        details.runs.extend(self.running.map(|(task, started)| self.long_run(task, started, now)));

        let (mut held_back, mut holders) = (Vec::new(), Vec::new());
        for (position, task) in self.queued.iter().enumerate() {
            let may_start = position < self.startable().len();
            let reason = match self.fault {
                _ if task.due > now => Some(WaitReason::Backoff),
                Some(Fault::Refused(reason)) if may_start => Some(reason),
                _ => None,
            };
            let Some(reason) = reason else {
                held_back.push(task.due);
                continue;
            };
            let (id, since) = (id_of(*task), Some(task.dispatched));
            if self.limit == Limit::OneAtATime && reason == WaitReason::Backoff {
                holders
                    .push(Holder { id: id.clone(), backoff: Some(self.last_end.unwrap_or(now)..task.due) });
            }
            details.add_wait(Wait { task: self.name.to_owned(), id, since, reason, error: String::new() });
        }

        let Some(limit) = self.limit_info(held_back.len() as u64, now) else { return };
        queue.stats.limited += limit.limited;
        queue.stats.limits.push(limit.clone());
        if let Some(since) = held_back.into_iter().min() {
            details.lines.push(Line { limit, since, admitted: 1, holders, held_until: None });
        }
    }

    fn long_run(&self, task: QueuedTask, started: SystemTime, now: SystemTime) -> LongRun {
        let report = RunReport {
            id: id_of(task),
            task: self.name.to_owned(),
            age_ms: unix_ms(now) - unix_ms(started),
            has_timeout: false,
            is_cancelled: false,
            is_hung: false,
            unchanged_ms: None,
        };
        let usual = Some(TaskHistory { longest: self.length, ..TaskHistory::default() });
        LongRun { report, host: "web-1".to_owned(), started, progressed_at: None, usual }
    }

    fn limit_info(&self, limited: u64, now: SystemTime) -> Option<LimitInfo> {
        (self.limit != Limit::None).then(|| LimitInfo {
            task: self.name.to_owned(),
            per_key: false,
            count: 1,
            period: Some(self.period()).filter(|period| !period.is_zero()),
            burst: None,
            coalesces: false,
            is_lock: false,
            debounce: None,
            limited,
            admitted: 1,
            declared_at: now,
        })
    }
}

fn id_of(task: QueuedTask) -> String {
    format!("{}-0", unix_ms(task.dispatched))
}

struct Life {
    now: SystemTime,
    names: [TaskName; 3],
    is_paused: bool,
    random: StdRng,
    bug: Bug,
}

impl Life {
    /// Takes one step, and returns the problems after it.
    fn advance(&mut self) -> Vec<Problem> {
        self.now += TICK;
        let mut queue = idle();
        for name in &mut self.names {
            name.advance(self.now, self.is_paused, &mut self.random);
            name.describe(self.now, &mut queue);
        }

        let point = HistoryPoint { start: self.now, succeeded: Some(0), failed: Some(0), depth: None };
        queue.details.history = Some(QueueHistory { step: MINUTE, points: vec![point], tasks: Vec::new() });
        queue.details.now = Some(self.now);
        queue.stats.is_paused = self.is_paused;
        (self.bug)(&mut queue.details);
        problems_of(shop(queue))
    }

    /// Checks each name against the judge for this long.
    fn watch(&mut self, time: Duration) -> Result<(), String> {
        for _ in 0..time.as_secs() / TICK.as_secs() {
            let problems = self.advance();
            if let Some(problem) = problems.iter().find(|problem| problem.severity == Severity::Critical) {
                return Err(format!("waiting tasks are critical: {problem:?}"));
            }
            for name in &self.names {
                judge(name, self.now, self.is_paused, &problems)?;
            }
        }
        Ok(())
    }
}

fn judge(name: &TaskName, now: SystemTime, is_paused: bool, problems: &[Problem]) -> Result<(), String> {
    let own = problems.iter().filter(|it| it.summary.contains(name.name) || it.cause.contains(name.name));
    // A line behind a long backoff is a warning of its own.
    let own = Vec::from_iter(own.filter(|it| name.fault.is_some() || !it.cause.contains("keeps its turn")));
    match (name.fault, own.len()) {
        (None, 0) | (Some(_), 1) => Ok(()),
        (None, _) => Err(format!("healthy work is reported: {own:?}")),
        (Some(_), 0) if is_paused || name.stopped_for(now) < BOUND => Ok(()),
        (Some(fault), 0) => Err(format!("stopped work is not reported: {fault:?} with {:?}", name.limit)),
        (Some(_), _) => Err(format!("stopped work is reported twice: {own:?}")),
    }
}

fn live(seed: u64, bug: Bug) -> Result<(), String> {
    let mut random = StdRng::seed_from_u64(seed);
    let names = ["export", "mail", "sync"].map(|name| TaskName::new(name, &mut random));
    let mut life = Life { now: ago(0), names, is_paused: false, random, bug };
    let healthy_for = pick(&mut life.random, &[Duration::ZERO, 15 * MINUTE]);
    life.watch(healthy_for)?;

    life.is_paused = true;
    let paused_for = pick(&mut life.random, &[Duration::ZERO, 30 * SECOND, 6 * MINUTE]);
    life.watch(paused_for)?;
    life.is_paused = false;

    let reasons = [
        WaitReason::NoHandler,
        WaitReason::UnreadablePayload,
        WaitReason::CouldNotStart,
        WaitReason::HandedBack,
    ];
    for name in &mut life.names[..pick(&mut life.random, &[1, 2])] {
        let mut faults = reasons.map(Fault::Refused).to_vec();
        faults.extend((name.limit != Limit::None).then_some(Fault::LimitStands));
        name.fault = Some(pick(&mut life.random, &faults));
    }
    life.watch(HOUR / 2)?;

    for name in &mut life.names {
        name.fault = None;
    }
    life.watch(5 * MINUTE)
}

#[test]
#[ignore = "slow"]
fn a_name_that_has_stopped_running_is_reported_once_and_a_healthy_one_is_not() -> Result<(), String> {
    search(seeds(), |seed| live(seed, |_| {}))
}

#[test]
#[ignore = "slow"]
fn the_judge_notices_planted_bugs() {
    let bugs: [(Bug, &str); 4] = [
        // A new offer restarts the clock.
        (|queue| queue.waits.iter_mut().for_each(|wait| wait.since = queue.now), "not reported"),
        // Another name's runs do.
        (
            |queue| {
                let latest = queue.last_runs.values().copied().max();
                queue.last_runs.values_mut().for_each(|at| *at = latest.unwrap_or(*at));
            },
            "not reported",
        ),
        // A run in progress does not count.
        (|queue| queue.runs.clear(), "healthy work is reported"),
        // Nor does the backoff of a task that keeps its turn.
        (|queue| queue.lines.iter_mut().for_each(|line| line.holders.clear()), "healthy work is reported"),
    ];
    for (number, (bug, verdict)) in bugs.into_iter().enumerate() {
        let found = search(1..1000, |seed| live(seed, bug)).expect_err("the bug is noticed");
        assert!(found.contains(verdict), "bug {number}: {found}");
    }
}
