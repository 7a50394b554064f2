//! Receives the notifications of a group on Redis.
//!
//! All followers hear of a release on the group's *release channel*. The candidate that should lead next, the
//! *successor*, hears of it a moment earlier on its *own channel*.

use super::forecast::WinForecast;
use crate::election::model::{Group, keys, parse_token};
use crate::election::store::{Listener, ListenerEvent};
use crate::redis::{CallError, Deadline, PubSubEvent, Subscription, Waker};

#[derive(Debug)]
pub(super) struct RedisListener {
    subscription: Subscription,
    /// The release channel, and then the candidate's own. Empty before the first call, and after an error.
    channels: Vec<String>,
    /// That of the session whose attempts follow the notifications.
    forecast: WinForecast,
}

impl RedisListener {
    pub(super) fn new(subscription: Subscription, forecast: WinForecast) -> Self {
        Self { subscription, channels: Vec::new(), forecast }
    }
}

impl Listener for RedisListener {
    fn next(&mut self, group: &Group, deadline: &Deadline) -> Result<ListenerEvent, CallError> {
        if self.channels.is_empty() {
            // In a cluster, listen at the node that has the lease, so that we notice when that node restarts.
            self.subscription.stay_with(group.lease());
            self.channels = [release_channel(group)].into_iter().chain(own_channel(group)).collect();
        }
        loop {
            match self.subscription.next(&self.channels, deadline) {
                Ok(PubSubEvent::Subscribed) => return Ok(ListenerEvent::Listening),
                Ok(PubSubEvent::Nothing) => return Ok(ListenerEvent::Nothing),
                Ok(PubSubEvent::Message { channel, payload }) => {
                    if let Some(event) = read_notification(&channel, &payload, group) {
                        self.forecast.expect_win();
                        return Ok(event);
                    }
                }
                Err(error) => {
                    // The next call chooses the node again.
                    self.channels.clear();
                    return Err(error);
                }
            }
        }
    }

    fn reset(&mut self) {
        self.subscription.disconnect();
    }

    fn waker(&self) -> Waker {
        self.subscription.waker()
    }
}

fn release_channel(group: &Group) -> String {
    keys::release_channel(group.lease())
}

/// The channel on which this instance hears that it is the successor. `None` unless the listener is an elector's.
fn own_channel(group: &Group) -> Option<String> {
    Some(keys::successor_channel(group.lease(), group.candidate()?.as_str()))
}

/// Reads a message. `None` if it is not a notification of this group.
pub(super) fn read_notification(channel: &str, payload: &str, group: &Group) -> Option<ListenerEvent> {
    let token = parse_token(payload)?;
    if channel == release_channel(group) {
        return Some(ListenerEvent::Released(token));
    }
    (channel == own_channel(group)?).then_some(ListenerEvent::Named(token))
}
