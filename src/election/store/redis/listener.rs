//! Receives the notifications of groups on Redis.

use crate::election::model::{Group, parse_token};
use crate::election::store::{Listener, ListenerEvent};
use crate::redis::{CallError, Deadline, ErrorClass, Outcome, PubSubEvent, Subscription, Waker};

#[derive(Debug)]
pub(super) struct RedisListener {
    subscription: Subscription,
    groups: Vec<Group>,
    /// The release channel of each group, and then the candidates' own channels.
    channels: Vec<String>,
}

impl RedisListener {
    pub(super) fn new(subscription: Subscription) -> Self {
        Self { subscription, groups: Vec::new(), channels: Vec::new() }
    }
}

impl Listener for RedisListener {
    fn next(&mut self, groups: &[Group], deadline: &Deadline) -> Result<ListenerEvent, CallError> {
        if self.groups != groups {
            self.groups = groups.to_vec();
            if let Some(group) = groups.first() {
                self.subscription.stay_with(group.lease());
            }
            self.channels =
                groups.iter().map(release_channel).chain(groups.iter().filter_map(own_channel)).collect();
        }
        loop {
            match self.subscription.next(&self.channels, deadline) {
                Ok(PubSubEvent::Subscribed) => return Ok(ListenerEvent::Listening),
                Ok(PubSubEvent::Nothing) => return Ok(ListenerEvent::Nothing),
                Ok(PubSubEvent::Message { channel, payload }) => {
                    if let Some(event) = read_notification(&channel, &payload, groups) {
                        return Ok(event);
                    }
                }
                // An ACL may allow only the release channel, which is enough.
                Err(error)
                    if (error.class(), error.outcome()) == (ErrorClass::Permanent, Outcome::Refused)
                        && self.channels.len() > groups.len() =>
                {
                    self.channels.truncate(groups.len());
                }
                Err(error) => {
                    // The next connection tries all channels again.
                    self.groups.clear();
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
    format!("{}:wake", group.lease())
}

fn own_channel(group: &Group) -> Option<String> {
    Some(format!("{}:{}:wake", group.lease(), group.candidate()?))
}

/// Reads a message. `None` if it is not a notification of one of these groups.
pub(super) fn read_notification(channel: &str, payload: &str, groups: &[Group]) -> Option<ListenerEvent> {
    let token = parse_token(payload)?;
    groups.iter().filter(|group| channel.starts_with(group.lease())).find_map(|group| {
        let lease = group.lease().to_owned();
        if channel == release_channel(group) {
            return Some(ListenerEvent::Released { lease, token });
        }
        (channel == own_channel(group)?).then_some(ListenerEvent::Named { lease, token })
    })
}
