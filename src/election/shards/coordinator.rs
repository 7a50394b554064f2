//! The thread that runs the balancer's rounds and passes its orders to the driver.
//!
//! It has its own connection, so neither a heartbeat nor computing an assignment delays a renewal.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, select};

use super::balancer::{Balancer, ShardOrder};
use super::state::SharedShards;
use crate::base::Instant;
use crate::election::leadership::Event;
use crate::election::model::{Error, ErrorKind, Operation};
use crate::election::rules::machine::ElectionActivity;
use crate::election::runtime::{Command, ElectionSetup, EventSenders, Participant, Runtime};
use crate::election::store::CallError;
use crate::election::store::membership::{MembershipReply, MembershipRequest, MembershipSession};

/// A start that takes longer may never return, and no longer keeps its shard from being rebalanced.
const LONGEST_START: Duration = Duration::from_secs(5 * 60);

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
    #[cfg(feature = "cli")]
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
    pub(super) runtime: Arc<Runtime>,
    pub(super) started_at: Instant,
    pub(super) has_service: bool,
    pub(super) balancer: Balancer,
    pub(super) session: Box<dyn MembershipSession>,
    pub(super) state: SharedShards,
    /// Unbounded, because the driver must never wait. Each round empties it.
    pub(super) reports: (Sender<ShardReport>, Receiver<ShardReport>),
    /// The callers of `set_candidate(false)` that are still waiting.
    pub(super) draining: Vec<Sender<()>>,
    /// The callers of `wait_until_ready`, and until when they wait.
    pub(super) waiting: Vec<(Instant, Sender<Result<(), Error>>)>,
    pub(super) stop_began_at: Instant,
    pub(super) stop_by: Instant,
}

impl Coordinator {
    pub(super) fn run(mut self, commands: &Receiver<ShardsCommand>) {
        let (sender, reports) = self.reports.clone();
        let watcher = Box::new(move |result| _ = sender.send(ShardReport::Notification(result)));
        self.runtime.driver.watch(self.runtime.group.membership_changes(), self.runtime.timing.wait, watcher);
        let (driver_ended, mut commands) = (self.runtime.driver.ended(), commands.clone());
        self.carry_out_orders();
        loop {
            let due = self.balancer.next_round();
            // After the deadline of a stop, only the driver's end matters.
            let due =
                if Instant::now() < self.stop_by { due } else { Instant::now() + self.runtime.timing.ttl };
            select! {
                recv(driver_ended) -> _ => break,
                recv(reports) -> report => report.into_iter().for_each(|report| self.note(report)),
                recv(commands) -> command => match command {
                    Ok(command) => self.execute(command),
                    Err(_) => commands = crossbeam_channel::never(),
                },
                default(due.time_left()) => {}
            }
            if Instant::now() >= due {
                commands.try_iter().take(commands.len()).for_each(|command| self.execute(command));
                self.round();
            }
        }
        // The driver can end before this thread has read the stop.
        commands
            .try_iter()
            .filter(|it| matches!(it, ShardsCommand::Stop(_)))
            .for_each(|stop| self.execute(stop));
        if self.is_stopping() {
            // The rest of the grace period is not for the store.
            let cleaned_up_at = self.runtime.cleaned_up_since(self.stop_began_at);
            self.stop_by = self.stop_by.min(cleaned_up_at + self.runtime.timing.release_limit());
        }
        // If this fails, the entry expires.
        self.exchange(&self.balancer.leave()).ok();
        self.state.lock().holders = Arc::default();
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
            #[cfg(feature = "cli")]
            ShardsCommand::SetLastResort(name, is_set) => self.balancer.set_last_resort(&name, is_set),
            // Rounds continue, so that each shard moves as soon as its own work has ended.
            ShardsCommand::Stop(by) => {
                self.stop_began_at = Instant::now();
                self.stop_by = by;
                self.waiting.clear();
                self.runtime.driver.stop(Duration::MAX);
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
                self.report(Error::store(Operation::Subscribe, self.runtime.group.name(), error));
            }
        }
    }

    fn round(&mut self) {
        // After the ping, the reports cover all earlier orders. A driver that hangs renews no lease, so its instance
        // must drop out of the record, too.
        if !self.runtime.driver.ping(self.runtime.timing.call_limit) {
            return self.balancer.answered(Instant::now(), None);
        }
        let reports = self.reports.1.clone();
        reports.try_iter().take(reports.len()).for_each(|report| self.note(report));
        if self.has_service {
            self.note_starting_services();
        }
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

    fn note_starting_services(&mut self) {
        self.balancer.set_starting(|name| {
            let term = self.runtime.elections().get(name).and_then(|election| election.shared.leadership());
            term.is_some_and(|term| !term.can_be_stopped() && term.since().elapsed() < LONGEST_START)
        });
    }

    /// Shows the result of a round to the user's threads.
    fn publish(&self) {
        let mut state = self.state.lock();
        (state.members, state.unheld) = (self.balancer.members(), self.balancer.unheld());
        state.holders = self.balancer.holders();
        let was_failing = mem::replace(&mut state.is_failing, self.balancer.is_failing());
        drop(state);
        if self.balancer.is_failing() && !was_failing {
            self.report(Error::keeps_failing(self.runtime.group.name()));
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
            None => match self.runtime.elections().values().find_map(|it| it.shared.obstacle()) {
                Some(error) => Err(error),
                None => return,
            },
        };
        // A caller may have timed out.
        self.waiting.drain(..).for_each(|(_, done)| _ = done.try_send(outcome.clone()));
    }

    fn exchange(&mut self, request: &MembershipRequest) -> Result<MembershipReply, Error> {
        let sent_at = Instant::now();
        let until = self.stop_by.min(sent_at + self.runtime.timing.call_limit);
        let result = self.session.exchange(&self.runtime.group, request, until);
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
            .map_err(|error| Error::store(Operation::Register, self.runtime.group.name(), error))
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
                ShardOrder::Rebalance => {
                    let longest_start = if self.has_service { LONGEST_START } else { Duration::ZERO };
                    self.send(&name, Command::Rebalance { longest_start });
                }
                ShardOrder::Stop => {
                    self.send(&name, Command::Stop);
                    let mut state = self.state.lock();
                    let removed = self.runtime.elections().remove(&name);
                    removed.inspect(|election| state.totals.add(&election.shared));
                }
            }
        }
    }

    fn send(&self, shard: &str, command: Command) {
        let commands = self.runtime.elections().get(shard).map(|it| it.commands.clone());
        if let Some(commands) = commands {
            commands.send_surely(command);
        }
    }

    fn start_election(&mut self, name: Arc<str>) {
        let refusals = self.reports.0.clone();
        let events = EventSenders::forwarding(move |event| {
            if matches!(event, Event::Error(error) if error.kind() == ErrorKind::Permanent) {
                _ = refusals.send(ShardReport::Refused);
            }
        });
        let (reports, shard) = (self.reports.0.clone(), Arc::clone(&name));
        let report = Box::new(move |activity| {
            _ = reports.send(ShardReport::ElectionActivity(Arc::clone(&shard), activity));
        });
        let (group, uptime) = (self.runtime.group.shard(&name), self.started_at.elapsed());
        let participant = Participant::Shard { uptime };
        self.runtime.add(ElectionSetup {
            group,
            shard: name,
            participant,
            events,
            on_activity: Some(report),
        });
    }

    fn report(&self, error: Error) {
        self.state.lock().totals.status.last_error = Some((error.clone(), Instant::now()));
        self.runtime.warnings.log(&error);
        self.runtime.reports.error(None, error);
    }
}

impl Drop for Coordinator {
    /// Ends the other threads, also if this one has panicked or could not be started.
    fn drop(&mut self) {
        self.runtime.driver.stop(Duration::MAX);
        if !self.is_stopping() || std::thread::panicking() {
            self.runtime.set_crashed();
        }
    }
}
