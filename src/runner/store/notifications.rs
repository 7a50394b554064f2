//! The Pub/Sub messages that make a chore run before its timer is due, or tell a caller that its result is ready.

use std::time::Duration;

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
    /// To the shared set.
    DelayedAdded,
    /// To the set of any queue.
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
    /// A queue has its first record, or messages in its outbox.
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

    /// The topic of a channel of [`QueueStore::subscriber`], by its position.
    pub(crate) fn of_channel(position: usize) -> Option<Self> {
        Self::ALL.into_iter().chain(Self::PER_QUEUE.into_iter().cycle()).nth(position)
    }
}

/// What a subscriber has received.
pub(crate) enum Notification {
    /// The subscription has begun, or begun again, so earlier messages may have been missed.
    Subscribed,
    /// With the position of its channel.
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

impl QueueStore {
    /// A subscription to every topic of this queue and these others.
    pub(crate) fn subscriber(&self, queues: &[&Self]) -> Result<Subscriber, Error> {
        let channels = Topic::ALL.map(|topic| match topic {
            Topic::DelayedAdded => self.keys.delayed_channel(DelayedSet::Shared),
            Topic::OwnDelayedAdded => self.keys.delayed_channel(DelayedSet::Own),
            Topic::WorkflowDelayed => self.keys.delayed_channel(DelayedSet::Workflow),
            Topic::QueuesChanged => self.keys.registry_channel(),
            Topic::RetryAdded => self.keys.retries_channel(),
            Topic::SchedulesChanged => self.keys.schedules_channel(),
            Topic::CapacityChanged => self.keys.capacity_channel(),
            Topic::TaskCancelled => self.keys.cancel_channel(),
            Topic::EntriesReturned => self.keys.returned_channel(),
            Topic::PauseChanged => self.keys.pause_channel(),
            Topic::LimitTimerSet => self.keys.limits_channel(),
            Topic::UpkeepNeeded => self.keys.upkeep_channel(),
        });
        let others = queues.iter().filter(|queue| queue.name != self.name).flat_map(|queue| {
            [queue.keys.cancel_channel(), queue.keys.limits_channel(), queue.keys.upkeep_channel()]
        });
        self.subscribe(channels.into_iter().chain(others).collect())
    }

    /// A subscription to this queue's results and finished batches. Each message is the name of a record.
    pub(crate) fn result_subscriber(&self) -> Result<Subscriber, Error> {
        let mut subscriber = self.subscribe(vec![self.keys.ended_channel()])?;
        subscriber.subscription.stay_with(&self.keys.stream);
        Ok(subscriber)
    }

    fn subscribe(&self, channels: Vec<String>) -> Result<Subscriber, Error> {
        let refused = |error| Error::system("a descriptor for a connection", error);
        Ok(Subscriber {
            subscription: self.redis.endpoint().subscription(&USAGE).map_err(refused)?,
            channels,
        })
    }
}

impl Subscriber {
    /// Calls `handle` at least once in each `interval`, until it returns false or `stop` is set. Reconnects after a
    /// failure, with a backoff. A lost connection, as after a proxy's idle timeout, is no failure unless the next one fails.
    pub(crate) fn listen(
        &mut self,
        stop: &StopSignal,
        interval: Duration,
        mut handle: impl FnMut(Notification) -> bool,
    ) {
        let mut backoff = BACKOFF;
        let mut subscribed_at = None;
        while let Some(deadline) = stop.deadline(interval, &self.subscription.waker()) {
            let (mut pause, event) = (Duration::ZERO, self.subscription.next(&self.channels, &deadline));
            let notification = match event {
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
                    // A server that drops each subscription at once has not recovered.
                    if subscribed_at.is_some_and(|at| at.elapsed() >= LONGEST_PAUSE) {
                        backoff.reset();
                    }
                    pause = backoff.next();
                    if subscribed_at.take().is_some() {
                        log::debug!("subscribing again: {error}");
                        Notification::Nothing
                    } else {
                        Notification::Failed(error)
                    }
                }
            };
            if stop.is_set() || !handle(notification) || !pause.is_zero() && stop.wait(pause) {
                return;
            }
        }
    }
}
