//! For unit tests: an election's handle without any thread, and a driver that hangs.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use servers::CAP;

use super::callbacks::reports::{ReportCallbacks, Reports, ReportsOpen};
use super::commands::{Command, Commands, ElectionId};
use super::handle::{ElectionHandle, new_shared_state};
use super::thread::ElectorId;
use super::warnings::Warnings;
use super::work::LeaderWork;
use super::work::clean_up::CleanUp;
use super::work::threads::WorkThreads;
use super::{ElectionSetup, EventSenders, Participant, Runtime};
use crate::base::Instant;
use crate::election::MemoryStore;
use crate::election::leadership::{CommonState, Leadership};
use crate::election::model::{Demotion, Error, Group, InstanceId, Leader, Options, Reason, Timing};

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const HOUR: Duration = Duration::from_secs(3600);

/// No lease expires during a test.
pub(super) fn timing() -> Timing {
    Options { ttl: HOUR, ..Options::default() }.check().expect("valid options")
}

pub(super) fn leader(token: u64) -> Leader {
    Leader { id: "other".into(), token: Some(token), metadata: None }
}

pub(super) struct ElectionFixture {
    pub(super) handle: Arc<ElectionHandle>,
    /// What a driver would get.
    pub(super) commands: Receiver<Command>,
    pub(super) common: Arc<CommonState>,
    callbacks: ReportCallbacks,
    reports_open: ReportsOpen,
    errors: Receiver<Error>,
    leaders: Receiver<Leader>,
}

/// The calls of `on_error` and `on_new_leader`.
pub(super) struct Reported {
    pub(super) errors: Vec<String>,
    pub(super) leaders: Vec<Leader>,
}

impl ElectionFixture {
    pub(super) fn elector() -> Self {
        Self::new(0, Group::new("group").expect("a valid name"))
    }

    pub(super) fn shard(number: ElectionId) -> Self {
        Self::new(number, Group::new("group").expect("a valid name").shard(&number.to_string()))
    }

    fn new(number: ElectionId, group: Group) -> Self {
        let (send_command, commands) = unbounded();
        let (send_error, errors) = unbounded();
        let (send_leader, leaders) = unbounded();
        let callbacks = ReportCallbacks {
            on_error: Some(Box::new(move |_, error| _ = send_error.send(error))),
            on_new_leader: Some(Box::new(move |leader| _ = send_leader.send(leader))),
        };
        let (reports, reports_open) = Reports::new(&callbacks);

        let id = InstanceId::from("me");
        let owner = ElectorId::new();
        let threads = WorkThreads::new(owner);
        let sender = Commands::new(move |command, _| _ = send_command.send(command));
        let common = Arc::new(CommonState::new(&MemoryStore::new(), Duration::ZERO));
        let handle = Arc::new(ElectionHandle {
            number,
            shared: new_shared_state(group.clone(), id, &sender, threads.clone(), Arc::clone(&common)),
            group,
            shard: "".into(),
            leader_work: LeaderWork::new(owner, None, None, threads),
            commands: sender,
            ignores_late_work: false,
            reports,
            warnings: Warnings::new(HOUR),
        });
        Self { handle, commands, common, callbacks, reports_open, errors, leaders }
    }

    /// Begins a term, as the driver would.
    pub(super) fn begin_term(&self, token: u64) -> Leadership {
        let now = Instant::now();
        self.handle.shared.begin_term(token, now, now + HOUR).expect("the elector has not ended")
    }

    /// Ends the term by a step-down, as the driver would.
    pub(super) fn end_term(&self, token: u64) -> (Demotion, Arc<CleanUp>) {
        let at = self.handle.shared.end_term();
        let reason = Reason::SteppedDown;
        let demotion = Demotion::new(token, reason, at, at + HOUR);
        (demotion, Arc::new(CleanUp::begin(token, reason, at, timing())))
    }

    /// Closes the queue of reports, and makes their calls.
    pub(super) fn reported(self) -> Reported {
        drop(self.reports_open);
        let ElectionHandle { group, reports, warnings, .. } = &*self.handle;
        self.callbacks.run(group, reports, warnings, Duration::ZERO);
        Reported {
            errors: self.errors.try_iter().map(|error| error.to_string()).collect(),
            leaders: self.leaders.try_iter().collect(),
        }
    }
}

impl Runtime {
    /// Blocks the driver in the first event of another election, until the result is dropped or `CAP` has passed.
    pub(crate) fn block_driver(&self) -> Sender<()> {
        let (entered, has_entered) = unbounded();
        let (unblock, blocked) = bounded(0);
        let events = EventSenders::forwarding(move |_| {
            entered.send(()).ok();
            blocked.recv_timeout(CAP).ok();
        });
        self.add(ElectionSetup {
            group: self.group.shard("blocking"),
            shard: "blocking".into(),
            participant: Participant::Elector { is_candidate: true, priority: 0 },
            events,
            on_activity: None,
        });
        has_entered.recv_timeout(CAP).expect("the election has an event");
        unblock
    }
}
