//! One instance of a world: the real machine, and the state of the simulated threads around it.

use std::collections::VecDeque;
use std::time::Duration;

use super::plan::{Nanos, PacketFaults, Settings};
use super::world::SocketSighting;
use crate::base::Instant;
use crate::election::model::{
    Action, Group, Hold, InstanceId, KnownCheckpoint, LeaseOperation, LeaseScript, Progress, Reason,
};
use crate::election::rules::machine::{Input, Machine};
use crate::election::store::evaluation::Evaluation;

/// One instance. Each of its lives is a new process with a new id.
#[derive(Debug)]
pub(super) struct Instance {
    pub(super) settings: Settings,
    group: Group,
    pub(super) life: u64,
    pub(super) id: InstanceId,
    /// None while there is no process.
    pub(super) machine: Option<Machine>,
    pub(super) started_at: Nanos,
    /// When its last leader work returned.
    pub(super) free_at: Nanos,
    /// The number of inputs in all lives.
    pub(super) turns: u64,
    /// The process stands still until then.
    pub(super) awake_at: Nanos,
    /// The driver's thread stands still until then.
    pub(super) driver_at: Nanos,
    /// The term that `is_leader()` sees.
    pub(super) proof: Option<Proof>,
    pub(super) last_event: LastEvent,
    /// Whether its status names this instance as the leader.
    pub(super) names_itself: bool,
    pub(super) request: Option<Request>,
    /// The conclusion from a request's answer, while a second request that follows from it is under way.
    pub(super) concluded: Option<Evaluation>,
    /// The server that it takes for the primary.
    pub(super) view: usize,
    pub(super) sighting: Option<SocketSighting>,
    /// The server that it has sent the last request to.
    pub(super) asks: usize,
    /// The machine's last request, and the time of the instance's clock then.
    pub(super) asked: Option<(Request, Instant)>,
    /// Whether the machine has yet to get the answer to that request.
    pub(super) awaits_answer: bool,
    pub(super) duties: Duties,
    /// Inputs that the driver must take in this order.
    pub(super) switches: VecDeque<Input>,
    /// The highest token in any answer of this life.
    pub(super) seen: u64,
    /// The highest of those that it must take for a term.
    pub(super) known_term: u64,
    pub(super) checkpoint: KnownCheckpoint,
    /// The number of requests since this time.
    pub(super) sends: (u64, Nanos),
    pub(super) work: Option<Work>,
    pub(super) reader: Option<Reader>,
    pub(super) clean_ups_panic_until: Nanos,
    /// Until then, each of its jobs fails, or hangs.
    pub(super) jobs_broken_until: Nanos,
    pub(super) jobs_hang: bool,
    /// Until then, each of its jobs returns at once.
    pub(super) jobs_return_until: Nanos,
    /// The token of the last term whose job has returned.
    pub(super) jobless_term: Option<u64>,
    pub(super) locked_out_until: Nanos,
    pub(super) packet_faults: PacketFaults,
    pub(super) hole_out: Nanos,
    pub(super) hole_in: Nanos,
    pub(super) deaf_until: Nanos,
    /// The number of the last alarm. Older ones are ignored.
    pub(super) alarm: u64,
    /// Whether it has reported an unreleased lease.
    pub(super) leaves_lease: bool,
    /// When it was asked to stop, unless a fault has delayed the stop since.
    pub(super) stopping: Option<Nanos>,
    pub(super) last_demotion: Option<Demotion>,
    /// When its last release ended. The pause after a term counts from about then.
    pub(super) released_at: Nanos,
}

/// The end of a term.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demotion {
    pub(super) at: Nanos,
    pub(super) reason: Reason,
}

/// The deadline that `is_leader()` compares with the clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct Proof {
    pub(super) token: u64,
    pub(super) since: Nanos,
    pub(super) until: Instant,
}

/// The last event that listeners received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastEvent {
    Nothing,
    Promoted(u64),
    Stopped,
}

/// The request that the I/O thread waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) op: u64,
    pub(super) action: Action,
    pub(super) until: Instant,
}

/// What the machine has been asked to do.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Duties {
    pub(super) paused_until: Option<Instant>,
    pub(super) is_drained: bool,
    pub(super) is_blocked: bool,
    pub(super) must_renew: bool,
}

/// The reader of the latest term, until it has dropped its demotion.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reader {
    pub(super) token: u64,
    pub(super) takes_demotion: bool,
    /// When the release may go ahead without it. Never during the term.
    pub(super) awaited_until: Instant,
}

/// Running leader work.
#[derive(Clone, Copy, Debug)]
pub(super) struct Work {
    pub(super) token: u64,
    /// Its term has ended, and `lost()` has disconnected.
    pub(super) is_leaving: bool,
    /// While its start has not returned: how long a step-down waits for that.
    pub(super) starting_until: Option<Instant>,
    /// Whether somebody has said that another instance must take over, or the lease is gone.
    pub(super) may_lose_lease: bool,
    /// When its grace period begins. Never during the term.
    pub(super) grace_from: Instant,
    /// It has outlived its grace period.
    pub(super) overran: bool,
    pub(super) condition: JobCondition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JobCondition {
    Healthy,
    /// It has reported a failure, and only cleans up.
    Failed,
    HungSince(Instant),
    /// A job that a callback has spawned has returned. Only the callbacks are left.
    IdleSince(Instant),
    /// The job may still run, so its guard stays.
    CleanUpPanicked,
}

impl Work {
    pub(super) fn new(token: u64) -> Self {
        Self {
            token,
            is_leaving: false,
            starting_until: None,
            may_lose_lease: false,
            grace_from: Instant::NEVER,
            overran: false,
            condition: JobCondition::Healthy,
        }
    }

    pub(super) fn idle_since(&self) -> Option<Instant> {
        if let JobCondition::IdleSince(at) = self.condition { Some(at) } else { None }
    }

    pub(super) fn hung_since(&self) -> Option<Instant> {
        if let JobCondition::HungSince(at) = self.condition { Some(at) } else { None }
    }
}

impl Instance {
    /// What holds its lease.
    pub(super) fn hold(&self) -> Option<Hold> {
        let work = if self.settings.ends_in_callback { Hold::Callbacks } else { Hold::LeaderWork };
        let reader = |reader: Reader| if reader.takes_demotion { Hold::Reader } else { Hold::UnreadDemotion };
        self.work.map(|_| work).or(self.reader.map(reader))
    }

    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            group: Group::new("simulated").expect("a good name"),
            life: 0,
            id: "nobody".into(),
            machine: None,
            started_at: 0,
            free_at: 0,
            turns: 0,
            awake_at: 0,
            driver_at: 0,
            proof: None,
            last_event: LastEvent::Nothing,
            names_itself: false,
            request: None,
            concluded: None,
            sighting: None,
            view: 0,
            asks: 0,
            asked: None,
            awaits_answer: false,
            duties: Duties::default(),
            switches: VecDeque::new(),
            seen: 0,
            known_term: 0,
            checkpoint: KnownCheckpoint::default(),
            sends: (0, 0),
            work: None,
            reader: None,
            clean_ups_panic_until: 0,
            jobs_broken_until: 0,
            jobs_hang: false,
            jobs_return_until: 0,
            jobless_term: None,
            locked_out_until: 0,
            packet_faults: PacketFaults::default(),
            hole_out: 0,
            hole_in: 0,
            deaf_until: 0,
            alarm: 0,
            leaves_lease: false,
            stopping: None,
            last_demotion: None,
            released_at: 0,
        }
    }

    /// The time of the instance's clock.
    pub(super) fn local(&self, now: Nanos) -> Instant {
        let ahead = i128::from(now) * i128::from(self.settings.ppm) / 1_000_000;
        Instant::from_nanos((self.settings.origin + now).saturating_add_signed(ahead as i64))
    }

    /// The first moment at which the instance's clock shows this time.
    pub(super) fn real(&self, at: Instant) -> Nanos {
        if at == Instant::NEVER {
            return Nanos::MAX;
        }
        let passed = i128::from(at.as_nanos()) - i128::from(self.settings.origin);
        let guess = passed * 1_000_000 / (1_000_000 + i128::from(self.settings.ppm));
        let mut now = u64::try_from(guess.max(0)).unwrap_or(Nanos::MAX / 2).saturating_sub(2);
        while self.local(now) < at {
            now += 1;
        }
        now
    }

    pub(super) fn ttl(&self) -> Duration {
        self.settings.timing.ttl
    }

    /// The operation for its session.
    pub(super) fn operation(&self, script: impl Into<LeaseScript>) -> LeaseOperation {
        let mut script = script.into();
        if let (LeaseScript::Release { reason, .. }, Some(demotion)) = (&mut script, self.last_demotion) {
            *reason = demotion.reason.as_str();
        }
        let latest_term = self.machine.as_ref().and_then(Machine::latest_term);
        let progress = match (&script, latest_term) {
            (&LeaseScript::Renew { token }, _) => {
                Progress { checkpoint: self.checkpoint.of_term(token), ..Progress::default() }
            }
            (&LeaseScript::Restore { token, .. }, _) | (_, Some(token)) => {
                Progress { token, checkpoint: self.checkpoint.latest(), period: None }
            }
            (_, None) => Progress::default(),
        };
        let timing = &self.settings.timing;
        LeaseOperation {
            group: self.group.clone(),
            id: self.id.clone(),
            ttl: timing.ttl,
            strict: timing.strict,
            script,
            progress,
        }
    }

    /// What `is_leader()` returns.
    pub(super) fn is_leader(&self, now: Nanos) -> bool {
        self.proof.is_some_and(|proof| self.local(now) < proof.until)
    }
}
