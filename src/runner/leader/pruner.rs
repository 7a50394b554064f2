//! Deletes the dead letters that exceed the retention limits, and reports them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::term::LeaderTerm;
use crate::base::Instant;
use crate::base::text::counted;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::Retention;
use crate::runner::store::ChoreError;

const PRUNE_EVERY: Duration = Duration::from_secs(60);
/// How many tasks a report names.
const NAMED_TASKS: usize = 20;
/// Stands for the tasks that a report does not name, and for letters whose task is unknown.
const OTHER_TASKS: &str = "";

/// The retention chore of one term.
pub(super) struct Pruner {
    pub(super) retention: Option<Retention>,
    /// The letters deleted since the last report, by task name or under [`OTHER_TASKS`].
    deleted: BTreeMap<String, u64>,
}

impl Pruner {
    pub(super) fn new(retention: Option<Retention>) -> Self {
        Self { retention, deleted: BTreeMap::new() }
    }

    /// Deletes one batch of dead letters. Once none is left to delete, it reports them all. Returns when to run again.
    pub(super) fn run(&mut self, term: &mut LeaderTerm<'_>) -> Result<Instant, ChoreError> {
        let Some(retention) = self.retention.filter(|it| *it != Retention::unlimited()) else {
            return Ok(Instant::NEVER);
        };

        let pruned = term.session.dead_letters().prune(&term.fence, retention)?;
        // One task name for each deleted letter. Names beyond the limit are counted together.
        for task in pruned.tasks {
            let is_named = self.deleted.len() < NAMED_TASKS || self.deleted.contains_key(&task);
            *self.deleted.entry(if is_named { task } else { OTHER_TASKS.to_owned() }).or_default() += 1;
        }
        if pruned.has_more {
            return Ok(Instant::now());
        }

        self.report(term);
        Ok(Instant::now() + PRUNE_EVERY)
    }

    /// Reports the dead letters that were deleted since the last report.
    pub(super) fn report(&mut self, term: &LeaderTerm<'_>) {
        let deleted = std::mem::take(&mut self.deleted);
        if deleted.is_empty() {
            return;
        }
        let by_task = deleted.iter().rev().map(|(task, count)| match task.as_str() {
            OTHER_TASKS => format!("{count} of others"),
            task => format!("{count} of task {task:?}"),
        });
        let what = format!(
            "deleted {} from {:?}, which keeps {}: {}",
            counted(deleted.values().sum::<u64>(), "dead letter"),
            term.store().keys.dead_letters,
            self.retention.unwrap_or(Retention::unlimited()).describe(),
            by_task.collect::<Vec<_>>().join(", "),
        );
        term.chores.callbacks.report(Error::new(ErrorKind::Lost, what));
    }
}
