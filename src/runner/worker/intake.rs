//! Taking entries in: new ones by a [`fetch`], and pending ones by a [`reclaim`].

pub(crate) mod fetch;
pub(crate) mod reclaim;
pub(super) mod refused;
mod throughput;
