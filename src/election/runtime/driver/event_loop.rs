//! The loop of `tr-driver`. It sleeps in one place, at the top of [`EventLoop::run`].
//!
//! An elector has one election, which gets the release notifications. Shards have many, and their coordinator gets the
//! notifications instead, through the *watcher*.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::RecvTimeoutError;

use super::election::{Election, IoRequest, present_moment};
use super::io::IoThread;
use super::listener::ListenerThread;
use super::messages::{DriverMessage, MessageReceiver, Watcher};
use super::send_queue::{Purpose, QueuedOperation, SendQueue};
use crate::base::{Instant, log};
use crate::election::model::Answer;
use crate::election::rules::machine::Input;
use crate::election::runtime::callbacks::queue::CallQueue;
use crate::election::runtime::commands::{Command, ElectionId};
use crate::election::store::ListenerEvent;
use crate::redis::{CallError, ErrorClass, ErrorCode, Outcome};

/// How often to check on a subscriber or a callback that is behind.
const LAG_CHECK: Duration = Duration::from_millis(100);

/// What the driver's thread owns.
pub(super) struct EventLoop {
    messages: MessageReceiver<DriverMessage>,
    io: IoThread,
    listener: ListenerThread,
    /// Whether the listener is subscribed to release notifications.
    is_listening: bool,
    /// If set, it gets the notifications in place of the elections.
    watcher: Option<Box<Watcher>>,
    /// Boxed, because ascending numbers leave the nodes half empty.
    elections: BTreeMap<ElectionId, Box<Election>>,
    /// When each election needs its next tick, the earliest first.
    alarms: BTreeSet<(Instant, ElectionId)>,
    /// The elections with a subscriber that is behind.
    lagging: BTreeSet<ElectionId>,
    /// The elections whose job relies on its lease.
    relied_on: BTreeSet<ElectionId>,
    unsent: SendQueue,
    /// The queue of `on_promote` and `on_demote` calls. `None` if neither callback is set.
    calls: Option<Arc<CallQueue>>,
    /// Whether a callback may be holding something up.
    has_pending_calls: bool,
    /// Whether a callback is stuck, so that no election contends.
    is_blocked: bool,
    is_stopping: bool,
}

impl EventLoop {
    pub(super) fn new(
        messages: MessageReceiver<DriverMessage>,
        io: IoThread,
        listener: ListenerThread,
        calls: Option<Arc<CallQueue>>,
    ) -> Self {
        Self {
            messages,
            io,
            listener,
            is_listening: false,
            watcher: None,
            elections: BTreeMap::new(),
            alarms: BTreeSet::new(),
            lagging: BTreeSet::new(),
            relied_on: BTreeSet::new(),
            unsent: SendQueue::default(),
            calls,
            has_pending_calls: false,
            is_blocked: false,
            is_stopping: false,
        }
    }

    /// Runs until all elections have stopped, or the I/O thread has panicked.
    pub(super) fn run(mut self) {
        while !(self.is_stopping && self.elections.is_empty()) {
            // Sleep until a message arrives or something is due.
            match self.messages.recv_timeout(self.time_to_sleep(Instant::now())) {
                Ok(message) => {
                    if self.handle_message(message).is_break() {
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }

            self.tick_due_elections();
            self.catch_up_subscribers();
            self.send_next_batch();
            self.listener.reconnect_if_due(Instant::now());
            // The store may come back without the lease, so a leader reconnects without backing off.
            self.listener.set_urgent(self.leads_without_store());
            self.check_callbacks();
        }
    }

    /// The time until the next tick, batch or reconnect is due.
    fn time_to_sleep(&self, now: Instant) -> Duration {
        let next_tick = self.alarms.first().map_or(Instant::NEVER, |(at, _)| *at);
        let next_batch = if self.io.is_busy() { Instant::NEVER } else { self.unsent.due_at(now) };
        let wake_at = next_tick.min(next_batch).min(self.listener.reconnect_at);
        let sleep = wake_at.saturating_duration_since(now);

        // No message says that a subscriber has room again, or that a callback is stuck.
        let must_poll = !self.lagging.is_empty() || self.has_pending_calls;
        if must_poll { sleep.min(LAG_CHECK) } else { sleep }
    }

    /// Handles one message. `Break` ends the loop.
    fn handle_message(&mut self, message: DriverMessage) -> ControlFlow<()> {
        match message {
            DriverMessage::Add(election) => self.add_election(election),
            DriverMessage::Command(number, command) => self.handle_command(number, command),
            DriverMessage::Answers(results) => self.batch_answered(results),
            DriverMessage::Listener(Ok(event)) => self.listener_received(event),
            DriverMessage::Listener(Err(error)) => self.listener_failed(error),
            DriverMessage::Watch { group, retry_after, watcher } => {
                self.listener.listen(&group, retry_after);
                self.watcher = Some(watcher);
            }
            DriverMessage::Ping(done) => {
                // The answer shows that all earlier messages have been handled. The caller may have timed out.
                done.try_send(()).ok();
            }
            DriverMessage::Stop => {
                self.is_stopping = true;
                self.broadcast(&Input::Stop);
            }
            // Each election reports the crash when it is dropped.
            DriverMessage::IoCrashed => return ControlFlow::Break(()),
        }
        ControlFlow::Continue(())
    }
}

/// The elections.
impl EventLoop {
    /// Begins an election. It has missed earlier broadcasts, so its first input says whether the instance is stopping, or
    /// is blocked by a stuck callback.
    fn add_election(&mut self, election: Box<Election>) {
        // With a watcher, the listener has already been given the group of all shards.
        if self.watcher.is_none() {
            self.listener.listen(election.group(), election.retry_after());
        }
        let number = election.number();
        self.elections.insert(number, election);

        let first_input = if self.is_stopping { Input::Stop } else { Input::SetBlocked(self.is_blocked) };
        self.deliver(number, first_input);
    }

    /// Passes a command from another thread to its election.
    fn handle_command(&mut self, number: ElectionId, command: Command) {
        // If the election has stopped, the command is dropped, which disconnects the channel for its answer.
        let Some(election) = self.elections.get_mut(&number) else { return };

        if let Command::Ask { operation, done } = command {
            // A question does not involve the machine.
            self.unsent.waiting.push(election.question(*operation, done));
        } else if let Some(input) = election.accept(command) {
            self.deliver(number, input);
        }
    }

    /// Ticks each election whose alarm is due. Delivering the tick sets the election's next alarm.
    fn tick_due_elections(&mut self) {
        let now = Instant::now();
        while let Some(&(due_at, number)) = self.alarms.first()
            && due_at <= now
        {
            self.alarms.pop_first();
            self.deliver(number, Input::Tick);
        }
    }

    /// Gives every election this input.
    fn broadcast(&mut self, input: &Input) {
        let numbers = Vec::from_iter(self.elections.keys().copied());
        for number in numbers {
            self.deliver(number, input.clone());
        }
    }

    /// Gives an election an input, and passes on its requests for I/O. Sets the election's next alarm, or removes the
    /// election if it has stopped.
    fn deliver(&mut self, number: ElectionId, input: Input) {
        let Some(election) = self.elections.get_mut(&number) else { return };
        self.alarms.remove(&(election.wake_at(), number));

        let mut requests = Vec::new();
        election.handle(present_moment(), input, &mut requests);

        // In each round, the loop catches up slow subscribers and checks whether any job relies on its lease. These
        // sets spare it a scan of all elections.
        if election.has_lagging_subscriber() {
            self.lagging.insert(number);
        }
        if election.relies_on_lease() {
            self.relied_on.insert(number);
        } else {
            self.relied_on.remove(&number);
        }
        if election.has_stopped() {
            self.elections.remove(&number);
        } else {
            self.alarms.insert((election.wake_at(), number));
        }

        for request in requests {
            self.handle_io_request(number, request);
        }
    }
}

/// Operations on the store.
impl EventLoop {
    /// Carries out an election's request to send an operation, to shorten its deadline, or to subscribe again.
    fn handle_io_request(&mut self, election: ElectionId, request: IoRequest) {
        match request {
            IoRequest::Send(operation) => self.unsent.waiting.push(operation),
            IoRequest::Shorten { op, until } => {
                // The operation either waits or is in flight.
                self.unsent.shorten(election, op, until);
                self.io.shorten(election, op, until);
            }
            // A release notification is missing. It may only be late, so the listener reconnects after a short wait.
            IoRequest::Resubscribe => self.listener.missed_notification(Instant::now()),
        }
    }

    /// Gives the waiting operations to the I/O thread, if it is free. Fails those that have timed out while they waited.
    fn send_next_batch(&mut self) {
        if self.io.is_busy() {
            return;
        }
        // Nothing is sent in the name of a stopped election.
        self.unsent.waiting.retain(|queued| self.elections.contains_key(&queued.election));

        let now = Instant::now();
        let timed_out = self.unsent.take_timed_out(now);
        let batch = self.unsent.take_batch(now);
        if !batch.is_empty() {
            self.io.begin_batch(batch);
        }

        if !timed_out.is_empty() {
            for queued in timed_out {
                self.deliver_result(queued, Err(CallError::not_sent("the store was busy for too long")));
            }
            // Their elections may have queued new operations.
            self.send_next_batch();
        }
    }

    /// Notes whether the store is working, and delivers the result of each operation.
    fn batch_answered(&mut self, results: Vec<Result<Answer, CallError>>) {
        let is_store_working = results.iter().any(|result| match result {
            Ok(_) => true,
            // One shard's key of the wrong type is no outage.
            Err(error) => error.code() == Some(ErrorCode::WrongType),
        });
        if is_store_working {
            self.unsent.batch_succeeded();
        } else {
            self.unsent.batch_failed(present_moment());
        }

        for (queued, result) in self.io.finish_batch().into_iter().zip(results) {
            self.deliver_result(queued, result);
        }
    }

    /// Passes the result of an operation to whoever asked for it.
    fn deliver_result(&mut self, queued: QueuedOperation, result: Result<Answer, CallError>) {
        match queued.purpose {
            Purpose::Machine { op } => self.deliver(queued.election, Input::Answer { op, result }),
            Purpose::Record => {
                // Nobody waits for the record of a failed term. The release or the next attempt reports what is wrong
                // with the store.
                if let Err(error) = result {
                    let group = queued.operation.group.name();
                    log::debug!("group {group:?}: could not record the failure: {error}");
                }
            }
            Purpose::Question { done } => {
                if self.elections.contains_key(&queued.election) {
                    // The caller may have timed out.
                    done.try_send(result).ok();
                }
            }
        }
    }
}

/// Release notifications.
impl EventLoop {
    /// Passes what the listener has received to the elections, or to the shards' watcher.
    fn listener_received(&mut self, event: ListenerEvent) {
        // The connection is alive, even if a notification seemed to be missing.
        self.listener.cancel_reconnect();
        match event {
            // The listener's thread never forwards this event.
            ListenerEvent::Nothing => {}
            ListenerEvent::Listening => {
                self.is_listening = true;
                // The store is reachable again, so waiting operations need not back off.
                self.unsent.end_pause();
                // A release may have been missed while nobody listened. That includes the time before the first
                // subscription.
                self.broadcast(&Input::NotificationsRestored);
                self.notify_watcher();
            }
            ListenerEvent::Released(_) if self.watcher.is_some() => self.notify_watcher(),
            ListenerEvent::Released(token) => self.broadcast(&Input::ReleaseNotified { token }),
            // This instance was chosen to lead next. Only an elector gets this event, and it has no watcher.
            ListenerEvent::Named(token) => self.broadcast(&Input::NamedSuccessor { token }),
        }
    }

    /// Tells the watcher, if there is one, that a notification has arrived or may have been missed.
    fn notify_watcher(&self) {
        if let Some(watcher) = &self.watcher {
            watcher(Ok(()));
        }
    }

    /// Tells the elections that notifications no longer arrive. The listener's thread retries by itself.
    fn listener_failed(&mut self, error: CallError) {
        // After a missing notification, the driver plans a reconnect. The thread's own retry makes that unnecessary.
        self.listener.cancel_reconnect();

        // Other errors need no report: they are transient, or also fail the operations on the lease.
        if is_permanent_refusal(&error) {
            self.report_refused_subscription(error);
        }

        // Each failed retry comes here too, but the elections need to hear of the loss only once.
        if self.is_listening {
            self.is_listening = false;
            self.broadcast(&Input::NotificationsLost);
        }
    }

    /// Reports that the store refuses to send notifications, to whoever would have received them.
    fn report_refused_subscription(&mut self, error: CallError) {
        match &self.watcher {
            Some(watcher) => watcher(Err(error)),
            None => {
                for election in self.elections.values_mut() {
                    election.report_refused_subscription(error.clone());
                }
            }
        }
    }

    /// Whether a job relies on its lease while the store is unreachable, which makes reconnecting urgent. The store may
    /// return without the lease, and a new process may then win it before this one has put it back.
    fn leads_without_store(&self) -> bool {
        self.unsent.is_failing() && !self.relied_on.is_empty()
    }
}

/// Whether the store has refused for a reason that a person must fix, such as a missing permission.
fn is_permanent_refusal(error: &CallError) -> bool {
    error.class() == ErrorClass::Permanent && error.outcome() == Outcome::Refused
}

/// Subscribers and callbacks that fall behind.
impl EventLoop {
    /// Sends lagging subscribers the present state, and stops tracking those that have caught up.
    fn catch_up_subscribers(&mut self) {
        self.lagging.retain(|number| {
            let Some(election) = self.elections.get_mut(number) else { return false };
            election.catch_up_subscribers();
            election.has_lagging_subscriber()
        });
    }

    /// Reports a callback that holds up other shards, and keeps all elections from contending while one is stuck.
    fn check_callbacks(&mut self) {
        let Some(calls) = &self.calls else { return };
        let progress = calls.check_progress();
        self.has_pending_calls = progress.needs_polling;
        if let Some((handle, error)) = progress.report {
            // The command is handled directly, because the driver could block if it sent to its own queue.
            self.handle_command(handle.number, Command::ReportDelay(error));
        }
        if progress.is_stuck != self.is_blocked {
            self.set_blocked(progress.is_stuck);
        }
    }

    /// Stops contending because a callback is stuck, or resumes because it has returned.
    fn set_blocked(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
        self.broadcast(&Input::SetBlocked(is_blocked));
        self.yield_unstarted_terms();
        // The loop has already sent this round's batch, and the elections may just have queued operations.
        self.send_next_batch();
    }

    /// Gives up the terms whose job still waits in the callbacks' queue, so that other instances can run those jobs.
    fn yield_unstarted_terms(&mut self) {
        let mut yielding = Vec::new();
        for (number, election) in &mut self.elections {
            if let Some(input) = election.yield_unstarted_term() {
                yielding.push((*number, input));
            }
        }
        for (number, input) in yielding {
            self.deliver(number, input);
        }
    }
}

impl Drop for EventLoop {
    /// Lets the callbacks' thread end, whether the driver has stopped or panicked.
    fn drop(&mut self) {
        // After a panic, each dropped election queues its `on_demote`. So the queue closes last.
        self.elections.clear();
        if let Some(calls) = &self.calls {
            calls.close();
        }
    }
}
