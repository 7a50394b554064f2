//! The calls about stored schedules that only the command line and the dashboard make. They do not know a task's options.

use std::time::SystemTime;

use serde_json::value::RawValue;

use super::handle::Client;
use crate::base::log;
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, DeclaredSchedule, ScheduleInfo, TaskMessage};
use crate::runner::store::is_denied;
use crate::schedule::Schedule;

/// How many schedules are read and removed at a time.
const REMOVAL_STEP: usize = 500;

impl Client {
    /// The client of the queue that has this stored schedule, or else this client.
    pub(crate) fn for_schedule(&self, name: &str) -> Result<Self, Error> {
        match self.find_schedule(name) {
            Ok(Some((client, schedule))) if schedule.is_stored => Ok(client),
            // A user of declared schedules needs no permission for this look-up.
            Err(error) if !is_denied(&error) => Err(error),
            _ => Ok(self.clone()),
        }
    }

    /// Fails as [`set_schedule`](Self::set_schedule) does if a runner declares this name.
    pub(crate) fn check_schedule_undeclared(&self, name: &str) -> Result<(), Error> {
        let Some((client, _)) = self.find_schedule(name)? else { return Ok(()) };
        client.with_session(|session| session.schedules().check_undeclared("set", name))
    }

    /// Like [`schedules_after`](Self::schedules_after), but includes the schedule with this name.
    pub(crate) fn schedules_from(&self, name: &str, limit: usize) -> Result<Vec<ScheduleInfo>, Error> {
        let mut page = self.schedules_after(name, limit)?;
        if !name.is_empty()
            && let Some(first) = self.with_session(|session| session.schedules().find(name))?
        {
            page.insert(0, first.into());
            page.truncate(limit);
        }
        Ok(page)
    }

    /// Sets an existing schedule again, in this client's queue, and keeps the task's options from its message. It refuses a
    /// task or a payload for which those options may be wrong.
    pub(crate) fn edit_schedule(
        &self,
        name: &str,
        task: Option<&str>,
        payload: Option<&RawValue>,
        schedule: &Schedule,
    ) -> Result<(), Error> {
        let refused = |why: &str| Error::options(format!("could not change the schedule {name:?}: {why}"));
        let (_, record) = self.find_schedule(name)?.ok_or_else(|| refused("it has just been removed"))?;
        let old = record.task()?;
        let payload = payload.unwrap_or(old.payload);

        if task.is_some_and(|task| task != old.task_name) {
            return Err(refused(&format!(
                "it has the options of task {:?}; to give it another task, remove it first",
                old.task_name
            )));
        }
        // Without a key function, the lock is named after the task.
        if old.unique && old.unique_key != old.task_name && payload.get() != old.payload.get() {
            return Err(refused(
                "only your program can compute the unique key of a new payload; call set_schedule() there",
            ));
        }

        let checked =
            DeclaredSchedule::new(schedule, &AnyTask::from(&*old.task_name), payload, SystemTime::now())?;
        let message = TaskMessage { payload, ..old }.to_json();
        self.store_schedule(&DeclaredSchedule { message, ..checked })
    }

    /// Removes all stored schedules of this queue, and returns their number. `progress` gets the number so far.
    pub(crate) fn remove_stored_schedules(&self, progress: impl Fn(u64)) -> Result<u64, Error> {
        let mut after = String::new();
        let mut removed = 0;
        loop {
            let page =
                self.with_session(|session| session.schedules().read_stored_after(&after, REMOVAL_STEP))?;
            let Some(last) = page.last() else {
                // No schedule has this name. The call clears a marker that has outlived its schedules.
                self.with_session(|session| session.schedules().remove_stored(&[""], 0))?;
                return Ok(removed);
            };
            after.clone_from(&last.name);

            let names = Vec::from_iter(page.iter().map(|schedule| schedule.name.as_str()));
            // This comes first, since a repeat after an error would not find the names.
            self.clear_traces(&names)?;
            removed += self.with_session(|session| session.schedules().remove_stored(&names, 0))? as u64;
            progress(removed);
        }
    }

    /// Deletes what failed moves of these schedules have left in other queues. A removal does not depend on those queues.
    fn clear_traces(&self, names: &[&str]) -> Result<(), Error> {
        let failures = self.with_session(|session| Ok(session.schedules().clear_traces_elsewhere(names)))?;
        // A user of one queue needs no permission for the others.
        if let Some(error) = failures.into_iter().find(|error| !is_denied(error)) {
            log::warn!(
                "{error}; wait a minute before you set a removed schedule again, or it may repeat a run"
            );
        }
        Ok(())
    }
}
