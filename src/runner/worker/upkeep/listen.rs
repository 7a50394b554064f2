//! Listening for the group's notifications.

use std::time::Duration;

use crate::runner::error::Error;
use crate::runner::store::{Notification, Subscriber, Topic};
use crate::runner::worker::instance::Instance;

/// The longest single wait for a message.
const LISTEN_LIMIT: Duration = Duration::from_secs(60 * 60);

/// Wakes the chores that notifications are about, until `exiting` is set. Anybody can publish a message, so its content
/// is not used.
pub(crate) fn listen(instance: &Instance, subscriber: &mut Subscriber) {
    subscriber.listen(&instance.exiting, LISTEN_LIMIT, |notification| {
        match notification {
            Notification::Subscribed => {
                instance.store.forget_outage();
                Topic::ALL.into_iter().for_each(|topic| instance.wake(topic));
            }
            Notification::Message(channel, _) => {
                Topic::of_channel(channel).into_iter().for_each(|topic| instance.wake(topic));
            }
            Notification::Failed(error) => {
                let action = "listen for new delayed tasks, schedules, the capacity and cancelled tasks";
                instance.report_unless(&instance.exiting, Error::call(action, error));
            }
            Notification::Nothing => {}
        }
        true
    });
}
