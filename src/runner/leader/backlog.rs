//! The backlog of all the group's queues together, for measurements and for deciding the capacity.
//!
//! A queue's *backlog* is its waiting tasks. The *registry* is the list in Redis of the group's queues and their options.

use std::collections::HashMap;
use std::mem;
use std::time::Duration;

use super::refused::PAUSE_FACTOR;
use super::term::LeaderTerm;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::QueueLoad;
use crate::runner::settings::Queue;
use crate::runner::store::{
    InstanceCount, InstanceRecord, LoadPart, QUEUES_PER_TRIP, QueueReading, QueueStore, Registry, Session,
};

#[derive(Default)]
pub(super) struct GroupBacklog {
    pub(super) length: u64,
    /// Also true if a queue could not be read.
    pub(super) is_estimate: bool,
    /// A queue or the registry could not be read.
    pub(super) is_incomplete: bool,
    pub(super) instances: u32,
    pub(super) workers: u32,
    pub(super) queues: Vec<QueueLoad>,
    /// The longest average run time of a queue that has had runs or is running tasks.
    slowest_average: Duration,
    /// For each of `queues`, the run time of its latest round, however old, or zero if it is unknown.
    latest_runs: Vec<Duration>,
}

impl GroupBacklog {
    /// If the group's latest runs took over twice as long as is usual in any queue, tasks have become slower. A backlog is
    /// predicted from such runs once it has waited as long as they took: by then, quick tasks would have shown in the timings.
    pub(super) fn allow_for_slowdown(&mut self, group_run_time: Duration) {
        let slow = self.slowest_average.saturating_mul(2);
        let busy = self.queues.iter_mut().zip(&self.latest_runs).filter(|(queue, _)| queue.running > 0);
        let busy = Vec::from_iter(busy);
        // Queues record their runs a few seconds later. Until then, we know whose they were only if just one is busy, and no
        // other's round explains them.
        let is_explained = self.latest_runs.iter().any(|latest| *latest > slow);
        let unrecorded = if busy.len() == 1 && !is_explained { group_run_time } else { Duration::ZERO };
        for (queue, &latest) in busy {
            let run_time = latest.max(unrecorded);
            if run_time.min(group_run_time) > slow && run_time <= queue.waited {
                queue.average = run_time;
            }
        }
    }

    /// The wait of the slowest queue, or of all waiting tasks on all workers if that is longer.
    pub(super) fn predicted_wait(&self) -> Duration {
        let workers = u64::from(self.workers) + self.queues.iter().map(|queue| queue.held_by_go).sum::<u64>();
        let for_all = self.queues.iter().map(|queue| queue.time_for(queue.waiting, workers)).sum();
        self.queues.iter().map(|queue| queue.predicted_wait(&self.queues)).fold(for_all, Duration::max)
    }
}

/// What the backlog is read for. Only a measurement counts the queues that are paused or that no runner has ever served, since
/// more workers would not shorten them.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Purpose {
    Measurement,
    Policy,
    Autoscale,
}

/// What is the same for each queue of one reading.
struct GroupReading {
    purpose: Purpose,
    average: Duration,
    registry: Registry,
    instances: Vec<InstanceRecord>,
}

#[derive(Debug, Default)]
pub(super) struct BacklogReader {
    /// When to read each queue again that has failed, so that a node that hangs takes little of the leader's time.
    retry_at: HashMap<String, Instant>,
}

impl BacklogReader {
    /// Adds up the backlogs of the queues. `average` is the run time in those that have no average of their own.
    ///
    /// A queue that cannot be read is reported and left out for a while. Fails if none can be read.
    pub(super) fn read(
        &mut self,
        term: &mut LeaderTerm<'_>,
        average: Duration,
        purpose: Purpose,
    ) -> Result<GroupBacklog, Error> {
        let instances = read_instances(term)?;
        let InstanceCount { count, workers, .. } = InstanceCount::of(term.store(), &instances);
        let mut total = GroupBacklog { instances: count, workers, ..Default::default() };

        // Another chore reports a registry that cannot be read.
        let registry = term.session.registry().read();
        total.is_incomplete = registry.is_err();
        let group = GroupReading { purpose, average, registry: registry.unwrap_or_default(), instances };
        let mut queues = group.counted_queues(term);

        // Only the pauses that still run are kept, and their queues are left out.
        self.retry_at.retain(|name, at| *at > Instant::now() && queues.contains_key(name));
        queues.retain(|name, _| !self.retry_at.contains_key(name));

        let mut errors = Vec::new();
        let mut stores = Vec::new();
        for queue in queues.values() {
            match term.store().sibling(queue) {
                Ok(store) => stores.push(store),
                Err(error) => errors.push(error),
            }
        }

        let mut readings = Vec::new();
        for trip in stores.chunks(QUEUES_PER_TRIP) {
            let began = Instant::now();
            for (store, reading) in trip.iter().zip(group.read_queues(&mut term.session, trip)) {
                match reading {
                    Ok(reading) => readings.push((store, reading)),
                    Err(error) => {
                        self.retry_at.insert(store.name.to_string(), began + began.elapsed() * PAUSE_FACTOR);
                        errors.push(error);
                    }
                }
            }
        }
        group.add_up(readings, &mut total);
        total.is_incomplete |= !errors.is_empty();

        // If all have failed, the caller backs off as a whole, so no queue needs a pause of its own.
        if errors.len() == queues.len()
            && let Some(error) = errors.pop()
        {
            self.retry_at.clear();
            return Err(error);
        }
        for error in errors {
            term.chores.report_unless_exiting(error);
        }

        total.is_incomplete |= !self.retry_at.is_empty();
        total.is_estimate |= total.is_incomplete;
        Ok(total)
    }
}

/// The live instances. The leader is among them even before its first report, or after Redis has lost that.
fn read_instances(term: &mut LeaderTerm<'_>) -> Result<Vec<InstanceRecord>, Error> {
    let mut instances = term.session.instances().read()?;
    let (_group, id) = term.chores.identity.wait();
    if instances.iter().all(|instance| instance.id != id.as_str()) {
        instances.push(InstanceRecord::configured(id.as_str(), term.store(), &term.chores.settings));
    }
    Ok(instances)
}

impl GroupReading {
    /// The queues that are configured here, and the registered ones that count, by name.
    fn counted_queues(&self, term: &LeaderTerm<'_>) -> HashMap<String, Queue> {
        let group = &term.session.keys.group;
        // This instance serves a queue, that is, runs its tasks, if the weight is above 0.
        let (served, unserved): (Vec<_>, _) =
            term.chores.settings.queues().cloned().partition(|queue| queue.weight > 0);
        let registered = self.registry.queues().filter(|queue| {
            self.purpose == Purpose::Measurement || self.registry.was_served(&queue.name_in(group))
        });

        // A later entry replaces an earlier one of the same name, so the options of whoever serves a queue win.
        let queues = unserved.into_iter().chain(registered).chain(served);
        queues.map(|queue| (queue.name_in(group), queue)).collect()
    }

    /// Reads the backlogs of these queues, and only those details that matter for the purpose.
    fn read_queues(
        &self,
        session: &mut Session<'_>,
        queues: &[QueueStore],
    ) -> Vec<Result<QueueReading, Error>> {
        use LoadPart::{Averages, Backlog, Limits, Pause, Resume};
        // With one queue, the group's average is better: it includes Go instances.
        let details: &[_] = match (self.purpose, self.registry.has_several_queues()) {
            (Purpose::Measurement, true) => {
                return session.stats().read_parts(queues, &[Backlog, Resume, Averages]);
            }
            (Purpose::Measurement, false) => return session.stats().read_parts(queues, &[Backlog, Resume]),
            (Purpose::Policy, _) => &[Pause],
            (Purpose::Autoscale, true) => &[Pause, Limits, Averages],
            (Purpose::Autoscale, false) => &[Pause, Limits],
        };

        // Decisions are frequent, so they spend only one command on an empty queue.
        let mut readings = session.stats().read_parts(queues, &[Backlog]);
        let (busy, results): (Vec<_>, Vec<_>) = queues
            .iter()
            .zip(&mut readings)
            .filter(|(_, result)| result.as_ref().is_ok_and(|reading| reading.backlog.length > 0))
            .unzip();
        for (result, details) in results.into_iter().zip(session.stats().read_parts(busy, details)) {
            if let Ok(reading) = result {
                let backlog = mem::take(&mut reading.backlog);
                *result = details.map(|details| QueueReading { backlog, ..details });
            }
        }
        readings
    }

    fn add_up(&self, readings: Vec<(&QueueStore, QueueReading)>, total: &mut GroupBacklog) {
        for (store, QueueReading { backlog, is_paused, averages, limits }) in readings {
            let average = match averages {
                None => self.average,
                Some(own) if self.purpose != Purpose::Measurement => own.usual,
                Some(own) => own.recent,
            };
            let load = backlog.load(store, &self.registry, &self.instances, average);

            if averages.is_some() || load.running > 0 {
                let usual = averages.map_or(average, |own| own.usual);
                total.slowest_average = total.slowest_average.max(usual).max(average);
            }
            total.length += if is_paused { 0 } else { backlog.length };
            total.is_estimate |= backlog.is_estimate;
            total.latest_runs.push(averages.map_or(Duration::ZERO, |own| own.latest));
            total.queues.push(QueueLoad { is_paused, limits, ..load });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes each queue's running tasks and latest run time. Returns the averages, which were all 1 s. Each backlog has
    /// waited for a minute.
    fn after_slow_runs(group_run_time: u64, queues: [(u64, u64); 2]) -> Vec<u64> {
        let average = Duration::from_secs(1);
        let load = QueueLoad { average, waited: Duration::from_secs(60), ..QueueLoad::default() };
        let mut backlog = GroupBacklog {
            queues: queues.map(|(running, _)| QueueLoad { running, ..load.clone() }).into(),
            latest_runs: queues.map(|(_, latest)| Duration::from_secs(latest)).into(),
            slowest_average: average,
            ..GroupBacklog::default()
        };
        backlog.allow_for_slowdown(Duration::from_secs(group_run_time));
        backlog.queues.iter().map(|queue| queue.average.as_secs()).collect()
    }

    #[test]
    fn a_slowdown_counts_in_the_queues_that_had_the_slow_runs() {
        assert_eq!(after_slow_runs(60, [(1, 60), (1, 60)]), [60, 60]);
        assert_eq!(after_slow_runs(30, [(1, 1), (1, 60)]), [1, 60]);
    }

    #[test]
    fn slow_runs_count_only_for_a_backlog_that_has_waited_as_long() {
        assert_eq!(after_slow_runs(61, [(2, 61), (0, 1)]), [1, 1]);
    }

    #[test]
    fn the_slow_runs_of_a_queue_that_is_idle_now_count_in_no_other() {
        assert_eq!(after_slow_runs(50, [(2, 1), (0, 300)]), [1, 1]);
    }

    #[test]
    fn a_slowdown_that_no_queue_has_recorded_counts_only_if_one_is_running_tasks() {
        assert_eq!(after_slow_runs(60, [(2, 1), (0, 1)]), [60, 1]);
        assert_eq!(after_slow_runs(8, [(2, 1), (0, 1)]), [8, 1]);
        assert_eq!(after_slow_runs(60, [(1, 1), (1, 1)]), [1, 1]);
    }

    #[test]
    fn slow_runs_that_hardly_move_the_groups_run_time_are_no_slowdown() {
        assert_eq!(after_slow_runs(2, [(1, 1), (1, 60)]), [1, 1]);
    }
}
