//! Follow-ups, batches, results and checkpoints. Their scripts are in `scripts/workflow`.

mod batches;
mod follow_up;
mod outbox;
mod records;
mod requeue;
mod results;
mod runs;

pub(crate) use batches::BatchChange;
pub(crate) use outbox::Forwarder;
pub(crate) use records::RecordName;
pub(crate) use results::{EndNotice, EndSubscriber};
pub(crate) use runs::RunUpdate;
