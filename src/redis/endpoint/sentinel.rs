//! What the Sentinels have answered. Pollers record it here, and new connections wait for it.

use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use std::{io, mem};

use super::poller::Poller;
use super::primary::{PrimaryTracker, Vote};
use super::server::{Address, Server};
use crate::base::{Instant, PerProcess, locked, log};
use crate::redis::connect::lookup::Lookups;
use crate::redis::deadline::{Deadline, Waker};
use crate::redis::error::{CallError, ErrorClass, more_useful};
use crate::redis::wire::stream::Closer;

/// Once one Sentinel has named a server, the others get this part of the time left.
const LATE_PARTS: usize = 4;

/// For this long after a Sentinel has timed out, nobody waits for it if a majority answers.
const REST: Duration = Duration::from_secs(10);

/// How long a Sentinel fails before the log names it. A restart takes less.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// The Sentinels that watch one primary. All connections of one endpoint share them.
#[derive(Debug)]
pub(in crate::redis) struct Sentinels {
    /// At least one.
    pub(in crate::redis) servers: Vec<Server>,
    /// Their name for the primary.
    pub(in crate::redis) primary: String,
    answers: PerProcess<Mutex<Answers>>,
    /// One thread for each Sentinel, so that a silent one delays no other. The connections own them.
    pollers: PerProcess<Mutex<Weak<Vec<Poller>>>>,
}

#[derive(Debug)]
struct Answers {
    tracker: PrimaryTracker,
    /// For each Sentinel.
    polls: Vec<LastPoll>,
    waiters: Vec<Weak<Waiter>>,
}

/// A call that waits for answers.
#[derive(Debug)]
struct Waiter {
    waker: Waker,
    /// The time that it can spare for one poll.
    poll_limit: Duration,
}

#[derive(Clone, Debug, Default)]
struct LastPoll {
    ended_at: Option<Instant>,
    error: Option<CallError>,
    /// When it timed out, or a connection gave up waiting for the next one.
    silent_at: Option<Instant>,
    failing_since: Option<Instant>,
    has_warned: bool,
}

impl Sentinels {
    pub(in crate::redis) fn new(servers: Vec<Server>, primary: String) -> Self {
        let answers = PerProcess::new(Mutex::new(Answers::new(servers.len())));
        Self { servers, primary, answers, pollers: PerProcess::default() }
    }

    fn answers(&self) -> MutexGuard<'_, Answers> {
        locked(self.answers.get_or(|_| Mutex::new(Answers::new(self.servers.len()))))
    }

    /// Closes this connection when its server is replaced.
    pub(in crate::redis) fn track(&self, server: &Address, connection: Closer) {
        self.answers().tracker.track(server.clone(), connection);
    }

    /// The threads that poll the Sentinels. If none run, `start` starts one for each Sentinel, given its number.
    pub(in crate::redis) fn pollers(
        &self,
        start: impl Fn(usize) -> io::Result<Poller>,
    ) -> io::Result<Arc<Vec<Poller>>> {
        let mut running = locked(self.pollers.get());
        if let Some(pollers) = running.upgrade() {
            return Ok(pollers);
        }
        let pollers = Arc::new((0..self.servers.len()).map(start).collect::<io::Result<_>>()?);
        *running = Arc::downgrade(&pollers);
        Ok(pollers)
    }

    /// Makes all pollers ask now, and waits for their answers. Fails if no Sentinel names a server.
    ///
    /// A look-up that the caller has waited for in vain counts among its `lookups`, so that its stop reports the thread.
    pub(in crate::redis) fn refresh(
        &self,
        pollers: &[Poller],
        lookups: &Lookups,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        let waker = Waker::new()
            .map_err(|error| CallError::not_sent("could not wait for the Sentinels").with_source(error))?;
        // The more Sentinels there are, the less a slow one matters.
        let poll_limit = deadline.share(pollers.len() + 1).remaining().unwrap_or_default();
        let waiter = Arc::new(Waiter { waker, poll_limit });
        self.answers().waiters.push(Arc::downgrade(&waiter));
        let since = Instant::now();
        pollers.iter().for_each(Poller::poll_now);

        let wait_until = |deadline: &Deadline, is_done: &dyn Fn(&[LastPoll]) -> bool| {
            while !is_done(&self.answers().polls) && deadline.wait_for(&waiter.waker).is_ok() {}
        };
        wait_until(deadline, &|polls| votes(polls, since) > 0 || is_complete(polls, since));
        wait_until(&deadline.share(LATE_PARTS), &|polls| is_complete(polls, since));

        let Answers { tracker, polls, .. } = &mut *self.answers();
        for number in awaited(polls, since) {
            pollers[number].lookups.count_also_in(lookups);
        }
        if votes(polls, since) == 0 {
            return Err(no_vote(polls, since, deadline));
        }
        for (number, poll) in polls.iter_mut().enumerate() {
            // A stop says nothing about a Sentinel.
            if !poll.has_answered(since) && !poll.is_resting(since) && !deadline.is_operation_over() {
                poll.silent_at = Some(Instant::now());
                tracker.record(number, None);
            }
        }
        Ok(())
    }

    /// The longest time that a waiting call can spare for one poll. Zero if none waits.
    pub(in crate::redis) fn requested_poll_limit(&self) -> Duration {
        let answers = self.answers();
        answers.waiters.iter().filter_map(Weak::upgrade).map(|it| it.poll_limit).max().unwrap_or_default()
    }

    /// The servers that the Sentinels name, the most credible first, except those that have failed.
    pub(in crate::redis) fn candidates(&self, failed: &[Address]) -> Vec<Address> {
        let candidates = self.answers().tracker.candidates();
        candidates.into_iter().map(|it| it.address).filter(|address| !failed.contains(address)).collect()
    }

    /// Records the result of a poll with this deadline, and closes the connections to a server that it replaces.
    pub(in crate::redis) fn record(
        &self,
        number: usize,
        answer: Result<Vote, CallError>,
        deadline: &Deadline,
    ) {
        let now = Instant::now();
        let mut answers = self.answers();
        let had_votes = answers.tracker.has_votes();
        let moved_to = answers.tracker.record(number, answer.as_ref().ok().cloned());
        let was_last = had_votes && !answers.tracker.has_votes();

        let poll = &mut answers.polls[number];
        poll.ended_at = Some(now);
        poll.error = answer.as_ref().err().cloned();
        poll.silent_at = (answer.is_err() && deadline.remaining().is_none()).then_some(now);
        poll.failing_since = answer.is_err().then(|| poll.failing_since.unwrap_or(now));
        let stays_away = poll.failing_since.is_some_and(|since| since + WARN_AFTER <= now);
        let had_warned = mem::replace(&mut poll.has_warned, stays_away);

        answers.waiters.retain(|waiter| waiter.strong_count() > 0);
        let waiters = Vec::from_iter(answers.waiters.iter().filter_map(Weak::upgrade));
        drop(answers);
        waiters.into_iter().for_each(|waiter| waiter.waker.wake());

        let name = &self.primary;
        let sentinel = &self.servers[number].address;
        if let Some(server) = moved_to {
            log::info!("the primary {name:?} has moved to {server}");
        }
        match answer {
            Ok(_) if had_warned => log::info!("the Sentinel {sentinel} is available again"),
            Ok(_) => {}
            Err(error) if was_last => {
                log::warn!("no Sentinel answers, so a failover of {name:?} would go unnoticed: {error}");
            }
            Err(error) if stays_away && !had_warned => log::warn!("{}", absence(sentinel, Some(&error))),
            Err(error) => log::debug!("{error}"),
        }
    }

    /// A message for each Sentinel that failed or was silent when it was last asked.
    pub(in crate::redis) fn absences(&self) -> Vec<String> {
        let answers = self.answers();
        let all = self.servers.iter().zip(&answers.polls);
        all.filter(|(_, poll)| poll.error.is_some() || poll.silent_at.is_some())
            .map(|(sentinel, poll)| absence(&sentinel.address, poll.error.as_ref()))
            .collect()
    }
}

impl Answers {
    fn new(sentinels: usize) -> Self {
        Self {
            tracker: PrimaryTracker::new(sentinels),
            polls: vec![LastPoll::default(); sentinels],
            waiters: Vec::new(),
        }
    }
}

impl LastPoll {
    /// A refusal is an answer. A timeout is not, since the caller may have time for another poll.
    fn has_answered(&self, since: Instant) -> bool {
        self.ended_at >= Some(since) && self.silent_at.is_none()
    }

    fn is_resting(&self, now: Instant) -> bool {
        self.silent_at.is_some_and(|at| now < at + REST)
    }
}

/// How many Sentinels have named a server since then.
fn votes(polls: &[LastPoll], since: Instant) -> usize {
    polls.iter().filter(|poll| poll.has_answered(since) && poll.error.is_none()).count()
}

/// The numbers of the Sentinels that are still worth waiting for. A majority alone is not enough: at first, only one knows
/// of a failover.
fn awaited(polls: &[LastPoll], since: Instant) -> impl Iterator<Item = usize> {
    let has_majority = votes(polls, since) > polls.len() / 2;
    let is_done = move |poll: &LastPoll| poll.has_answered(since) || (has_majority && poll.is_resting(since));
    (0..polls.len()).filter(move |number| !is_done(&polls[*number]))
}

fn is_complete(polls: &[LastPoll], since: Instant) -> bool {
    awaited(polls, since).next().is_none()
}

/// Why no Sentinel has named a server since then.
fn no_vote(polls: &[LastPoll], since: Instant, deadline: &Deadline) -> CallError {
    // An earlier timeout may explain the silence, but an earlier refusal may no longer hold.
    let errors = polls.iter().filter_map(|poll| {
        poll.error.clone().filter(|error| poll.ended_at >= Some(since) || !is_refusal(error))
    });
    let error = errors.fold(None, more_useful);
    let error = error.unwrap_or_else(|| CallError::too_slow("waiting for an answer", deadline));
    if is_refusal(&error) {
        error
    } else {
        CallError::not_sent("no Sentinel can be reached").with_source(error)
    }
}

fn is_refusal(error: &CallError) -> bool {
    error.class() == ErrorClass::Permanent || error.code().is_some()
}

fn absence(sentinel: &Address, error: Option<&CallError>) -> String {
    let cause = error.map_or_else(|| "it did not answer in time".to_owned(), CallError::to_string);
    format!("the Sentinel {sentinel} is unavailable ({cause}); restore it, or replace it in the URL")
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
            let silent_at = Instant::now();
            let now = silent_at + silent_for.unwrap_or_default();
            let mut polls = vec![LastPoll { ended_at: Some(now), ..LastPoll::default() }; answered];
            polls.resize(all, LastPoll { silent_at: silent_for.map(|_| silent_at), ..LastPoll::default() });
            let skipped = is_complete(&polls, now);
            assert_eq!(skipped, is_skipped, "{answered} of {all} answered, silent for {silent_for:?}");
        }
    }
}
