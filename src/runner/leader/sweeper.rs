//! Removes the index entries of tasks that a Go instance has ended.

use std::time::Duration;

use super::term::LeaderTerm;
use crate::base::Instant;
use crate::runner::store::{ChoreError, SweepCursor};

const BETWEEN_PASSES: Duration = Duration::from_secs(5 * 60);
/// The pause after a batch without stale entries, which keeps the cost of a large, healthy index low.
const BETWEEN_BATCHES: Duration = Duration::from_secs(1);

/// The sweeping chore of one queue.
#[derive(Default)]
pub(super) struct Sweeper {
    cursor: SweepCursor,
}

impl Sweeper {
    /// Checks one batch. Returns when to run again.
    pub(super) fn run(&mut self, term: &mut LeaderTerm<'_>) -> Result<Instant, ChoreError> {
        let stale_entries = term.session.indexes().sweep(&term.fence, &mut self.cursor)?;
        let pause = match stale_entries {
            _ if self.cursor.is_finished() => BETWEEN_PASSES,
            0 => BETWEEN_BATCHES,
            _ => Duration::ZERO,
        };
        Ok(Instant::now() + pause)
    }
}
