//! Warnings about a task's options that have no effect.

use super::handle::Client;
use crate::base::log::{self, WarnOnce};
use crate::runner::model::{AnyTask, list_setters};

impl Client {
    /// Warns if a follow-up or a batch gets a task without its declared options. Unlike `dispatch`, they do not look a name up.
    pub(super) fn warn_of_ignored_options(&self, task: &AnyTask) {
        let Some(declared) = self.declared(task.name()) else { return };
        if let Some(options) = list_setters(&declared.options_missing_from(task, self.queue_name())) {
            let warning = format!(
                "it is declared with {options}, but then() and batches use only the options that they are given; \
                 pass them the declared Task instead of its name"
            );
            warn_once(task, &warning);
        }
    }

    /// The task whose options a stored schedule gets: the declared one of that name, or else the given one. Warns of the
    /// given options that have no effect.
    pub(super) fn task_to_schedule(&self, given: AnyTask) -> AnyTask {
        warn_of_replaced_functions(&given);
        let Some(declared) = self.declared(given.name()) else { return given };
        if let Some(options) = list_setters(&given.schedule_options_lost_to(declared, self.queue_name())) {
            let warning = format!(
                "set_schedule() ignores {options}, since the declared task's options apply; set that in task() or declare()"
            );
            warn_once(&given, &warning);
        }
        declared.clone()
    }
}

/// Warns of the functions that a later setter has replaced.
pub(super) fn warn_of_replaced_functions(task: &AnyTask) {
    for warning in task.warnings() {
        warn_once(task, warning);
    }
}

/// Logs a warning once in the process, since programs build a task for each dispatch.
fn warn_once(task: &AnyTask, warning: &str) {
    static LOGGED: WarnOnce = WarnOnce::new();
    let message = format!("task {:?}: {warning}", task.name());
    if LOGGED.is_first(&message) {
        log::warn!("{message}");
    }
}
