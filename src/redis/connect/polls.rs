//! Polls the Sentinels. No other code talks to them.

mod survey;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};
use redis::{Cmd, Value, cmd};

use self::survey::{Scout, Survey};
use super::Connector;
use super::handshake::{Handshake, field, text};
use crate::base::{Instant, log};
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::poller::{PeerPollers, Poller, Pollers, SentinelPoller};
use crate::redis::endpoint::primary::votes::{PeerCount, PollResult, Vote};
use crate::redis::endpoint::sentinel::{PollTarget, Sentinels};
use crate::redis::endpoint::server::{Address, Server};
use crate::redis::error::{CallError, ErrorClass, Outcome};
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

/// One Sentinel, and the way to reach it.
struct PolledSentinel {
    connector: Connector,
    /// For probes. It has the servers' login.
    server_connector: Connector,
    sentinels: Arc<Sentinels>,
    target: PollTarget,
    /// Its address and login.
    server: Server,
}

/// What a thread keeps from one poll to the next.
#[derive(Default)]
struct KeptConnection {
    /// Only a poll that succeeds keeps its connection.
    stream: Option<Stream>,
    survey: Survey,
}

/// An answer, and the connection over which it came.
struct Opinion {
    vote: Vote,
    stream: Stream,
}

/// The thread that gets second opinions, so that they delay no poll.
struct SecondOpinions {
    thread: Poller,
    /// Only those whose server works.
    answers: Receiver<Opinion>,
}

impl Connector {
    pub(super) fn start_pollers(&self, sentinels: &Arc<Sentinels>, call: &Deadline) -> io::Result<Pollers> {
        let peers = Arc::<PeerPollers>::default();
        let start = |number| self.start_poller(sentinels, number, &peers, call);
        let pollers = (0..sentinels.servers.len()).map(start).collect::<io::Result<_>>()?;
        // They may be known from earlier connections.
        if !sentinels.members().is_empty() {
            Scout::wake(self, sentinels, &peers);
        }
        Ok(Pollers::new(pollers, peers))
    }

    /// Starts polling the Sentinel with this number.
    ///
    /// The first poll ends a little before the deadline of this `call`, so that the call can say what took too long.
    fn start_poller(
        &self,
        sentinels: &Arc<Sentinels>,
        number: usize,
        peers: &Arc<PeerPollers>,
        call: &Deadline,
    ) -> io::Result<SentinelPoller> {
        let sentinel = Arc::new(PolledSentinel::new(self, sentinels, PollTarget::InUrl(number)));
        let lookups = sentinel.connector.shared.lookups.clone();
        let extra_poll = Arc::new({
            let sentinel = Arc::clone(&sentinel);
            move |end: &Deadline| sentinel.extra_poll(end)
        });

        let mut first_limit = call.remaining().map(|left| left / 10 * 9);
        let mut state = KeptConnection::default();
        let mut second_opinions: Option<SecondOpinions> = None;
        let peers = Arc::clone(peers);
        let thread = Poller::start(self.endpoint.poll_interval, move |end| {
            let limit = first_limit.take().unwrap_or(Duration::MAX).min(sentinel.poll_limit());
            // It is taken first, so that the poll's answer is the later one.
            let second = second_opinions.as_ref().and_then(|it| it.answers.try_recv().ok());
            sentinel.poll(&mut state, &end.at_most(limit));
            if state.survey.take_news() {
                Scout::wake(&sentinel.connector, &sentinel.sentinels, &peers);
            }
            if let Some(second) = second {
                sentinel.consider(second, &mut state);
            }
            if state.stream.is_some() && sentinel.sentinels.claim_second_opinion() {
                sentinel.request_second_opinion(&mut second_opinions);
            }
            sentinel.pause(&state)
        })?;
        Ok(SentinelPoller { thread, lookups, extra_poll })
    }
}

impl PolledSentinel {
    fn new(connector: &Connector, sentinels: &Arc<Sentinels>, target: PollTarget) -> Self {
        let server = match &target {
            PollTarget::InUrl(number) => sentinels.servers[*number].clone(),
            PollTarget::Learned(peer) => {
                Server { address: peer.address.clone(), ..sentinels.servers[0].clone() }
            }
        };
        let mut endpoint = connector.endpoint.clone();
        // That login is for the servers only.
        endpoint.login = None;
        // A dead Sentinel's address may be a stranger's by now.
        if matches!(target, PollTarget::Learned(_)) && !sentinels.need_servers_login.load(Ordering::Relaxed) {
            endpoint.server.credentials = None;
        }
        Self {
            connector: Connector::new(endpoint, connector.usage),
            server_connector: Connector::new(connector.endpoint.clone(), connector.usage),
            sentinels: Arc::clone(sentinels),
            target,
            server,
        }
    }

    fn poll_limit(&self) -> Duration {
        self.sentinels.requested_poll_limit().clamp(POLL_LIMIT, LONGEST_POLL)
    }

    fn pause(&self, state: &KeptConnection) -> Duration {
        let interval = self.connector.endpoint.poll_interval;
        if state.stream.is_some() { interval } else { POLL_BACKOFF.max(interval) }
    }

    fn poll(&self, state: &mut KeptConnection, deadline: &Deadline) {
        let Self { sentinels, target, .. } = self;
        let began_at = Instant::now();
        sentinels.set_running_since(target, Some(began_at));
        let answer = self.ask(state, deadline);
        sentinels.set_running_since(target, None);

        match answer {
            // A stop says nothing about the Sentinel.
            _ if deadline.is_operation_over() => {}
            Ok((vote, is_same_connection)) => {
                let named = PollResult::Named { vote: state.survey.with_tools(&vote), is_same_connection };
                sentinels.record(target, began_at, named, None);
                // The first answer is the one that a call waits for.
                if is_same_connection && let Err(error) = self.survey(state, &vote, deadline) {
                    log::debug!("{error}");
                }
            }
            Err(error) => {
                let result =
                    if deadline.remaining().is_some() { PollResult::Refused } else { PollResult::TimedOut };
                sentinels.record(target, began_at, result, Some(error.at_sentinel()));
            }
        }
    }

    /// Asks over a new connection, beside a regular poll. That one reports any failure.
    fn extra_poll(&self, end: &Deadline) {
        let began_at = Instant::now();
        if let Ok(Opinion { vote, .. }) = self.ask_over_new_connection(&end.at_most(LONGEST_POLL)) {
            self.sentinels.record_extra(&self.target, began_at, vote);
        }
    }

    /// Asks for the primary, over the kept connection if that still works. Returns the vote, and whether it did.
    fn ask(&self, state: &mut KeptConnection, deadline: &Deadline) -> Result<(Vote, bool), CallError> {
        let own =
            state.stream.take().and_then(|stream| self.ask_over(stream, &deadline.at_most(KEPT_LIMIT)).ok());
        if let Some(Opinion { vote, stream }) = own {
            state.stream = Some(stream);
            return Ok((vote, true));
        }

        let Opinion { vote, stream } = self.ask_over_new_connection(deadline)?;
        *state = KeptConnection { stream: Some(stream), ..KeptConnection::default() };
        // The address may now lead to a learned Sentinel, which must not count twice.
        if matches!(self.target, PollTarget::InUrl(_)) && self.sentinels.has_listed_peers() {
            self.survey(state, &vote, deadline)?;
        }
        Ok((vote, false))
    }

    fn ask_over(&self, stream: Stream, deadline: &Deadline) -> Result<Opinion, CallError> {
        let mut handshake = self.connector.handshake(&self.server, stream, deadline);
        let vote = handshake.ask_again(&self.sentinels.primary)?;
        Ok(Opinion { vote, stream: handshake.stream })
    }

    fn ask_over_new_connection(&self, deadline: &Deadline) -> Result<Opinion, CallError> {
        self.connector.open(&self.server.address, self.server.tls, deadline, |stream, deadline| {
            let mut handshake = self.connector.handshake(&self.server, stream, deadline);
            let vote = handshake.ask(&self.sentinels)?;
            if let PollTarget::Learned(peer) = &self.target {
                handshake.expect_sentinel_id(&peer.id)?;
            }
            Ok(Opinion { vote, stream: handshake.stream })
        })
    }
}

/// Second opinions. The address may lead to another Sentinel too.
impl PolledSentinel {
    /// Wakes the thread that asks. The first request starts it.
    fn request_second_opinion(self: &Arc<Self>, running: &mut Option<SecondOpinions>) {
        if let Some(running) = running {
            running.thread.poll_now();
            return;
        }
        let sentinel = Arc::clone(self);
        let (sender, answers) = bounded(1);
        let started = Poller::start(Duration::ZERO, move |end| {
            match sentinel.second_opinion(end) {
                // If the poll has not taken the last one yet, that one will do.
                Ok(Some(second)) => drop(sender.try_send(second)),
                Ok(None) => {}
                Err(error) => log::debug!("got no second opinion on the primary: {error}"),
            }
            Duration::MAX
        });
        match started {
            Ok(thread) => *running = Some(SecondOpinions { thread, answers }),
            Err(error) => log::debug!("could not start a thread to ask another Sentinel: {error}"),
        }
    }

    /// Asks over a new connection. Returns the answer if it is preferable and its server works.
    fn second_opinion(&self, end: &Deadline) -> Result<Option<Opinion>, CallError> {
        let second = self.ask_over_new_connection(&end.at_most(POLL_LIMIT))?;
        if !self.sentinels.prefers(&second.vote) {
            return Ok(None);
        }
        self.server_connector.probe(&second.vote.server, &end.at_most(POLL_LIMIT))?;
        Ok(Some(second))
    }

    /// Moves the poll to the connection of the `second` opinion, if that is still preferable.
    fn consider(&self, second: Opinion, state: &mut KeptConnection) {
        let Opinion { vote, stream } = second;
        if !self.sentinels.prefers(&vote) {
            return;
        }
        log::warn!(
            "the server that {} named keeps failing, so the poll moves to another Sentinel there, which names {}; \
             if that Sentinel is stale, shut it down with its server",
            self.server.address,
            vote.server
        );
        *state = KeptConnection { stream: Some(stream), ..KeptConnection::default() };
        self.sentinels.record_extra(&self.target, Instant::now(), vote);
    }
}

impl Handshake<'_> {
    /// Logs in to a Sentinel, and asks it for the primary of this name and the epoch of its configuration.
    ///
    /// A Sentinel without a login of its own gets the servers' password only after it has answered `NOAUTH`.
    fn ask(&mut self, sentinels: &Sentinels) -> Result<Vote, CallError> {
        let primary = &sentinels.primary;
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
            sentinels.need_servers_login.store(true, Ordering::Relaxed);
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
        // During a failover only the second reply names the promoted server. In this order, a failover between the two
        // cannot pair the old server with the new epoch. A Sentinel that cannot resolve the new primary's name still does
        // that, and then only a majority outvotes it.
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
        let details = replies.next().unwrap_or_default();
        let epoch = field(&details, "config-epoch").and_then(|epoch| epoch.parse().ok());
        let replicas = field(&details, "num-slaves").and_then(|count| count.parse().ok());
        let count = |name: &str| field(&details, name)?.parse().ok();
        let peers = count("num-other-sentinels")
            .zip(count("quorum"))
            .map(|(listed, quorum)| PeerCount { listed, quorum });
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
                .map(|server| Vote {
                    run_id: run_id(&details, &server),
                    is_failing_over: describes(&details, &server)
                        && field(&details, "flags").is_some_and(|it| it.contains("failover_in_progress")),
                    server,
                    epoch: epoch.unwrap_or_default(),
                    replicas,
                    tools: None,
                    peers,
                })
                .ok_or_else(|| self.error(ErrorClass::Transient, "gave an invalid address for the primary")),
        }
    }
}

/// The id of this server's process, from the reply to `SENTINEL MASTER`.
fn run_id(details: &Value, server: &Address) -> Option<String> {
    field(details, "runid").filter(|id| !id.is_empty() && describes(details, server)).map(str::to_owned)
}

/// Whether the reply to `SENTINEL MASTER` is about this server. Until a failover has ended, it describes the old primary.
fn describes(details: &Value, server: &Address) -> bool {
    let address = field(details, "ip").zip(field(details, "port"));
    address.and_then(|(host, port)| Address::parse(host, port)).as_ref() == Some(server)
}

fn host_and_port(reply: &Value) -> Option<Address> {
    let Value::Array(items) = reply else { return None };
    let [host, port] = &items[..] else { return None };
    Address::parse(text(host)?, text(port)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_id_counts_only_for_the_address_that_it_comes_with() {
        let server = Address::Tcp { host: "redis".to_owned(), port: 1 };
        for (port, id, expected) in [("1", "a", Some("a")), ("2", "a", None), ("1", "", None)] {
            let details = ["ip", "redis", "port", port, "runid", id].map(|it| Value::BulkString(it.into()));
            assert_eq!(run_id(&Value::Array(details.into()), &server).as_deref(), expected);
        }
    }
}
