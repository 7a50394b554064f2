//! The scripts as functions, for the embedded store and the simulation. Tests compare them with the scripts on a
//! server.

use std::time::Duration;

use super::standbys::{StoredStandby, StoredStandbys, WakeFunction};
use crate::election::model::{
    Action, Answer, CountedReplicas, DataSetId, HeldLease, InstanceId, LONGEST_TOKEN, LeaseOperation,
    PARKED_PREFIX, ScriptReply, StrictHolder, Strictness, most_replicas, next_token,
};
use crate::election::rules::succession::RESERVED_RETRY;
use crate::redis::{CallError, ErrorClass, Outcome};

/// For a standby's lifetime, a lease without an expiry counts as this long.
const LONGEST_LEASE: Duration = Duration::from_secs(24 * 60 * 60);

/// The lease key and the term key of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupKeys {
    pub(crate) lease: Option<Lease>,
    pub(crate) term: Option<StoredTerm>,
    /// The token whose leader was asked to step down, a field of the term key.
    pub(crate) resign: Option<u64>,
    pub(crate) standbys: StoredStandbys,
}

/// The lease key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) holder: InstanceId,
    /// By the clock in [`ServerState::now`]. `None` if the lease has no expiry, which no instance of ours writes.
    pub(crate) expires: Option<Duration>,
}

/// The fields of the term key that the scripts read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredTerm {
    /// Zero if the lease has only been parked so far.
    pub(crate) token: u64,
    pub(crate) holder: InstanceId,
    pub(crate) attempt: u64,
    pub(crate) ttl: Duration,
    /// The field `lineage`: the data set in which a lease of this group was last acknowledged.
    pub(crate) data_set: Option<DataSetId>,
    /// When the last lease expires, by the clock in [`ServerState::now`]. Only strict mode records it.
    pub(crate) until: Option<Duration>,
    /// The holder's strict settings, if it has any. For a parked lease, with the longest ttl that any instance knew of.
    pub(crate) strict: Option<Strictness>,
    /// The fields `counted` and `missing`.
    pub(crate) counted: Option<CountedReplicas>,
}

/// What the scripts read from the server, apart from the keys.
#[derive(Clone, Copy)]
pub(crate) struct ServerState<'a> {
    /// The clock by which leases expire.
    pub(crate) now: Duration,
    /// Redis' `TIME`, in microseconds.
    pub(crate) time_us: u64,
    pub(crate) data_set: &'a DataSetId,
    /// How many replicas are attached.
    pub(crate) replicas: u32,
    /// `None` for a shard, which has no standbys.
    pub(crate) wake: Option<WakeFunction<'a>>,
}

impl GroupKeys {
    /// Deletes the lease if its expiry is past.
    pub(crate) fn expire(&mut self, is_past: impl Fn(Duration) -> bool) {
        self.lease.take_if(|lease| lease.expires.is_some_and(is_past));
    }

    /// Does what the script does. Call [`expire`](Self::expire) first.
    pub(crate) fn execute(
        &mut self,
        operation: &LeaseOperation,
        server: ServerState<'_>,
    ) -> Result<ScriptReply, CallError> {
        let time = Duration::from_micros(server.time_us);
        let &LeaseOperation { ref id, ttl, strict, .. } = operation;
        let names_this_data_set = operation.data_set.as_ref() == Some(server.data_set);
        match operation.action {
            Action::Acquire { attempt, floor, wait, rank, after_outage } => {
                let mut caller = StoredStandby { id: id.clone(), rank, seen: time, lifetime: ttl };
                let reply = self.acquire(operation, &caller, attempt, floor, after_outage, server)?;
                if let (Answer::Held(lease), Some(_)) = (&reply.answer, server.wake) {
                    caller.lifetime += lease.remaining.unwrap_or(LONGEST_LEASE).min(wait);
                    self.standbys.register(caller, after_outage);
                }
                return Ok(reply);
            }
            Action::Renew { token } if self.is_held(id, token) => {
                strict.iter().try_for_each(|strict| server.check_replicas(strict.replicas))?;
                let resign = self.resign == Some(token);
                let (lease, term) = self.lease_and_term();
                // If somebody removed the expiry, the lease gets one again.
                let left = remaining(lease, server.now).unwrap_or(ttl);
                let expires = server.now.saturating_add(ttl);
                lease.expires = Some(expires);
                let Some(renewal) = strict else { return Ok(Answer::Renewed { left, resign }.into()) };
                term.until = Some(expires);
                if names_this_data_set {
                    term.data_set = Some(server.data_set.clone());
                }
                let data_set = Some(server.data_set.clone());
                let longest: Duration = term.strict.map_or(ttl, |strict| strict.longest);
                let counted: Option<CountedReplicas> =
                    term.count_replicas(Strictness { replicas: renewal.replicas, longest }, server);
                return Ok(ScriptReply { answer: Answer::Renewed { left, resign }, data_set, counted });
            }
            Action::Release { token } | Action::Withdraw { token } => {
                let is_held = self.is_held(id, token);
                let is_its_term = |term: &&mut StoredTerm| term.token == token && term.holder == *id;
                if let Some(term) = self.term.as_mut().filter(is_its_term)
                    && (is_held || self.lease.is_none())
                {
                    // This term has ended, so other instances need not wait for its expiry.
                    term.until = term.until.and(Some(Duration::ZERO));
                    if matches!(operation.action, Action::Withdraw { .. }) {
                        term.holder = parked_by(id);
                        self.standbys.terms.withdraw();
                    } else if is_held {
                        self.standbys.terms.end(operation.end_reason().0, Some(time));
                        self.standbys.give_turn(token, time);
                    }
                }
                if is_held {
                    self.lease = None;
                    let wake = server.wake.filter(|_| operation.notifies());
                    let has_successor =
                        wake.is_some_and(|wake| self.standbys.wake_successor(token, time, wake));
                    return Ok(if has_successor { Answer::HandedOver } else { Answer::Released }.into());
                }
            }
            Action::Announce { .. } => return Ok(Answer::Released.into()),
            Action::ConfirmParked if self.is_parked_by(id) && names_this_data_set => {
                let strict = strict.expect("only strict mode parks a lease");
                server.check_replicas(strict.replicas)?;
                let (lease, term) = self.lease_and_term();
                let expires = Some(server.now.saturating_add(term.longest_ttl(strict)));
                (lease.expires, term.until, term.data_set) =
                    (expires, expires, Some(server.data_set.clone()));
            }
            Action::ForgetReplica { missing_since } => {
                let configured = strict.map_or(0, |strict| strict.replicas);
                let is_missing = |it: &mut CountedReplicas| it.missing_since == Some(missing_since);
                if let Some(term) = &mut self.term
                    && let Some(counted) = term.counted.take_if(is_missing)
                {
                    let replicas: u32 = counted.replicas - 1;
                    term.counted =
                        (replicas > configured).then_some(CountedReplicas { replicas, missing_since: None });
                    return Ok(Answer::Recorded.into());
                }
                return Ok(Answer::Outdated.into());
            }
            Action::Resign => {
                let answer = self.look(server.now);
                if let Answer::Held(HeldLease { token: Some(token), .. }) = &answer {
                    self.resign = Some(*token);
                    self.standbys.name_successor(Some(id.clone()).filter(|id| !id.as_str().is_empty()));
                }
                return Ok(answer.into());
            }
            Action::RecordFailure { token } => {
                let is_latest =
                    self.term.as_ref().is_some_and(|term| term.token == token && term.holder == *id);
                if is_latest {
                    self.standbys.terms.end(operation.end_reason().0, None);
                }
                return Ok(if is_latest { Answer::Recorded } else { Answer::Outdated }.into());
            }
            Action::Renew { .. } | Action::ConfirmParked | Action::Look => {}
        }
        Ok(self.look(server.now).into())
    }

    fn acquire(
        &mut self,
        operation: &LeaseOperation,
        caller: &StoredStandby,
        attempt: u64,
        floor: u64,
        after_outage: bool,
        server: ServerState<'_>,
    ) -> Result<ScriptReply, CallError> {
        let &LeaseOperation { ref id, ttl, strict, .. } = operation;
        self.shorten(server.now);
        let is_parked_by_us = strict.is_some() && self.is_parked_by(id);
        if !is_parked_by_us && self.lease.as_ref().is_some_and(|lease| lease.holder != *id) {
            return Ok(self.look(server.now).into());
        }
        let parked_id = parked_by(id);
        let mut term = self.term.clone().unwrap_or_default();
        if (term.holder == *id || term.holder == parked_id) && attempt <= term.attempt {
            return Ok(Answer::Outdated.into());
        }
        let last = term.token;
        let token = next_token(last, server.time_us, floor).ok_or_else(|| {
            CallError::new(
                Outcome::Refused,
                ErrorClass::Permanent,
                format!("no token is left above {last} and {floor}; tokens end at {LONGEST_TOKEN}"),
            )
        })?;
        let mut counted: Option<CountedReplicas> = None;
        if let Some(strict) = strict {
            server.check_replicas(strict.replicas)?;
            let is_known = term.data_set.as_ref() == Some(server.data_set);
            if is_parked_by_us && is_known {
                return Ok(self.look(server.now).into());
            }
            // The last holder may have known of a longer ttl than this instance does.
            let longest = term.longest_ttl(strict);
            counted = term.count_replicas(Strictness { longest, ..strict }, server);
            self.term.get_or_insert_default().counted = term.counted;
            let parked_for = if is_parked_by_us {
                // Too few replicas acknowledged the parked lease in time. It is written again for the rest of its time.
                let left = self.lease.as_ref().and_then(|lease| remaining(lease, server.now));
                left.filter(|left| !left.is_zero()).unwrap_or(longest)
            } else if !is_known {
                longest
            } else if self.lease.is_none() && term.holder != *id {
                // If the lease vanished before its expiry, its holder may still lead.
                term.until.unwrap_or_default().saturating_sub(server.now).min(longest)
            } else {
                Duration::ZERO
            };
            if !parked_for.is_zero() {
                let expires = Some(server.now.saturating_add(parked_for));
                self.lease = Some(Lease { holder: parked_id.clone(), expires });
                let strict = Some(Strictness { longest, ..strict });
                self.term = Some(StoredTerm { holder: parked_id, attempt, until: expires, strict, ..term });
                let data_set = Some(server.data_set.clone()).filter(|_| !is_known);
                return Ok(ScriptReply {
                    answer: self.look(server.now),
                    data_set,
                    counted: counted.filter(|_| !is_known),
                });
            }
        }
        if self.lease.is_none()
            && server.wake.is_some_and(|wake| self.standbys.is_reserved(caller, after_outage, last, wake))
        {
            let (holder, remaining) = (PARKED_PREFIX.into(), Some(RESERVED_RETRY));
            return Ok(Answer::Held(HeldLease { holder, token: None, remaining, strict: None }).into());
        }
        if server.wake.is_some() {
            self.standbys.term_began(caller);
        }
        let expires = Some(server.now.saturating_add(ttl));
        self.lease = Some(Lease { holder: id.clone(), expires });
        self.term = Some(StoredTerm {
            token,
            holder: id.clone(),
            attempt,
            ttl,
            // After an instance that is not strict, the next one that is strict must park the lease first.
            data_set: strict.and(term.data_set),
            until: strict.and(expires),
            strict,
            counted: term.counted,
        });
        let ahead = Duration::from_micros(token.saturating_sub(server.time_us));
        let data_set = strict.map(|_| server.data_set.clone());
        Ok(ScriptReply { answer: Answer::Won { token, ahead }, data_set, counted })
    }

    /// Shortens the lease to the ttl with which its holder renews it, or to the longest ttl if it is parked.
    fn shorten(&mut self, now: Duration) {
        let Some((lease, term)) = self.lease.as_mut().zip(self.term.as_mut()) else { return };
        let limit = match lease.holder.as_str().starts_with(PARKED_PREFIX) {
            true => term.strict.map(|strict| strict.longest),
            false => Some(term.ttl),
        };
        let Some(limit) = limit.filter(|_| term.holder == lease.holder) else { return };
        let latest = now.saturating_add(limit);
        if lease.expires.is_none_or(|expires| expires > latest) {
            lease.expires = Some(latest);
            term.until = term.until.and(Some(latest));
        }
    }

    fn is_held(&self, id: &InstanceId, token: u64) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.holder == *id)
            && self.term.as_ref().is_some_and(|term| term.token == token)
    }

    fn is_parked_by(&self, id: &InstanceId) -> bool {
        let value = self.lease.as_ref().map(|lease| lease.holder.as_str());
        value.and_then(|value| value.strip_prefix(PARKED_PREFIX)) == Some(id.as_str())
    }

    /// Both keys, if there is a lease. Creates the term key if it is missing.
    fn lease_and_term(&mut self) -> (&mut Lease, &mut StoredTerm) {
        let lease = self.lease.as_mut().expect("the lease is held or parked");
        (lease, self.term.get_or_insert_default())
    }

    fn look(&self, now: Duration) -> Answer {
        let Some(lease) = &self.lease else { return Answer::Vacant };
        let mut held = HeldLease {
            holder: lease.holder.clone(),
            token: None,
            remaining: remaining(lease, now),
            strict: None,
        };
        if let Some(term) = self.term.as_ref().filter(|term| term.holder == lease.holder)
            && !held.is_parked()
        {
            held.token = Some(term.token);
            held.strict = term.strict.map(|settings| StrictHolder { settings, ttl: term.ttl });
        }
        Answer::Held(held)
    }
}

impl ServerState<'_> {
    fn check_replicas(self, configured: u32) -> Result<(), CallError> {
        if self.replicas > most_replicas(configured) {
            return Err(CallError::new(
                Outcome::Refused,
                ErrorClass::Permanent,
                "too many replicas for strict mode",
            ));
        }
        Ok(())
    }
}

impl StoredTerm {
    /// Raises the count to the server's replicas, and records since when one is missing. Returns what the reply has.
    fn count_replicas(&mut self, strict: Strictness, server: ServerState<'_>) -> Option<CountedReplicas> {
        let attached: u32 = server.replicas;
        if attached > strict.with_counted(self.counted).replicas {
            self.counted = Some(CountedReplicas { replicas: attached, missing_since: None });
        }
        let counted: &mut CountedReplicas = self.counted.as_mut()?;
        let since: Option<Duration> = counted.missing_since.filter(|since| *since <= server.now);
        let is_missing: bool = attached < counted.replicas;
        counted.missing_since = is_missing.then(|| since.unwrap_or(server.now));
        let is_overdue = |since: &Duration| is_missing && server.now.saturating_sub(*since) >= strict.longest;
        Some(CountedReplicas { missing_since: since.filter(is_overdue), ..*counted })
    }

    /// The longest ttl that this term or these settings know of.
    fn longest_ttl(&self, strict: Strictness) -> Duration {
        self.strict.map_or(strict.longest, |known| known.longest.max(strict.longest))
    }
}

fn parked_by(id: &InstanceId) -> InstanceId {
    InstanceId::from(&*format!("{PARKED_PREFIX}{id}"))
}

fn remaining(lease: &Lease, now: Duration) -> Option<Duration> {
    lease.expires.map(|expires| expires.saturating_sub(now))
}
