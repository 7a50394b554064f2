//! Follow-ups, batches, results and checkpoints.
//!
//! The hash `records` has these fields, and `expiries` has their names by when they expire (Unix ms):
//!
//! - `result:<task id>`: `succeeded`, `dead` or `cancelled`, a space, and the value or error. Kept: the time given to
//!   `returning`.
//! - `run:<task id>`: `<done> <total>`, a newline and the checkpoint. Both can be empty: the record also shows that a
//!   task with an expiry has started. Kept: the task's life, or 30 days after the last write.
//! - `batch:<id>`: JSON: `id`, `members` once sealed, `added` follow-ups, `succeeded`, `dead`, `cancelled`,
//!   `final_task_id`, the queues `marked` by a cancellation and those since `swept`, `is_cancelled`, `is_abandoned`,
//!   `is_uncounted`, `is_finished`, and by queue the number of the last count `received`.
//!   Kept: 30 days after its last change; a day if unsealed or finished.
//! - `final:<id>`: The final task's fields and lanes, as MessagePack. Kept: as long as its batch is unfinished.
//! - `unfinished`: The number of `final`, `run` and `crashes` records. While it exists, neither key has an expiry.
//! - `sent`, `received:<queue>`: The number of the last message in this outbox, and of the last from that queue's.
//!   Kept: 7 days.
//! - `forwarder`: Who is forwarding the outbox. Kept: 3 s.
//! - `crashes:<task id>`: For a suspect, the number of the last crash before which it met another, and of the last that
//!   is no evidence against it. Then a line for each of its last six starts: the crashes before it, and its host.
//!   Kept: as long as a `run` record.
//!
//! `outbox` has the undelivered messages by number. `workflow/outbox.lua` has their layout.
//!
//! A batch's id is `batch-<random><group>-<queue of its final task>`. `<group>` is the 32-bit FNV-1a hash of the group's
//! name in hex. The other parts are in lower-case base32.

pub(super) mod batches;
mod deliver;
pub(super) mod follow_up;
mod message;
mod order;
pub(super) mod outbox;
pub(super) mod records;
pub(super) mod runs;
