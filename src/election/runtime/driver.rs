//! The thread that decides, and the one that talks to the store.
//!
//! One thread owns the elections, keeps time and decides. It does no I/O and runs no user code, so that nothing that hangs
//! can delay a demotion. An I/O thread talks to the store, and another one listens for release notifications. Callbacks,
//! leader work, wakers and the logger run on other threads.
//!
//! A renewal travels like this:
//!
//! 1. `tr-driver` wakes at the time that the `Machine` has named. The machine orders an operation
//!    (`Effect::Send`), `Election::apply` completes it, and `Loop::dispatch` gives it to the I/O
//!    thread.
//! 2. `tr-io` executes it: [`Session::execute`] (`store/redis/session.rs`) calls a script through the Redis client (`src/redis`).
//! 3. `tr-driver` gives the answer to the machine, and moves the term's deadline in the
//!    `SharedState`. `is_leader()` compares that with the clock on the caller's thread.
//!
//! If no reply comes, nothing has to happen for `is_leader()` to turn false: the deadline passes. `tr-driver` wakes then, and the
//! machine ends the term.

pub(super) mod election;
mod listener;
mod messages;
mod reconnects;
mod send_queue;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};

use self::election::{Election, StoreOrder};
use self::listener::ListenerThread;
use self::messages::{Inbox, Messages, inbox};
use self::send_queue::{Purpose, QueuedOperation, SendQueue};
use super::callbacks::queue::CallQueue;
use super::callbacks::reports::ReportsOpen;
use super::callbacks::rules::CallbackWait;
use super::callbacks::stuck::CallProgress;
use super::commands::{Command, Commands, ElectionId};
use super::thread::{ElectorId, Thread, ThreadRole};
use crate::base::{Instant, log};
use crate::election::model::{Answer, Error, Group, LeaseOperation, inspection};
use crate::election::rules::machine::{Input, Moment};
use crate::election::store::{Listener, ListenerEvent, Session};
use crate::redis::{CallError, Deadline, ErrorClass, ErrorCode, Outcome, Waker};

/// How many messages may wait for the driver. Senders wait if there are more.
const INBOX: usize = 1024;

/// How long the driver may take to answer that it goes on.
pub(crate) const PING_LIMIT: Duration = Duration::from_secs(1);

/// How often to check on a subscriber or a callback that is behind.
const LAG_CHECK: Duration = Duration::from_millis(100);

/// What wakes the driver's thread.
pub(crate) enum Message {
    Add(Box<Election>),
    Command(ElectionId, Command),
    /// Stop all elections, and end with the last one.
    Stop,
    /// Answer, to show that all earlier messages have been handled.
    Ping(Sender<()>),
    /// Listen on this group's channel. Without the permission, try again after this time.
    Watch(Group, Duration, Box<Watcher>),
    /// The results of the batch that the I/O thread executed.
    Answers(Vec<Result<Answer, CallError>>),
    /// The I/O thread has panicked.
    IoCrashed,
    /// What the listener received, or why release notifications are not received any more.
    Listener(Result<ListenerEvent, CallError>),
}

/// Called with `Ok` when a notification has arrived or may have been missed, and with `Err` when the subscription is
/// refused. It runs on the driver's thread, so it must not wait.
type Watcher = dyn Fn(Result<(), CallError>) + Send;

/// Reaches the driver from any thread.
pub(crate) struct Driver {
    inbox: Inbox<Message>,
    ended: Receiver<()>,
}

impl Driver {
    /// Starts the threads. They do nothing before an election is added.
    pub(crate) fn start(
        elector: ElectorId,
        session: Box<dyn Session>,
        listener: Box<dyn Listener>,
        calls: Option<Arc<CallQueue>>,
        reports_open: ReportsOpen,
    ) -> Result<(Self, Vec<Thread>), Error> {
        let (inbox, messages) = inbox(INBOX);
        let (io, io_thread) = IoThread::start(elector, session, &inbox)?;
        let of_listener = inbox.clone();
        let report = move |event| of_listener.send(Message::Listener(event)).is_ok();
        let (listener, listener_thread) = ListenerThread::start(elector, listener, report)?;
        let thread = Thread::spawn(elector, ThreadRole::Engine, "tr-driver", move || {
            Loop::new(messages, io, listener, calls).run();
            drop(reports_open);
        })?;
        Ok((Self { inbox, ended: thread.joinable.ended().clone() }, vec![thread, io_thread, listener_thread]))
    }

    /// Whether the driver has handled all earlier messages within the limit.
    pub(crate) fn ping(&self, limit: Duration) -> bool {
        let (until, (done, answer)) = (Instant::now() + limit, bounded(1));
        self.inbox.send_timeout(Message::Ping(done), limit).is_ok()
            && answer.recv_timeout(until.time_left()).is_ok()
    }

    /// Sends commands to the election with this number, which may be added later.
    pub(crate) fn commands(&self, election: ElectionId) -> Commands {
        let inbox = self.inbox.clone();
        // Whoever waits for an answer learns from the dropped command that the driver has ended.
        Commands::new(move |command, limit| {
            _ = inbox.send_timeout(Message::Command(election, command), limit);
        })
    }

    /// Passes the notifications of `group` to `watcher`. The elections of this driver then get none.
    pub(crate) fn watch(&self, group: Group, retry_after: Duration, watcher: Box<Watcher>) {
        self.inbox.send(Message::Watch(group, retry_after, watcher)).ok();
    }

    /// Stops all elections, and lets the threads end with the last one.
    /// Waits at most `limit` for room in the inbox.
    pub(crate) fn stop(&self, limit: Duration) {
        self.inbox.send_timeout(Message::Stop, limit).ok();
    }

    /// Begins an election.
    pub(crate) fn add(&self, election: Election) {
        // If the driver has ended, everybody learns it from what is dropped here.
        self.inbox.send(Message::Add(Box::new(election))).ok();
    }

    /// Makes the driver believe that an I/O thread has panicked.
    #[cfg(all(test, feature = "runner"))]
    pub(crate) fn lose_io(&self) {
        self.inbox.send(Message::IoCrashed).ok();
    }

    /// Disconnects when the driver has ended.
    pub(crate) fn ended(&self) -> Receiver<()> {
        self.ended.clone()
    }
}

/// A thread that executes batches of operations, one at a time. Dropping this ends it after the present batch.
struct IoThread {
    batches: Sender<(Vec<LeaseOperation>, Deadline)>,
    waker: Waker,
    /// The batch that it executes now.
    current: Option<(Vec<QueuedOperation>, Deadline)>,
}

impl IoThread {
    fn start(
        elector: ElectorId,
        mut session: Box<dyn Session>,
        inbox: &Inbox<Message>,
    ) -> Result<(Self, Thread), Error> {
        let (batches, work) = bounded::<(Vec<LeaseOperation>, Deadline)>(1);
        let waker = session.waker();
        let answers = inbox.clone();
        let thread = Thread::spawn(elector, ThreadRole::Engine, "tr-io", move || {
            let crash = CrashReport(answers);
            for (operations, deadline) in work {
                let results = session.execute(&operations, &deadline);
                if crash.0.send(Message::Answers(results)).is_err() {
                    return;
                }
            }
        })?;
        Ok((Self { batches, waker, current: None }, thread))
    }

    fn execute(&mut self, queued: Vec<QueuedOperation>) {
        let last = queued.iter().map(|it| it.until).max().unwrap_or(Instant::NEVER);
        let deadline = Deadline::new(last, &self.waker);
        let operations = queued.iter().map(|it| it.operation.clone()).collect();
        // There is room for one. If the thread has panicked, its report is on the way.
        self.batches.try_send((operations, deadline.clone())).ok();
        self.current = Some((queued, deadline));
    }
}

/// Reports an I/O thread that panics.
struct CrashReport(Inbox<Message>);

impl Drop for CrashReport {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.send(Message::IoCrashed).ok();
        }
    }
}

/// The driver's thread.
struct Loop {
    messages: Messages<Message>,
    io: IoThread,
    listener: ListenerThread,
    is_listening: bool,
    watcher: Option<Box<Watcher>>,
    /// Boxed, because ascending numbers leave the nodes half empty.
    elections: BTreeMap<ElectionId, Box<Election>>,
    /// When each election wants to be called, in the order of time.
    alarms: BTreeSet<(Instant, ElectionId)>,
    /// The elections with a subscriber that is behind.
    lagging: BTreeSet<ElectionId>,
    /// The elections whose job relies on its lease.
    relied_on: BTreeSet<ElectionId>,
    unsent: SendQueue,
    calls: Option<Arc<CallQueue>>,
    /// Whether a callback may be holding something up.
    has_pending_calls: bool,
    /// Whether a callback is stuck, so that no election contends.
    is_blocked: bool,
    is_stopping: bool,
}

impl Loop {
    fn new(
        messages: Messages<Message>,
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

    fn run(mut self) {
        while !(self.is_stopping && self.elections.is_empty()) {
            match self.messages.recv_timeout(self.sleep(Instant::now())) {
                Ok(message) => {
                    if !self.handle_message(message) {
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            self.call_due();
            self.dispatch();
            self.listener.reconnect_if_due(Instant::now());
            self.listener.set_urgent(self.leads_without_store());
            self.check_callbacks();
        }
    }

    /// Whether this instance leads while the store is unreachable. The store may return without the lease, and then two
    /// instances lead until this one has reconnected.
    fn leads_without_store(&self) -> bool {
        self.unsent.is_failing() && !self.relied_on.is_empty()
    }

    /// Reports a callback that is stuck, and makes all elections yield until it returns.
    fn check_callbacks(&mut self) {
        let Some(calls) = &self.calls else { return };
        if calls.rules.wait == CallbackWait::Never {
            return;
        }

        let CallProgress { is_pending, is_stuck, report } = calls.check_progress();
        self.has_pending_calls = is_pending;
        if let Some((election, error)) = report {
            election.log(&error);
            election.record(&error);
            self.handle_message(Message::Command(election.number, Command::Announce(error)));
        }
        if is_stuck != self.is_blocked {
            self.set_blocked(is_stuck);
        }
    }

    /// Stops or resumes contending, and gives up the terms whose job has not started.
    fn set_blocked(&mut self, is_blocked: bool) {
        self.is_blocked = is_blocked;
        self.call_all(&Input::SetBlocked(is_blocked));

        let mut yielding = Vec::new();
        for (number, election) in &mut self.elections {
            if let Some(input) = election.yield_unstarted_term() {
                yielding.push((*number, input));
            }
        }
        for (number, input) in yielding {
            self.call(number, input);
        }
        self.dispatch();
    }

    /// How long there is nothing to do.
    fn sleep(&self, now: Instant) -> Duration {
        let alarm = self.alarms.first().map_or(Instant::NEVER, |(at, _)| *at);
        let next_batch = if self.io.current.is_none() { self.unsent.due_at(now) } else { Instant::NEVER };
        let sleep = alarm.min(next_batch).min(self.listener.reconnect_at).saturating_duration_since(now);
        if self.lagging.is_empty() && !self.has_pending_calls { sleep } else { sleep.min(LAG_CHECK) }
    }

    /// Handles one message; false if the threads must end.
    fn handle_message(&mut self, message: Message) -> bool {
        match message {
            Message::Add(election) => {
                let number = election.number();
                if self.watcher.is_none() {
                    self.listener.listen(election.group(), election.wait());
                }
                self.elections.insert(number, election);
                self.call(
                    number,
                    if self.is_stopping { Input::Stop } else { Input::SetBlocked(self.is_blocked) },
                );
            }
            Message::Stop => {
                self.is_stopping = true;
                self.call_all(&Input::Stop);
            }
            // The caller may have timed out.
            Message::Ping(done) => _ = done.try_send(()),
            Message::Watch(group, retry_after, watcher) => {
                self.listener.listen(&group, retry_after);
                self.watcher = Some(watcher);
            }
            Message::Command(number, Command::Look { done }) => {
                // If it has stopped, dropping the sender says so.
                if let Some(election) = self.elections.get(&number) {
                    self.unsent.waiting.push(election.look(done));
                }
            }
            // If the election has stopped, dropping the command says so to whoever waits for an answer.
            Message::Command(number, command) => {
                if let Some(input) = self.elections.get_mut(&number).and_then(|it| it.command(command)) {
                    self.call(number, input);
                }
            }
            Message::Answers(results) => self.batch_answered(results),
            Message::Listener(report) => {
                self.listener.cancel_reconnect();
                match report {
                    Ok(event) => self.listener_received(event),
                    Err(error) => self.listener_failed(error),
                }
            }
            // Everybody learns it from what this thread drops as it ends.
            Message::IoCrashed => return false,
        }
        true
    }

    fn listener_received(&mut self, event: ListenerEvent) {
        match event {
            ListenerEvent::Nothing => {}
            ListenerEvent::Listening => {
                self.is_listening = true;
                self.unsent.end_pause();
                // Also on first subscribing: we may have missed a release since the first attempt.
                self.call_all(&Input::NotificationsRestored);
                if let Some(watcher) = &self.watcher {
                    watcher(Ok(()));
                }
            }
            ListenerEvent::Released(token) => match &self.watcher {
                Some(watcher) => watcher(Ok(())),
                None => self.call_all(&Input::ReleaseNotified { token }),
            },
            ListenerEvent::Named(token) => self.call_all(&Input::NamedSuccessor { token }),
        }
    }

    fn listener_failed(&mut self, error: CallError) {
        // A missing permission stays missing until somebody learns of it. All else passes, or fails the operations, too.
        if (error.class(), error.outcome()) == (ErrorClass::Permanent, Outcome::Refused) {
            match &self.watcher {
                Some(watcher) => watcher(Err(error)),
                None => {
                    for election in self.elections.values_mut() {
                        election.subscribe_failed(error.clone());
                    }
                }
            }
        }
        if mem::take(&mut self.is_listening) {
            self.call_all(&Input::NotificationsLost);
        }
    }

    fn batch_answered(&mut self, results: Vec<Result<Answer, CallError>>) {
        // One shard's key of the wrong type is no outage.
        let has_run = |result: &Result<Answer, CallError>| match result {
            Ok(_) => true,
            Err(error) => error.code() == Some(ErrorCode::WrongType),
        };
        if results.iter().any(has_run) {
            self.unsent.batch_succeeded();
        } else {
            self.unsent.batch_failed(moment());
        }

        let queued = self.io.current.take().map_or_else(Vec::new, |(queued, _)| queued);
        for (operation, result) in queued.into_iter().zip(results) {
            self.answer(operation, result);
        }
    }

    /// Passes the result of an operation on.
    fn answer(&mut self, operation: QueuedOperation, result: Result<Answer, CallError>) {
        match operation.purpose {
            Purpose::Machine { op } => self.call(operation.election, Input::Answer { op, result }),
            Purpose::Record => {
                // The release or the next attempt reports what is wrong with the store.
                if let Err(error) = result {
                    log::debug!(
                        "group {:?}: could not record the failure: {error}",
                        operation.operation.group.name()
                    );
                }
            }
            Purpose::Look { done } => {
                if let Some(election) = self.elections.get(&operation.election) {
                    // Who has stopped waiting needs no answer.
                    done.try_send(inspection(election.group(), result)).ok();
                }
            }
        }
    }

    fn call_all(&mut self, input: &Input) {
        let numbers: Vec<_> = self.elections.keys().copied().collect();
        numbers.into_iter().for_each(|number| self.call(number, input.clone()));
    }

    /// Calls the elections whose time has come.
    fn call_due(&mut self) {
        let now = Instant::now();
        while let Some((at, number)) = self.alarms.first().copied().filter(|(at, _)| *at <= now) {
            self.alarms.remove(&(at, number));
            self.call(number, Input::Tick);
        }
        let elections = &mut self.elections;
        self.lagging.retain(|number| elections.get_mut(number).is_some_and(|it| it.catch_up()));
    }

    /// Gives an election an input, and does what it orders.
    fn call(&mut self, number: ElectionId, input: Input) {
        let Some(election) = self.elections.get_mut(&number) else { return };
        self.alarms.remove(&(election.wake_at(), number));
        let orders = election.handle(moment(), input);
        if election.is_lagging() {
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
        for order in orders {
            match order {
                StoreOrder::Send(operation) => self.unsent.waiting.push(operation),
                StoreOrder::Shorten { op, until } => self.shorten(number, op, until),
                StoreOrder::Resubscribe => self.listener.missed_notification(Instant::now()),
            }
        }
    }

    /// Gives an operation less time, whether it waits or is being executed.
    fn shorten(&mut self, election: ElectionId, wanted: u64, until: Instant) {
        let is_it = |operation: &&mut QueuedOperation| {
            operation.election == election
                && matches!(operation.purpose, Purpose::Machine { op } if op == wanted)
        };
        if let Some(operation) = self.unsent.waiting.iter_mut().find(is_it) {
            operation.until = operation.until.min(until);
        }
        if let Some((queued, deadline)) = &mut self.io.current
            && let Some(operation) = queued.iter_mut().find(is_it)
        {
            operation.until = operation.until.min(until);
            // A batch ends with the last of its operations.
            if let Some(last) = queued.iter().map(|it| it.until).max() {
                deadline.shorten(last);
            }
        }
    }

    /// Gives the waiting operations to the I/O thread, if it is free.
    fn dispatch(&mut self) {
        if self.io.current.is_some() {
            return;
        }
        // Nothing is sent in the name of a stopped election. A waiting caller learns that from the drop.
        self.unsent.waiting.retain(|operation| self.elections.contains_key(&operation.election));

        let now = Instant::now();
        let late = self.unsent.take_late(now);
        let batch = self.unsent.take_batch(now);
        if !batch.is_empty() {
            self.io.execute(batch);
        }

        if !late.is_empty() {
            for operation in late {
                self.answer(operation, Err(CallError::not_sent("the store was busy for too long")));
            }
            // What the elections want next may be sent at once.
            self.dispatch();
        }
    }
}

fn moment() -> Moment {
    Moment { at: Instant::now(), dice: rand::random() }
}

impl Drop for Loop {
    fn drop(&mut self) {
        // After a panic, the callbacks still get the demotions.
        self.elections.clear();
        self.calls.iter().for_each(|calls| calls.close());
    }
}
