//! The thread that runs the balancer's rounds and passes its orders to the driver.
//!
//! It has its own connection, so neither a heartbeat nor computing an assignment delays a renewal.

use std::mem;
use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender, select};

use super::balancer::{Balancer, ShardOrder};
use super::callbacks::CallQueue;
use super::state::{ShardElection, SharedShards};
use crate::clock::Instant;
use crate::election::driver::{
    Command, Driver, Election, ElectionId, ElectorId, EventSenders, LeaderWork, PromotionSignal, Reports,
    Warnings, WorkFunction, WorkResult,
};
use crate::election::error::{Error, ErrorKind, Operation};
use crate::election::event::Event;
use crate::election::key::{Group, InstanceId};
use crate::election::leadership::{CommonState, Leadership};
use crate::election::machine::ElectionActivity;
use crate::election::options::Timing;
use crate::election::store::CallError;
use crate::election::store::membership::{MembershipReply, MembershipRequest, MembershipSession};

pub(super) type ShardWork = Arc<dyn Fn(&str, Leadership) -> WorkResult + Send + Sync>;

/// What the user asks for.
pub(super) enum ShardsCommand {
    ChangeNames {
        added: Vec<Arc<str>>,
        removed: Vec<Arc<str>>,
    },
    /// The sender learns when this instance is ready or is refused, unless that is after this time.
    WaitUntilReady(Instant, Sender<Result<(), Error>>),
    /// The sender gets a message when the change has taken effect.
    SetCandidate(bool, Sender<()>),
    SetLastResort(String, bool),
    /// Nothing may be sent after this time.
    Stop(Instant),
}

/// What the driver reports.
pub(super) enum ShardReport {
    ElectionActivity(Arc<str>, ElectionActivity),
    Notification(Result<(), CallError>),
    /// A shard has had a permanent error.
    Refused,
}

pub(super) struct Coordinator {
    pub(super) owner: ElectorId,
    pub(super) group: Group,
    pub(super) id: InstanceId,
    pub(super) timing: Timing,
    pub(super) started_at: Instant,
    pub(super) balancer: Balancer,
    pub(super) driver: Driver,
    pub(super) session: Box<dyn MembershipSession>,
    pub(super) state: SharedShards,
    pub(super) calls: Arc<CallQueue>,
    pub(super) errors: Reports,
    pub(super) common: Arc<CommonState>,
    pub(super) warnings: Warnings,
    pub(super) work: Option<ShardWork>,
    /// Whether the work has to wait for `on_promote`.
    pub(super) work_waits: bool,
    pub(super) waits_for_callbacks: bool,
    /// Unbounded, because the driver must never wait. Each round empties it.
    pub(super) reports: (Sender<ShardReport>, Receiver<ShardReport>),
    pub(super) last_election: ElectionId,
    /// The callers of `set_candidate(false)` that are still waiting.
    pub(super) draining: Vec<Sender<()>>,
    /// The callers of `wait_until_ready`, and until when they wait.
    pub(super) waiting: Vec<(Instant, Sender<Result<(), Error>>)>,
    pub(super) stop_by: Instant,
}

impl Coordinator {
    pub(super) fn run(mut self, commands: &Receiver<ShardsCommand>) {
        let (sender, reports) = self.reports.clone();
        let watcher = Box::new(move |result| _ = sender.send(ShardReport::Notification(result)));
        self.driver.watch(self.group.membership_changes(), self.timing.wait, watcher);
        let (driver_ended, mut commands) = (self.driver.ended(), commands.clone());
        self.carry_out_orders();
        loop {
            let due = self.balancer.next_round();
            // After the deadline of a stop, only the driver's end matters.
            let due = if Instant::now() < self.stop_by { due } else { Instant::now() + self.timing.ttl };
            select! {
                recv(driver_ended) -> _ => break,
                recv(reports) -> report => report.into_iter().for_each(|report| self.note(report)),
                recv(commands) -> command => match command {
                    Ok(command) => self.execute(command),
                    Err(_) => commands = crossbeam_channel::never(),
                },
                default(due.saturating_duration_since(Instant::now())) => {}
            }
            if Instant::now() >= due {
                commands.try_iter().take(commands.len()).for_each(|command| self.execute(command));
                self.round();
            }
        }
        // If this fails, the entry expires.
        self.exchange(&self.balancer.leave()).ok();
        let mut state = self.state.lock();
        state.holders = Arc::default();
        if self.is_stopping() {
            state.outcome = Some(state.elections.values().filter_map(|it| it.shared.outcome()).collect());
        }
    }

    fn is_stopping(&self) -> bool {
        self.stop_by != Instant::NEVER
    }

    fn execute(&mut self, command: ShardsCommand) {
        match command {
            _ if self.is_stopping() => {}
            ShardsCommand::ChangeNames { added, removed } => {
                added.iter().for_each(|name| self.balancer.add(name));
                removed.iter().for_each(|name| self.balancer.remove(name));
            }
            ShardsCommand::WaitUntilReady(until, done) => {
                self.waiting.retain(|(until, _)| Instant::now() < *until);
                self.waiting.push((until, done));
                self.balancer.notify();
            }
            ShardsCommand::SetCandidate(is_candidate, done) => {
                self.balancer.set_candidate(is_candidate);
                self.draining.push(done);
                if is_candidate {
                    self.answer_draining();
                }
            }
            ShardsCommand::SetLastResort(name, is_set) => self.balancer.set_last_resort(&name, is_set),
            // Rounds continue, so that each shard moves as soon as its own work has ended.
            ShardsCommand::Stop(by) => {
                self.stop_by = by;
                self.waiting.clear();
                self.driver.stop_all();
                self.balancer.set_candidate(false);
            }
        }
        self.carry_out_orders();
    }

    fn note(&mut self, report: ShardReport) {
        match report {
            ShardReport::ElectionActivity(name, activity) => self.balancer.observe(&name, activity),
            ShardReport::Refused => self.answer_waiting(None),
            ShardReport::Notification(Ok(())) => self.balancer.notify(),
            ShardReport::Notification(Err(error)) => {
                self.report(Error::store(Operation::Subscribe, self.group.name(), error));
            }
        }
    }

    fn round(&mut self) {
        // After the ping, the reports cover all earlier orders. A driver that hangs renews no lease, so its instance
        // must drop out of the record, too.
        if !self.driver.handle().ping(self.timing.call_limit) {
            return self.balancer.answered(Instant::now(), None);
        }
        let reports = self.reports.1.clone();
        reports.try_iter().take(reports.len()).for_each(|report| self.note(report));
        let request = self.balancer.request(Instant::now());
        let reply = self.exchange(&request);
        let refusal = reply.as_ref().err().filter(|error| error.kind() == ErrorKind::Permanent).cloned();
        self.balancer.answered(Instant::now(), reply.ok());
        self.carry_out_orders();
        self.publish();
        self.answer_waiting(refusal);
        if !self.draining.is_empty() && self.balancer.is_idle() {
            self.answer_draining();
        }
    }

    /// Shows the result of a round to the user's threads.
    fn publish(&self) {
        let mut state = self.state.lock();
        (state.members, state.unheld) = (self.balancer.members(), self.balancer.unheld());
        state.holders = self.balancer.holders();
        let was_failing = mem::replace(&mut state.is_failing, self.balancer.is_failing());
        drop(state);
        if self.balancer.is_failing() && !was_failing {
            self.report(Error::keeps_failing(self.group.name()));
        }
    }

    /// Answers the callers of `wait_until_ready`, if this instance is ready or the store refuses it.
    fn answer_waiting(&mut self, refusal: Option<Error>) {
        if self.waiting.is_empty() {
            return;
        }
        let outcome = match refusal {
            Some(error) => Err(error),
            None if self.balancer.is_ready() => Ok(()),
            None => match self.state.lock().elections.values().find_map(|it| it.shared.obstacle()) {
                Some(error) => Err(error),
                None => return,
            },
        };
        // A caller may have timed out.
        self.waiting.drain(..).for_each(|(_, done)| _ = done.try_send(outcome.clone()));
    }

    fn exchange(&mut self, request: &MembershipRequest) -> Result<MembershipReply, Error> {
        let sent_at = Instant::now();
        let until = self.stop_by.min(sent_at + self.timing.call_limit);
        let result = self.session.exchange(&self.group, request, until);
        let mut state = self.state.lock();
        match &result {
            Ok(_) => state.totals.status.failing_since = None,
            Err(error) => {
                state.totals.status.failing_since.get_or_insert(sent_at);
                state.totals.measurements.failed(error.class());
            }
        }
        drop(state);
        result
            .map_err(|error| Error::store(Operation::Register, self.group.name(), error))
            .inspect_err(|error| self.report(error.clone()))
    }

    fn answer_draining(&mut self) {
        // A caller may have timed out.
        self.draining.drain(..).for_each(|done| _ = done.try_send(()));
    }

    fn carry_out_orders(&mut self) {
        for (name, order) in self.balancer.take_orders() {
            match order {
                _ if self.is_stopping() => {}
                ShardOrder::Start => self.start_election(name),
                ShardOrder::SetCandidate(is_candidate) => {
                    self.send(&name, Command::SetCandidate { is_candidate, done: None });
                }
                ShardOrder::Stop => {
                    self.send(&name, Command::Stop);
                    let mut state = self.state.lock();
                    let removed = state.elections.remove(&name);
                    removed.inspect(|election| state.totals.add(&election.shared));
                }
            }
        }
    }

    fn send(&self, shard: &str, command: Command) {
        let commands = self.state.lock().elections.get(shard).map(|it| it.commands.clone());
        if let Some(commands) = commands {
            commands.send_surely(command);
        }
    }

    fn start_election(&mut self, name: Arc<str>) {
        self.last_election += 1;
        let (number, group) = (self.last_election, self.group.shard(&name));
        let commands = self.driver.commands(number);
        let signal = self.work_waits.then(PromotionSignal::new);
        let mut forwarder =
            Arc::clone(&self.calls).forwarder(Arc::clone(&name), signal.clone(), self.waits_for_callbacks);
        let (refusals, errors, shard) = (self.reports.0.clone(), self.errors.clone(), Arc::clone(&name));
        let events = EventSenders::forwarding(move |event| {
            forwarder(event);
            let Event::Error(error) = event else { return };
            errors.error(Some(Arc::clone(&shard)), error.clone());
            if error.kind() == ErrorKind::Permanent {
                _ = refusals.send(ShardReport::Refused);
            }
        });
        let work = self.work.clone().map(|work| -> WorkFunction {
            let name = Arc::clone(&name);
            Arc::new(move |leadership| work(&name, leadership))
        });
        let leader_work = LeaderWork::new(self.owner, commands.clone(), work, signal);
        let shared = commands.shared_state(group.clone(), Arc::clone(&self.common));
        let (reports, shard) = (self.reports.0.clone(), Arc::clone(&name));
        let report = Box::new(move |activity| {
            _ = reports.send(ShardReport::ElectionActivity(Arc::clone(&shard), activity));
        });
        let election = Election::new(
            number,
            group,
            self.id.clone(),
            self.timing,
            Arc::clone(&shared),
            events,
            leader_work.clone(),
        );
        self.state.lock().elections.insert(name, ShardElection { shared, commands, leader_work });
        self.driver.add(election.shard(self.started_at.elapsed(), self.warnings.clone(), report));
    }

    fn report(&self, error: Error) {
        self.state.lock().totals.status.last_error = Some((error.clone(), Instant::now()));
        self.warnings.log(&error);
        self.errors.error(None, error);
    }
}

impl Drop for Coordinator {
    /// Ends the other threads, also if this one has panicked or could not be started.
    fn drop(&mut self) {
        self.driver.stop_all();
        self.state.lock().outcome.get_or_insert_with(|| Err(Error::crashed()));
        // The callbacks still get the demotions.
        self.driver.ended().recv_timeout(self.timing.release_limit()).ok();
        self.calls.close();
        self.errors.close();
    }
}
