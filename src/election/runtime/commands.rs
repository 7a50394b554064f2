//! What users ask of an election, and how that reaches the driver.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::Sender;

use crate::election::leadership::{Event, IfEnded, SharedState};
use crate::election::model::{Answer, Error, LeaseOperation};
use crate::redis::CallError;

/// The longest wait to send a command. The driver takes one in microseconds, unless it gets no CPU.
const SEND_LIMIT: Duration = Duration::from_secs(1);

/// An election's number within its driver.
pub(crate) type ElectionId = u64;

/// What a user asks of an election.
pub(crate) enum Command {
    /// Send events there, beginning with the present state.
    Subscribe(Subscriber),
    /// Give leadership up, and report when the lease is released. The caller has reported any `failure` itself.
    StepDown { pause: Duration, failure: Option<Error>, done: Sender<Result<(), Error>> },
    /// Switch contention on or off, and report when that has taken effect.
    SetCandidate { is_candidate: bool, done: Option<Sender<Result<(), Error>>> },
    /// Switch contention off. If the service is still starting, keep the lease for it, until the term is `longest_start` old.
    Rebalance { longest_start: Duration },
    /// The user's code is done with this term. End the term if it still lasts, and check whether its release can go ahead.
    DoneWithTerm { token: u64 },
    /// The leader work of this term has returned, and so has every other job.
    WorkReturned { token: u64 },
    /// The job of this term has failed.
    Fail { token: u64, error: Error, if_ended: IfEnded },
    /// A fence has rejected a term, because it has seen this larger token.
    FenceAhead { highest: u64 },
    /// Report that the leader work is delayed. The term goes on.
    ReportDelay(Error),
    /// Send this error as an event. The caller has logged and recorded it.
    SendErrorEvent(Error),
    /// Renew the lease at once, because it seems to be gone.
    RenewNow,
    /// The instance has just come out of an outage, which may have cut the lease's holder off too.
    OutageEnded,
    /// Ask the store something that does not concern the machine, such as who leads.
    Ask { operation: Box<LeaseOperation>, done: Sender<Result<Answer, CallError>> },
    /// End the election.
    Stop,
}

/// The sending end of a new subscription.
///
/// If it is dropped on its way because the election has stopped, the subscriber still receives [`Event::Stopped`].
pub(crate) struct Subscriber {
    sender: Option<Sender<Event>>,
    shared: Arc<SharedState>,
}

impl Subscriber {
    pub(crate) fn new(sender: Sender<Event>, shared: Arc<SharedState>) -> Self {
        Self { sender: Some(sender), shared }
    }

    /// Hands the channel to the election, which from now on is the one to send `Stopped`. Always `Some`: the field is an
    /// `Option` only so that it can be moved out before `drop`.
    pub(super) fn into_sender(mut self) -> Option<Sender<Event>> {
        self.sender.take()
    }
}

impl Drop for Subscriber {
    /// Sends `Stopped` to a subscription that never reached its election, if that election has stopped. After a crash
    /// the channel only disconnects, as `Elector::events` promises.
    fn drop(&mut self) {
        if let Some(sender) = self.sender.take()
            && self.shared.has_stopped()
        {
            // The channel is empty, so this fails only if nobody listens.
            sender.try_send(Event::Stopped).ok();
        }
    }
}

/// Sends commands to one election.
#[derive(Clone)]
pub(crate) struct Commands {
    send_within: Arc<SendFunction>,
}

/// Sends a command, or drops it if there is no room for it within the time limit.
type SendFunction = dyn Fn(Command, Duration) + Send + Sync;

impl Commands {
    pub(super) fn new(send: impl Fn(Command, Duration) + Send + Sync + 'static) -> Self {
        Self { send_within: Arc::new(send) }
    }

    /// Sends a command. If the driver has ended or is held up, the command is dropped, and with it the channel for its
    /// answer.
    pub(crate) fn send(&self, command: Command) {
        (self.send_within)(command, SEND_LIMIT);
    }

    /// Sends a command that must not be lost. Blocks until the driver has room for it, or has ended.
    pub(crate) fn send_surely(&self, command: Command) {
        (self.send_within)(command, Duration::MAX);
    }
}
