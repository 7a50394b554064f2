//! One server of a world. It runs the model of the scripts. Its clock has the right speed, but can be set.

use std::cell::RefCell;
use std::time::Duration;

use super::plan::{MS, Nanos};
use crate::base::Instant;
use crate::election::model::{
    Answer, DataSetId, InstanceId, JobScript, LeaseOperation, LeaseScript, PARKED_PREFIX, ScriptReply,
};
use crate::election::store::{GroupKeys, Lease, ServerState, StoredTerm};
use crate::redis::{
    CallError, ErrorClass, Losses, Outcome, ServerClaim, ServerFacts, ServerId, SharedRecord, Sighting,
};

/// The server's wall clock at the beginning of a world, some time in 2026.
const BEGIN: Nanos = 1_790_000_000_000 * MS;

/// A Redis server with the keys of one group.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) keys: GroupKeys,
    pub(super) frozen_until: Nanos,
    /// How many outages are under way. The server is up at zero.
    pub(super) outages: u32,
    /// Grows when the server restarts or closes its connections. Requests from before are lost.
    pub(super) boot: u64,
    pub(super) refuses: Option<ErrorClass>,
    wall: Nanos,
    pub(super) id: ServerId,
    pub(super) age: ServerAge,
    /// How often it has dropped keys since its start.
    pub(super) losses: u64,
    /// The sighting that all processes share.
    shared: Option<Sighting>,
    /// What the next request takes it for. Without a claim, that request is right.
    pub(super) claim: Option<ServerClaim>,
    /// When a failover last replaced it as the primary.
    pub(super) replaced_at: Option<Nanos>,
    /// Which data set it has.
    pub(super) lineage: DataSetId,
    /// How many replicas it lists.
    pub(super) replicas: u32,
    /// A replica refuses all writes.
    pub(super) is_replica: bool,
    /// The successors that the last request has named, each with a token.
    pub(super) named: RefCell<Vec<(InstanceId, u64)>>,
}

/// For how long a server can tell that it has had its id.
#[derive(Clone, Copy, Debug)]
pub(super) enum ServerAge {
    Fixed(Duration),
    Since(Nanos),
}

/// Who has the lease, and the token if the holder keeps one.
pub(super) type Held = Option<(InstanceId, Option<u64>)>;

pub(super) fn is_parked(holder: &InstanceId) -> bool {
    holder.as_str().starts_with(PARKED_PREFIX)
}

/// A request.
#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "nearly all requests are ours")]
pub(super) enum Ask {
    Ours(LeaseOperation),
    Go(GoAsk),
}

/// The three commands of the Go version. They check only the lease's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum GoAsk {
    Acquire,
    Renew,
    Release,
}

impl Server {
    pub(super) fn new() -> Self {
        Self {
            keys: GroupKeys::default(),
            frozen_until: 0,
            outages: 0,
            boot: 0,
            refuses: None,
            wall: BEGIN,
            id: ServerId("first".into()),
            age: ServerAge::Fixed(Duration::MAX),
            losses: 0,
            shared: None,
            claim: None,
            replaced_at: None,
            lineage: DataSetId::default(),
            replicas: 0,
            is_replica: false,
            named: RefCell::default(),
        }
    }

    /// The time by which leases expire: whole milliseconds of the wall clock.
    pub(super) fn time(&self, now: Nanos) -> Duration {
        Duration::from_millis((self.wall + now) / MS)
    }

    /// What it says about itself.
    pub(super) fn facts(&self, now: Nanos) -> ServerFacts {
        let age = match self.age {
            ServerAge::Fixed(age) => age,
            ServerAge::Since(start) => Duration::from_millis((now - start) / MS),
        };
        ServerFacts {
            id: Some(self.id.clone()),
            uptime: age.saturating_add(Duration::from_secs(1)),
            has_first_id: !age.is_zero(),
            losses: Some(if self.losses == 0 {
                Losses::default()
            } else {
                Losses(self.losses.to_string().into())
            }),
            eviction_policy: None,
        }
    }

    /// The claim of a client that sees the server now, for the first time.
    pub(super) fn true_claim(&self, now: Nanos) -> ServerClaim {
        let at = Instant::from_nanos(now);
        Sighting::new(self.facts(now), None, at).claim(crate::redis::ClaimedAges::Always, at)
    }

    /// Adds a sighting of this moment to the shared record, and returns that record.
    pub(super) fn share_sighting(&mut self, now: Nanos) -> SharedRecord {
        let at = Instant::from_nanos(now);
        let sighting = Sighting::new(self.facts(now), self.shared.as_ref(), at);
        SharedRecord {
            ages: self.shared.insert(sighting).ages_at(at),
            created: 0,
            exists_for: Duration::ZERO,
        }
    }

    /// Sets the wall clock forward or back.
    pub(super) fn jump(&mut self, by: i64) {
        self.wall = self.wall.saturating_add_signed(by);
    }

    pub(super) fn held(&self) -> Held {
        let lease = self.keys.lease.as_ref()?;
        let is_led = |term: &&StoredTerm| term.holder == lease.holder && !is_parked(&lease.holder);
        let term = self.keys.term.as_ref().filter(is_led);
        Some((lease.holder.clone(), term.map(|term| term.token)))
    }

    /// When the lease expires if nobody changes it: one millisecond after its time is over.
    pub(super) fn lease_ends(&self) -> Option<Nanos> {
        let end = self.keys.lease.as_ref()?.expires? + Duration::from_millis(1);
        Some(u64::try_from(end.as_nanos()).expect("this century").saturating_sub(self.wall))
    }

    pub(super) fn expire(&mut self, now: Nanos) {
        let clock = self.time(now);
        self.keys.expire(|end| clock > end);
    }

    /// Somebody else writes the lease key.
    pub(super) fn overwrite(&mut self, now: Nanos, lasts: Nanos) {
        let expires = Some(self.time(now) + Duration::from_nanos(lasts));
        self.keys.lease = Some(Lease { holder: "somebody else".into(), expires });
    }

    /// Executes a request. For the Go version, `Released` means yes and `Vacant` means no.
    pub(super) fn execute(
        &mut self,
        now: Nanos,
        id: &InstanceId,
        ttl: Duration,
        ask: &Ask,
    ) -> Result<ScriptReply, CallError> {
        let claim = self.claim.take().unwrap_or_else(|| self.true_claim(now));
        let class = self.refuses.or(self.is_replica.then_some(ErrorClass::WrongNode));
        if let Some(class) = class {
            return Err(CallError::new(Outcome::Refused, class, "the server refuses"));
        }
        self.expire(now);
        let time = self.time(now);
        match ask {
            Ask::Ours(LeaseOperation {
                script: LeaseScript::Job(JobScript::SeekVolunteer { token, lasted, .. }),
                ..
            }) => Ok(self.keys.seek_volunteer(*token, *lasted, time).into()),
            Ask::Ours(call) => {
                let time_us = (self.wall + now) / 1000;
                // The worst case: the server has not noticed that a subscriber is dead.
                let wake = |id: &InstanceId, token| {
                    self.named.borrow_mut().push((id.clone(), token));
                    true
                };
                let state = ServerState {
                    now: time,
                    time_us,
                    claim: &claim,
                    data_set: &self.lineage,
                    replicas: self.replicas,
                    wake: Some(&wake),
                };
                self.keys.execute(call, state)
            }
            Ask::Go(ask) => {
                let lease = Some(Lease { holder: id.clone(), expires: Some(time + ttl) });
                let is_own = self.keys.lease.as_ref().is_some_and(|lease| lease.holder == *id);
                let done = match ask {
                    GoAsk::Acquire => self.keys.lease.is_none(),
                    GoAsk::Renew | GoAsk::Release => is_own,
                };
                if done {
                    self.keys.lease = if *ask == GoAsk::Release { None } else { lease };
                }
                Ok(if done { Answer::Released } else { Answer::Vacant }.into())
            }
        }
    }
}
