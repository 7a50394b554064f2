//! Reading results, and listening for new ones.

use std::time::Duration;

use redis::{Cmd, cmd};

use super::records::RecordName;
use crate::redis::{CallError, PubSubEvent, Subscription};
use crate::runner::error::Error;
use crate::runner::model::{Completion, DelayedMessage, Tag};
use crate::runner::store::connection::USAGE;
use crate::runner::store::reply::malformed;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};
use crate::runner::threads::StopSignal;

const CANCEL_DELAYED: Script = script!("delayed/cancel");

/// A subscription to the results and finished batches of one queue.
pub(crate) struct EndSubscriber {
    subscription: Subscription,
    channels: [String; 1],
}

pub(crate) enum EndNotice {
    /// The subscription has begun, or begun again, so earlier notices may have been missed.
    Subscribed,
    /// The [record](RecordName) with this name is ready.
    Ready(String),
}

impl QueueStore {
    pub(crate) fn read_result(
        &self,
        connection: &mut BoundedConnection,
        id: &str,
    ) -> Result<Option<Completion<String>>, Error> {
        self.read_record(connection, RecordName::Result(id))
            .and_then(|record| {
                record.map(|record| Completion::parse(&record).ok_or_else(malformed)).transpose()
            })
            .map_err(|error| {
                Error::call(format!("read the result of task {id:?} in queue {:?}", self.name), error)
            })
    }

    /// It connects on first use.
    pub(crate) fn end_subscriber(&self) -> Result<EndSubscriber, Error> {
        let subscription = self.redis.endpoint().subscription(&USAGE);
        let mut subscription =
            subscription.map_err(|error| Error::system("a descriptor for a connection", error))?;
        subscription.stay_with(&self.keys.stream);
        Ok(EndSubscriber { subscription, channels: [self.keys.ended_channel()] })
    }

    /// The command that cancels a delayed task in this set, and replies 1 if it was there. It also stores the result.
    pub(crate) fn cancel_delayed_command(&self, set: &str, member: &[u8]) -> Cmd {
        if set != self.keys.delayed
            && let Ok(task) = DelayedMessage::parse(member)
            && let Some(tag) = task.headers.get(Tag::HEADER)
        {
            return self.keys.eval_ending(CANCEL_DELAYED, &[set]).arg(member).arg(&*task.id).arg(tag).take();
        }
        cmd("ZREM").arg(set).arg(member).take()
    }
}

impl EndSubscriber {
    /// Waits for the next notice, at most for `limit` or until `stop` is set.
    pub(crate) fn next(
        &mut self,
        stop: &StopSignal,
        limit: Duration,
    ) -> Result<Option<EndNotice>, CallError> {
        let Some(deadline) = stop.deadline(limit, &self.subscription.waker()) else { return Ok(None) };
        Ok(match self.subscription.next(&self.channels, &deadline)? {
            PubSubEvent::Subscribed => Some(EndNotice::Subscribed),
            PubSubEvent::Message { payload, .. } => Some(EndNotice::Ready(payload)),
            PubSubEvent::Nothing => None,
        })
    }
}
