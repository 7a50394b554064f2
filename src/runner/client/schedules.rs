//! Listing, running and pausing the schedules of periodic tasks.

use std::iter;
use std::time::Duration;

use super::handle::Client;
use super::prepare::{MessageOptions, Preparer};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, ScheduleInfo, StoredSchedule, Task};

impl Client {
    /// Lists the schedules of this queue's [periodic tasks](crate::runner::Builder::periodic), by name.
    ///
    /// # Errors
    ///
    /// Those of [`stats`](Self::stats).
    pub fn schedules(&self) -> Result<Vec<ScheduleInfo>, Error> {
        Ok(self.read_schedules()?.into_iter().map(ScheduleInfo::from).collect())
    }

    /// Adds the task of a schedule to the queue now, also if the schedule is paused. Its next time stays the same. Returns the
    /// task's id.
    ///
    /// # Errors
    ///
    /// Those of [`dispatch`](Self::dispatch); [`UnknownTask`](ErrorKind::UnknownTask) if there is no schedule with this name.
    /// A new one is there a moment after its instance was started.
    pub fn run_schedule(&self, name: &str) -> Result<String, Error> {
        let schedules = self.read_schedules()?;
        let schedule = schedules.iter().find(|schedule| schedule.name == name);
        let schedule = schedule.ok_or_else(|| self.no_schedule(name))?;
        let message = schedule.task()?;
        let lasts = Duration::from_secs(message.unique_for.try_into().unwrap_or(0));
        let heartbeats = Duration::from_nanos(message.reservation_timeout.try_into().unwrap_or(0));
        let task = Task::<()>::new(message.task_name).reservation_timeout(heartbeats);
        let task = AnyTask::from(if message.unique { task.unique(lasts) } else { task });
        let preparer = Preparer::new(self, &task, None, MessageOptions::default());
        let prepared = match message.unique {
            true => preparer.with_lock(message.unique_key.into_owned(), lasts, message.payload),
            false => Ok(preparer.with_message(schedule.message.clone())),
        };
        let id = self.add_prepared(&task, iter::once(prepared)).swap_remove(0)?;
        // The task is in the queue even if this fails.
        self.with_session(|session| session.schedules().set_last_run(name, &id)).ok();
        Ok(id)
    }

    /// Pauses a schedule, until [`resume_schedule`](Self::resume_schedule).
    ///
    /// # Errors
    ///
    /// Those of [`cancel_delayed`](Self::cancel_delayed); [`UnknownTask`](ErrorKind::UnknownTask) if there is no schedule with
    /// this name.
    pub fn pause_schedule(&self, name: &str) -> Result<(), Error> {
        self.set_paused(name, true)
    }

    /// Resumes a schedule. It does not make up for the times during the pause.
    ///
    /// # Errors
    ///
    /// Those of [`pause_schedule`](Self::pause_schedule).
    pub fn resume_schedule(&self, name: &str) -> Result<(), Error> {
        self.set_paused(name, false)
    }

    fn set_paused(&self, name: &str, is_paused: bool) -> Result<(), Error> {
        let exists = self.with_session(|session| session.schedules().set_paused(name, is_paused))?;
        if exists { Ok(()) } else { Err(self.no_schedule(name)) }
    }

    fn no_schedule(&self, name: &str) -> Error {
        let (group, queue) = (self.group(), self.queue_name());
        let what = format!(
            "there is no schedule {name:?} in group {group:?}, queue {queue:?}; `taskrunner queue schedules` lists them"
        );
        Error::new(ErrorKind::UnknownTask, what)
    }

    fn read_schedules(&self) -> Result<Vec<StoredSchedule>, Error> {
        self.with_session(|session| session.schedules().scan())
    }
}
