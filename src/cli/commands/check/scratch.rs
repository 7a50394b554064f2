//! The scratch group of `check --tasks`: its two runners, what they have seen, and the keys that they leave.

use std::error::Error as StdError;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::steps::{self, ObservedRuns};
use crate::base::{Instant, locked};
use crate::election::store::Probe;
use crate::election::{RedisStore, RenewErrorPolicy, keys};
use crate::redis::{CallError, ErrorCode};
use crate::runner::{
    DelayedSet, Error, ErrorKind, Queue, QueueKeys, TaskRunner, beside, replication, unique_lock,
};

/// Longer than the default, since a slow answer is not what this command looks for.
const CALL_LIMIT: Duration = Duration::from_secs(3);
/// The handlers return at once.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// With the default queue, the leader would look into `default:queue`, which all groups shared in format 1.
const QUEUE: &str = "tasks";
/// How many different errors are kept.
const MAX_ERRORS: usize = 5;

pub(super) struct ScratchGroup {
    store: RedisStore,
    pub(super) name: String,
    pub(super) runners: [TaskRunner; 2],
    pub(super) observed: Arc<ObservedRuns>,
    pub(super) errors: Arc<ErrorList>,
    /// Some keys are named after the token of a term.
    tokens: Arc<Mutex<Vec<u64>>>,
}

/// The first errors that were not planned, one for each cause.
#[derive(Default)]
pub(super) struct ErrorList(Mutex<Vec<Error>>);

impl ScratchGroup {
    pub(super) fn start(store: &RedisStore, name: &str) -> Result<Self, Error> {
        let observed = Arc::<ObservedRuns>::default();
        let errors = Arc::<ErrorList>::default();
        let tokens = Arc::<Mutex<Vec<u64>>>::default();

        let start_runner = |number: u32| {
            let builder = steps::register(TaskRunner::builder(store.clone(), name), &observed);
            let observed = Arc::clone(&observed);
            let errors = Arc::clone(&errors);
            let tokens = Arc::clone(&tokens);
            builder
                .queue(Queue::named(QUEUE))
                .host(format!("{name}-{number}"))
                .workers(8)
                .call_limit(CALL_LIMIT)
                // Often enough that this chore is tried, too.
                .measure_every(Duration::from_secs(1))
                .on_error(move |error| match steps::is_planned(error) {
                    true => observed.record_failure(error),
                    false => errors.add(error),
                })
                .election(|elector| {
                    elector
                        .wait(Duration::from_secs(1))
                        .renew_error(RenewErrorPolicy::Retry)
                        .on_promote(move |leadership| locked(&tokens).push(leadership.token()))
                })
                .start()
        };
        let runners = [start_runner(1)?, start_runner(2)?];
        Ok(Self { store: store.clone(), name: name.to_owned(), runners, observed, errors, tokens })
    }

    pub(super) fn stop(&self, runner: &TaskRunner) {
        if let Err(error) = runner.stop(GRACE_PERIOD) {
            self.errors.add(&error);
        }
    }

    /// Deletes the keys by name. `purge` and `forget` keep some for good, need more than a runner's permissions, and rely
    /// on the scripts that may just have failed. A scan needs a permission too, and can take minutes.
    ///
    /// The error says which keys are left.
    pub(super) fn delete_keys(&self, end: Instant) -> Result<(), String> {
        let unknown = |error: &dyn StdError| format!("{}: {error}", self.possible_leftovers());
        let mut probe = Probe::lend(&self.store).map_err(|error| unknown(&error))?;
        let left =
            probe.delete(self.keys(), self.store.is_cluster(), end).map_err(|error| unknown(&error))?;

        let Some((_, error)) = left.first() else { return Ok(()) };
        let keys = Vec::from_iter(left.iter().map(|(key, _)| key.as_str()));
        Err(format!("could not delete {}: {error}", keys.join(" ")))
    }

    pub(super) fn possible_leftovers(&self) -> String {
        format!("keys that match *{}* or *{}* may be left", self.name, self.runners[0].elector().key())
    }

    fn keys(&self) -> Vec<String> {
        let queue = QueueKeys::new(&self.name, &self.name, QUEUE, self.store.is_cluster());
        let mut keys = fixed_keys(&queue);
        if self.store.is_cluster() {
            // There, the leader keeps its token beside each key that it writes to.
            keys.extend(fixed_keys(&queue).iter().map(|key| beside(key, "token")));
        }

        let tokens = locked(&self.tokens);
        keys.extend(tokens.iter().map(|token| beside(&queue.metrics, token)));
        for runner in &self.runners {
            let reported = beside(&queue.metrics, format!("reported:{}", runner.elector().id()));
            keys.extend(tokens.iter().map(|token| format!("{reported}:{token}")));
            keys.extend([reported, replication(runner.host())]);
        }

        let lease = self.runners[0].elector().key();
        keys.extend([unique_lock(&steps::lock_name(&self.name)), lease.to_owned(), keys::term(lease)]);
        keys
    }
}

impl ErrorList {
    pub(super) fn add(&self, error: &Error) {
        // The clean-up stops the runners, even if the trial is still dispatching.
        if error.kind() == ErrorKind::Stopped {
            return;
        }
        let mut errors = locked(&self.0);
        if errors.len() < MAX_ERRORS && errors.iter().all(|known| cause(known) != cause(error)) {
            errors.push(error.clone());
        }
    }

    pub(super) fn all(&self) -> Vec<Error> {
        locked(&self.0).clone()
    }

    pub(super) fn first_cause(&self) -> Option<String> {
        locked(&self.0).first().map(cause)
    }

    pub(super) fn has_timeout(&self) -> bool {
        locked(&self.0).iter().any(may_be_timeout)
    }

    /// Whether there is an error that a slow or distant server does not explain.
    pub(super) fn has_fault(&self) -> bool {
        !locked(&self.0).iter().all(may_be_timeout)
    }

    pub(super) fn has_denial(&self) -> bool {
        locked(&self.0).iter().any(|error| CallError::code_in(error).is_some_and(ErrorCode::is_denial))
    }
}

/// The keys that the steps can create, apart from those that are named after an instance, a term or a task.
fn fixed_keys(queue: &QueueKeys) -> Vec<String> {
    let QueueKeys { stream, dead_letters, metrics, instances, capacity, .. } = queue;
    let mut keys = Vec::from([stream, dead_letters, metrics, instances, capacity].map(String::clone));
    keys.extend([queue.registry(), queue.declarations(), queue.schedules(), queue.history()]);
    keys.extend([queue.search(), queue.last_look(), queue.stream_index(), queue.dead_index()]);
    keys.extend([queue.retries(), queue.retries_index(), queue.ended_locks()]);
    keys.extend([queue.records(), queue.expiries(), queue.outbox(), queue.cancelled()]);
    keys.extend(DelayedSet::ALL.map(|set| queue.delayed_set(set)));
    keys.extend(queue.limit_keys());
    keys.extend([beside(metrics, "taken"), beside(metrics, "last")]);
    keys
}

/// Whether an answer was missing or late, rather than a refusal.
fn may_be_timeout(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Transient | ErrorKind::Unknown | ErrorKind::Overrun)
        && CallError::code_in(error).is_none()
}

/// What the server or the connection has said, without what we were trying to do.
fn cause(error: &Error) -> String {
    let mut causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.find(|cause| cause.is::<CallError>()).unwrap_or(error).to_string()
}
