//! Bugs that are planted on purpose. The simulation must find each of them, and name the promise that it breaks.
//!
//! Each bug changes the machine's inputs, its effects, or what the server does with a call. So no bug needs a copy of the
//! tested code, or a switch in it.

use std::time::Duration;

use super::chance::{Random, Seed};
use super::instance::Instance;
use super::plan::{Conditions, Nanos, Plan};
use super::server::{Ask, Server, ServerAge};
use super::world::run;
use crate::base::Instant;
use crate::election::model::{
    Action, Answer, CountedReplicas, FollowUpScript, Hold, InstanceId, JobAnswer, JobScript, LeaseOperation,
    LeaseScript, Progress, ScriptReply,
};
use crate::election::rules::machine::{Effect, Input, Moment, UserCodeState};
use crate::election::store::Lease;
use crate::redis::{CallError, Outcome};

/// A mistake that the code could make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    // The machine's inputs and effects.
    /// The deadline of a term counts from the reply, not from before the request was sent.
    DeadlineCountsFromReply,
    /// The leader claims the lease to its very end, whatever its clock does.
    NoSafetyMargin,
    /// The clock is read before the reply arrives, not after.
    ClockReadBeforeWaiting,
    /// A renewal counts though the store answered that the lease is not this instance's.
    RefusedRenewalCounts,
    /// The machine does not learn that a renewal took effect after the deadline.
    LapseIgnored,
    /// An instance asks for a token without regard to those that it has seen.
    SeenTokensForgotten,
    /// The lease is released while the leader work still runs.
    WorkNotAwaited,
    /// Leader work that outlives its grace period counts as returned.
    WorkForgottenAfterGrace,
    /// The lease is not renewed while the end of a term waits for the leader work.
    NoRenewalBesideWork,
    /// The lease is released without a wait for the callbacks.
    CallbacksNotAwaited,
    /// Callbacks hold the lease beyond the grace period, as a job does.
    CallbacksCountAsJob,
    /// A job holds the lease only for the grace period.
    JobCountsAsCallback,
    /// The lease is released without a wait for a reader of the channels.
    ReaderNotAwaited,
    /// A reader gets the grace period although it does not take its demotion.
    UnreadDemotionCountsAsTaken,
    /// The grace period begins while a service is still starting.
    StartNotAwaited,
    /// The wait for a service's start has no limit.
    StartAwaitedForever,
    /// An instance contends although a callback is stuck.
    StuckCallbackIgnored,
    /// An instance still yields after its stuck callback has returned.
    BlockedForGood,
    /// An instance whose clean-up has panicked contends again without a pause.
    FailedCleanUpIgnored,
    /// A step-down after a failure does not end the term.
    FailedStepDownIgnored,
    /// A step-down after a failure counts as a plain one.
    FailedStepDownIsPlain,
    /// An instance that is drained only steps down.
    DrainOnlyStepsDown,
    /// A leader does not verify a lease that seems to be gone.
    DoubtIgnored,
    /// The lease is kept after a job has reported its failure.
    FailureIgnored,
    /// The lease is kept after the leader work has returned.
    ReturnIgnored,
    /// The heartbeat stops watching when a spawned job returns.
    IdleTermNotWatched,
    /// It takes the silence after that for a hang.
    IdleTermCountsAsHung,
    /// The heartbeat watches only leader work.
    CallbackJobNotWatched,
    /// A stop does not end the election.
    StopIgnored,
    /// A stop returns before the lease is released.
    StopReturnsEarly,
    /// A follower ignores how long the lease still lasts.
    RemainingTimeIgnored,
    /// Followers ignore release notifications.
    NotificationsIgnored,
    /// An attempt does not carry its instance's priority.
    PriorityForgotten,
    /// An attempt does not say that it follows an outage.
    OutageForgotten,
    /// Only terms that crash or fail make a group unstable.
    ShortTermsIgnored,
    /// A leader does not verify its lease after a reconnect.
    ReconnectIgnored,

    // What the scripts do.
    /// An acquire takes a lease that another instance holds.
    AcquireTakesAnyLease,
    /// A renewal creates a lease that is gone.
    RenewalCreatesLease,
    /// A release deletes the lease, whoever holds it.
    ReleaseIgnoresHolder,
    /// A late release of an earlier term ends the present one.
    ReleaseIgnoresToken,
    /// An acquire wins that arrives after a later one was answered.
    OvertakenAttemptWins,
    /// The next token is the time alone, which can be set back.
    LastTokenForgotten,
    /// An instance that finds its own lease goes on with the old token.
    OwnLeaseKeepsToken,
    /// The lease expires a little before its ttl.
    LeaseExpiresEarly,

    // Fences.
    /// A leader goes on after `check_token` has failed.
    FenceIgnored,
    /// It steps down, but the next token is no larger than the fence's.
    FenceOnlyEndsTerm,
    /// A standby keeps a higher token to itself.
    FloorNotRaised,
    /// A former leader's refused write ends its successor's term.
    EveryRaiseEndsTerm,
    /// A standby takes a strict win for a term, although it may be withdrawn.
    UnconfirmedWinIsFloor,

    // Lockouts.
    /// A leader that is locked out never makes way.
    VolunteerIgnored,
    /// It makes way as soon as it has asked.
    RequestCountsAsAnswer,
    /// An answer from before the lockout counts.
    EarlierAnswerCounts,
    /// The volunteer does not go before standbys that are locked out too.
    VolunteerNotNamed,

    // A server that loses data.
    /// A record from before a restart or a failover counts as complete.
    NewServerTrusted,
    /// A missing record counts as a new group on a server that has just started or was promoted.
    YoungServerTrusted,
    /// So it does after a flush or an eviction.
    FlushIgnored,
    /// A win counts although the server has changed since the claim.
    WinNotChecked,
    /// A record that was dated by a wrong claim keeps that date.
    WrongDateStands,
    /// A lease counts on a server that the Sentinels no longer name.
    OldPrimaryTrusted,
    /// A deadline counts from the renewal, although the Sentinels last named its server before that.
    DeadlineIgnoresProof,

    // Outages.
    /// A renewal that finds no server ends the term at once.
    RenewalNotRepeated,
    /// A job takes its lease back only from a server that has its record.
    TakenBackOnlyWithRecord,
    /// A standby that comes out of an outage wins an expired lease at once.
    RunningJobNotAwaited,
    /// So it does if its attempt has hung without failing.
    LateAttemptWins,
    /// A leader does not end the parking.
    ParkingNotEnded,
    /// A former leader keeps its checkpoint to itself.
    NothingOffered,

    // What strict mode adds.
    /// A win counts that too few replicas have acknowledged.
    UnacknowledgedWinCounts,
    /// A renewal counts that too few replicas have acknowledged.
    UnacknowledgedRenewalCounts,
    /// An attempt confirms a data set although too few replicas have acknowledged it.
    UnacknowledgedHoldCounts,
    /// The primary counts as one of the replicas that must acknowledge.
    PrimaryCountsAsReplica,
    /// A promoted or restarted server counts as one that has all leases.
    UnknownDataSetTrusted,
    /// A lease that was deleted before its end can be won at once.
    EarlyLossIsAWin,
    /// The lease is parked only for the ttl of whoever tries to win it.
    HoldLastsForOwnTtl,
    /// Confirming a data set does not park the lease again.
    HoldNotRestarted,
    /// A data set counts as known after the first attempt in it.
    HoldMakesDataSetKnown,
    /// A data set counts as known after the first renewal in it.
    FirstRenewalMakesDataSetKnown,
    /// A renewal does not record how long the lease lasts now.
    RenewalRecordsNoEnd,
    /// The quorum is that of the replicas attached now, or of the configured ones if those are more.
    OnlyAttachedReplicasCount,
    /// A missing replica is forgotten although too few of the others have acknowledged that.
    ReplicaForgottenWithoutQuorum,
    /// A data set keeps its id although a replica has needed a full sync.
    FullSyncIgnored,
}

impl Bug {
    /// The plan of a world with this bug.
    fn plant(self, mut plan: Plan) -> Plan {
        plan.bug = Some(self);
        if self == Self::NoSafetyMargin {
            plan.instances.iter_mut().for_each(|it| it.timing.safety_margin = Duration::ZERO);
        }
        plan
    }

    /// Gives the machine an input, and takes its outputs.
    pub(super) fn handle(
        self,
        it: &mut Instance,
        mut now: Moment,
        mut job: UserCodeState,
        input: Input,
        out: &mut Vec<Effect>,
    ) {
        let Some(machine) = &mut it.machine else { return };
        let sent_at = it.asked.map_or(now.at, |(_, at)| at);
        let arrived_at = now.at;
        let stops = matches!(input, Input::Stop);
        let input = match (self, input) {
            (Self::RemainingTimeIgnored, Input::Answer { op, result: Ok(Answer::Held(mut holding)) }) => {
                holding.remaining = None;
                Input::Answer { op, result: Ok(Answer::Held(holding)) }
            }
            (Self::LapseIgnored, Input::RenewedTooLate)
            | (Self::NotificationsIgnored, Input::ReleaseNotified { .. })
            | (Self::ReconnectIgnored, Input::NotificationsLost | Input::NotificationsRestored)
            | (Self::FailureIgnored, Input::JobFailed { .. })
            | (Self::StuckCallbackIgnored, Input::SetBlocked(true))
            | (Self::ReturnIgnored, Input::WorkReturned { .. })
            | (Self::BlockedForGood, Input::SetBlocked(false))
            | (Self::FailedCleanUpIgnored, Input::CleanUpFailed)
            | (Self::FailedStepDownIgnored, Input::StepDownFailed { .. })
            | (Self::FenceIgnored, Input::FenceAhead { .. })
            | (Self::DoubtIgnored, Input::RenewNow)
            | (Self::StopIgnored, Input::Stop) => Input::Tick,
            (Self::RenewalNotRepeated, Input::Answer { op, result: Err(error) }) => {
                Input::Answer { op, result: Err(error.with_outcome(Outcome::Refused)) }
            }
            (Self::FailedStepDownIsPlain, Input::StepDownFailed { pause }) => Input::StepDown { pause },
            (Self::UnconfirmedWinIsFloor, Input::Answer { op, result: Ok(Answer::Held(mut holding)) }) => {
                holding.strict = None;
                Input::Answer { op, result: Ok(Answer::Held(holding)) }
            }
            (Self::DrainOnlyStepsDown, Input::SetCandidate(false))
            | (Self::FenceOnlyEndsTerm, Input::FenceAhead { .. }) => {
                Input::StepDown { pause: Duration::ZERO }
            }
            (Self::ClockReadBeforeWaiting, input @ Input::Answer { .. }) => {
                now.at = sent_at;
                input
            }
            (_, input) => input,
        };
        match self {
            Self::WorkNotAwaited if job.hold == Some(Hold::LeaderWork) => job.hold = None,
            Self::WorkForgottenAfterGrace if it.work.is_some_and(|work| work.overran) => job.hold = None,
            Self::CallbackJobNotWatched if it.settings.ends_in_callback => job.alive_at = now.at,
            Self::IdleTermNotWatched => job.idle_since = None,
            Self::IdleTermCountsAsHung => job.alive_at = job.idle_since.take().unwrap_or(job.alive_at),
            Self::CallbacksNotAwaited if job.hold == Some(Hold::Callbacks) => job.hold = None,
            Self::CallbacksCountAsJob if job.hold == Some(Hold::Callbacks) => job.hold = Some(Hold::Guard),
            Self::JobCountsAsCallback if job.hold == Some(Hold::LeaderWork) => {
                job.hold = Some(Hold::Callbacks);
            }
            Self::ReaderNotAwaited if job.hold.is_some_and(Hold::is_reader) => job.hold = None,
            Self::UnreadDemotionCountsAsTaken if job.hold == Some(Hold::UnreadDemotion) => {
                job.hold = Some(Hold::Reader);
            }
            Self::StartNotAwaited => job.starting_until = None,
            Self::StartAwaitedForever if job.starting_until.is_some() => {
                job.starting_until = Some(Instant::NEVER);
            }
            _ => {}
        }
        machine.handle(now, job, input, out);
        for output in &mut *out {
            match (self, output) {
                (
                    Self::DeadlineCountsFromReply,
                    Effect::Promoted { deadline, .. } | Effect::Renewed { deadline, .. },
                ) => {
                    *deadline = *deadline + arrived_at.saturating_duration_since(sent_at);
                }
                (Self::PriorityForgotten, Effect::Send { action: Action::Acquire { rank, .. }, .. }) => {
                    rank.priority = 0;
                }
                (
                    Self::OutageForgotten,
                    Effect::Send { action: Action::Acquire { after_outage, .. }, .. },
                ) => *after_outage = false,
                (Self::SeenTokensForgotten, Effect::Send { action: Action::Acquire { floor, .. }, .. }) => {
                    *floor = 0;
                }
                _ => {}
            }
        }
        if self == Self::StopReturnsEarly && stops {
            let release = out.iter().position(|output| matches!(output, Effect::Send { .. }));
            out.insert(release.unwrap_or(out.len()), Effect::Stopped);
        }
    }

    /// Whether a request is never sent.
    pub(super) fn loses(self, it: &Instance, action: Action) -> bool {
        let is_beside_work = it.work.is_some_and(|work| work.is_leaving);
        self == Self::NoRenewalBesideWork && is_beside_work && matches!(action, Action::Renew { .. })
    }

    /// How many replicas an instance believes to have acknowledged a request, of which `count` have.
    pub(super) fn acknowledged(self, said: &Result<ScriptReply, CallError>, count: u32) -> u32 {
        match (self, said.as_ref().map(|said| &said.answer)) {
            (Self::UnacknowledgedWinCounts, Ok(Answer::Won { .. }))
            | (Self::UnacknowledgedRenewalCounts, Ok(Answer::Renewed { .. }))
            | (Self::UnacknowledgedHoldCounts, Ok(Answer::Held(_))) => u32::MAX,
            (Self::PrimaryCountsAsReplica, _) => count + 1,
            _ => count,
        }
    }

    /// The follow-up call that an instance sends after this reply, whatever the replicas have acknowledged.
    pub(super) fn follow_up(self, said: &Result<ScriptReply, CallError>) -> Option<FollowUpScript> {
        let missing_since: Duration = said.as_ref().ok()?.counted?.missing_since?;
        (self == Self::ReplicaForgottenWithoutQuorum)
            .then_some(FollowUpScript::ForgetReplica { missing_since })
    }

    /// Executes a request on the server.
    pub(super) fn execute(
        self,
        server: &mut Server,
        now: Nanos,
        id: &InstanceId,
        ttl: Duration,
        ask: &Ask,
    ) -> Result<ScriptReply, CallError> {
        let Ask::Ours(call) = ask else { return server.execute(now, id, ttl, ask) };
        if server.is_replica || server.refuses.is_some() {
            return server.execute(now, id, ttl, ask);
        }
        let (mut call, before) = (call.clone(), server.keys.clone());
        self.meddle_before(server, now, id, ttl, &mut call);
        let mut said = server.execute(now, id, ttl, &Ask::Ours(call.clone()))?;
        let (lease, term) = (&mut server.keys.lease, &mut server.keys.term);
        match (self, &call.script, &mut said.answer) {
            (
                Self::RefusedRenewalCounts,
                LeaseScript::Renew { .. },
                answer @ (Answer::Held(_) | Answer::Vacant),
            ) => {
                *answer = Answer::Renewed { left: ttl, resign: false, proved_at: None, parked_at: None };
            }
            (Self::VolunteerIgnored, LeaseScript::Job(JobScript::SeekVolunteer { .. }), answer) => {
                *answer = Answer::Recorded;
            }
            (Self::RequestCountsAsAnswer, LeaseScript::Job(JobScript::SeekVolunteer { .. }), answer) => {
                *answer = Answer::Job(JobAnswer::Volunteered);
            }
            (Self::OnlyAttachedReplicasCount, ..) => {
                said.counted = Some(CountedReplicas { replicas: server.replicas, missing_since: None });
            }
            (Self::LeaseExpiresEarly, _, Answer::Won { .. } | Answer::Renewed { .. }) => {
                let ends = lease.as_mut().and_then(|lease| lease.expires.as_mut());
                ends.into_iter().for_each(|ends| *ends -= ttl / 10);
            }
            (Self::OwnLeaseKeepsToken, _, Answer::Won { token, .. }) => {
                let is_own = before.lease.is_some_and(|lease| lease.holder == *id);
                if let (Some(last), Some(term), true) = (before.term, term, is_own) {
                    (term.token, *token) = (last.token, last.token);
                }
            }
            (Self::HoldNotRestarted, LeaseScript::FollowUp(FollowUpScript::ConfirmDataSet { .. }), _) => {
                server.keys.lost_at = before.lost_at.or(server.keys.lost_at);
            }
            (Self::RenewalRecordsNoEnd, LeaseScript::Renew { .. }, _) => {
                if let (Some(before), Some(term)) = (before.term, term) {
                    term.until = before.until;
                }
            }
            (Self::HoldMakesDataSetKnown, LeaseScript::Acquire { .. }, Answer::Held(holding))
                if holding.is_parked() =>
            {
                term.iter_mut().for_each(|term| term.data_set = Some(server.lineage.clone()));
            }
            _ => {}
        }
        Ok(said)
    }

    /// Changes the keys or the call, so that the script behaves as if it had the bug.
    fn meddle_before(
        self,
        server: &mut Server,
        now: Nanos,
        id: &InstanceId,
        ttl: Duration,
        call: &mut LeaseOperation,
    ) {
        let (here, expires) = (Some(server.lineage.clone()), Some(server.time(now) + ttl));
        let (lease, term) = (&mut server.keys.lease, &mut server.keys.term);
        match (self, &mut call.script) {
            (Self::AcquireTakesAnyLease, LeaseScript::Acquire { .. })
            | (Self::ReleaseIgnoresHolder, LeaseScript::Release { .. }) => *lease = None,
            (Self::EarlierAnswerCounts, LeaseScript::Job(JobScript::SeekVolunteer { lasted, .. })) => {
                *lasted = Duration::MAX;
            }
            (Self::VolunteerNotNamed, LeaseScript::Job(JobScript::SeekVolunteer { token, .. })) => *token = 0,
            (Self::FloorNotRaised, LeaseScript::RaiseFloor { floor }) => *floor = 0,
            (Self::EveryRaiseEndsTerm, LeaseScript::RaiseFloor { floor }) => *floor += 1,
            (Self::ShortTermsIgnored, _) => server.keys.standbys.terms.has_runs = true,
            (Self::RenewalCreatesLease, LeaseScript::Renew { .. }) => {
                lease.get_or_insert_with(|| Lease { holder: id.clone(), expires });
            }
            (Self::ReleaseIgnoresToken, LeaseScript::Release { token, .. }) => {
                *token = term.as_ref().filter(|term| term.holder == *id).map_or(*token, |term| term.token);
            }
            (Self::OvertakenAttemptWins, LeaseScript::Acquire { .. }) => {
                term.iter_mut().for_each(|term| term.attempt = 0);
            }
            (Self::LastTokenForgotten, LeaseScript::Acquire { .. }) if lease.is_none() => {
                term.iter_mut().for_each(|term| term.token = 0);
            }
            (Self::UnknownDataSetTrusted, LeaseScript::Acquire { .. }) if call.strict.is_some() => {
                term.get_or_insert_default().data_set = here;
            }
            (Self::NewServerTrusted, _) => {
                server.keys.server = server.claim.as_ref().and_then(|it| it.id.clone());
            }
            (Self::YoungServerTrusted, _) if server.keys.server.is_none() => {
                server.age = ServerAge::Fixed(Duration::MAX);
            }
            (Self::TakenBackOnlyWithRecord, LeaseScript::Restore { token, has_lapsed: true, .. })
                if term.as_ref().is_none_or(|term| term.token != *token) =>
            {
                call.script = LeaseScript::Renew { token: *token };
            }
            (Self::RunningJobNotAwaited, LeaseScript::Acquire { after_outage, late_after, .. }) => {
                (*after_outage, *late_after) = (false, None);
            }
            (Self::LateAttemptWins, LeaseScript::Acquire { late_after, .. }) => *late_after = None,
            (Self::ParkingNotEnded, LeaseScript::Restore { ends_parking, .. }) => *ends_parking = None,
            (
                Self::NothingOffered,
                LeaseScript::Acquire { .. } | LeaseScript::Look | LeaseScript::Release { .. },
            ) => {
                call.progress = Progress::default();
            }
            (Self::FlushIgnored, _) => server.losses = 0,
            (Self::WrongDateStands, _) => {
                server.keys.created = server
                    .keys
                    .created
                    .take()
                    .map(|(at, _)| (at, server.claim.as_ref().and_then(|it| it.losses.clone())));
            }
            (Self::EarlyLossIsAWin, LeaseScript::Acquire { .. }) if lease.is_none() => {
                term.iter_mut().for_each(|term| term.until = None);
            }
            (Self::HoldLastsForOwnTtl, LeaseScript::Acquire { seen_ttl, .. }) => {
                *seen_ttl = ttl;
                term.iter_mut().for_each(|term| term.ttl = ttl);
                call.strict.iter_mut().for_each(|strict| strict.longest = ttl);
                let known = term.as_mut().and_then(|term| term.strict.as_mut());
                known.into_iter().for_each(|known| known.longest = ttl);
            }
            (Self::FirstRenewalMakesDataSetKnown, LeaseScript::Renew { .. }) => {
                term.get_or_insert_default().data_set = here;
                server.keys.server = Some(server.id.clone());
                server.keys.lost_at = None;
            }
            _ => {}
        }
    }
}

/// The most worlds that are searched for one bug. The rarest bug shows in one of a few thousand.
const WORLDS: u64 = 50_000;

/// Searches for a world that breaks this promise with the bug, and none without it.
fn find(bug: Bug, conditions: Conditions, promise: &str) {
    let (mut seeds, mut others) = (Seed::new(1), Vec::new());
    for world in 1..=WORLDS {
        let seed = seeds.next();
        let plan = Plan::draw(seed, conditions);
        let broken = |plan| run(&plan, &mut Random::new(seed), false).broken;
        let Some(report) = broken(bug.plant(plan.clone())) else { continue };
        if report.contains(promise) {
            assert_eq!(broken(plan), None, "without {bug:?}");
            println!("{bug:?} shows in world {world}");
            return;
        }
        others.push(report);
    }
    panic!("with {bug:?}, no world in {WORLDS} reports {promise:?}, but {:?}", others.first());
}

/// Each row has a bug, the conditions in which it shows, and a part of the report that names the broken promise.
#[test]
fn every_planted_bug_breaks_its_promise() {
    use Bug::*;
    use Conditions::{Calm, Outside, Within};
    for (bug, conditions, promise) in [
        // At most one leader: nobody leads without a lease.
        (NoSafetyMargin, Within, "outlives its lease"),
        (AcquireTakesAnyLease, Within, "outlives its lease"),
        (ReleaseIgnoresHolder, Within, "outlives its lease"),
        (ReleaseIgnoresToken, Within, "outlives its lease"),
        (OvertakenAttemptWins, Within, "outlives its lease"),
        (LeaseExpiresEarly, Within, "outlives its lease"),
        (RefusedRenewalCounts, Outside, "outlives its lease"),
        (DoubtIgnored, Outside, "does not verify a lease"),
        // The deadline decides, and it counts from before the request was sent.
        (LapseIgnored, Within, "believes a reply that came after its deadline"),
        (ClockReadBeforeWaiting, Within, "believes a reply that came after its deadline"),
        (DeadlineCountsFromReply, Within, "counts its deadline from after the request was sent"),
        // Every term has a larger token.
        (SeenTokensForgotten, Within, "asks for a token above 0, and has seen"),
        (LastTokenForgotten, Outside, "was given after"),
        (RenewalCreatesLease, Within, "was given after"),
        (OwnLeaseKeepsToken, Within, "begins after that of"),
        // The leader's work never runs twice at once.
        (WorkNotAwaited, Within, "releases the lease while its work runs"),
        (WorkForgottenAfterGrace, Within, "releases the lease while its work runs"),
        (CallbacksNotAwaited, Within, "releases the lease while its work runs"),
        (JobCountsAsCallback, Within, "lets the lease go while its job runs"),
        (NoRenewalBesideWork, Calm, "lets its lease expire"),
        // A clean-up gets its time, and no more.
        (ReaderNotAwaited, Within, "before its reader has had its time"),
        (UnreadDemotionCountsAsTaken, Calm, "waits too long for its reader"),
        (CallbacksCountAsJob, Within, "keeps the lease beyond its limit"),
        (StartNotAwaited, Within, "cuts the grace period short"),
        (StartAwaitedForever, Within, "waits for its work beyond the grace period"),
        // Giving up takes effect at once.
        (FailedStepDownIgnored, Within, "leads on after giving up"),
        (FailedStepDownIsPlain, Within, "hides the failure of its job"),
        (DrainOnlyStepsDown, Within, "contends while it is no candidate"),
        // Somebody does the job.
        (StuckCallbackIgnored, Within, "contends while a callback is stuck"),
        (BlockedForGood, Within, "nobody leads"),
        (FailedCleanUpIgnored, Within, "contends during its pause"),
        (FailureIgnored, Within, "its job is Failed"),
        (ReturnIgnored, Within, "its work has returned"),
        (IdleTermNotWatched, Within, "its job is Idle"),
        (IdleTermCountsAsHung, Within, "for a hang"),
        (CallbackJobNotWatched, Within, "its job is Hung"),
        // A takeover is as fast as the lease allows.
        (RemainingTimeIgnored, Calm, "the takeover came"),
        (NotificationsIgnored, Calm, "the takeover came"),
        (PriorityForgotten, Calm, "wins beside a standby"),
        // A stop ends in time, and nothing is sent after it.
        (StopIgnored, Calm, "to stop"),
        (StopReturnsEarly, Within, "after it has stopped"),
    ] {
        find(bug, conditions, promise);
    }
}

#[test]
fn every_planted_bug_of_lockouts_and_fences_breaks_its_promise() {
    use Bug::*;
    use Conditions::{Failover, Outside, Within};
    for (bug, conditions, promise) in [
        // Somebody does the job.
        (VolunteerIgnored, Within, "the leader is locked out"),
        (VolunteerNotNamed, Within, "the leader is locked out"),
        // A fence never shuts the leader out for long.
        (FenceIgnored, Outside, "although it checks its token"),
        (FenceOnlyEndsTerm, Outside, "asks over and over"),
        (FloorNotRaised, Outside, "a standby knows of a higher token"),
        (FloorNotRaised, Failover, "a standby knows of a higher token"),
        // Only a fact ends a term.
        (EveryRaiseEndsTerm, Within, "resigns without a second leader"),
        (RequestCountsAsAnswer, Within, "makes way without a volunteer"),
        (EarlierAnswerCounts, Within, "makes way without a volunteer"),
    ] {
        find(bug, conditions, promise);
    }
}

#[test]
fn every_planted_bug_about_outages_costs_the_job() {
    for (bug, promise) in [
        (Bug::RenewalNotRepeated, "loses its term in a short outage"),
        (Bug::TakenBackOnlyWithRecord, "a second run begins"),
        (Bug::RunningJobNotAwaited, "a second run begins"),
        (Bug::LateAttemptWins, "a second run begins"),
        (Bug::ParkingNotEnded, "nobody has done the job"),
        (Bug::NothingOffered, "reads checkpoint"),
    ] {
        find(bug, Conditions::Outages, promise);
    }
}

/// Promise 1 holds with default options, whatever the primary loses.
#[test]
#[ignore = "slow"]
fn every_planted_bug_about_lost_data_lets_two_lead() {
    for bug in [
        Bug::EarlyLossIsAWin,
        Bug::RenewalRecordsNoEnd,
        Bug::NewServerTrusted,
        Bug::YoungServerTrusted,
        Bug::FlushIgnored,
        Bug::WinNotChecked,
        Bug::WrongDateStands,
        Bug::OldPrimaryTrusted,
        Bug::DeadlineIgnoresProof,
    ] {
        find(bug, Conditions::Loss, "is promoted while");
    }
}

/// At most one leader, even if leases are lost. `stories` has more bugs of this kind, which show rarely.
#[test]
#[ignore = "slow"]
fn every_planted_bug_of_strict_mode_lets_two_lead() {
    for bug in [
        Bug::UnacknowledgedWinCounts,
        Bug::UnacknowledgedRenewalCounts,
        Bug::UnacknowledgedHoldCounts,
        Bug::PrimaryCountsAsReplica,
        Bug::UnknownDataSetTrusted,
        Bug::HoldLastsForOwnTtl,
        Bug::HoldMakesDataSetKnown,
        Bug::OnlyAttachedReplicasCount,
    ] {
        find(bug, Conditions::Failover, "is promoted while");
    }
}
