//! Follow-ups, batches, results and checkpoints. Their scripts are in `scripts/workflow`.

pub(super) mod batches;
pub(super) mod follow_up;
pub(super) mod outbox;
pub(super) mod records;
pub(super) mod runs;
