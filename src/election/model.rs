//! Plain values. Nothing in this folder talks to a store, or imports another folder of the election.

mod answer;
mod checkpoint;
mod error;
mod event;
mod group;
mod hold;
mod identity;
pub(crate) mod keys;
mod kind;
mod measurements;
pub(crate) mod names;
mod options;
mod rank;
mod request;
mod status;
mod strictness;
mod term;

pub(crate) use answer::{Answer, HeldLease, JobAnswer, NO_EXPIRY_ADVICE, PARKED_PREFIX, ScriptReply};
pub(crate) use checkpoint::{
    Checkpoint, CheckpointValue, CheckpointVersion, KnownCheckpoint, MAX_CHECKPOINT_BYTES, Progress,
};
pub use error::{Error, ErrorKind, Operation, WorkResult};
pub use event::{Demotion, Reason};
pub(crate) use group::{Group, InstanceId, holder_text, instance_name, name_in};
pub(crate) use hold::{Hold, ReaderHold};
pub(crate) use identity::Identity;
pub(crate) use keys::digest;
pub use kind::GroupKind;
pub(crate) use measurements::Measurements;
pub(crate) use options::{Options, Timing, ttl_for};
pub use options::{RenewErrorPolicy, Strict};
pub(crate) use rank::Rank;
pub(crate) use request::{Action, FollowUpScript, JobScript, LeaseOperation, LeaseScript, UNUSED, look};
pub use status::{Counters, Inspection, Leader, Role, Status};
pub(crate) use status::{INSPECT_LIMIT, inspection};
pub(crate) use strictness::{CountedReplicas, DataSetId, Strictness, most_replicas};
pub(crate) use term::{HIGHEST_FLOOR, LONGEST_TOKEN, next_token, parse_token};
