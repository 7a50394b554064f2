//! The options of the commands that join an election.

use std::time::Duration;

use clap::ValueEnum;

use super::values::{duration, instance_name, listen_address, replica_count};
use crate::election::{Builder, Elector, RedisStore, RenewErrorPolicy, Strict};

/// How an instance takes part in an election. Each command has defaults of its own for some of these.
#[derive(clap::Args)]
pub(crate) struct LeaseOptions {
    /// Lease duration; roughly the longest that a crash leaves the group without a leader
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = duration)]
    pub(crate) ttl: Duration,

    /// Maximum time between a follower's attempts to acquire the lease
    ///
    /// Followers also try as soon as the lease expires or is released. A leader that is demoted by an error stays out of
    /// the election for this long.
    #[arg(long, value_name = "DURATION", default_value = "6s", value_parser = duration)]
    pub(crate) wait: Duration,

    /// Maximum random delay added to attempts and renewals
    #[arg(long, value_name = "DURATION", default_value = "5ms", value_parser = duration)]
    pub(crate) jitter: Duration,

    /// Stop leading this long before an unrenewed lease expires [default: ttl/20]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) safety_margin: Option<Duration>,

    /// What the leader does when a renewal fails
    #[arg(long, value_enum, value_name = "POLICY", default_value_t = OnRenewError::Demote)]
    pub(crate) on_renew_error: OnRenewError,

    /// Prevent a second leader even on a second primary; takes the primary's replica count
    ///
    /// Half of the replicas, rounded up, must acknowledge every acquisition and renewal. Whenever Redis may have lost
    /// data, no term begins for --longest-ttl. Set it on every instance. Counts above 0 may differ by one.
    #[arg(long, value_name = "REPLICAS", value_parser = replica_count)]
    pub(crate) strict: Option<u32>,

    /// With --strict, the longest ttl used by any instance in the group [default: ttl]
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "strict")]
    pub(crate) longest_ttl: Option<Duration>,

    /// Serve status and metrics over HTTP, for example on 127.0.0.1:9300
    ///
    /// /leader returns 200 on the leader and 503 elsewhere, /livez is a liveness probe, /metrics is for Prometheus, and
    /// / returns the state as JSON.
    #[arg(long, value_name = "HOST:PORT", value_parser = listen_address)]
    pub(crate) http: Option<String>,

    /// Instance name, used as a prefix of its random id
    #[arg(long, value_name = "NAME", value_parser = instance_name)]
    pub(crate) name: Option<String>,
}

impl LeaseOptions {
    pub(super) fn strict_mode(&self) -> Option<Strict> {
        let strict = Strict::replicas(self.strict?);
        Some(self.longest_ttl.map_or(strict, |ttl| strict.longest_ttl(ttl)))
    }

    /// An elector's builder with these options.
    pub(crate) fn builder(&self, store: RedisStore, group: &str) -> Builder {
        let mut builder = Elector::builder(store, group)
            .ttl(self.ttl)
            .wait(self.wait)
            .jitter(self.jitter)
            .renew_error(self.on_renew_error.into());
        if let Some(safety_margin) = self.safety_margin {
            builder = builder.safety_margin(safety_margin);
        }
        if let Some(strict) = self.strict_mode() {
            builder = builder.strict(strict);
        }
        match &self.name {
            Some(name) => builder.name(name.as_str()),
            None => builder,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnRenewError {
    /// Step down, unless a quick reconnect helps, and rejoin after --wait
    Demote,
    /// Keep leading and retry until the lease's deadline
    Retry,
}

impl From<OnRenewError> for RenewErrorPolicy {
    fn from(policy: OnRenewError) -> Self {
        match policy {
            OnRenewError::Demote => Self::Demote,
            OnRenewError::Retry => Self::Retry,
        }
    }
}
