//! The chore of `autoscale`: it observes the group, asks the rule in `model/autoscale.rs`, and publishes and logs the decision.

use std::collections::BTreeMap;
use std::time::Duration;

use super::backlog::{BacklogReader, GroupBacklog, Purpose};
use super::capacity::{PublishedCapacity, publish};
use super::term::LeaderTerm;
use super::timings::CollectedTimings;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::runner::error::Error;
use crate::runner::model::{Autoscale, Autoscaler, Observation, QueueLoad, Scaling};
use crate::runner::store::ChoreError;

/// Go instances read the decision about once a minute.
const SHARED_FOR: Duration = Duration::from_secs(2 * 60);
const WARN_EVERY: Duration = Duration::from_secs(10 * 60);

/// What autoscaling remembers during one term.
pub(super) struct AutoscaleChore {
    options: Autoscale,
    /// `None` until the earlier leader's decision is read.
    rule: Option<Autoscaler>,
    backlog: BacklogReader,
    last_count: Option<RunCount>,
    /// The decision in force.
    workers: Option<u32>,
    warned_at: Option<Instant>,
    sharing_warning: log::WarningFlag,
}

/// How many runs of each task had ended at one time.
struct RunCount {
    at: Instant,
    runs: BTreeMap<String, u64>,
}

impl AutoscaleChore {
    pub(super) fn new(options: Autoscale) -> Self {
        Self {
            options,
            rule: None,
            backlog: BacklogReader::default(),
            last_count: None,
            workers: None,
            warned_at: None,
            sharing_warning: log::WarningFlag::default(),
        }
    }

    /// Makes one decision. Returns when to run again.
    pub(super) fn run(
        &mut self,
        term: &mut LeaderTerm<'_>,
        timings: &mut CollectedTimings,
        published: &mut PublishedCapacity,
    ) -> Result<Instant, ChoreError> {
        let mut inherited_average = None;
        if self.rule.is_none() {
            self.workers = inherited_decision(term)?;
            inherited_average = Some(timings.average(term)?).filter(|average| !average.is_zero());
        }
        // The rule finds the group's run time by itself, so it gets no average.
        let GroupBacklog { mut queues, is_incomplete, .. } =
            self.backlog.read(term, Duration::ZERO, Purpose::Autoscale)?;
        for queue in &mut queues {
            // A stopping instance reports no workers, and takes no share of the load.
            queue.pools.retain(|_, workers| *workers > 0);
        }
        let decide_every = term.chores.settings.decide_every;
        let interval = self.last_count.as_ref().map_or(decide_every, |last| last.at.elapsed());
        let throughput = self.throughput(timings.ended_runs(term)?, Instant::now());
        let max_workers = self.common_bound(term.chores.settings.max_workers(), &queues);
        let seen =
            Observation { queues, is_incomplete, interval, throughput, inherited_average, max_workers };

        let rule = self.rule.get_or_insert_with(|| Autoscaler::new(self.options.clone(), self.workers));
        let scaling = rule.decide(&seen);

        publish(term, Some(scaling.workers), published)?;
        self.log(&term.session.keys.group, scaling, max_workers);
        self.share_with_go(term, scaling.workers);
        Ok(Instant::now() + decide_every)
    }

    /// The leader's `max_workers`, if it is below the range's maximum and no instance runs more. It does not bound the
    /// decision, since another instance may allow more.
    fn common_bound(&self, max_workers: u32, queues: &[QueueLoad]) -> Option<u32> {
        let fits_all = queues.iter().flat_map(|queue| queue.pools.values()).all(|pool| *pool <= max_workers);
        (fits_all && max_workers < *self.options.workers.end()).then_some(max_workers)
    }

    /// How many runs of each task have ended per second since the last call, given their totals.
    fn throughput(&mut self, runs: BTreeMap<String, u64>, now: Instant) -> BTreeMap<String, f64> {
        let mut throughput = BTreeMap::new();
        if let Some(last) = &self.last_count {
            let seconds = now.saturating_duration_since(last.at).as_secs_f64();
            for (task, total) in &runs {
                let ended = total.saturating_sub(last.runs.get(task).copied().unwrap_or(0));
                throughput.insert(task.clone(), ended as f64 / seconds);
            }
        }
        self.last_count = Some(RunCount { at: now, runs });
        throughput
    }

    fn log(&mut self, group: &str, scaling: Scaling, max_workers: Option<u32>) {
        let workers = counted(scaling.workers, "worker");
        let mut load = format!(
            "{} and {}",
            counted(scaling.busy, "busy worker"),
            counted(scaling.waiting, "waiting task")
        );
        if scaling.limited > 0 {
            load += &format!(" (limits hold back {} more)", scaling.limited);
        }

        let before = self.workers.replace(scaling.workers);
        if before != self.workers {
            let from = before.map(|before| format!(" from {before}")).unwrap_or_default();
            let bound = match max_workers {
                Some(most) if most < scaling.workers => format!(", of which max_workers allows {most}"),
                _ => String::new(),
            };
            log::info!("group {group:?}: scaling{from} to {workers} per instance{bound}; it has {load}");
        }

        if scaling.is_maximum_too_small && self.warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            self.warned_at = Some(Instant::now());
            let bound = match max_workers {
                Some(most) => format!("max_workers ({most})"),
                None => format!("autoscale's maximum of {workers} per instance"),
            };
            log::warn!(
                "group {group:?}: tasks may wait longer than {:?}, because {bound} is too small for {load}; raise it and any \
                 lower max_workers, or add instances",
                self.options.target_wait,
            );
        }
    }

    /// Renews the key that Go instances read. A failure is only logged, since most groups have none.
    fn share_with_go(&mut self, term: &mut LeaderTerm<'_>, workers: u32) {
        let lasts = SHARED_FOR.max(2 * term.chores.settings.decide_every);
        let shared = term.session.capacity().share_with_go(&term.fence, workers, lasts);
        if let Err(ChoreError::Failed(error)) = shared
            && !term.chores.exiting.is_set()
            && self.sharing_warning.is_first()
        {
            log::warn!("{error}; this matters only if the group has Go instances");
        }
    }
}

/// The last decision of a Rust or a Go leader. It is unknown which came later, so the higher one counts.
fn inherited_decision(term: &mut LeaderTerm<'_>) -> Result<Option<u32>, Error> {
    let ours = term.session.capacity().read()?.and_then(|decision| decision.workers);
    // If this key is refused, the write that follows logs it.
    let shared = term.session.capacity().read_shared().unwrap_or(None);
    Ok(ours.max(shared))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_throughput_counts_only_the_runs_since_the_last_decision() {
        let mut chore =
            AutoscaleChore::new(Autoscale { workers: 1..=2, target_wait: Duration::from_secs(10) });
        let start = Instant::now();
        let mut throughput = |second, total| {
            let now = start + Duration::from_secs(second);
            chore.throughput([("job".to_owned(), total)].into(), now).remove("job")
        };
        assert_eq!(throughput(0, 1000), None);
        assert_eq!(throughput(5, 1050), Some(10.0));
        assert_eq!(throughput(7, 1056), Some(3.0));
        // Redis has lost the timings.
        assert_eq!(throughput(12, 0), Some(0.0));
    }
}
