//! Warns of stored schedules that share a unique lock. Of those that are due together, only one runs.

use std::collections::HashMap;
use std::sync::Mutex;

use crate::base::{locked, log};

/// The first schedule that a client has set for each unique task, by the task's name. `None` after the warning.
#[derive(Default)]
pub(super) struct ScheduleLocks(Mutex<HashMap<String, Option<FirstSchedule>>>);

struct FirstSchedule {
    name: String,
    lock: String,
}

impl ScheduleLocks {
    /// Notes that a schedule was set. It warns once for each task.
    pub(super) fn note(&self, task: &str, name: &str, lock: &str) {
        let rival = locked(&self.0)
            .entry(task.to_owned())
            .or_insert_with(|| Some(FirstSchedule { name: name.to_owned(), lock: lock.to_owned() }))
            .take_if(|first| first.lock == lock && first.name != name);
        if let Some(rival) = rival {
            log::warn!(
                "the schedules {:?} and {name:?} share the unique lock of task {task:?}, so one is skipped while the other's \
                 task waits or runs; give each its own key with `unique_by`",
                rival.name
            );
        }
    }
}
