//! Connects to the primary under Sentinel. It takes the steps that a [`PrimarySearch`] names, and decides nothing itself.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::{Connected, Connector};
use crate::base::{Instant, log};
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::Topology;
use crate::redis::endpoint::poller::{Poller, Pollers};
use crate::redis::endpoint::primary::proof::SentinelProof;
use crate::redis::endpoint::primary::search::{PrimarySearch, SearchFailure, SearchStep};
use crate::redis::endpoint::replicas::Plan;
use crate::redis::endpoint::sentinel::{ExtraPolls, Sentinels, Waiter};
use crate::redis::endpoint::server::{Address, Server};
use crate::redis::error::{CallError, more_useful};

/// A poll is overdue once it has run for this part of a waiting call's time limit, and for the shortest time below.
const OVERDUE_PARTS: u32 = 3;
const SHORTEST_OVERDUE: Duration = Duration::from_millis(100);

/// How long a probe of a better server may take, and the pause after it.
const PROBE_LIMIT: Duration = Duration::from_secs(2);
const PROBE_PAUSE: Duration = Duration::from_secs(1);

/// The pause after a probe whose login was refused. Each of those may call the function for credentials.
const LONG_PROBE_PAUSE: Duration = Duration::from_secs(5);

/// One call's wait for the Sentinels' answers.
struct AnswerWait<'a> {
    sentinels: &'a Sentinels,
    pollers: &'a Pollers,
    deadline: &'a Deadline,
    waiter: Arc<Waiter>,
    overdue_after: Duration,
    /// They end with the call.
    extra_polls: Vec<Poller>,
}

impl Connector {
    /// Connects to a server that Sentinels call the primary, and that calls itself one.
    pub(super) fn connect_by_sentinels(
        &mut self,
        sentinels: &Arc<Sentinels>,
        deadline: &Deadline,
    ) -> Result<Connected, CallError> {
        let pollers = sentinels.pollers(|| self.start_pollers(sentinels, deadline)).map_err(no_thread)?;
        self.pollers = Some(Arc::clone(&pollers));
        let mut wait = AnswerWait::new(sentinels, &pollers, deadline)?;

        let mut search = PrimarySearch::new(Instant::now());
        let mut connected = None;
        let mut server_error = None;
        let outcome = loop {
            match sentinels.next_step(&mut search, deadline) {
                SearchStep::Ask => pollers.poll_now(),
                SearchStep::AwaitFirstVote => wait.for_first_vote(search.asked_at())?,
                SearchStep::AwaitOthers { until } => wait.until(until)?,
                SearchStep::Connect { server, parts, run_id } => {
                    let result = self.connect_to(&server, parts, deadline);
                    match result.and_then(|new| self.confirm(new, run_id, &deadline.share(parts))) {
                        Ok(mut new) => {
                            search.connected(server, new.stream.closer(), new.round_trip, Instant::now());
                            connected = Some(new);
                        }
                        Err(error) => {
                            search.failed(server);
                            server_error = more_useful(server_error, error.at_named_primary());
                        }
                    }
                }
                SearchStep::Use { is_fallback } => break Ok(is_fallback),
                SearchStep::GiveUp(failure) => break Err(failure),
            }
        };

        // The caller has waited in vain for these look-ups, so its stop reports their threads.
        for poller in search.unanswered().iter().filter_map(|number| pollers.of_sentinels.get(*number)) {
            poller.lookups.count_also_in(&self.shared.lookups);
        }

        match (outcome, server_error) {
            (Ok(is_fallback), server_error) => {
                let connected = connected.expect("a search uses only a server that it has connected to");
                if is_fallback {
                    pollers.ensure_prober(|| self.start_prober(sentinels)).map_err(no_thread)?;
                }
                sentinels.log_fallback(&connected.address, server_error.filter(|_| is_fallback));
                Ok(connected)
            }
            (Err(_), Some(error)) => Err(sentinels.explain(error)),
            (Err(SearchFailure::NoVote), None) => Err(sentinels.no_vote(search.asked_at(), deadline)),
            (Err(SearchFailure::NoServer), None) => Err(CallError::not_sent(
                "the Sentinels name another server as the primary each time they are asked",
            )),
        }
    }

    /// Finds out whether enough Sentinels have named this server since then. It asks them only if their
    /// regular polls do not show that.
    pub(in crate::redis) fn ask_sentinels(
        &self,
        server: &Address,
        since: Instant,
        deadline: &Deadline,
    ) -> SentinelProof {
        let (Topology::Sentinel(sentinels), Some(pollers)) = (&self.endpoint.topology, &self.pollers) else {
            return SentinelProof::NotNeeded;
        };
        let is_missing = || matches!(sentinels.proof(server, since), SentinelProof::Missing(_));
        if is_missing()
            && let Ok(waiter) = sentinels.add_waiter(deadline)
        {
            let asked_at = Instant::now();
            pollers.poll_now();
            while is_missing() && sentinels.may_prove(asked_at) && deadline.wait_for(&waiter.waker).is_ok() {}
        }
        sentinels.proof(server, since)
    }

    /// Only the Sentinel that runs a failover tells of it, and a new process has not seen the promoted replica leave. So if a
    /// server lacks a replica at its first listing, this waits briefly until each has been polled. Returns whether it has waited.
    pub(in crate::redis) fn await_all_sentinels(&self, plan: &Plan, deadline: &Deadline) -> bool {
        const LIMIT: Duration = Duration::from_millis(250);
        const PAUSE: Duration = Duration::from_millis(1);

        let (Topology::Sentinel(sentinels), Some(pollers), Some(since)) =
            (&self.endpoint.topology, &self.pollers, plan.first_listed_at)
        else {
            return false;
        };
        let Plan { followers, .. } = plan;
        let is_in_doubt = || sentinels.may_hide_failover(followers.replicas + followers.tools, since);
        if since.elapsed() >= LIMIT || followers.is_hidden || !is_in_doubt() {
            return false;
        }
        pollers.poll_now();
        let deadline = deadline.at_most((since + LIMIT).time_left());
        while is_in_doubt() && deadline.remaining().is_some() {
            deadline.pause(PAUSE).ok();
        }
        true
    }

    /// Makes sure that the server has this run id, if one is given.
    fn confirm(
        &self,
        new: Connected,
        run_id: Option<String>,
        deadline: &Deadline,
    ) -> Result<Connected, CallError> {
        let Some(run_id) = run_id else { return Ok(new) };
        let server = Server { address: new.address.clone(), ..self.endpoint.server.clone() };
        let stream = self.handshake(&server, new.stream, deadline).expect_run_id(&run_id)?;
        Ok(Connected { stream, ..new })
    }

    /// Starts the thread that ends fallbacks. A call could not do that: it would have to wait for a server that hangs.
    fn start_prober(&self, sentinels: &Arc<Sentinels>) -> io::Result<Poller> {
        let connector = Self::new(self.endpoint.clone(), self.usage);
        let sentinels = Arc::clone(sentinels);
        Poller::start(PROBE_PAUSE, move |end| {
            let mut pause = PROBE_PAUSE;
            for (run_id, server) in sentinels.servers_to_probe() {
                let deadline = end.at_most(PROBE_LIMIT);
                match connector
                    .probe(&server, &deadline)
                    .and_then(|new| connector.confirm(new, run_id, &deadline))
                {
                    Ok(_) => sentinels.note_working(&server),
                    Err(error) => {
                        log::debug!("the fallback goes on: {error}");
                        if error.is_login_refused() {
                            pause = LONG_PROBE_PAUSE;
                        }
                    }
                }
            }
            pause
        })
    }

    /// Connects with the last credentials, and asks for new ones only if those are refused. The server may be gone for good.
    pub(super) fn probe(&self, server: &Address, deadline: &Deadline) -> Result<Connected, CallError> {
        if let Some(last) = self.shared.login.as_ref().and_then(|login| login.last_credentials()) {
            let result = self.log_in(server, Some(last), deadline);
            if !result.as_ref().is_err_and(CallError::is_login_refused) {
                return result;
            }
        }
        self.connect_to(server, 1, deadline)
    }
}

impl<'a> AnswerWait<'a> {
    fn new(
        sentinels: &'a Sentinels,
        pollers: &'a Pollers,
        deadline: &'a Deadline,
    ) -> Result<Self, CallError> {
        let waiter = sentinels.add_waiter(deadline).map_err(no_wait)?;
        let overdue_after = (deadline.at().time_left() / OVERDUE_PARTS).max(SHORTEST_OVERDUE);
        Ok(Self { sentinels, pollers, deadline, waiter, overdue_after, extra_polls: Vec::new() })
    }

    /// Waits until a poll ends, or starts extra polls if all are overdue.
    ///
    /// A poll that began during an outage can stay stuck after it. It may also be merely slow, so it goes on.
    fn for_first_vote(&mut self, asked_at: Instant) -> Result<(), CallError> {
        let awaited = self.sentinels.awaited(asked_at);
        if let ExtraPolls::NotBefore(due) = self.sentinels.claim_extra_polls(&awaited, self.overdue_after) {
            return self.until(due);
        }
        for poller in awaited.into_iter().filter_map(|number| self.pollers.of_sentinels.get(number)) {
            match poller.start_extra_poll() {
                Ok(poll) => self.extra_polls.push(poll),
                // The regular poll may still answer.
                Err(error) => log::debug!("{}", no_thread(error)),
            }
        }
        Ok(())
    }

    /// Waits until a poll ends, but no longer than until then.
    fn until(&self, until: Instant) -> Result<(), CallError> {
        match self.deadline.at_most(until.time_left()).wait_for(&self.waiter.waker) {
            Err(error) if error.kind() != io::ErrorKind::TimedOut => Err(no_wait(error)),
            _ => Ok(()),
        }
    }
}

fn no_thread(error: io::Error) -> CallError {
    CallError::not_sent("could not start a thread to poll the Sentinels").with_source(error)
}

fn no_wait(error: io::Error) -> CallError {
    CallError::not_sent("could not wait for the Sentinels").with_source(error)
}
