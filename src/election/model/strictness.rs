//! The values of strict mode. `store/strict.rs` has its rules.
//!
//! - The *quorum* is the number of replicas that must acknowledge a win or a renewal.
//! - If more replicas are attached than configured, the group records their number in Redis. These are the *counted*
//!   replicas.
//! - A *data set* is a server's data between two events that can lose writes, such as a restart or a failover.
//! - On a new data set, the lease is *parked*: no term begins for the longest ttl, so that any earlier leader's term has
//!   ended.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::redis::Info;

/// The checked settings of strict mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Strictness {
    /// The configured number of replicas. The quorum is never based on fewer.
    pub(crate) replicas: u32,
    /// The longest ttl of any instance of the group, in whole milliseconds.
    pub(crate) longest: Duration,
}

impl Strictness {
    /// How many replicas must acknowledge a win or a renewal. With the primary they are more than half of all
    /// servers.
    pub(crate) fn quorum(&self) -> u32 {
        self.replicas.div_ceil(2)
    }

    /// These settings with the replicas that the group has counted, if those are more. The quorum must be a majority of
    /// the servers that really exist, or two primaries could each reach one.
    pub(crate) fn with_counted(self, counted: Option<CountedReplicas>) -> Self {
        Self { replicas: self.replicas.max(counted.map_or(0, |counted| counted.replicas)), ..self }
    }

    /// Whether instances with these two settings can share a group without risking two leaders, as in a rolling deploy.
    /// `ttl` is the longer of the two instances' ttls. Each must park the lease for at least that long.
    pub(crate) fn is_compatible(&self, other: Self, ttl: Duration) -> bool {
        let fewer = self.replicas.min(other.replicas);
        let more = self.replicas.max(other.replicas);
        let quorums_overlap = more <= most_replicas(fewer);
        let both_park_long_enough = ttl <= self.longest.min(other.longest);
        quorums_overlap && both_park_long_enough
    }
}

/// How many replicas may safely be attached if this number is configured: one more, so that a replica can be replaced.
///
/// A new primary may not know the counted replicas, and then uses the configured quorum. That quorum still overlaps with
/// every majority if there is one extra server, but not if there are two.
///
/// With none configured, no extra one is allowed. Lowering the count again takes a majority, and the primary alone is no
/// majority of two servers.
pub(crate) fn most_replicas(configured: u32) -> u32 {
    if configured == 0 { 0 } else { configured.saturating_add(1) }
}

/// What the term key records while a group counts more replicas than are configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CountedReplicas {
    pub(crate) replicas: u32,
    /// Since when fewer are attached, by the server's clock. A reply has it only once that is the longest ttl ago.
    pub(crate) missing_since: Option<Duration>,
}

/// The id of a server's data set: Redis' `master_replid`. If replicas are configured, a colon and `sync_full` follow,
/// unless that is 0.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct DataSetId(Arc<str>);

impl DataSetId {
    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether a replica has begun a full sync since this id was read, according to this text of `INFO stats`. Such a
    /// replica may have come back from another primary, where it has acknowledged another instance's lease.
    pub(crate) fn is_outdated_by(&self, stats: &str) -> bool {
        let syncs_then = self.0.split_once(':').map_or("0", |(_, syncs)| syncs);
        let syncs_now = Info::parse(stats).text("sync_full").unwrap_or("0");
        syncs_now != syncs_then
    }
}

impl From<&str> for DataSetId {
    fn from(id: &str) -> Self {
        Self(id.into())
    }
}

impl fmt::Debug for DataSetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}
