//! Listening for the group's notifications.

use super::instance::Instance;
use crate::runner::backoff::Backoff;
use crate::runner::error::Error;
use crate::runner::store::{Notification, Topic, TopicSubscriber};

/// Listens for new delayed tasks, failed ones that are due soon, new schedules, decisions about the capacity, and cancelled
/// tasks, until `ending` is set.
///
/// Anybody can publish a message, so it only makes the leader or the keeper look.
pub(crate) fn listen(instance: &Instance, subscriber: &mut TopicSubscriber) {
    let ending = &instance.ending;
    let mut backoff = Backoff::default();
    loop {
        match subscriber.next(ending) {
            Ok(Some(Notification::Subscribed)) => {
                backoff.reset();
                Topic::ALL.into_iter().for_each(|topic| instance.wake(topic));
            }
            Ok(Some(Notification::Message(topic))) => instance.wake(topic),
            Ok(None) => return,
            Err(error) => {
                let action = "listen for new delayed tasks, schedules, the capacity and cancelled tasks";
                instance.report_unless(ending, Error::call(action, error));
                if ending.wait(backoff.next()) {
                    return;
                }
            }
        }
    }
}
