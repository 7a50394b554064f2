//! `taskrunner forget`.

use crate::cli::args::GroupOptions;
use crate::cli::output::{CliError, one_line, print, usage};
use crate::runner::Monitor;

pub(crate) fn run(target: &GroupOptions) -> Result<(), CliError> {
    let group = &target.group;
    if group.is_empty() {
        return Err(usage("the group's name is empty"));
    }
    let found = Monitor::new(target.store()?).forget(group);
    let found = found.map_err(|error| CliError::Runtime(one_line(&error.to_string())))?;
    if found.is_empty() {
        return Err(CliError::Runtime(format!("there is no group {group:?}; taskrunner groups lists them")));
    }
    print(format!("forgot group {group:?}: {}", found.join(", ")))
}
