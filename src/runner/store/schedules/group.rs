//! Setting, finding and removing a schedule by its name, which is unique among all queues of a group.
//!
//! The task chooses a schedule's queue, so a caller that has only the name cannot know it.
//! A change succeeds once the given number of `replicas` have it.

use std::sync::Arc;

use super::ScheduleStore;
use super::stored::{SetOutcome, name_is_declared};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{DeclaredSchedule, ScheduleRecord};
use crate::runner::store::reply::is_denied;
use crate::runner::store::{QueueStore, Registry};

/// How often one call moves a schedule that other clients keep moving back.
const MAX_MOVES: usize = 100;

impl ScheduleStore<'_> {
    /// Stores a schedule in this queue, in place of any stored one with its name.
    ///
    /// Clients may set it in different queues at once. Each writes after it has removed, so one copy remains. Each looks
    /// at the other queues again after it has added, so only one does.
    pub(crate) fn set_in_group(&mut self, schedule: &DeclaredSchedule, replicas: u32) -> Result<(), Error> {
        let name = schedule.name.as_str();
        for round in 0..MAX_MOVES {
            // The leader looks only at registered queues.
            let registry = self.session.registry().ensure_registered()?;
            let elsewhere = self.find_elsewhere(&registry, name)?;
            if round > 0 && elsewhere.iter().all(|(_, found)| !found.is_stored) {
                return Ok(());
            }
            if let Some((queue, _)) = elsewhere.iter().find(|(_, found)| found.is_declared()) {
                return Err(name_is_declared("set", name, queue));
            }

            // The old one goes first, so that no occurrence is dispatched in two queues.
            let mut taken = Vec::new();
            for (queue, _) in &elsewhere {
                self.check_settable(name)?;
                taken.extend(self.session.for_queue(queue).schedules().take_stored(name)?);
            }
            let moved = taken.into_iter().max_by_key(|old| old.done_until);
            if self.write_stored(schedule, moved, replicas)? == SetOutcome::Kept {
                return Ok(());
            }
        }
        let what = format!(
            "other clients keep moving the schedule {name:?}, so it may be in two queues; set it again"
        );
        Err(Error::new(ErrorKind::Unknown, what))
    }

    /// Removes the stored schedule with this name, and returns whether there was one. Fails if there is only a declared one.
    pub(crate) fn remove_from_group(&mut self, name: &str, replicas: u32) -> Result<bool, Error> {
        // A failure in this queue must not leave it running in another.
        let removed_here = self.remove_stored(&[name], replicas);
        let registry = self.session.registry().read()?;
        let elsewhere = self.find_elsewhere(&registry, name)?;
        let mut removed = 0;
        // A declared schedule can hide a stored one.
        for (queue, _) in &elsewhere {
            removed += self.session.for_queue(queue).schedules().remove_stored(&[name], replicas)?;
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
        let own = self.session.store;
        // No schedule can be in a queue whose name is invalid.
        let queues = registry.queues().flat_map(|queue| own.sibling(&queue));

        let mut found = Vec::new();
        for queue in queues.filter(|queue| queue.name != own.name) {
            let result = self.session.for_queue(&queue).schedules().find(name);
            match result {
                Ok(Some(schedule)) if !schedule.is_retired => found.push((queue, schedule)),
                Err(error) if !is_denied(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(found)
    }

    /// Fails if this queue would refuse a schedule with this name.
    fn check_settable(&mut self, name: &str) -> Result<(), Error> {
        self.check_undeclared("set", name)?;
        self.session.check_memory().map_err(|error| Error::call(format!("set the schedule {name:?}"), error))
    }

    /// Fails if a runner declares this name in this queue.
    pub(crate) fn check_undeclared(&mut self, verb: &str, name: &str) -> Result<(), Error> {
        if self.read(&[name])?.iter().any(ScheduleRecord::is_declared) {
            return Err(name_is_declared(verb, name, self.session.store));
        }
        Ok(())
    }
}
