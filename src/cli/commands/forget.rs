//! `taskrunner forget`.

use crate::base::escape_controls;
use crate::base::text::{counted, prefix_hint, with_prefix_flag};
use crate::cli::args::GroupOptions;
use crate::cli::output::{CliError, print, report, usage};
use crate::runner::Monitor;

pub(crate) fn run(target: &GroupOptions) -> Result<(), CliError> {
    let group = &target.group;
    if group.is_empty() {
        return Err(usage("the group's name is empty"));
    }
    let found = Monitor::new(target.store()?).forget_announcing(group, |checkpoints| {
        if !checkpoints.is_empty() {
            report(&format!(
                "deleting {} of group {group:?}, with {}; a later leader starts without one",
                counted(checkpoints.len(), "checkpoint"),
                counted(checkpoints.iter().map(|it| it.bytes).sum::<u64>(), "byte")
            ));
        }
    });
    let found = found.map_err(|error| CliError::Runtime(escape_controls(&error.to_string())))?;
    if found.is_empty() {
        let prefix = target.server.lease_prefix.as_deref();
        let command = with_prefix_flag("taskrunner groups", prefix);
        let hint = prefix_hint(prefix);
        return Err(CliError::Runtime(format!("there is no group {group:?}; {command} lists them{hint}")));
    }
    print(format!("forgot group {group:?}: {}", found.join(", ")))
}
