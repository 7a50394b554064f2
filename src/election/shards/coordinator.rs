//! The thread that runs the balancer's rounds and passes its orders to the driver.
//!
//! It has its own connection, so neither a heartbeat nor computing an assignment delays a renewal.
//!
//! In a *round*, the instance writes its entry to the membership record, reads the others, and decides which shards to
//! contend for. That write is its *heartbeat*. The *driver* is the thread that runs all shards' elections.

#[cfg(test)]
mod tests;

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
    /// The membership record may have changed, or listening for its changes has failed.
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
    /// When a heartbeat last succeeded after a failure.
    pub(super) recovered_at: Option<Instant>,
    /// `Instant::NEVER` until a stop begins.
    pub(super) stop_began_at: Instant,
    /// The deadline of the stop, after which nothing is sent to the store. `Instant::NEVER` until a stop begins.
    pub(super) stop_by: Instant,
}

impl Coordinator {
    /// The body of the thread: takes part in the group until the driver ends.
    pub(super) fn run(mut self, commands: &Receiver<ShardsCommand>) {
        self.watch_membership();
        // Starts the elections of the shards that the builder has added.
        self.carry_out_orders();
        self.run_rounds(commands.clone());
        // The driver can end before this thread has read a stop command, whose deadline `leave_group` needs.
        self.apply_unread_stop(commands);
        self.leave_group();
    }

    /// Asks the driver to report each change of the membership record.
    fn watch_membership(&self) {
        let reports = self.report_sender();
        let watcher = Box::new(move |result| _ = reports.send(ShardReport::Notification(result)));
        let retry_after = self.runtime.timing.wait;
        self.runtime.driver.watch(self.runtime.group.membership_changes(), retry_after, watcher);
    }

    /// Handles reports and commands, and runs each round when it is due. Returns when the driver has ended.
    fn run_rounds(&mut self, mut commands: Receiver<ShardsCommand>) {
        let driver_ended = self.runtime.driver.ended();
        let (_, reports) = self.reports.clone();
        loop {
            let due = if Instant::now() < self.stop_by {
                self.balancer.next_round()
            } else {
                // Nothing may be sent after the deadline of a stop, so only the driver's end is left to wait for.
                // If a ttl passes without any message, a round still runs, but its request is past the deadline.
                Instant::now() + self.runtime.timing.ttl
            };
            select! {
                recv(driver_ended) -> _ => return,
                recv(reports) -> report => if let Ok(report) = report {
                    self.handle_report(report);
                },
                recv(commands) -> command => match command {
                    Ok(command) => self.execute(command),
                    // A disconnected channel is always ready, so this loop would spin.
                    Err(_) => commands = crossbeam_channel::never(),
                },
                default(due.time_left()) => {}
            }

            if Instant::now() >= due {
                // Apply the queued commands first, so that a burst of them needs only one round.
                for command in already_queued(&commands) {
                    self.execute(command);
                }
                self.round();
            }
        }
    }

    /// Applies a stop that is still queued, since the driver can end before this thread has read the command.
    ///
    /// Otherwise leaving the group would ignore the stop's deadline, and the end of this thread would count as a crash.
    fn apply_unread_stop(&mut self, commands: &Receiver<ShardsCommand>) {
        for command in commands.try_iter() {
            if matches!(command, ShardsCommand::Stop(_)) {
                self.execute(command);
            }
        }
    }

    /// Removes this instance from the membership record, so that the others need not wait for its entry to expire.
    fn leave_group(&mut self) {
        if self.is_stopping() {
            // `exchange` gives up at `stop_by`, which allows for a whole grace period of clean-up. If the clean-ups
            // took less, bring it forward, so that a slow store cannot hold up the stop for the unused time.
            let last_clean_up_end = self.runtime.cleaned_up_since(self.stop_began_at);
            self.stop_by = self.stop_by.min(last_clean_up_end + self.runtime.timing.release_limit());
        }
        // If this fails, the entry expires.
        self.exchange(&self.balancer.leave()).ok();
        // Nothing updates the holders from now on, so `Shards::holder` must not return them.
        self.state.lock().holders = Arc::default();
    }

    fn report_sender(&self) -> Sender<ShardReport> {
        self.reports.0.clone()
    }

    fn is_stopping(&self) -> bool {
        self.stop_by != Instant::NEVER
    }

    /// Applies a command of the user. During a stop it drops the command, which disconnects any caller that waits for
    /// an answer.
    fn execute(&mut self, command: ShardsCommand) {
        if self.is_stopping() {
            return;
        }
        match command {
            ShardsCommand::ChangeNames { added, removed } => {
                for name in &added {
                    self.balancer.add(name);
                }
                for name in &removed {
                    self.balancer.remove(name);
                }
            }
            ShardsCommand::WaitUntilReady(until, done) => {
                // Forget the callers that have timed out.
                self.waiting.retain(|(until, _)| Instant::now() < *until);
                self.waiting.push((until, done));
                // Ask for a round, so that the answer rests on a fresh reply of the store.
                self.balancer.notify();
            }
            ShardsCommand::SetCandidate(is_candidate, done) => {
                self.balancer.set_candidate(is_candidate);
                self.draining.push(done);
                // Becoming a candidate takes effect at once and cancels any drain, so no caller needs to wait.
                if is_candidate {
                    self.answer_set_candidate_calls();
                }
            }
            #[cfg(feature = "cli")]
            ShardsCommand::SetLastResort(name, is_set) => self.balancer.set_last_resort(&name, is_set),
            ShardsCommand::Stop(deadline) => self.begin_stop(deadline),
        }
        self.carry_out_orders();
    }

    /// Ends all elections. Rounds continue until the deadline, so that each shard moves as soon as its own work has
    /// ended.
    fn begin_stop(&mut self, deadline: Instant) {
        self.stop_began_at = Instant::now();
        self.stop_by = deadline;
        // Dropping the senders wakes the callers of `wait_until_ready`.
        self.waiting.clear();
        self.stop_driver();
        self.balancer.set_candidate(false);
    }

    /// Tells the driver to end all elections. Blocks until its channel has room, so that the message cannot be lost.
    fn stop_driver(&self) {
        self.runtime.driver.stop(Duration::MAX);
    }

    /// Acts on a report of the driver.
    fn handle_report(&mut self, report: ShardReport) {
        match report {
            ShardReport::ElectionActivity(name, activity) => self.balancer.observe(&name, activity),
            // `wait_until_ready` must fail at once. `answer_readiness` finds the error in the shard's election.
            ShardReport::Refused => self.answer_readiness(None),
            // The membership record may have changed, so ask for a round soon.
            ShardReport::Notification(Ok(())) => self.balancer.notify(),
            ShardReport::Notification(Err(error)) => {
                self.report_error(Error::store(Operation::Subscribe, self.runtime.group.name(), error));
            }
        }
    }

    /// Sends this instance's state to the store, reads everybody's, and acts on the new assignment.
    fn round(&mut self) {
        if !self.catch_up_with_driver() {
            // A driver that hangs renews no lease. So send no heartbeat, and let this instance drop out of the record.
            // The round counts as failed, so that the balancer backs off before the next one.
            let no_reply = None;
            self.balancer.answered(Instant::now(), no_reply);
            return;
        }
        if self.has_service {
            self.pin_shards_with_starting_services();
        }

        let request = self.balancer.request(Instant::now());
        let reply = self.exchange(&request);
        // Waiting does not fix a permanent error, so `wait_until_ready` must return it.
        let heartbeat_refusal =
            reply.as_ref().err().filter(|error| error.kind() == ErrorKind::Permanent).cloned();
        self.balancer.answered(Instant::now(), reply.ok());

        self.carry_out_orders();
        self.publish();
        self.answer_readiness(heartbeat_refusal);
        // Callers of `set_candidate(false)` wait in `draining` until no lease, attempt or work is left.
        if !self.draining.is_empty() && self.balancer.is_idle() {
            self.answer_set_candidate_calls();
        }
    }

    /// Waits until the driver has carried out all earlier orders, and handles its reports, so that the next heartbeat is
    /// up to date. Returns false if the driver does not respond.
    fn catch_up_with_driver(&mut self) -> bool {
        // The driver answers a ping only after it has handled all earlier messages.
        if !self.runtime.driver.ping(self.runtime.timing.call_limit) {
            return false;
        }
        let (_, reports) = self.reports.clone();
        for report in already_queued(&reports) {
            self.handle_report(report);
        }
        true
    }

    /// Tells the balancer which shards must not move yet, because their service is still starting.
    fn pin_shards_with_starting_services(&mut self) {
        self.balancer.set_starting(|name| {
            let term = self.runtime.elections().get(name).and_then(|election| election.shared.leadership());
            term.is_some_and(|term| !term.can_be_stopped() && term.since().elapsed() < LONGEST_START)
        });
    }

    /// Shows the result of a round to the user's threads. Reports an error once when this instance begins to count as
    /// failing.
    fn publish(&self) {
        let mut state = self.state.lock();
        state.members = self.balancer.members();
        state.unheld = self.balancer.unheld();
        state.holders = self.balancer.holders();
        let was_failing = mem::replace(&mut state.is_failing, self.balancer.is_failing());
        drop(state);
        if self.balancer.is_failing() && !was_failing {
            self.report_error(Error::keeps_failing(self.runtime.group.name()));
        }
    }

    /// Answers the callers of `wait_until_ready` if this instance is ready, or has an error that waiting will not fix.
    /// Otherwise they keep waiting.
    ///
    /// Such an error is either `heartbeat_refusal`, the permanent error of this round's heartbeat, or a shard's
    /// *obstacle*: the error that keeps its election from leading.
    fn answer_readiness(&mut self, heartbeat_refusal: Option<Error>) {
        if self.waiting.is_empty() {
            return;
        }
        let outcome = if let Some(error) = heartbeat_refusal {
            Err(error)
        } else if self.balancer.is_ready() {
            Ok(())
        } else if let Some(error) = self.runtime.elections().values().find_map(|it| it.shared.obstacle()) {
            Err(error)
        } else {
            return;
        };
        // A caller may have timed out.
        for (_, done) in self.waiting.drain(..) {
            done.try_send(outcome.clone()).ok();
        }
    }

    /// Sends a request to the store, and sets or clears `failing_since` in the status. A failure is also counted in the
    /// metrics and reported to the user.
    fn exchange(&mut self, request: &MembershipRequest) -> Result<MembershipReply, Error> {
        let sent_at = Instant::now();
        let until = self.stop_by.min(sent_at + self.runtime.timing.call_limit);
        let result = self.session.exchange(&self.runtime.group, request, until);

        let mut state = self.state.lock();
        match result {
            Ok(reply) => {
                let failing_since = state.totals.status.failing_since.take();
                drop(state);

                if let Some(since) = failing_since {
                    self.recovered_at = Some(Instant::now());
                    self.runtime.warnings.log_recovery(self.runtime.group.name(), since);
                }
                Ok(reply)
            }
            Err(error) => {
                state.totals.status.failing_since.get_or_insert(sent_at);
                state.totals.measurements.failed(error.class());
                drop(state);

                let error = Error::store(Operation::Register, self.runtime.group.name(), error);
                self.report_error(error.clone());
                Err(error)
            }
        }
    }

    /// Lets the waiting calls of `set_candidate` return.
    fn answer_set_candidate_calls(&mut self) {
        // A caller may have timed out.
        for done in self.draining.drain(..) {
            done.try_send(()).ok();
        }
    }

    /// Passes the balancer's pending orders on to the shards' elections.
    fn carry_out_orders(&mut self) {
        let orders = self.balancer.take_orders();
        // During a stop, the driver ends all elections itself.
        if self.is_stopping() {
            return;
        }
        for (name, order) in orders {
            match order {
                ShardOrder::Start => self.start_election(name),
                ShardOrder::SetCandidate(is_candidate) => {
                    // The shard may only look free because its holder has yet to return from the same outage.
                    if is_candidate
                        && self.recovered_at.is_some_and(|at| at.elapsed() < self.runtime.timing.ttl)
                    {
                        self.send(&name, Command::OutageEnded);
                    }
                    self.send(&name, Command::SetCandidate { is_candidate, done: None });
                }
                ShardOrder::Rebalance => {
                    // A service that is still starting cannot be stopped, so it keeps its lease for up to this long.
                    let longest_start = if self.has_service { LONGEST_START } else { Duration::ZERO };
                    self.send(&name, Command::Rebalance { longest_start });
                }
                ShardOrder::Stop => self.stop_election(&name),
            }
        }
    }

    /// Ends a removed shard's election. Its counts go into the totals, so that no metric decreases.
    fn stop_election(&self, name: &str) {
        self.send(name, Command::Stop);
        // Locked first, so that a reader finds the counts either in the election or in the totals.
        let mut state = self.state.lock();
        let removed = self.runtime.elections().remove(name);
        if let Some(election) = removed {
            state.totals.add(&election.shared);
        }
    }

    /// Sends a command to a shard's election, if that still exists. Blocks until the driver has room, because the
    /// balancer does not repeat an order.
    fn send(&self, shard: &str, command: Command) {
        // Cloned, so that the elections are not locked while sending.
        let commands = self.runtime.elections().get(shard).map(|it| it.commands.clone());
        if let Some(commands) = commands {
            commands.send_surely(command);
        }
    }

    /// Adds a shard's election to the driver. The election reports its permanent errors and activity to this thread.
    fn start_election(&mut self, name: Arc<str>) {
        let error_reports = self.report_sender();
        let events = EventSenders::forwarding(move |event| {
            if matches!(event, Event::Error(error) if error.kind() == ErrorKind::Permanent) {
                _ = error_reports.send(ShardReport::Refused);
            }
        });

        let reports = self.report_sender();
        let shard = Arc::clone(&name);
        let report_activity = Box::new(move |activity| {
            _ = reports.send(ShardReport::ElectionActivity(Arc::clone(&shard), activity));
        });

        self.runtime.add(ElectionSetup {
            group: self.runtime.group.shard(&name),
            shard: name,
            // The store refuses an attempt to acquire a lease unless its number has grown. Counting from the uptime
            // keeps the numbers growing if a removed shard is added again.
            participant: Participant::Shard { uptime: self.started_at.elapsed() },
            events,
            on_activity: Some(report_activity),
        });
    }

    /// Passes an error of the whole group to the status, the log and `on_error`.
    fn report_error(&self, error: Error) {
        self.state.lock().totals.status.last_error = Some((error.clone(), Instant::now()));
        self.runtime.warnings.log(&error);
        self.runtime.reports.error(None, error);
    }
}

/// The messages that are in the channel now. Later ones are left, so that a busy sender cannot delay a round for ever.
fn already_queued<T>(channel: &Receiver<T>) -> impl Iterator<Item = T> {
    channel.try_iter().take(channel.len())
}

impl Drop for Coordinator {
    /// Ends the other threads, also if this one has panicked or could not be started.
    fn drop(&mut self) {
        self.stop_driver();
        // This thread should end only through a stop. After any other end, calls of the user must return `Crashed`.
        if !self.is_stopping() || std::thread::panicking() {
            self.runtime.set_crashed();
        }
    }
}
