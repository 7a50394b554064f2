//! Edits and reads the stored schedules of a real group.

use harness::Admin;
use taskrunner::runner::{Error, ErrorKind, Schedule, ScheduleInfo, Task};

use super::Group;
use crate::tasks::model::app::{HOUR, TICKS, Version};
use crate::tasks::model::expected::{Outcome, StoredSnapshot};
use crate::tasks::model::operation::ScheduleStep;

impl Group<'_> {
    /// The client belongs to another queue than the schedules.
    pub(super) fn execute_schedule(&self, name: &str, step: ScheduleStep) -> Result<Outcome, Error> {
        let result = match step {
            ScheduleStep::Set(definition) => {
                let task = Task::<(String, Version)>::new("tick").queue(TICKS);
                let schedule = Schedule::every(definition.days * 24 * HOUR).name(name);
                self.client.set_schedule(task, &definition.payload(name), schedule).map(|()| Outcome::Done)
            }
            ScheduleStep::Remove => {
                self.client.remove_schedule(name).map(|found| Outcome::Count(found.into()))
            }
            ScheduleStep::SetPaused(true) => self.client.pause_schedule(name).map(|()| Outcome::Done),
            ScheduleStep::SetPaused(false) => self.client.resume_schedule(name).map(|()| Outcome::Done),
            ScheduleStep::MakeDue => {
                self.clock(TICKS).make_schedules_due(Some(name));
                Ok(Outcome::Done)
            }
        };
        match result {
            Err(error) if error.kind() == ErrorKind::Permanent && error.to_string().contains("declare") => {
                Ok(Outcome::Refused)
            }
            result => result,
        }
    }

    pub(super) fn stored_snapshot(&self, admin: &mut Admin, stored: Vec<ScheduleInfo>) -> StoredSnapshot {
        let listed = stored.into_iter().filter(|one| self.model.can_predict_schedule(&one.name));
        // The clock gives this score to those that it makes due.
        let due = admin.command(&["ZCOUNT", &self.clock(TICKS).of_stream("stored-due"), "1", "1"]);
        StoredSnapshot {
            listed: listed.map(|one| (one.name, (one.timing, one.payload, one.paused))).collect(),
            due: due.int() as usize,
        }
    }
}
