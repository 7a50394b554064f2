//! The callbacks of all shards, which one thread calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::election::driver::{ON_ERROR, PromotionSignal};
use crate::election::error::Error;
use crate::election::event::{Demotion, Event};
use crate::election::guard::ReleaseGuard;
use crate::election::leadership::Leadership;
use crate::log;
use crate::panics::{caught, locked};

/// How many errors the queue holds, and how long it can be before whole terms are skipped.
const BACKLOG: usize = 256;

type Callback<T> = Box<dyn FnMut(&str, T) + Send>;
type ErrorCallback = Box<dyn FnMut(Option<&str>, Error) + Send>;

#[derive(Default)]
pub(super) struct ShardCallbacks {
    pub(super) on_promote: Option<Callback<Leadership>>,
    pub(super) on_demote: Option<Callback<Demotion>>,
    pub(super) on_error: Option<ErrorCallback>,
    /// Whether a release waits for the callbacks.
    pub(super) are_awaited: bool,
}

impl ShardCallbacks {
    pub(super) fn is_empty(&self) -> bool {
        self.on_promote.is_none() && self.on_demote.is_none() && self.on_error.is_none()
    }

    /// Calls the callbacks until the queue is closed and empty.
    pub(super) fn run(mut self, group: &str, queue: &CallQueue) {
        let mut guards: BTreeMap<Arc<str>, ReleaseGuard> = BTreeMap::new();
        while let Some(call) = queue.pop() {
            let (callback, result, shard) = match call {
                // The job would start while another instance may already run it.
                Call::Promoted(_, leadership, _, Some(_))
                    if self.on_promote.is_some() && !leadership.is_protected() =>
                {
                    continue;
                }
                Call::Demoted(shard, _) if self.are_awaited && !guards.contains_key(&shard) => continue,
                Call::Promoted(shard, leadership, signal, guard) => {
                    guards.extend(guard.map(|guard| (Arc::clone(&shard), guard)));
                    let token = leadership.token();
                    let result = caught(|| self.on_promote.as_mut().map(|it| it(&shard, leadership)));
                    signal.inspect(|signal| signal.set(token));
                    ("on_promote", result, Some(shard))
                }
                Call::Demoted(shard, demotion) => {
                    let result = caught(|| self.on_demote.as_mut().map(|it| it(&shard, demotion)));
                    guards.remove(&shard);
                    ("on_demote", result, Some(shard))
                }
                Call::Error(shard, error) => {
                    (ON_ERROR, caught(|| self.on_error.as_mut().map(|it| it(shard.as_deref(), error))), shard)
                }
            };
            if let Err(panic) = result {
                let error = Error::panicked(callback, &panic);
                log::warn!("group {group:?}: {error}");
                if callback != ON_ERROR {
                    queue.report(shard, error);
                }
            }
        }
    }
}

enum Call {
    Promoted(Arc<str>, Leadership, Option<PromotionSignal>, Option<ReleaseGuard>),
    Demoted(Arc<str>, Demotion),
    Error(Option<Arc<str>>, Error),
}

/// Never makes the driver wait. Beyond the backlog, it holds at most one demotion and one promotion per shard.
#[derive(Default)]
pub(super) struct CallQueue {
    pending: Mutex<PendingCalls>,
    changed: Condvar,
}

#[derive(Default)]
struct PendingCalls {
    calls: BTreeMap<u64, Call>,
    last_number: u64,
    errors: usize,
    is_closed: bool,
}

impl CallQueue {
    /// A function that queues the calls for one shard's events.
    pub(super) fn forwarder(
        self: Arc<Self>,
        shard: Arc<str>,
        signal: Option<PromotionSignal>,
        are_awaited: bool,
    ) -> impl FnMut(&Event) + Send {
        let mut promotion = 0;
        move |event| match event {
            Event::Promoted(leadership) => {
                let guard = are_awaited.then(|| ReleaseGuard::on_promotion(leadership));
                let call = Call::Promoted(Arc::clone(&shard), leadership.clone(), signal.clone(), guard);
                promotion = self.push(&mut self.lock(), call);
            }
            Event::Demoted(demotion) => {
                let mut pending = self.lock();
                // A guarded shard starts no further term, so it needs no limit.
                if are_awaited || pending.calls.len() <= BACKLOG || pending.calls.remove(&promotion).is_none()
                {
                    self.push(&mut pending, Call::Demoted(Arc::clone(&shard), demotion.clone()));
                }
            }
            Event::Error(error) => self.report(Some(Arc::clone(&shard)), error.clone()),
            _ => {}
        }
    }

    pub(super) fn report(&self, shard: Option<Arc<str>>, error: Error) {
        let mut pending = self.lock();
        if pending.errors < BACKLOG {
            pending.errors += 1;
            self.push(&mut pending, Call::Error(shard, error));
        }
    }

    /// Ignores further calls.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
    }

    fn push(&self, pending: &mut PendingCalls, call: Call) -> u64 {
        pending.last_number += 1;
        if !pending.is_closed {
            pending.calls.insert(pending.last_number, call);
            self.changed.notify_one();
        }
        pending.last_number
    }

    fn pop(&self) -> Option<Call> {
        let waited = self.changed.wait_while(self.lock(), |it| it.calls.is_empty() && !it.is_closed);
        let mut pending = waited.unwrap_or_else(PoisonError::into_inner);
        let (_, call) = pending.calls.pop_first()?;
        pending.errors -= usize::from(matches!(call, Call::Error(..)));
        Some(call)
    }

    fn lock(&self) -> MutexGuard<'_, PendingCalls> {
        locked(&self.pending)
    }
}
