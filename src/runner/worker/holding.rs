//! Holding entries, from their delivery until they are settled or handed back.

pub(super) mod cap;
pub(super) mod confirm;
pub(super) mod custody;
pub(crate) mod heartbeat;
pub(crate) mod pool;
pub(crate) mod returns;
