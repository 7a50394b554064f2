//! What a record says about an outage of Redis: why its lease is parked, and since when Redis is back. No I/O.
//!
//! `includes/loss.lua` of the election describes the fields.

// Only a monitor and the command line explain an outage.
#![cfg_attr(not(feature = "cli"), allow(dead_code))]

use std::time::{Duration, SystemTime};

use super::fields;
use super::store::RawRecord;
use crate::base::from_unix_ms;
#[cfg(feature = "runner")]
use crate::base::text::{counted, duration};
use crate::election::model::PARKED_PREFIX;

/// A parking with more time left is worth an operator's attention.
const LONG_PARKING: Duration = Duration::from_secs(2 * 60);
/// Redis does not say when it was promoted. Until an instance has recorded that, the failover is taken to have lasted
/// this long beyond the lease's end.
const LONGEST_FAILOVER: Duration = Duration::from_secs(60);

/// A lease that nobody may win yet, or several of a sharded group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Parking {
    pub(crate) remaining: Duration,
    pub(crate) reason: ParkingReason,
    /// Redis does not record when a lease has vanished.
    pub(crate) since: Option<SystemTime>,
    /// How many shards are parked, or `None` for a single lease. The other fields are those of the last to be free.
    pub(crate) shards: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParkingReason {
    /// The lease was deleted or evicted before its recorded end.
    Vanished,
    /// It has expired in an outage, and its job gets a moment to take it back.
    Outage,
    /// The record is from before a restart or a failover.
    Restart,
    /// There was no record.
    NewServer,
    Strict,
}

/// The traces of the latest outage, which may be long ago.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Outage {
    /// Until then, instances may have been unable to reach Redis.
    pub(crate) ended_at: Option<SystemTime>,
    /// The end of the parking that has followed.
    pub(crate) parked_until: Option<SystemTime>,
}

impl Parking {
    /// Sums up the parkings of a group's shards.
    pub(crate) fn of_shards(all: impl Iterator<Item = Self> + Clone) -> Option<Self> {
        let shards = Some(all.clone().count());
        Some(Self { shards, ..all.max_by_key(|parking| parking.remaining)? })
    }

    pub(crate) fn is_long(&self) -> bool {
        self.remaining > LONG_PARKING
    }

    /// For example `2 shards are parked for 9s more, because …`. `noun` is what the group's users call a shard.
    #[cfg(feature = "runner")]
    pub(crate) fn describe(&self, noun: &str) -> String {
        let subject = match self.shards {
            None => "the lease is".to_owned(),
            Some(1) => format!("1 {noun} is"),
            Some(count) => format!("{} are", counted(count, noun)),
        };
        format!("{subject} parked {}", self.time_and_reason())
    }

    /// Continues "parked".
    #[cfg(feature = "runner")]
    pub(crate) fn time_and_reason(&self) -> String {
        let reason = match self.reason {
            ParkingReason::Vanished => "a lease has vanished from Redis before its end",
            ParkingReason::Outage => "Redis was unavailable",
            ParkingReason::Restart => "Redis has restarted or failed over",
            ParkingReason::NewServer => "Redis is new or has lost its data",
            ParkingReason::Strict => "strict mode is waiting out a change of Redis or its replicas",
        };
        let left = duration(self.remaining);
        format!("for {left} more, because {reason}, and an earlier leader may still be working")
    }
}

impl ParkingReason {
    /// The name in the command line's JSON, which is a stable interface.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Vanished => "vanished",
            Self::Outage => "outage",
            Self::Restart => "restart",
            Self::NewServer => "new_server",
            Self::Strict => "strict",
        }
    }
}

impl Outage {
    /// The later of each time.
    pub(crate) fn latest(self, other: Self) -> Self {
        Self {
            ended_at: self.ended_at.max(other.ended_at),
            parked_until: self.parked_until.max(other.parked_until),
        }
    }
}

impl RawRecord {
    pub(super) fn parking(&self) -> Option<Parking> {
        if self.holder.as_ref().is_some_and(|holder| !holder.starts_with(PARKED_PREFIX)) {
            return None;
        }
        let remaining = self.remaining?;
        let since = self.lost_at().filter(|_| self.parked_until() > Some(self.now()));
        let reason = match since {
            _ if self.holder.is_some() => ParkingReason::Strict,
            None if self.get(fields::WAITED) == self.get(fields::UNTIL) => ParkingReason::Outage,
            None => ParkingReason::Vanished,
            Some(_) if self.text(fields::REPLICAS).is_some() => ParkingReason::Strict,
            Some(_) if self.text(fields::TOKEN).is_some() => ParkingReason::Restart,
            Some(_) => ParkingReason::NewServer,
        };
        Some(Parking { remaining, reason, since, shards: None })
    }

    pub(super) fn outage(&self) -> Outage {
        let now = self.now();
        let changed_at = self.changed_server.and_then(|server| {
            let lease_end = self.get(fields::UNTIL).and_then(from_unix_ms).filter(|_| server.may_be_promoted);
            let promoted_at = lease_end.map(|end| now.min(end + LONGEST_FAILOVER));
            promoted_at.max(now.checked_sub(server.uptime))
        });
        Outage { ended_at: self.lost_at().max(changed_at), parked_until: self.parked_until() }
    }

    /// A time in the future is from before the clock was set back, and would excuse a dead group for long.
    fn lost_at(&self) -> Option<SystemTime> {
        from_unix_ms(self.get(fields::LOST_AT)?).filter(|at| *at <= self.now())
    }

    fn parked_until(&self) -> Option<SystemTime> {
        let longest_ttl = self.get(fields::TTL).max(self.get(fields::LONGEST_TTL))?;
        self.lost_at()?.checked_add(Duration::from_millis(longest_ttl))
    }
}
