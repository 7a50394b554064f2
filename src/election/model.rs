//! Plain values. Nothing in this folder does I/O, or imports another folder of the election.

mod answer;
mod request;
mod strictness;

pub(crate) use answer::{Answer, HeldLease, PARKED_PREFIX, ScriptReply, StrictHolder};
pub(crate) use request::{Action, EndReason, LeaseOperation, UNUSED, look};
pub(crate) use strictness::{CountedReplicas, DataSetId, Strictness, most_replicas};
