//! Sentinels, and which server is the primary according to them.

use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::poller::Poller;
use super::primary::{PrimaryCandidate, PrimaryTracker, Vote, candidates};
use super::server::{Address, Server};
use crate::base::{Instant, locked, log};
use crate::redis::connect::handshake::{Handshake, field, text};
use crate::redis::deadline::Deadline;
use crate::redis::error::{CallError, ErrorClass, Outcome, more_useful};
use crate::redis::server_error::{is_unknown_command, shortened};
use crate::redis::wire::stream::Closer;

/// How long a silent Sentinel is not asked if the others are enough: a failover pays for it once, and one that answers
/// again is soon asked again.
const REST: Duration = Duration::from_secs(10);

/// The Sentinels that watch one primary. All connections of one endpoint share them.
#[derive(Debug)]
pub(in crate::redis) struct Sentinels {
    /// At least one.
    all: Vec<Sentinel>,
    /// Their name for the primary.
    pub(in crate::redis) primary: String,
    tracker: Mutex<PrimaryTracker>,
    /// One thread for each Sentinel, so that a silent one delays no other. The connections own them.
    pollers: Mutex<Weak<Vec<Poller>>>,
}

#[derive(Debug)]
struct Sentinel {
    server: Server,
    /// When it used up its time without an answer, if it did so last.
    silent_since: Mutex<Option<Instant>>,
}

impl Sentinels {
    pub(in crate::redis) fn new(sentinels: Vec<Server>, primary: String) -> Self {
        let tracker = Mutex::new(PrimaryTracker::new(sentinels.len()));
        let all = sentinels.into_iter().map(|server| Sentinel { server, silent_since: Mutex::default() });
        Self { all: all.collect(), primary, tracker, pollers: Mutex::default() }
    }

    /// How many there are.
    pub(in crate::redis) fn len(&self) -> usize {
        self.all.len()
    }

    /// Closes this connection when its server is replaced.
    pub(in crate::redis) fn track(&self, server: &Address, connection: Closer) {
        locked(&self.tracker).track(server.clone(), connection);
    }

    /// The threads that poll the Sentinels. If none run, `start` starts one for each Sentinel, given its number.
    pub(in crate::redis) fn pollers(
        &self,
        start: impl Fn(usize) -> io::Result<Poller>,
    ) -> io::Result<Arc<Vec<Poller>>> {
        let mut running = locked(&self.pollers);
        if let Some(pollers) = running.upgrade() {
            return Ok(pollers);
        }
        let pollers = Arc::new((0..self.len()).map(start).collect::<io::Result<_>>()?);
        *running = Arc::downgrade(&pollers);
        Ok(pollers)
    }

    /// Asks each Sentinel by `ask` which server is the primary. Returns the most credible server first, and an error to
    /// report if there is no server.
    pub(in crate::redis) fn ask_all(
        &self,
        deadline: &Deadline,
        ask: impl Fn(&Server, &str, &Deadline) -> Result<Vote, CallError>,
    ) -> (Vec<PrimaryCandidate>, Option<CallError>) {
        let mut votes = Vec::new();
        let mut failure = None;
        for (turn, (number, silent_since)) in self.in_order().into_iter().enumerate() {
            if self.skips(silent_since, votes.len(), Instant::now()) {
                continue;
            }
            // An equal share for each Sentinel that is left, and one for the servers.
            match self.ask_one(number, &deadline.share(self.all.len() - turn + 1), &ask) {
                Ok(vote) => votes.push(vote),
                Err(error) => failure = more_useful(failure, error),
            }
        }
        (candidates(&votes), failure)
    }

    #[cfg(feature = "tls")]
    pub(in crate::redis) fn addresses(&self) -> impl Iterator<Item = &Address> {
        self.all.iter().map(|sentinel| &sentinel.server.address)
    }

    /// Asks the Sentinel with this number, and closes the connections to a server that its answer replaces.
    pub(in crate::redis) fn ask_one(
        &self,
        number: usize,
        deadline: &Deadline,
        ask: impl FnOnce(&Server, &str, &Deadline) -> Result<Vote, CallError>,
    ) -> Result<Vote, CallError> {
        let sentinel = &self.all[number];
        let asked_at = Instant::now();
        let answer = ask(&sentinel.server, &self.primary, deadline);
        // A stop says nothing about the Sentinel.
        if answer.is_err() && deadline.is_operation_over() {
            return answer;
        }
        let is_silent = answer.is_err() && deadline.remaining().is_none();
        sentinel.set_silent_since(is_silent.then(Instant::now));

        let mut tracker = locked(&self.tracker);
        let had_votes = tracker.has_votes();
        let moved_to = tracker.record(number, asked_at, answer.as_ref().ok().cloned());
        let was_last = had_votes && !tracker.has_votes();
        drop(tracker);
        let name = &self.primary;
        match (&answer, moved_to) {
            (Ok(_), None) => {}
            (Ok(_), Some(server)) => log::info!("the primary {name:?} has moved to {server}"),
            (Err(error), _) if was_last => {
                log::warn!("no Sentinel answers, so a failover of {name:?} would go unnoticed: {error}");
            }
            (Err(error), _) => log::debug!("{error}"),
        }
        answer
    }

    /// The numbers of all Sentinels, the silent ones last.
    fn in_order(&self) -> Vec<(usize, Option<Instant>)> {
        let mut all: Vec<_> = self.all.iter().map(Sentinel::silent_since).enumerate().collect();
        all.sort_by_key(|(_, silent_since)| silent_since.is_some());
        all
    }

    /// Whether to leave a Sentinel alone: it was silent lately, and more than half of all have answered.
    fn skips(&self, silent_since: Option<Instant>, answered: usize, now: Instant) -> bool {
        let was_silent = silent_since.is_some_and(|since| now.saturating_duration_since(since) < REST);
        was_silent && answered > self.all.len() / 2
    }
}

impl Sentinel {
    fn silent_since(&self) -> Option<Instant> {
        *locked(&self.silent_since)
    }

    fn set_silent_since(&self, since: Option<Instant>) {
        *locked(&self.silent_since) = since;
    }
}

impl Handshake<'_> {
    /// Logs in to a Sentinel, and asks it for the primary of this name and the epoch of its configuration.
    ///
    /// A Sentinel without a login of its own gets the servers' password only after it has answered `NOAUTH`.
    pub(in crate::redis) fn ask(&mut self, primary: &str) -> Result<Vote, CallError> {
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
    pub(in crate::redis) fn ask_again(&mut self, primary: &str) -> Result<Vote, CallError> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sentinel_is_skipped_while_it_rests_and_more_than_half_have_answered() {
        let moment = Duration::from_nanos(1);
        for (all, answered, silent_for, is_skipped) in [
            (3, 2, Some(Duration::ZERO), true),
            (3, 2, Some(REST - moment), true),
            (3, 2, Some(REST), false),
            (3, 2, None, false),
            (3, 1, Some(Duration::ZERO), false),
            (2, 1, Some(Duration::ZERO), false),
            (4, 2, Some(Duration::ZERO), false),
            (5, 3, Some(Duration::ZERO), true),
            (1, 0, Some(Duration::ZERO), false),
        ] {
            let sentinel = Server::parse("redis://h", 6379).expect("a good URL");
            let sentinels = Sentinels::new(vec![sentinel; all], "m".to_owned());
            let silent_at = Instant::now();
            let now = silent_at + silent_for.unwrap_or_default();
            let skipped = sentinels.skips(silent_for.map(|_| silent_at), answered, now);
            assert_eq!(skipped, is_skipped, "{answered} of {all} answered, silent for {silent_for:?}");
        }
    }
}
