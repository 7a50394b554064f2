//! Pub/sub: a connection of its own that receives what is published to some channels.

use std::io;
use std::time::Duration;

use redis::{PushKind, Value, cmd};

use super::call::connection::Connection;
use super::connect::handshake::text;
use super::connect::{Connected, Connector};
use super::deadline::{Deadline, Waker};
use super::endpoint::cluster::slot;
use super::endpoint::{Endpoint, Topology};
use super::error::{CallError, Outcome, failed};
use super::error_code::ErrorCode;
use super::server_error::Usage;
use crate::base::Instant;

/// How long connecting and subscribing may take together.
const CONNECT_LIMIT: Duration = Duration::from_secs(2);

/// The longest message that is received, in bytes. Anybody who may publish can send one to every instance.
const LONGEST_MESSAGE: usize = 64 << 10;

/// The longest time between two checks that a subscription is at the right node of a cluster. They begin sooner, because
/// the node is not known until the first call has found it.
const NODE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const FIRST_NODE_CHECK: Duration = Duration::from_millis(50);

/// One thread's subscription to some channels.
#[derive(Debug)]
pub(crate) struct Subscription {
    connector: Connector,
    connected: Option<Connected>,
    /// What the connection is subscribed to.
    channels: Vec<String>,
    subscribed_at: Instant,
    /// On a cluster, the slot whose node it should be connected to.
    slot: Option<u16>,
    /// When to try that node again, if it has refused a connection.
    follow_at: Instant,
    waker: Waker,
}

/// What a [`Subscription`] received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PubSubEvent {
    /// It is subscribed from now on. Earlier messages are lost.
    Subscribed,
    Message {
        channel: String,
        payload: String,
    },
    /// Nothing until the deadline.
    Nothing,
}

impl Endpoint {
    /// A subscription for one thread, which connects when it is used. Fails if the system refuses a descriptor.
    #[cfg(feature = "runner")]
    pub(crate) fn subscription(&self, usage: &'static Usage) -> io::Result<Subscription> {
        Subscription::new(Connector::new(self.clone(), usage))
    }

    /// A connection and a subscription, with one look-up at a time for the two.
    pub(crate) fn connection_and_subscription(
        &self,
        usage: &'static Usage,
    ) -> io::Result<(Connection, Subscription)> {
        let connector = Connector::new(self.clone(), usage);
        Ok((Connection::new(connector.clone())?, Subscription::new(connector)?))
    }
}

impl Subscription {
    /// Does not connect yet. Fails if the system refuses a descriptor.
    fn new(connector: Connector) -> io::Result<Self> {
        Ok(Self {
            connector,
            connected: None,
            channels: Vec::new(),
            subscribed_at: Instant::now(),
            slot: None,
            follow_at: Instant::now(),
            waker: Waker::new()?,
        })
    }

    /// Wakes this subscription's thread when a deadline is shortened.
    pub(crate) fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// On a cluster, keeps the subscription at the node that has this key, so that it breaks when that node restarts.
    pub(crate) fn stay_with(&mut self, key: &str) {
        self.slot = self.connector.endpoint.is_cluster().then(|| slot(key.as_bytes()));
    }

    /// Lets the next call connect again.
    pub(crate) fn disconnect(&mut self) {
        self.connected = None;
    }

    /// Waits for the next message to one of these channels. It connects first if it has to.
    ///
    /// After an error it is not subscribed any more.
    pub(crate) fn next(
        &mut self,
        channels: &[String],
        deadline: &Deadline,
    ) -> Result<PubSubEvent, CallError> {
        let Some(mut connected) = self.connected.take().filter(|_| self.channels == channels) else {
            let deadline = deadline.at_most(CONNECT_LIMIT);
            let connected = self.connector.connect(None, &deadline)?;
            return self.subscribe(connected, channels, &deadline);
        };
        loop {
            let to_connect = deadline.at_most(CONNECT_LIMIT);
            if let Some(new) = self
                .connector
                .follow_name(&mut connected, &to_connect)
                .or_else(|| self.follow_slot(&connected, &to_connect))
            {
                return self.subscribe(new, channels, &to_connect);
            }
            if let Some(new) = self.connector.follow_login(&mut connected, &to_connect) {
                match self.subscribe(new, channels, &to_connect) {
                    Ok(event) => return Ok(event),
                    Err(error) => connected.warn_of_login("with the new password", &error, deadline),
                }
            }
            let event = match connected
                .stream
                .receive_any(&deadline.at_most(self.until_next_check(&connected)))
            {
                Ok(value) => match message(&value) {
                    Some((channel, payload)) => {
                        PubSubEvent::Message { channel: channel.to_owned(), payload: payload.to_owned() }
                    }
                    None => continue,
                },
                Err(error) if error.kind() == io::ErrorKind::TimedOut && error.raw_os_error().is_none() => {
                    if deadline.remaining().is_some() {
                        continue;
                    }
                    PubSubEvent::Nothing
                }
                Err(error) => {
                    return Err(failed(
                        Outcome::NotSent,
                        "listening to",
                        &connected.address,
                        error,
                        deadline,
                    ));
                }
            };
            self.connected = Some(connected);
            return Ok(event);
        }
    }

    /// A connection to replace this one, if another node is known to have the slot and can be reached.
    fn follow_slot(&mut self, old: &Connected, deadline: &Deadline) -> Option<Connected> {
        let Topology::Cluster(map) = &self.connector.endpoint.topology else { return None };
        let node = map
            .node_of(self.slot?)
            .filter(|node| *node != old.address && Instant::now() >= self.follow_at)?;
        // The calls to that node report what is wrong with it.
        let new = self.connector.connect_to(&node, 2, deadline).ok();
        if new.is_none() {
            self.follow_at = Instant::now() + NODE_CHECK_INTERVAL;
        }
        new
    }

    fn until_next_check(&self, connected: &Connected) -> Duration {
        let of_connection = connected.check_name_at.min(connected.check_login_at).time_left();
        let of_node = self.subscribed_at.elapsed().clamp(FIRST_NODE_CHECK, NODE_CHECK_INTERVAL);
        if self.slot.is_some() { of_connection.min(of_node) } else { of_connection }
    }

    fn subscribe(
        &mut self,
        mut connected: Connected,
        channels: &[String],
        deadline: &Deadline,
    ) -> Result<PubSubEvent, CallError> {
        let Connected { stream, address, .. } = &mut connected;
        stream.accept_replies_up_to(LONGEST_MESSAGE);
        let failed = |error| failed(Outcome::NotSent, "subscribing at", address, error, deadline);
        let subscribe = cmd("SUBSCRIBE").arg(channels).get_packed_command();
        stream.send(&subscribe, deadline).map_err(|(_, error)| failed(error))?;
        for _ in channels {
            match stream.receive_any(deadline).map_err(failed)? {
                Value::ServerError(error) => {
                    let (class, text) =
                        self.connector.usage.classify(&error, self.connector.endpoint.key_prefix());
                    let message = format!("{address} refused SUBSCRIBE: {text}");
                    return Err(
                        CallError::new(Outcome::Refused, class, message).with_code(ErrorCode::of(&error))
                    );
                }
                Value::Push { kind: PushKind::Subscribe, .. } => {}
                // RESP2, if the server does not know HELLO.
                Value::Array(items) if items.first().and_then(text) == Some("subscribe") => {}
                _ => return Err(failed(io::Error::other("the server sent an unexpected reply"))),
            }
        }
        self.connected = Some(connected);
        self.channels = channels.to_vec();
        self.subscribed_at = Instant::now();
        Ok(PubSubEvent::Subscribed)
    }
}

/// The channel and the payload of a value that is a message.
pub(crate) fn message(value: &Value) -> Option<(&str, &str)> {
    let data = match value {
        Value::Push { kind: PushKind::Message, data } => &data[..],
        Value::Array(items) if items.first().and_then(text) == Some("message") => &items[1..],
        _ => return None,
    };
    Some((text(data.first()?)?, text(data.get(1)?)?))
}
