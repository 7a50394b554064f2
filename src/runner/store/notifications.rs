//! The Pub/Sub messages that make a chore run before its timer is due.

use std::time::Duration;

use super::connection::USAGE;
use super::keys::DelayedSet;
use super::queue::QueueStore;
use crate::redis::{CallError, PubSubEvent, Subscription};
use crate::runner::error::Error;
use crate::runner::threads::StopSignal;

/// What a notification announces.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Topic {
    /// To the shared set.
    DelayedAdded,
    /// To the set of any queue.
    OwnDelayedAdded,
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
    pub(crate) const ALL: [Self; 11] = [
        Self::DelayedAdded,
        Self::OwnDelayedAdded,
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
}

/// What a subscriber has received.
pub(crate) enum Notification {
    /// The subscription has begun, or begun again, so earlier messages may have been missed.
    Subscribed,
    Message(Topic),
}

/// A subscription to every topic of an instance's queues.
pub(crate) struct TopicSubscriber {
    subscription: Subscription,
    /// In the order of [`Topic::ALL`], followed by those of [`Topic::PER_QUEUE`] for each other queue.
    channels: Vec<String>,
}

/// The longest single wait for a message.
const LISTEN_LIMIT: Duration = Duration::from_secs(60 * 60);

impl QueueStore {
    /// A subscription for this queue and these others, which opens on first use.
    pub(crate) fn subscriber(&self, queues: &[&Self]) -> Result<TopicSubscriber, Error> {
        let subscription = self.redis.endpoint().subscription(&USAGE);
        let subscription =
            subscription.map_err(|error| Error::system("a descriptor for a connection", error))?;
        let channels = Topic::ALL.map(|topic| match topic {
            Topic::DelayedAdded => self.keys.delayed_channel(DelayedSet::Shared),
            Topic::OwnDelayedAdded => self.keys.delayed_channel(DelayedSet::Own),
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
        let channels = channels.into_iter().chain(others).collect();
        Ok(TopicSubscriber { subscription, channels })
    }
}

impl TopicSubscriber {
    /// Waits for the next notification. Returns `None` once `stop` is set.
    pub(crate) fn next(&mut self, stop: &StopSignal) -> Result<Option<Notification>, CallError> {
        while let Some(deadline) = stop.deadline(LISTEN_LIMIT, &self.subscription.waker()) {
            match self.subscription.next(&self.channels, &deadline)? {
                PubSubEvent::Subscribed => return Ok(Some(Notification::Subscribed)),
                PubSubEvent::Message { channel, .. } => {
                    let topics = Topic::ALL.into_iter().chain(Topic::PER_QUEUE.into_iter().cycle());
                    if let Some((_, topic)) =
                        self.channels.iter().zip(topics).find(|(name, _)| **name == channel)
                    {
                        return Ok(Some(Notification::Message(topic)));
                    }
                }
                PubSubEvent::Nothing => {}
            }
        }
        Ok(None)
    }
}
