//! Polls the Sentinels, and connects to the primary that they name. Only the pollers talk to a Sentinel.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::handshake::{Handshake, field, text};
use super::{Connected, Connector};
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::poller::Poller;
use crate::redis::endpoint::primary::Vote;
use crate::redis::endpoint::sentinel::Sentinels;
use crate::redis::endpoint::server::{Address, Server};
use crate::redis::error::{CallError, ErrorClass, Outcome, more_useful};
use crate::redis::server_error::{is_unknown_command, shortened};
use crate::redis::wire::stream::Stream;

/// How long a routine poll of a Sentinel may take, connecting included.
const POLL_LIMIT: Duration = Duration::from_secs(2);

/// How long a poll may take for a call with a long time limit. All other calls wait for the same poll.
const LONGEST_POLL: Duration = Duration::from_secs(10);

/// How long a poll waits on an open connection before it tries a new one.
const KEPT_LIMIT: Duration = Duration::from_secs(1);

/// The pause after a poll that failed.
const POLL_BACKOFF: Duration = Duration::from_secs(1);

impl Connector {
    /// Connects to a server that Sentinels call the primary, and that calls itself one.
    ///
    /// For some seconds after a failover some Sentinels still name the old primary, which may be back and believe in
    /// itself. So all are asked, and the server of the newest configuration comes first. A server that failed is not
    /// tried again.
    pub(super) fn connect_by_sentinels(
        &mut self,
        sentinels: &Arc<Sentinels>,
        deadline: &Deadline,
    ) -> Result<Connected, CallError> {
        let pollers = sentinels.pollers(|number| self.start_poller(sentinels, number, deadline));
        let pollers = pollers.map_err(|error| {
            CallError::not_sent("could not start a thread to poll the Sentinels").with_source(error)
        })?;
        self.pollers = Some(Arc::clone(&pollers));

        let mut failed = Vec::new();
        let mut server_error = None;
        // Enough rounds for each Sentinel to name another server, plus one for a promotion.
        for _ in 0..=sentinels.servers.len() {
            sentinels
                .refresh(&pollers, &self.shared.lookups, deadline)
                .map_err(|error| server_error.take().unwrap_or(error))?;
            let candidates = sentinels.candidates(&failed);
            let Some(address) = candidates.first() else { break };
            // An equal share for each candidate, and one for a server that is promoted meanwhile.
            match self.connect_to(address, candidates.len() + 1, deadline) {
                Ok(mut connected) => {
                    // In this order, an announcement either shows in the candidates or closes the connection.
                    sentinels.track(address, connected.stream.closer());
                    if sentinels.candidates(&failed).first() == Some(address) {
                        return Ok(connected);
                    }
                }
                Err(error) => {
                    failed.push(address.clone());
                    server_error = more_useful(server_error, error);
                }
            }
        }
        Err(server_error.unwrap_or_else(|| {
            CallError::not_sent("the Sentinels name another server as the primary each time they are asked")
        }))
    }

    /// Starts polling the Sentinel with this number.
    ///
    /// The first poll ends a little before the deadline of this `call`, so that the call can say what took too long.
    fn start_poller(&self, sentinels: &Arc<Sentinels>, number: usize, call: &Deadline) -> io::Result<Poller> {
        let mut endpoint = self.endpoint.clone();
        // That login is for the servers only.
        endpoint.login = None;
        let interval = endpoint.poll_interval;
        let connector = Self::new(endpoint, self.usage);
        let mut first_limit = call.remaining().map(|left| left / 10 * 9);
        let sentinels = Arc::clone(sentinels);
        let mut kept = None;

        Poller::start("tr-sentinel", connector.shared.lookups.clone(), interval, move |end| {
            let limit = sentinels.requested_poll_limit().clamp(POLL_LIMIT, LONGEST_POLL);
            let deadline = end.at_most(first_limit.take().map_or(limit, |first| first.min(limit)));
            let answer =
                connector.ask_sentinel(&sentinels.servers[number], &sentinels.primary, &mut kept, &deadline);
            let pause = if answer.is_ok() { interval } else { POLL_BACKOFF.max(interval) };
            // A stop says nothing about the Sentinel.
            if !deadline.is_operation_over() {
                sentinels.record(number, answer.map_err(CallError::at_sentinel), &deadline);
            }
            pause
        })
    }

    /// Asks a Sentinel for the primary, over the `kept` connection if that still works. A new connection is left there.
    fn ask_sentinel(
        &self,
        sentinel: &Server,
        primary: &str,
        kept: &mut Option<Stream>,
        deadline: &Deadline,
    ) -> Result<Vote, CallError> {
        if let Some(stream) = kept.take() {
            let deadline = deadline.at_most(KEPT_LIMIT);
            let mut handshake = self.handshake(sentinel, stream, &deadline);
            if let Ok(vote) = handshake.ask_again(primary) {
                *kept = Some(handshake.stream);
                return Ok(vote);
            }
        }
        let (vote, stream) = self.open(&sentinel.address, sentinel.tls, deadline, |stream, deadline| {
            let mut handshake = self.handshake(sentinel, stream, deadline);
            Ok((handshake.ask(primary)?, handshake.stream))
        })?;
        *kept = Some(stream);
        Ok(vote)
    }
}

impl Handshake<'_> {
    /// Logs in to a Sentinel, and asks it for the primary of this name and the epoch of its configuration.
    ///
    /// A Sentinel without a login of its own gets the servers' password only after it has answered `NOAUTH`.
    fn ask(&mut self, primary: &str) -> Result<Vote, CallError> {
        let mut replies = self.send_questions(self.auth(), primary)?;
        if matches!(replies.last(), Some(Value::ServerError(error)) if error.code() == "NOAUTH") {
            const ADVICE: &str = "give the Sentinels' login as ?sentinel_username=USER&sentinel_password=PASSWORD \
                in a redis-sentinel:// URL, or in the URLs for RedisStore::sentinel";
            let refused = |what: &str| {
                let message = format!("the Sentinel {} {what}; {ADVICE}", self.server.address);
                CallError::new(Outcome::NotSent, ErrorClass::Permanent, message).with_login_refused(true)
            };
            let missing = refused("needs a password (NOAUTH)");
            let wrong = refused("rejected the servers' login");
            let login = self.servers_login.ok_or(missing)?;
            replies = self
                .send_questions(Some(login.auth()), primary)
                .map_err(|error| if error.is_login_refused() { wrong.with_source(error) } else { error })?;
        }
        self.read_answers(replies, primary)
    }

    /// Repeats [`ask`](Self::ask) on a connection that is logged in.
    fn ask_again(&mut self, primary: &str) -> Result<Vote, CallError> {
        let replies = self.send_questions(None, primary)?;
        self.read_answers(replies, primary)
    }

    /// Sends the two questions, after `auth` if it is given, and returns their replies.
    fn send_questions(&mut self, auth: Option<Cmd>, primary: &str) -> Result<Vec<Value>, CallError> {
        let auths = auth.iter().len();
        // During a failover only the second reply names the promoted server. In this order an old server never comes with
        // a new epoch, whatever happens between the two.
        let questions =
            ["MASTER", "GET-MASTER-ADDR-BY-NAME"].map(|it| cmd("SENTINEL").arg(it).arg(primary).take());
        let commands: Vec<_> = auth.into_iter().chain(questions).collect();
        let mut replies = self.exchange(&commands)?;
        self.expect_ok("AUTH", replies.drain(..auths))?;
        Ok(replies)
    }

    fn read_answers(&self, replies: Vec<Value>, primary: &str) -> Result<Vote, CallError> {
        let mut replies = replies.into_iter();
        // A user may lack the right to ask for the epoch.
        let epoch = replies.next().and_then(|reply| field(&reply, "config-epoch")?.parse().ok());
        match replies.next().unwrap_or_default() {
            Value::ServerError(error) if is_unknown_command(&error) => Err(self.error(
                ErrorClass::Permanent,
                "is not a Sentinel; name the Sentinels, not the servers that they watch",
            )),
            Value::ServerError(error) => Err(self.refused("SENTINEL GET-MASTER-ADDR-BY-NAME", &error)),
            Value::Nil => {
                let what = format!("is a Sentinel that watches no primary named {:?}", shortened(primary));
                Err(self.error(ErrorClass::Permanent, &what))
            }
            reply => host_and_port(&reply)
                .map(|address| (address, epoch.unwrap_or_default()))
                .ok_or_else(|| self.error(ErrorClass::Transient, "gave an invalid address for the primary")),
        }
    }
}

fn host_and_port(reply: &Value) -> Option<Address> {
    let Value::Array(items) = reply else { return None };
    let [host, port] = &items[..] else { return None };
    Address::parse(text(host)?, text(port)?)
}
