//! Follow-ups, batches, results and checkpoints.

pub(super) mod batches;
pub(super) mod follow_up;
pub(super) mod outbox;
pub(super) mod records;
pub(super) mod runs;
