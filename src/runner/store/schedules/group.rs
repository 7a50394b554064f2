//! Setting, finding and removing a schedule by its name, which is unique among all queues of a group.
//!
//! The task chooses a schedule's queue, so a caller that has only the name cannot know it.
//! A change succeeds once the replicas have it, of which there must be at least `replicas`.

use std::sync::Arc;
use std::time::Duration;

use super::ScheduleStore;
use super::replaced::ReplacedSchedule;
use super::stored::{SetOutcome, name_is_declared};
use crate::base::{Instant, random};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{DeclaredSchedule, ScheduleRecord};
use crate::runner::store::reply::is_denied;
use crate::runner::store::{QueueStore, Registry};

/// How often one call tries to set a schedule that other clients keep moving.
const MAX_ATTEMPTS: usize = 100;
/// How long all pauses between those attempts may take together.
const MAX_TOTAL_PAUSE: Duration = Duration::from_secs(4);

/// Whether a call may have taken its schedule out of a queue. From then on, its errors must not say that nothing was done.
#[derive(Default)]
pub(super) struct Removals {
    has_any: bool,
}

impl Removals {
    /// Notes how many schedules a step has removed.
    pub(super) fn note(&mut self, removed: Result<usize, &Error>) {
        self.has_any |= match removed {
            Ok(count) => count > 0,
            Err(error) => error.kind() == ErrorKind::Unknown,
        };
    }

    /// Adds the advice if the call is half done. A permanent error keeps its kind, since a repeat alone does not help.
    fn explain(&self, error: Error, advice: String) -> Error {
        match error.kind() {
            _ if !self.has_any => error,
            ErrorKind::Transient => error.half_done(ErrorKind::Unknown, advice),
            kind => error.half_done(kind, advice),
        }
    }
}

impl ScheduleStore<'_> {
    /// Stores a schedule in this queue, in place of any stored one with its name.
    pub(crate) fn set_in_group(&mut self, schedule: &DeclaredSchedule, replicas: u32) -> Result<(), Error> {
        let name = schedule.name.as_str();
        let began = Instant::now();
        let mut pause_left = MAX_TOTAL_PAUSE;
        let mut removals = Removals::default();
        for _ in 0..MAX_ATTEMPTS {
            let outcome = self.set_once(schedule, replicas, &mut removals).map_err(|error| {
                removals.explain(error, format!("the schedule {name:?} may be in no queue, so set it again"))
            })?;
            match outcome {
                SetOutcome::Written => return Ok(()),
                // Two clients can cancel each other's claims, so each waits for a random time.
                SetOutcome::Unclaimed => {
                    let pause = began.elapsed().min(pause_left / 4).mul_f64(random());
                    pause_left -= pause;
                    // A stop ends the pause, and fails the next attempt.
                    self.session.connection.pause_before(pause, Instant::NEVER);
                }
            }
        }
        let what = format!(
            "other clients keep moving the schedule {name:?}, so it may be in no queue or in two; set it again"
        );
        Err(Error::new(ErrorKind::Unknown, what))
    }

    fn set_once(
        &mut self,
        schedule: &DeclaredSchedule,
        replicas: u32,
        removals: &mut Removals,
    ) -> Result<SetOutcome, Error> {
        let name = schedule.name.as_str();
        // The leader looks only at registered queues.
        let registry = self.session.registry().ensure_registered()?;
        let elsewhere = self.find_elsewhere(&registry, name)?;
        if let Some((queue, _)) = elsewhere.iter().find(|(_, found)| found.is_declared()) {
            return Err(name_is_declared("set", name, queue));
        }

        let here = self.read_stored(name)?.as_ref().and_then(ReplacedSchedule::in_place);
        if here.is_some() && elsewhere.is_empty() {
            self.write_stored(schedule, here, None, replicas)
        } else {
            self.add_here(schedule, here, elsewhere, replicas, removals)
        }
    }

    /// Removes the stored schedule with this name, and returns whether there was one. Fails if there is only a declared one.
    pub(crate) fn remove_from_group(&mut self, name: &str, replicas: u32) -> Result<bool, Error> {
        let mut removals = Removals::default();
        self.remove_everywhere(name, replicas, &mut removals).map_err(|error| {
            removals.explain(error, format!("parts of the schedule {name:?} may be left, so remove it again"))
        })
    }

    fn remove_everywhere(
        &mut self,
        name: &str,
        replicas: u32,
        removals: &mut Removals,
    ) -> Result<bool, Error> {
        let mut remove_from = |queue: &mut ScheduleStore<'_>| {
            let removed = queue.remove_stored(&[name], replicas);
            removals.note(removed.as_ref().copied());
            removed
        };

        // A failure in this queue must not leave it running in another.
        let removed_here = remove_from(self);
        let registry = self.session.registry().read()?;
        let elsewhere = self.find_elsewhere(&registry, name)?;
        let mut removed = 0;
        // A declared schedule can hide a stored one.
        for (queue, _) in &elsewhere {
            removed += remove_from(&mut self.session.for_queue(queue).schedules())?;
        }
        // A move may be under way, or have failed.
        for queue in self.further_queues_with(&registry, name, &elsewhere)? {
            removed += remove_from(&mut self.session.for_queue(&queue).schedules())?;
        }
        if removed_here? + removed > 0 {
            return Ok(true);
        }

        self.check_undeclared("remove", name)?;
        match elsewhere.iter().find(|(_, found)| found.is_declared()) {
            Some((queue, _)) => Err(name_is_declared("remove", name, queue)),
            None => Ok(false),
        }
    }

    /// Like [`find`](Self::find), in any queue. It also returns the name of that queue.
    pub(crate) fn find_in_group(&mut self, name: &str) -> Result<Option<(Arc<str>, ScheduleRecord)>, Error> {
        let here = self.find(name)?.map(|found| (Arc::clone(&self.session.store.name), found));
        if here.as_ref().is_some_and(|(_, found)| !found.is_retired) {
            return Ok(here);
        }
        let registry = self.session.registry().read();
        match registry.and_then(|registry| self.find_elsewhere(&registry, name)) {
            // Running or pausing a retired schedule must not depend on other queues.
            Err(_) if here.is_some() => Ok(here),
            found => Ok(found?.pop().map(|(queue, found)| (queue.name, found)).or(here)),
        }
    }

    /// The schedules with this name in the other queues that this user may read, unless they are retired.
    fn find_elsewhere(
        &mut self,
        registry: &Registry,
        name: &str,
    ) -> Result<Vec<(QueueStore, ScheduleRecord)>, Error> {
        self.search_other_queues(registry, |other| Ok(other.find(name)?.filter(|found| !found.is_retired)))
    }

    /// What `search` finds in each other queue that this user may read.
    pub(super) fn search_other_queues<T>(
        &mut self,
        registry: &Registry,
        search: impl Fn(&mut ScheduleStore<'_>) -> Result<Option<T>, Error>,
    ) -> Result<Vec<(QueueStore, T)>, Error> {
        let own = self.session.store;
        // No schedule can be in a queue whose name is invalid.
        let queues = registry.queues().flat_map(|queue| own.sibling(&queue));

        let mut found = Vec::new();
        for queue in queues.filter(|queue| queue.name != own.name) {
            let result = search(&mut self.session.for_queue(&queue).schedules());
            match result {
                Ok(Some(item)) => found.push((queue, item)),
                Err(error) if !is_denied(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(found)
    }

    /// Fails if a runner declares this name in this queue.
    pub(crate) fn check_undeclared(&mut self, verb: &str, name: &str) -> Result<(), Error> {
        if self.read(&[name])?.iter().any(ScheduleRecord::is_declared) {
            return Err(name_is_declared(verb, name, self.session.store));
        }
        Ok(())
    }
}
