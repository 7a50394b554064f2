//! Warnings about a task's options that have no effect.

use crate::base::log::{self, WarnOnce};
use crate::runner::model::AnyTask;

/// Warns of the functions that a later setter has replaced.
pub(super) fn warn_of_replaced_functions(task: &AnyTask) {
    for warning in task.warnings() {
        warn_once(task, warning);
    }
}

/// Logs a warning once in the process, since programs build a task for each dispatch.
pub(super) fn warn_once(task: &AnyTask, warning: &str) {
    static LOGGED: WarnOnce = WarnOnce::new();
    let message = format!("task {:?}: {warning}", task.name());
    if LOGGED.is_first(&message) {
        log::warn!("{message}");
    }
}
