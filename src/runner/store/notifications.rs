//! The Pub/Sub messages that make a chore run before its timer is due, or tell a caller that its result is ready.
//!
//! A *chore* is a recurring background job of an instance, such as moving delayed tasks that are due.

use std::time::Duration;

use super::QueueKeys;
use super::connection::USAGE;
use super::keys::DelayedSet;
use super::queue::QueueStore;
use crate::base::{Instant, log};
use crate::redis::{CallError, PubSubEvent, Subscription};
use crate::runner::backoff::{BACKOFF, LONGEST_PAUSE};
use crate::runner::error::Error;
use crate::runner::threads::StopSignal;

/// What a notification announces.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Topic {
    /// A delayed task was added to the group's shared set.
    DelayedAdded,
    /// A delayed task was added to the own set of any queue.
    OwnDelayedAdded,
    /// A follow-up or a batch member is delayed, in any queue.
    WorkflowDelayed,
    QueuesChanged,
    /// A failed task is due soon.
    RetryAdded,
    SchedulesChanged,
    CapacityChanged,
    TaskCancelled,
    /// An instance has handed entries back to the group.
    EntriesReturned,
    PauseChanged,
    /// A rate limit will admit a task sooner than the instances expect.
    LimitTimerSet,
    /// A queue has its first record that will expire (a result, batch or checkpoint), or messages for other queues.
    UpkeepNeeded,
}

impl Topic {
    pub(crate) const ALL: [Self; 12] = [
        Self::DelayedAdded,
        Self::OwnDelayedAdded,
        Self::WorkflowDelayed,
        Self::QueuesChanged,
        Self::RetryAdded,
        Self::SchedulesChanged,
        Self::CapacityChanged,
        Self::TaskCancelled,
        Self::EntriesReturned,
        Self::PauseChanged,
        Self::LimitTimerSet,
        Self::UpkeepNeeded,
    ];
    /// Those with a channel for each queue.
    const PER_QUEUE: [Self; 3] = [Self::TaskCancelled, Self::LimitTimerSet, Self::UpkeepNeeded];

    /// What each channel of [`Subscriber::to_topics`] is about: every topic of the main queue, and then the
    /// [`PER_QUEUE`](Self::PER_QUEUE) ones of the others among `queues`.
    pub(crate) fn subscribed<'a>(
        main: &'a QueueStore,
        queues: &[&'a QueueStore],
    ) -> Vec<(Self, &'a QueueStore)> {
        let others = queues.iter().filter(|queue| queue.name != main.name);
        let of_others = others.flat_map(|&queue| Self::PER_QUEUE.map(|topic| (topic, queue)));
        Self::ALL.map(|topic| (topic, main)).into_iter().chain(of_others).collect()
    }

    fn channel(self, keys: &QueueKeys) -> String {
        match self {
            Self::DelayedAdded => keys.delayed_channel(DelayedSet::Shared),
            Self::OwnDelayedAdded => keys.delayed_channel(DelayedSet::Own),
            Self::WorkflowDelayed => keys.delayed_channel(DelayedSet::Workflow),
            Self::QueuesChanged => keys.registry_channel(),
            Self::RetryAdded => keys.retries_channel(),
            Self::SchedulesChanged => keys.schedules_channel(),
            Self::CapacityChanged => keys.capacity_channel(),
            Self::TaskCancelled => keys.cancel_channel(),
            Self::EntriesReturned => keys.returned_channel(),
            Self::PauseChanged => keys.pause_channel(),
            Self::LimitTimerSet => keys.limits_channel(),
            Self::UpkeepNeeded => keys.upkeep_channel(),
        }
    }
}

/// What a subscriber has received.
pub(crate) enum Notification {
    /// The subscription has begun, or begun again, so earlier messages may have been missed.
    Subscribed,
    /// The position of its channel among those subscribed to, and its payload.
    Message(usize, String),
    /// Subscribing has failed.
    Failed(CallError),
    /// Nothing came in time.
    Nothing,
}

/// A subscription that opens on first use.
pub(crate) struct Subscriber {
    subscription: Subscription,
    channels: Vec<String>,
}

impl Subscriber {
    /// Subscribes to the topics that [`Topic::subscribed`] lists.
    pub(crate) fn to_topics(main: &QueueStore, queues: &[&QueueStore]) -> Result<Self, Error> {
        let topics = Topic::subscribed(main, queues);
        let channels = Vec::from_iter(topics.iter().map(|(topic, queue)| topic.channel(&queue.keys)));
        Self::new(main, channels)
    }

    /// Subscribes to a queue's results and finished batches. Each message is the name of a record.
    pub(crate) fn to_results(store: &QueueStore) -> Result<Self, Error> {
        Self::new(store, vec![store.keys.ended_channel()])
    }

    fn new(store: &QueueStore, channels: Vec<String>) -> Result<Self, Error> {
        let subscription = store.redis.endpoint().subscription(&USAGE);
        let mut subscription =
            subscription.map_err(|error| Error::system("a descriptor for a connection", error))?;
        // On a cluster, it then leaves a node that was removed, and breaks when the stream's node restarts.
        subscription.stay_with(&store.keys.stream);
        Ok(Self { subscription, channels })
    }

    /// Calls `handle` at least once in each `interval`, until it returns false or `stop` is set. Reconnects after a
    /// failure, with a backoff. A lost connection, as after a proxy's idle timeout, is no failure unless the next one fails.
    pub(crate) fn listen(
        &mut self,
        stop: &StopSignal,
        interval: Duration,
        mut handle: impl FnMut(Notification) -> bool,
    ) {
        let mut backoff = BACKOFF;
        // When the current subscription began. `None` while there is none.
        let mut subscribed_at = None;

        // `stop` interrupts the wait through the waker, and gives no deadline once it is set.
        while let Some(deadline) = stop.deadline(interval, &self.subscription.waker()) {
            let mut pause = Duration::ZERO;
            let notification = match self.subscription.next(&self.channels, &deadline) {
                Ok(PubSubEvent::Subscribed) => {
                    subscribed_at = Some(Instant::now());
                    Notification::Subscribed
                }
                Ok(PubSubEvent::Message { channel, payload }) => {
                    let position = self.channels.iter().position(|name| *name == channel);
                    position.map_or(Notification::Nothing, |at| Notification::Message(at, payload))
                }
                Ok(PubSubEvent::Nothing) => Notification::Nothing,
                Err(error) => {
                    // Only a subscription that has lasted resets the backoff: a server that drops each one at once has
                    // not recovered.
                    if subscribed_at.is_some_and(|at| at.elapsed() >= LONGEST_PAUSE) {
                        backoff.reset();
                    }
                    pause = backoff.next();

                    let was_subscribed = subscribed_at.take().is_some();
                    if was_subscribed {
                        log::debug!("subscribing again: {error}");
                        Notification::Nothing
                    } else {
                        Notification::Failed(error)
                    }
                }
            };

            if stop.is_set() || !handle(notification) {
                return;
            }
            if !pause.is_zero() && stop.wait(pause) {
                return;
            }
        }
    }
}
