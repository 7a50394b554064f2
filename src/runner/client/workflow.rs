//! Follow-ups, batches, results and checkpoints, as programs and tasks use them.

mod batch;
mod checkpoint;
mod follow_up;
pub(super) mod listener;
mod result;

pub use batch::Batch;
pub use result::TaskWithResult;

pub(crate) use result::storing_result;
