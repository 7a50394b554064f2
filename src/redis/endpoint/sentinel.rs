//! Shares the [choice of the primary](super::primary) between threads: pollers record answers here, and new connections wait
//! for them. It closes the connections that the choice evicts, and tells people what is wrong. It decides nothing itself.

mod learning;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use std::{io, mem};

use super::poller::Pollers;
use super::primary::PrimaryChoice;
use super::primary::peers::{Peer, Peers};
use super::primary::proof::{self, Naming, SentinelProof};
use super::primary::search::{PrimarySearch, SearchStep};
use super::primary::votes::{PollResult, PrimaryCandidate, VOTE_LASTS, Vote, Votes};
use super::server::{Address, Server};
use crate::base::{Instant, PerProcess, locked, log};
use crate::redis::deadline::{Deadline, Waker};
use crate::redis::error::{CallError, ErrorClass, more_useful};
use crate::redis::wire::stream::Closer;

/// How long a Sentinel fails or disagrees before the log names it. A restart or a failover takes less.
const WARN_AFTER: Duration = Duration::from_secs(10);

const DISAGREEMENT_ADVICE: &str = "unless a failover is under way or these are addresses of one server, point the outdated Sentinel and its server at the real primary, or shut both down and update the URL";

/// For when only absent Sentinels name the best server. Those that answer may have the only server that is left.
const ABSENCE_ADVICE: &str =
    "restore the Sentinels that do not answer, since only they can show which server is the primary now";

const ALIAS_ADVICE: &str = "let them all monitor one address that every client can reach";

/// The Sentinels that watch one primary. All connections of one endpoint share them.
#[derive(Debug)]
pub(in crate::redis) struct Sentinels {
    /// Those of the URL, and at least one.
    pub(in crate::redis) servers: Vec<Server>,
    /// Their name for the primary.
    pub(in crate::redis) primary: String,
    /// Whether one of the URL has asked for the servers' login. Otherwise no learned one gets it.
    pub(in crate::redis) need_servers_login: AtomicBool,
    answers: PerProcess<Mutex<Answers>>,
    /// The connections own them.
    pollers: PerProcess<Mutex<Weak<Pollers>>>,
}

/// The Sentinel that a thread polls.
#[derive(Clone, Debug)]
pub(in crate::redis) enum PollTarget {
    /// Its number.
    InUrl(usize),
    Learned(Peer),
}

/// A call that waits for answers.
#[derive(Debug)]
pub(in crate::redis) struct Waiter {
    /// Woken whenever a poll ends.
    pub(in crate::redis) waker: Waker,
    /// The time that it can spare for one poll.
    poll_limit: Duration,
}

/// Whether a waiting call may poll the Sentinels over new connections.
pub(in crate::redis) enum ExtraPolls {
    Start,
    NotBefore(Instant),
}

struct Answers {
    choice: PrimaryChoice<Closer>,
    peers: Peers,
    /// Whether a Sentinel has listed its peers, or has refused to.
    lists_peers: Option<bool>,
    /// For each Sentinel.
    polls: Vec<PollState>,
    /// For each Sentinel.
    namings: Vec<Option<Naming>>,
    waiters: Vec<Weak<Waiter>>,
    /// When a call last started extra polls, unless a Sentinel has named a server since.
    extra_polls_at: Option<Instant>,
    disagreement: Trouble,
    /// Whether the last new connection was a fallback. Only the first in a row is logged.
    is_falling_back: bool,
}

#[derive(Clone, Default)]
struct PollState {
    /// When the regular poll in progress began.
    running_since: Option<Instant>,
    /// When the last recorded poll began.
    last_began_at: Option<Instant>,
    error: Option<CallError>,
    absence: Trouble,
}

/// A condition that is logged only if it lasts.
#[derive(Clone, Default)]
struct Trouble {
    since: Option<Instant>,
    is_logged: bool,
}

#[derive(PartialEq)]
enum PollKind {
    Regular,
    Extra,
}

enum TroubleNews {
    Lasts,
    HasEnded,
}

/// For the polling threads.
impl Sentinels {
    pub(in crate::redis) fn new(servers: Vec<Server>, primary: String) -> Self {
        let answers = PerProcess::new(Mutex::new(Answers::none(servers.len())));
        Self {
            servers,
            primary,
            need_servers_login: AtomicBool::new(false),
            answers,
            pollers: PerProcess::default(),
        }
    }

    /// The threads that poll the Sentinels. If none run, `start` starts them.
    pub(in crate::redis) fn pollers(
        &self,
        start: impl FnOnce() -> io::Result<Pollers>,
    ) -> io::Result<Arc<Pollers>> {
        let mut running = locked(self.pollers.get());
        if let Some(pollers) = running.upgrade() {
            return Ok(pollers);
        }
        let pollers = Arc::new(start()?);
        *running = Arc::downgrade(&pollers);
        Ok(pollers)
    }

    /// The longest time that a waiting call can spare for one poll. Zero if none waits.
    pub(in crate::redis) fn requested_poll_limit(&self) -> Duration {
        let answers = self.answers();
        answers.waiters.iter().filter_map(Weak::upgrade).map(|it| it.poll_limit).max().unwrap_or_default()
    }

    /// Notes that a regular poll has begun, or with `None` that it has ended.
    pub(in crate::redis) fn set_running_since(&self, target: &PollTarget, since: Option<Instant>) {
        let mut answers = self.answers();
        if let Some(number) = answers.number_of(target) {
            answers.polls[number].running_since = since;
        }
    }

    /// Whether to ask the only address over a new connection now.
    pub(in crate::redis) fn claim_second_opinion(&self) -> bool {
        self.answers().choice.claim_second_opinion()
    }

    /// Whether that `second` answer should replace the vote, provided that its server works.
    pub(in crate::redis) fn prefers(&self, second: &Vote) -> bool {
        self.answers().choice.prefers(second)
    }

    /// Records the result of a poll, and closes the connections to a server that it replaces.
    pub(in crate::redis) fn record(
        &self,
        target: &PollTarget,
        began_at: Instant,
        result: PollResult,
        error: Option<CallError>,
    ) {
        self.record_poll(target, began_at, result, error, PollKind::Regular);
    }

    /// Records an answer over another connection than the poll's. That may have reached a learned Sentinel, which must not
    /// count twice in a proof.
    pub(in crate::redis) fn record_extra(&self, target: &PollTarget, began_at: Instant, vote: Vote) {
        let named = PollResult::Named { vote, is_same_connection: false };
        self.record_poll(target, began_at, named, None, PollKind::Extra);
    }

    fn record_poll(
        &self,
        target: &PollTarget,
        began_at: Instant,
        result: PollResult,
        error: Option<CallError>,
        kind: PollKind,
    ) {
        let mut answers = self.answers();
        let Some(number) = answers.number_of(target) else { return };
        let sentinel = self.address(&answers, number);
        let now = Instant::now();
        let poll = &mut answers.polls[number];
        // A later poll has overtaken this one.
        if poll.last_began_at > Some(began_at) {
            return;
        }
        poll.last_began_at = Some(began_at);
        poll.error.clone_from(&error);
        let absence_news = poll.absence.update(error.is_some(), now);
        if error.is_none() {
            answers.extra_polls_at = None;
        }

        if let PollResult::Named { vote, .. } = &result
            && (kind == PollKind::Regular || answers.peers.members().len() == 0)
        {
            answers.namings[number] = Some(Naming { vote: vote.clone(), asked_at: began_at });
        }

        let was_any_present = answers.choice.votes().is_any_present();
        answers.choice.record(number, result, now);
        answers.peers.note_poll(number, error.is_none(), now);
        answers.remove_former_members(now);
        let was_last = was_any_present && !answers.choice.votes().is_any_present();
        let disagree = answers.choice.votes().disagree();
        let disagreement_news = answers.disagreement.update(disagree, now);

        answers.waiters.retain(|waiter| waiter.strong_count() > 0);
        let waiters = Vec::from_iter(answers.waiters.iter().filter_map(Weak::upgrade));
        self.close_evicted(answers);
        for waiter in waiters {
            waiter.waker.wake();
        }

        let name = &self.primary;
        match (error, absence_news) {
            (None, None) => {}
            (None, Some(_)) => log::info!("the Sentinel {sentinel} is available again"),
            (Some(error), _) if was_last => {
                log::warn!("no Sentinel answers, so a failover of {name:?} would go unnoticed: {error}");
            }
            (Some(error), Some(_)) => log::warn!("{}", self.absence(&sentinel, Some(&error))),
            (Some(error), None) => log::debug!("{error}"),
        }
        match disagreement_news {
            None => {}
            Some(TroubleNews::Lasts) => log::warn!("{}", self.disagreement()),
            Some(TroubleNews::HasEnded) => {
                log::info!("the Sentinels that answer agree on the primary {name:?} again");
            }
        }
    }

    /// The better servers that fallbacks have passed over, each with the run id that it must have.
    pub(in crate::redis) fn servers_to_probe(&self) -> Vec<(Option<String>, Address)> {
        let choice = &self.answers().choice;
        let servers = choice.servers_to_probe().into_iter();
        servers.map(|server| (choice.votes().run_id_to_confirm(&server), server)).collect()
    }

    /// Closes the fallbacks that have passed this server over.
    pub(in crate::redis) fn note_working(&self, server: &Address) {
        let mut answers = self.answers();
        answers.choice.note_working(server);
        self.close_evicted(answers);
    }

    /// Closes the connections whose server may no longer be used, and then releases the lock.
    fn close_evicted(&self, mut answers: MutexGuard<'_, Answers>) {
        let evicted = answers.choice.evict(Closer::is_open);
        if evicted.is_empty() {
            return;
        }
        Closer::close_all(evicted.iter());
        let candidates = answers.choice.votes().candidates();
        drop(answers);
        if let Some(best) = candidates.first() {
            log::info!("the primary {:?} has moved to {}", self.primary, best.server);
        }
    }

    /// A forked child keeps the votes, which protect it while Sentinels restart.
    fn answers(&self) -> MutexGuard<'_, Answers> {
        locked(self.answers.get_or(|inherited| {
            let known = inherited.try_lock().map(|it| Answers::new(it.choice.for_child(), it.peers.clone()));
            Mutex::new(known.unwrap_or_else(|_| Answers::none(self.servers.len())))
        }))
    }

    fn address(&self, answers: &Answers, number: usize) -> Address {
        let in_url = self.servers.iter().map(|server| &server.address);
        let mut all = in_url.chain(answers.peers.members().map(|peer| &peer.address));
        all.nth(number).expect("the number is from these answers").clone()
    }
}

/// For a new connection.
impl Sentinels {
    /// Registers a call with this deadline, until the result is dropped.
    pub(in crate::redis) fn add_waiter(&self, deadline: &Deadline) -> io::Result<Arc<Waiter>> {
        // The more Sentinels there are, the less a slow one matters.
        let poll_limit = deadline.share(self.servers.len() + 1).remaining().unwrap_or_default();
        let waiter = Arc::new(Waiter { waker: Waker::new()?, poll_limit });
        self.answers().waiters.push(Arc::downgrade(&waiter));
        Ok(waiter)
    }

    pub(in crate::redis) fn next_step(
        &self,
        search: &mut PrimarySearch<Closer>,
        deadline: &Deadline,
    ) -> SearchStep {
        let mut answers = self.answers();
        let step = search.next(&mut answers.choice, Instant::now(), deadline.at());
        self.close_evicted(answers);
        step
    }

    /// The numbers of the Sentinels that were asked at `since`, and are still worth waiting for.
    pub(in crate::redis) fn awaited(&self, since: Instant) -> Vec<usize> {
        self.answers().choice.votes().awaited(since)
    }

    /// Lets the caller start extra polls if each poll of the `awaited` Sentinels has run for this long. All calls share that pace.
    pub(in crate::redis) fn claim_extra_polls(
        &self,
        awaited: &[usize],
        overdue_after: Duration,
    ) -> ExtraPolls {
        let mut answers = self.answers();
        let now = Instant::now();
        let starts = awaited
            .iter()
            .filter_map(|number| Some(answers.polls.get(*number)?.running_since.unwrap_or(now)));
        let due = starts.chain(answers.extra_polls_at).max().unwrap_or(now) + overdue_after;
        if now < due {
            return ExtraPolls::NotBefore(due);
        }
        answers.extra_polls_at = Some(now);
        ExtraPolls::Start
    }

    /// Notes the server of a new connection. If that is a fallback, `cause` says why the better one has failed.
    pub(in crate::redis) fn log_fallback(&self, server: &Address, cause: Option<CallError>) {
        let was_falling_back = mem::replace(&mut self.answers().is_falling_back, cause.is_some());
        if !was_falling_back && let Some(cause) = cause {
            log::warn!(
                "falling back to {server} until a better server works ({cause}); what is written meanwhile may be lost; {}",
                self.describe_votes()
            );
        }
    }

    /// Why no Sentinel has named a server since then.
    pub(in crate::redis) fn no_vote(&self, since: Instant, deadline: &Deadline) -> CallError {
        let Answers { choice, polls, .. } = &*self.answers();
        // An earlier timeout may explain the silence, but an earlier refusal may no longer hold.
        let errors = polls.iter().enumerate().filter_map(|(number, poll)| {
            poll.error.clone().filter(|error| choice.votes().was_polled(number, since) || !is_refusal(error))
        });
        let error = errors.fold(None, more_useful);
        let error = error.unwrap_or_else(|| CallError::too_slow("waiting for an answer", deadline));
        if is_refusal(&error) {
            error
        } else {
            CallError::not_sent("no Sentinel can be reached").with_source(error)
        }
    }

    /// Adds the votes to a server's error, if the Sentinels name others too.
    pub(in crate::redis) fn explain(&self, error: CallError) -> CallError {
        if !self.disagree() {
            return error;
        }
        error.with_context(format!(
            "{}; an outvoted server is never used, and no other works",
            self.describe_votes()
        ))
    }
}

/// For a lease.
impl Sentinels {
    /// What the polls that have begun since then prove about this server.
    pub(in crate::redis) fn proof(&self, server: &Address, since: Instant) -> SentinelProof {
        proof::judge(&self.answers().namings, self.servers.len(), server, since)
    }

    /// Whether enough Sentinels may yet answer for a proof, if all were asked at `asked_at`.
    pub(in crate::redis) fn may_prove(&self, asked_at: Instant) -> bool {
        let answers = self.answers();
        answers.choice.votes().count_responsive(asked_at)
            >= proof::needed(&answers.namings, self.servers.len())
    }

    /// Whether the Sentinels that answer do not say how many replicas there are.
    pub(in crate::redis) fn hide_replicas(&self) -> bool {
        self.answers().namings.iter().flatten().all(|naming| naming.vote.replicas.is_none())
    }
}

/// For a write that waits for replicas.
impl Sentinels {
    /// If a Sentinel is replacing this server, how many replicas it lists.
    pub(in crate::redis) fn replicas_in_failover(&self, server: &Address) -> Option<u32> {
        /// A Sentinel may die in the middle of a failover.
        const NEWS_LASTS: Duration = Duration::from_secs(2);

        let answers = self.answers();
        let failovers = answers.namings.iter().flatten().filter(|Naming { vote, asked_at }| {
            vote.is_failing_over && vote.server == *server && asked_at.elapsed() < NEWS_LASTS
        });
        failovers.filter_map(|naming| naming.vote.replicas).max()
    }

    /// Whether another server ranks higher than this one.
    pub(in crate::redis) fn have_left(&self, server: &Address) -> bool {
        !self.answers().choice.votes().better_than(server).is_empty()
    }
}

/// For people.
impl Sentinels {
    /// A message for each absent Sentinel, one if that is most of them, and one if they disagree.
    ///
    /// It first waits for late polls, until the deadline at most.
    pub(in crate::redis) fn warnings(&self, deadline: &Deadline) -> Vec<String> {
        if let Err(error) = self.await_late_polls(deadline) {
            log::debug!("not all polls of the Sentinels have ended: {error}");
        }

        let answers = self.answers();
        let count = answers.polls.len();
        let absent = (0..count).filter(|number| answers.choice.votes().is_absent(*number));
        let describe = |number: usize| {
            self.absence(&self.address(&answers, number), answers.polls[number].error.as_ref())
        };
        let mut warnings = Vec::from_iter(absent.map(describe));
        drop(answers);

        if self.disagree() {
            warnings.push(self.disagreement());
        } else if warnings.len() > count / 2 {
            // A new process cannot know what the absent ones have told the others.
            let best = self.answers().choice.votes().candidates().into_iter().next();
            warnings.extend(best.map(|best| unconfirmed(&best.server)));
        }
        warnings
    }

    fn await_late_polls(&self, deadline: &Deadline) -> io::Result<()> {
        let waiter = self.add_waiter(deadline)?;
        while self.answers().choice.votes().is_any_late() {
            deadline.wait_for(&waiter.waker)?;
        }
        Ok(())
    }

    fn disagree(&self) -> bool {
        self.answers().choice.votes().disagree()
    }

    fn disagreement(&self) -> String {
        let votes = self.answers().choice.votes().clone();
        let candidates = votes.candidates();
        let is_absent =
            |best: &PrimaryCandidate| best.sentinels.iter().all(|number| votes.is_absent(*number));
        let advice = if is_one_server(&candidates) {
            ALIAS_ADVICE
        } else if candidates.first().is_some_and(is_absent) {
            ABSENCE_ADVICE
        } else {
            DISAGREEMENT_ADVICE
        };
        format!("{}; {advice}", self.describe_votes())
    }

    fn absence(&self, sentinel: &Address, error: Option<&CallError>) -> String {
        let cause = error.map_or_else(|| "it did not answer in time".to_owned(), CallError::to_string);
        let is_in_url = self.servers.iter().any(|server| server.address == *sentinel);
        let advice = if is_in_url { "restore it, or replace it in the URL" } else { "restore or replace it" };
        format!("the Sentinel {sentinel} is unavailable ({cause}); {advice}")
    }

    fn describe_votes(&self) -> String {
        let answers = self.answers();
        let describe = |PrimaryCandidate { server, epoch, sentinels, .. }: &PrimaryCandidate| {
            let names =
                Vec::from_iter(sentinels.iter().map(|number| self.address(&answers, *number).to_string()));
            let verb = if names.len() == 1 { "names" } else { "name" };
            format!("{} {verb} {server} (epoch {epoch})", names.join(" and "))
        };
        let votes = answers.choice.votes();
        let candidates = votes.candidates();
        let mut text = Vec::from_iter(candidates.iter().map(describe)).join(", but ");
        if is_one_server(&candidates) {
            text += "; they see one server at these addresses";
        } else if let [best, next, ..] = &candidates[..] {
            text += &match best.rank() > next.rank() {
                true => format!("; {} ranks highest", best.server),
                false => "; the first two rank the same, so each can have its own leader".to_owned(),
            };
        }
        if candidates.iter().flat_map(|it| &it.sentinels).any(|number| votes.is_absent(*number)) {
            text += &format!("; not all of these answer now, but a vote counts for {VOTE_LASTS:?}");
        }
        if let Some((server, until)) = votes.outvoted_by_absent() {
            let seconds = until.time_left().as_secs() + 1;
            text += &format!(
                "; unless the silent ones return, {server} stays outvoted for another {seconds}s, or until this \
                 process restarts; but that server may be stale, and then the tasks that reach it are lost"
            );
        }
        format!("the Sentinels disagree about the primary {:?}: {text}", self.primary)
    }
}

impl Answers {
    fn none(in_url: usize) -> Self {
        Self::new(PrimaryChoice::new(Votes::new(in_url)), Peers::new(in_url))
    }

    fn new(choice: PrimaryChoice<Closer>, peers: Peers) -> Self {
        Self {
            peers,
            lists_peers: None,
            polls: vec![PollState::default(); choice.votes().sentinel_count()],
            namings: vec![None; choice.votes().sentinel_count()],
            choice,
            waiters: Vec::new(),
            extra_polls_at: None,
            disagreement: Trouble::default(),
            is_falling_back: false,
        }
    }
}

impl Trouble {
    /// Notes whether the condition holds now, and returns what the log should say.
    fn update(&mut self, holds: bool, now: Instant) -> Option<TroubleNews> {
        self.since = holds.then(|| self.since.unwrap_or(now));
        let lasts = self.since.is_some_and(|since| since + WARN_AFTER <= now);
        match (mem::replace(&mut self.is_logged, lasts), lasts) {
            (false, true) => Some(TroubleNews::Lasts),
            (true, false) => Some(TroubleNews::HasEnded),
            _ => None,
        }
    }
}

/// Whether there are several addresses, and the Sentinels report one run id for all of them.
fn is_one_server(candidates: &[PrimaryCandidate]) -> bool {
    candidates.len() > 1 && candidates.iter().all(|other| candidates[0].shared_run_id(other).is_some())
}

fn is_refusal(error: &CallError) -> bool {
    error.class() == ErrorClass::Permanent || error.code().is_some()
}

fn unconfirmed(server: &Address) -> String {
    format!(
        "most Sentinels do not answer, so {server} may be an old primary; running processes that have heard of another \
         can refuse this one for up to {VOTE_LASTS:?}, or until they are restarted"
    )
}
