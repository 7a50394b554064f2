//! The stored schedules of a test client. They are only recorded, and add no tasks.

use std::time::SystemTime;

use crate::base::unix_ms;
use crate::runner::model::{DeclaredSchedule, ScheduleInfo, ScheduleRecord};
use crate::schedule::Missed;

#[derive(Debug)]
pub(super) struct TestSchedule {
    pub(super) queue: String,
    pub(super) definition: DeclaredSchedule,
}

impl TestSchedule {
    pub(super) fn info(&self) -> ScheduleInfo {
        let DeclaredSchedule { name, timing, missed, message, .. } = &self.definition;
        let now = unix_ms(SystemTime::now());
        ScheduleInfo::from(ScheduleRecord {
            name: name.clone(),
            timing: timing.clone(),
            missed: Missed::ALL.into_iter().find(|policy| policy.as_str() == *missed).unwrap_or_default(),
            message: message.clone(),
            done_until: now,
            declared_at: now,
            is_retired: false,
            revived_at: 0,
            last_id: None,
            is_paused: false,
            is_stored: true,
        })
    }
}
