//! Which definition of a task applies, and what to do about options that would have no effect.

use super::handle::Client;
use crate::base::log::{self, WarnOnce};
use crate::runner::error::Error;
use crate::runner::model::{AnyTask, list_setters};

impl Client {
    /// The declared task for a bare name, and otherwise the given one.
    pub(super) fn definition_of<'a>(&'a self, given: &'a AnyTask) -> &'a AnyTask {
        self.declared(given.name()).filter(|_| given.is_bare()).unwrap_or(given)
    }

    /// The task whose options a stored schedule gets: the declared one of that name, or else the given one. Fails if the
    /// given options would have no effect.
    pub(super) fn task_to_schedule(&self, given: AnyTask) -> Result<AnyTask, Error> {
        warn_of_replaced_functions(&given);
        let Some(declared) = self.declared(given.name()).filter(|it| !it.is_bare()) else { return Ok(given) };
        match list_setters(&given.schedule_options_lost_to(declared, self.queue_name())) {
            Some(options) => Err(Error::options(format!(
                "set_schedule() has got task {:?} with another {options} than it is declared with; pass the declared task or its name",
                given.name(),
            ))),
            None => Ok(declared.clone()),
        }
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
