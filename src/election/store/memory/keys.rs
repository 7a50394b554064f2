//! The scripts as functions, for the embedded store and the simulation. Tests compare them with the scripts on a
//! server.
//!
//! The *caller* is the instance that has sent the operation. A *standby* is a candidate that does not lead. A *Go
//! instance* runs the Go version of this library, which writes the lease key but not the term key.
//!
//! `store/strict.rs` has the rules of strict mode, which uses these words:
//!
//! - A *data set* is the server's data between two restarts, failovers or full syncs. A new one may have lost a lease.
//! - An instance *confirms* a new data set once a quorum of replicas has acknowledged a write there. That parks the lease.
//! - The *counted* replicas are their recorded number, if more were attached than configured. They raise the quorum.

mod checkpoint;
mod loss;

use std::sync::Arc;
use std::time::Duration;

use self::loss::Restore;
use super::standbys::{StoredStandby, StoredStandbys, WakeFunction};
use crate::election::model::{
    Answer, Checkpoint, CountedReplicas, DataSetId, FollowUpScript, HeldLease, InstanceId, JobScript,
    LONGEST_TOKEN, LeaseOperation, LeaseScript, PARKED_PREFIX, ScriptReply, Strictness, most_replicas,
    next_token,
};
use crate::election::rules::succession::RESERVED_RETRY;
use crate::election::store::loss::undated;
use crate::lua::constants::LONGEST_LEASE_MS;
use crate::redis::{CallError, ErrorClass, Losses, Outcome, ServerClaim, ServerId};

/// For a standby's lifetime, a lease without an expiry counts as this long.
const LONGEST_LEASE: Duration = Duration::from_millis(LONGEST_LEASE_MS);

/// The lease key and the term key of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupKeys {
    pub(crate) lease: Option<Lease>,
    pub(crate) term: Option<StoredTerm>,
    /// The token whose leader was asked to step down, a field of the term key.
    pub(crate) resign: Option<u64>,
    /// The token that the next term must exceed, a field of the term key.
    pub(crate) floor: Option<u64>,
    /// The server on which the latest lease was recorded, a field of the term key.
    pub(crate) server: Option<ServerId>,
    /// The server on which the last term was won, a field of the term key.
    pub(crate) won_on: Option<ServerId>,
    /// The latest time at which the term key may have lost a term, one of its fields.
    pub(crate) lost_at: Option<Duration>,
    /// When the term key was found missing, and the losses that were claimed then. One of its fields.
    pub(crate) created: Option<(Duration, Option<Losses>)>,
    /// The token of a term whose job has taken the lease back after its deadline, a field of the term key.
    pub(crate) taken_back: Option<u64>,
    /// The recorded expiry after which that job has had its time to do so, a field of the term key.
    pub(crate) waited: Option<Duration>,
    /// The field `run`, as far as a restore or an offer has written it.
    pub(crate) period: Option<u64>,
    /// The fields `checkpoint` and `saved` of the term key.
    pub(crate) checkpoint: Option<Arc<Checkpoint>>,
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
    /// Zero if only a loss has been recorded so far.
    pub(crate) token: u64,
    pub(crate) holder: InstanceId,
    pub(crate) attempt: u64,
    pub(crate) ttl: Duration,
    /// The field `acknowledged`, or else `lineage`: the last data set in which a quorum has acknowledged a write.
    pub(crate) data_set: Option<DataSetId>,
    /// When the last lease expires, by the clock in [`ServerState::now`]. Zero after its release.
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
    /// What the caller takes the server for.
    pub(crate) claim: &'a ServerClaim,
    /// Changes with a restart, a promotion or a full sync.
    pub(crate) data_set: &'a DataSetId,
    /// How many replicas are attached.
    pub(crate) replicas: u32,
    /// Tells a standby that it should lead next. `None` for a shard, which has no standbys.
    pub(crate) wake: Option<WakeFunction<'a>>,
}

/// The arguments of an acquire.
struct AcquireRequest {
    /// The caller, as it is recorded if it does not win.
    caller: StoredStandby,
    ttl: Duration,
    known_ttl: Duration,
    strict: Option<Strictness>,
    attempt: u64,
    /// The highest token that the caller has seen.
    floor: u64,
    after_outage: bool,
    late_after: Option<Duration>,
    wait: Duration,
}

/// What strict mode has found out about the server.
#[derive(Default)]
struct ReplicaCheck {
    is_new_data_set: bool,
    counted: Option<CountedReplicas>,
}

impl GroupKeys {
    /// Deletes the lease if it has expired. The caller owns the clock, and says whether a time of expiry is past.
    pub(crate) fn expire(&mut self, is_past: impl Fn(Duration) -> bool) {
        self.lease.take_if(|lease| lease.expires.is_some_and(is_past));
    }

    /// Does what the operation's script does. A lease counts as held until [`expire`](Self::expire) has deleted it.
    pub(crate) fn execute(
        &mut self,
        operation: &LeaseOperation,
        server: ServerState<'_>,
    ) -> Result<ScriptReply, CallError> {
        let &LeaseOperation { ref id, ttl, strict, .. } = operation;
        let known_ttl = operation.known_ttl();
        self.take_offer(operation, server)?;
        match operation.script {
            LeaseScript::Acquire { attempt, floor, wait, rank, after_outage, late_after, .. } => {
                // A caller that finds the lease held becomes a standby. `record_standby` then sets the real lifetime.
                let caller = StoredStandby { id: id.clone(), rank, seen: server.time(), lifetime: ttl };
                let request = AcquireRequest {
                    caller,
                    ttl,
                    known_ttl,
                    strict,
                    attempt,
                    floor,
                    after_outage,
                    late_after,
                    wait,
                };
                let reply = self.acquire(&request, server)?;
                if let Answer::Held(lease) = &reply.answer
                    && server.has_standbys()
                {
                    self.record_standby(request, lease);
                }
                Ok(reply)
            }
            LeaseScript::Renew { token } => self.renew(operation, token, server),
            LeaseScript::Restore { token, attempt, rank, has_lapsed, ends_parking } => {
                let caller = StoredStandby { id: id.clone(), rank, seen: server.time(), lifetime: ttl };
                let request = AcquireRequest {
                    caller,
                    ttl,
                    known_ttl,
                    strict,
                    attempt,
                    floor: token,
                    after_outage: false,
                    late_after: None,
                    wait: Duration::ZERO,
                };
                self.restore(
                    &request,
                    Restore { has_lapsed, ends_parking, progress: &operation.progress },
                    server,
                )
            }
            LeaseScript::Release { token, reason } => {
                Ok(self.release(operation, token, reason, server).into())
            }
            LeaseScript::Look => Ok(self.look_at_parking(server.now).into()),
            LeaseScript::RaiseFloor { floor } => Ok(self.raise_floor(floor, server).into()),
            LeaseScript::Resign { ref successor, only_term } => {
                Ok(self.ask_to_resign(successor.clone(), only_term, server.now).into())
            }
            LeaseScript::Job(ref job) => Ok(self.execute_for_job(id, job, server).into()),
            LeaseScript::FollowUp(ref follow_up) => Ok(self.follow_up(operation, follow_up, server)?.into()),
        }
    }

    /// Tries to win the lease, by the steps of `attempt.lua`. The caller can also win a lease that
    /// it holds already, which happens if the reply to an earlier win was lost.
    fn acquire(
        &mut self,
        request: &AcquireRequest,
        server: ServerState<'_>,
    ) -> Result<ScriptReply, CallError> {
        let is_new_group = self.is_new_group(request, server);
        if !is_new_group {
            self.note_loss(request.floor, request.known_ttl, server)?;
        }
        self.cap_expiry(server.now);
        if self.is_held_by_another(request) {
            return Ok(self.look(server.now).into());
        }
        let last_term = self.term.clone().unwrap_or_default();
        // A delayed attempt must not win after the caller has made a later one. Nobody would know of its term.
        if request.is_outdated_by(&last_term) {
            return Ok(Answer::Outdated.into());
        }
        let floor = request.floor.max(self.floor.unwrap_or(0));
        let token = next_token(last_term.token, server.time_us, floor)
            .ok_or_else(|| no_token_left(last_term.token, floor))?;

        let replicas = self.check_replicas(request.strict, server)?;
        self.wait_for_running_job(request, server.now);
        if let Some(parked_for) = self.wait_if_parked(request, replicas.is_new_data_set, server.now) {
            return Ok(replicas.reply(Answer::Held(HeldLease::lost(parked_for)), server));
        }
        let has_expired =
            self.lease.is_none() && self.term.as_ref().and_then(|term| term.until) > Some(Duration::ZERO);
        if has_expired && server.claim.ages.is_none() {
            return Err(undated());
        }
        if self.reserve_for_better_standby(request, last_term.token, server) {
            return Ok(Answer::Held(HeldLease::reserved(RESERVED_RETRY)).into());
        }

        self.begin_term(request, token, server);
        if is_new_group {
            self.created = Some((server.now, server.claim.losses.clone()));
        }
        self.won_on = server.claim.id.clone().or(self.won_on.take());
        (self.lost_at, self.taken_back, self.waited) = (None, None, None);
        // The caller reports a token that is far ahead of the server's time, which shows that a clock was once wrong.
        let ahead = Duration::from_micros(token.saturating_sub(server.time_us));
        // A strict caller checks that the data set is still the same after it has waited for the replicas.
        let data_set = request.strict.is_some().then(|| server.data_set.clone());
        let is_new_group = self.created.is_some();
        Ok(ScriptReply {
            answer: Answer::Won { token, ahead },
            data_set,
            counted: replicas.counted,
            is_new_group,
        })
    }

    /// Reserves a free lease for any standbys that should lead before the caller, and wakes them. Returns whether the
    /// caller must give way. A shard has no standbys to `wake`, so its lease is never reserved.
    fn reserve_for_better_standby(
        &mut self,
        request: &AcquireRequest,
        last_token: u64,
        server: ServerState<'_>,
    ) -> bool {
        let Some(wake) = server.wake else { return false };
        self.lease.is_none()
            && self.standbys.reserve_for_better(&request.caller, request.after_outage, last_token, wake)
    }

    /// Writes the lease and the term of a win.
    fn begin_term(&mut self, request: &AcquireRequest, token: u64, server: ServerState<'_>) {
        let &AcquireRequest { ref caller, ttl, strict, attempt, .. } = request;
        if server.has_standbys() {
            // A restored term began earlier, usually at the time in its token.
            self.standbys.term_began(caller, Duration::from_micros(token).min(caller.seen));
        }
        let expires = Some(server.now.saturating_add(ttl));
        self.lease = Some(Lease { holder: caller.id.clone(), expires });

        // The data set and the counted replicas carry over from the last term.
        let last = self.term.take().unwrap_or_default();
        let mut term = StoredTerm { token, holder: caller.id.clone(), attempt, ttl, until: expires, ..last };
        term.set_strictness(strict);
        self.term = Some(term);
        self.record_server(server);
    }

    /// Records a caller that has not won. Its next attempt is due when the lease ends or after `wait`, whichever is
    /// first. Its entry lasts one ttl longer, which covers its jitter and its call limit.
    fn record_standby(&mut self, request: AcquireRequest, lease: &HeldLease) {
        let next_attempt_in = lease.remaining.unwrap_or(LONGEST_LEASE).min(request.wait);
        let standby = StoredStandby { lifetime: next_attempt_in + request.ttl, ..request.caller };
        self.standbys.register(standby, request.after_outage);
    }

    /// Gives the lease its full ttl again, if the caller holds it with this token. Otherwise says who holds it.
    ///
    /// A strict renewal fails if so many replicas are attached that two primaries could each reach their quorum.
    fn renew(
        &mut self,
        operation: &LeaseOperation,
        token: u64,
        server: ServerState<'_>,
    ) -> Result<ScriptReply, CallError> {
        let &LeaseOperation { ref id, ttl, strict, .. } = operation;
        if !self.is_held(id, token) {
            return Ok(self.look(server.now).into());
        }
        if let Some(checkpoint) = &operation.progress.checkpoint
            && self.lacks_checkpoint(checkpoint, token)
        {
            return Ok(Answer::Vacant.into());
        }
        let replicas = self.check_replicas(strict, server)?;

        let is_asked_to_resign = self.resign == Some(token);
        let (lease, term) = self.lease_and_term();
        // If somebody has removed the expiry, there is no time left to report, so the full ttl stands in.
        let left = remaining(lease, server.now).unwrap_or(ttl);
        lease.expires = Some(server.now.saturating_add(ttl));
        term.until = lease.expires;
        // A restore has yet to record the loss.
        let unrecorded = (strict.is_none() && self.has_moved(server)).then_some(0);
        let parked_at = unrecorded.or(self.parked_at(strict)).filter(|_| self.floor <= Some(token));
        Ok(replicas
            .reply(Answer::Renewed { left, resign: is_asked_to_resign, proved_at: None, parked_at }, server))
    }

    /// Deletes the lease if the caller holds it with this token, records the end of the term, and wakes the standby
    /// that should lead next.
    ///
    /// Answers `HandedOver` if it has woken a standby, and `Held` if the lease belongs to another term.
    fn release(
        &mut self,
        operation: &LeaseOperation,
        token: u64,
        reason: &'static str,
        server: ServerState<'_>,
    ) -> Answer {
        let id = &operation.id;
        if self.is_held_by_another_term(id, token) {
            return self.look(server.now);
        }
        let own_term = self.term_of(id, token);
        let is_latest_term = own_term.is_some();
        let expiry = own_term.as_ref().and_then(|term| term.until).unwrap_or_default();
        if let Some(term) = own_term {
            // Other instances wait for the recorded expiry even if the lease is gone. Zero ends that wait.
            term.update_expiry(Duration::ZERO);
        }
        let expired_ago = match self.lease.take() {
            Some(_) => Duration::ZERO,
            None if expiry.is_zero() => return Answer::Vacant,
            None => {
                self.note_new_server(server);
                server.now.saturating_sub(expiry)
            }
        };

        if is_latest_term {
            self.standbys.terms.end(reason, Some(server.time().saturating_sub(expired_ago)));
            // Leaders that keep stepping down may be unable to work, so a standby with a lower priority may go next.
            self.standbys.give_turn_if_due(token, server.time());
        }
        let has_woken = operation.notifies()
            && server.wake.is_some_and(|wake| self.standbys.wake_successor(token, server.time(), wake));
        if let Some(floor) = self.floor.take()
            && floor > token
        {
            self.skip_tokens(floor);
        }
        if has_woken { Answer::HandedOver } else { Answer::Released }
    }

    /// Makes the next token larger than `floor`, and asks a leader with a smaller token to resign.
    fn raise_floor(&mut self, floor: u64, server: ServerState<'_>) -> Answer {
        let now = server.now;
        let last_token = self.term.as_ref().map_or(0, |term| term.token);
        if last_token >= floor {
            return Answer::Recorded;
        }
        let floor = floor.max(self.floor.unwrap_or(0));
        if last_token == 0 {
            self.lost_at = Some(now);
            self.record_server(server);
        }
        if let Answer::Held(HeldLease { token: Some(token), .. }) = self.look(now) {
            // The leader still needs its token to renew during its clean-up.
            self.floor = Some(floor);
            self.resign = Some(token);
        } else if last_token == 0 {
            // The floor may be the token of a lost term, which only its leader may put back.
            self.floor = Some(floor);
        } else {
            self.skip_tokens(floor);
        }
        Answer::Recorded
    }

    /// Makes `floor` the last token, and marks the last holder as one that has not led with it.
    fn skip_tokens(&mut self, floor: u64) {
        let term = self.term.get_or_insert_default();
        term.token = floor;
        let holder = term.holder.as_str();
        if !holder.is_empty() && !holder.starts_with(PARKED_PREFIX) {
            term.holder = parked_by(&term.holder);
        }
        self.standbys.restart_succession();
    }

    /// Asks the leader to step down with its next renewal, and says who holds the lease. `successor` is the standby
    /// that should lead next, or `None` to leave that open.
    fn ask_to_resign(
        &mut self,
        successor: Option<InstanceId>,
        only_term: Option<u64>,
        now: Duration,
    ) -> Answer {
        let answer = self.look(now);
        // A lease without a token is parked or belongs to a Go instance, so nobody would read the request.
        if let Answer::Held(HeldLease { token: Some(token), .. }) = &answer
            && only_term.is_none_or(|only| only == *token)
        {
            self.resign = Some(*token);
            self.standbys.name_successor(successor);
        }
        answer
    }

    fn execute_for_job(&mut self, id: &InstanceId, job: &JobScript, server: ServerState<'_>) -> Answer {
        match *job {
            JobScript::RecordFailure { token, .. }
            | JobScript::RecordRejection { token, .. }
            | JobScript::RecordOverrun { token }
                if self.term_of(id, token).is_none() =>
            {
                Answer::Outdated
            }
            JobScript::RecordFailure { reason, .. } => {
                // The lease is released later, after the clean-up.
                let released_at = None;
                self.standbys.terms.end(reason, released_at);
                Answer::Recorded
            }
            // Only a monitor reads these, so this store keeps none.
            JobScript::RecordRejection { .. } | JobScript::RecordOverrun { .. } => Answer::Recorded,
            JobScript::ReadCheckpoint { token } => self.read_checkpoint(id, token),
            JobScript::SaveCheckpoint { version, ref value } => self
                .save_checkpoint(id, Checkpoint { version, saved_at: server.time_us, value: value.clone() }),
            // A job needs no connection to this store, so it needs neither a volunteer nor a relay.
            JobScript::SeekVolunteer { .. } | JobScript::Relay { .. } => self.look(server.now),
        }
    }

    fn follow_up(
        &mut self,
        operation: &LeaseOperation,
        follow_up: &FollowUpScript,
        server: ServerState<'_>,
    ) -> Result<Answer, CallError> {
        Ok(match *follow_up {
            // An announcement changes no key, and its script always gives this answer.
            FollowUpScript::Announce { .. } => Answer::Released,
            FollowUpScript::Withdraw { token } => self.withdraw(&operation.id, token, server.now),
            FollowUpScript::ConfirmDataSet { ref data_set } => {
                self.confirm_data_set(data_set, operation.strict, server)?
            }
            FollowUpScript::ForgetReplica { missing_since } => {
                self.forget_replica(missing_since, operation.strict)
            }
        })
    }

    /// Shortens the lease to the ttl with which its holder renews it, or to the longest ttl if it is parked.
    ///
    /// More time is left only if the server's clock was set back, or somebody removed the expiry. If the holder then
    /// crashed, nobody could lead in all that time.
    fn cap_expiry(&mut self, now: Duration) {
        let (Some(lease), Some(term)) = (&mut self.lease, &mut self.term) else { return };
        // A Go instance records no term, so its ttl is unknown.
        if term.holder != lease.holder {
            return;
        }
        let is_parked = lease.holder.as_str().starts_with(PARKED_PREFIX);
        let limit = if is_parked { term.strict.map(|strict| strict.longest) } else { Some(term.ttl) };
        let Some(limit) = limit else { return };

        let latest = now.saturating_add(limit);
        if lease.expires.is_none_or(|expires| expires > latest) {
            lease.expires = Some(latest);
            term.update_expiry(latest);
        }
    }

    fn is_held_by_another(&self, request: &AcquireRequest) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.holder != request.caller.id)
    }

    /// The latest term, if this instance has won it with this token.
    fn term_of(&mut self, id: &InstanceId, token: u64) -> Option<&mut StoredTerm> {
        self.term.as_mut().filter(|term| term.token == token && term.holder == *id)
    }

    /// Whether this instance holds the lease with this token. The token keeps a late request from affecting a later
    /// term of the same instance.
    fn is_held(&self, id: &InstanceId, token: u64) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.holder == *id)
            && self.term.as_ref().is_some_and(|term| term.token == token && token > 0)
    }

    /// Whether the lease exists, but belongs to another instance or to another term of this one.
    fn is_held_by_another_term(&self, id: &InstanceId, token: u64) -> bool {
        self.lease.is_some() && !self.is_held(id, token)
    }

    /// Both keys, for a caller that has checked that the lease exists. Creates the term key if it is missing.
    fn lease_and_term(&mut self) -> (&mut Lease, &mut StoredTerm) {
        let lease = self.lease.as_mut().expect("the lease is held or parked");
        (lease, self.term.get_or_insert_default())
    }

    /// Says who holds the lease. The term key counts only if it is the holder's, since a Go instance does not write it.
    fn look(&self, now: Duration) -> Answer {
        let Some(lease) = &self.lease else { return Answer::Vacant };
        let mut held = HeldLease {
            holder: lease.holder.clone(),
            token: None,
            remaining: remaining(lease, now),
            ttl: None,
            strict: None,
        };
        if let Some(term) = self.term.as_ref().filter(|term| term.holder == lease.holder)
            && !held.is_parked()
        {
            held.token = Some(term.token);
            held.ttl = Some(term.ttl);
            held.strict = term.strict;
        }
        Answer::Held(held)
    }
}

/// Strict mode. `store/strict.rs` has its rules.
impl GroupKeys {
    /// Reads the data set and updates the count of replicas, if the caller is strict. Fails if too many are
    /// attached.
    fn check_replicas(
        &mut self,
        strict: Option<Strictness>,
        server: ServerState<'_>,
    ) -> Result<ReplicaCheck, CallError> {
        let Some(strict) = strict else { return Ok(ReplicaCheck::default()) };
        server.refuse_excess_replicas(strict.replicas)?;

        let term = self.term.get_or_insert_default();
        let counted =
            term.update_replica_count(Strictness { longest: term.longest_ttl(strict), ..strict }, server);
        Ok(ReplicaCheck { is_new_data_set: term.data_set.as_ref() != Some(server.data_set), counted })
    }

    /// Records a new data set in which a quorum has acknowledged a write, and parks the lease from now on. A
    /// leader in an earlier data set may have renewed its lease until a moment ago.
    fn confirm_data_set(
        &mut self,
        data_set: &DataSetId,
        strict: Option<Strictness>,
        server: ServerState<'_>,
    ) -> Result<Answer, CallError> {
        // With too many replicas attached, the acknowledgements prove nothing: another primary could get a quorum.
        server.refuse_excess_replicas(strict.map_or(0, |strict| strict.replicas))?;
        let recorded = self.term.as_ref().and_then(|term| term.data_set.as_ref());
        if data_set != server.data_set || recorded == Some(data_set) {
            return Ok(Answer::Outdated);
        }
        self.term.get_or_insert_default().data_set = Some(data_set.clone());
        self.lost_at = Some(server.now);
        Ok(Answer::Recorded)
    }

    /// Takes back a win on a server that may not be the primary. Nobody has led in that term, so it is
    /// removed from the history.
    fn withdraw(&mut self, id: &InstanceId, token: u64, now: Duration) -> Answer {
        if self.is_held_by_another_term(id, token) {
            return self.look(now);
        }
        if let Some(term) = self.term_of(id, token) {
            // Other instances need not wait for this lease's expiry.
            term.update_expiry(Duration::ZERO);
            // Mark the holder as parked, so that readers of the term key do not take it for a former leader.
            term.holder = parked_by(id);
            self.standbys.terms.withdraw();
        }
        let deleted = self.lease.take();
        if deleted.is_some() { Answer::Released } else { Answer::Vacant }
    }

    /// Lowers the counted replicas by one, so that a removed replica no longer raises the quorum. `missing_since` is
    /// when that replica went missing, as an earlier reply has told the caller.
    fn forget_replica(&mut self, missing_since: Duration, strict: Option<Strictness>) -> Answer {
        let Some(term) = &mut self.term else { return Answer::Outdated };
        let Some(counted) = term.counted else { return Answer::Outdated };
        // A late call must not forget a replica that has returned, or a second one.
        if counted.missing_since != Some(missing_since) {
            return Answer::Outdated;
        }

        // Only a count above the configured one is recorded.
        let configured = strict.map_or(0, |strict| strict.replicas);
        let replicas = counted.replicas - 1;
        term.counted = (replicas > configured).then_some(CountedReplicas { replicas, missing_since: None });
        Answer::Recorded
    }
}

impl AcquireRequest {
    /// Whether the caller has moved on to a later attempt. If this one won now, nobody would know of its term.
    fn is_outdated_by(&self, last: &StoredTerm) -> bool {
        let is_own = last.holder == self.caller.id || last.holder == parked_by(&self.caller.id);
        is_own && self.attempt <= last.attempt
    }
}

impl ReplicaCheck {
    /// The reply with any answer but a win.
    fn reply(&self, answer: Answer, server: ServerState<'_>) -> ScriptReply {
        let data_set = self.is_new_data_set.then(|| server.data_set.clone());
        ScriptReply { data_set, counted: self.counted, ..answer.into() }
    }
}

impl ServerState<'_> {
    /// The Unix time.
    fn time(self) -> Duration {
        Duration::from_micros(self.time_us)
    }

    /// Whether the group records standbys. A shard does not, because the balancer chooses its next holder.
    fn has_standbys(self) -> bool {
        self.wake.is_some()
    }

    /// Fails if so many replicas are attached that two primaries could each reach their quorum.
    fn refuse_excess_replicas(self, configured: u32) -> Result<(), CallError> {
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
    /// Records the leader's mode. One that is not strict forgets the data set, so that the next strict
    /// instance parks the lease.
    fn set_strictness(&mut self, strict: Option<Strictness>) {
        self.strict = strict;
        if strict.is_none() {
            self.data_set = None;
        }
    }

    /// Changes the recorded expiry, if there is one. Other instances wait until then if the lease vanishes.
    fn update_expiry(&mut self, expires: Duration) {
        if self.until.is_some() {
            self.until = Some(expires);
        }
    }

    /// Records the number of attached replicas if it exceeds both the configured and the counted ones. If fewer are
    /// attached than counted, records since when.
    ///
    /// Returns the count for the reply, or `None` if the configured number applies. Unlike the stored count, it has
    /// `missing_since` only after the longest ttl, because that field makes the caller send `ForgetReplica`.
    fn update_replica_count(
        &mut self,
        strict: Strictness,
        server: ServerState<'_>,
    ) -> Option<CountedReplicas> {
        let attached = server.replicas;
        let configured_or_counted = strict.with_counted(self.counted).replicas;
        if attached > configured_or_counted {
            self.counted = Some(CountedReplicas { replicas: attached, missing_since: None });
        }

        let counted = self.counted.as_mut()?;
        if attached >= counted.replicas {
            counted.missing_since = None;
            return Some(*counted);
        }

        // The recorded time is in the future if the clock was set back.
        let since = counted.missing_since.unwrap_or(server.now).min(server.now);
        counted.missing_since = Some(since);
        let counts_as_removed = server.now - since >= strict.longest;
        Some(CountedReplicas {
            replicas: counted.replicas,
            missing_since: counts_as_removed.then_some(since),
        })
    }

    /// The longer of the recorded longest ttl and the caller's. Instances can have different settings.
    fn longest_ttl(&self, strict: Strictness) -> Duration {
        self.strict.map_or(strict.longest, |known| known.longest.max(strict.longest))
    }
}

fn no_token_left(last: u64, floor: u64) -> CallError {
    let message = format!("no token is left above {last} and {floor}; tokens end at {LONGEST_TOKEN}");
    CallError::new(Outcome::Refused, ErrorClass::Permanent, message)
}

/// Marks an id as one that has not led with the recorded token.
fn parked_by(id: &InstanceId) -> InstanceId {
    InstanceId::from(&*format!("{PARKED_PREFIX}{id}"))
}

fn remaining(lease: &Lease, now: Duration) -> Option<Duration> {
    lease.expires.map(|expires| expires.saturating_sub(now))
}
