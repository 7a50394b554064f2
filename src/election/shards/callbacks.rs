//! The callbacks for the promotions and demotions of all shards, which one thread calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use crate::election::driver::{PromotionSignal, Reports, promote};
use crate::election::error::Error;
use crate::election::event::{Demotion, Event};
use crate::election::guard::ReleaseGuard;
use crate::election::leadership::Leadership;
use crate::log;
use crate::panics::{caught, locked};

/// How long the queue can be before whole terms are skipped.
const BACKLOG: usize = 256;

type Callback<T> = Box<dyn FnMut(&str, T) + Send>;

#[derive(Default)]
pub(super) struct ShardCallbacks {
    pub(super) on_promote: Option<Callback<Leadership>>,
    pub(super) on_demote: Option<Callback<Demotion>>,
    /// Whether a release waits for the callbacks.
    pub(super) are_awaited: bool,
}

impl ShardCallbacks {
    pub(super) fn is_empty(&self) -> bool {
        self.on_promote.is_none() && self.on_demote.is_none()
    }

    /// Calls the callbacks until the queue is closed and empty.
    pub(super) fn run(mut self, group: &str, queue: &CallQueue, reports: &Reports) {
        let mut guards: BTreeMap<Arc<str>, ReleaseGuard> = BTreeMap::new();
        while let Some(call) = queue.pop() {
            match call {
                // The job would start while another instance may already run it.
                Call::Promoted(_, leadership, _, Some(_))
                    if self.on_promote.is_some() && !leadership.is_protected() => {}
                Call::Demoted(shard, _) if self.are_awaited && !guards.contains_key(&shard) => {}
                Call::Promoted(shard, leadership, signal, guard) => {
                    guards.extend(guard.map(|guard| (Arc::clone(&shard), guard)));
                    if let Some(on_promote) = &mut self.on_promote {
                        promote(&leadership, signal.as_ref(), || on_promote(&shard, leadership.clone()));
                    }
                }
                Call::Demoted(shard, demotion) => {
                    let _guard = guards.remove(&shard);
                    if let Err(panic) = caught(|| self.on_demote.as_mut().map(|it| it(&shard, demotion))) {
                        let error = Error::panicked("on_demote", &panic);
                        log::warn!("group {group:?}: {error}");
                        reports.error(Some(shard), error);
                    }
                }
            }
        }
    }
}

enum Call {
    Promoted(Arc<str>, Leadership, Option<PromotionSignal>, Option<ReleaseGuard>),
    Demoted(Arc<str>, Demotion),
}

/// Never makes the driver wait. Beyond the backlog, it holds at most one demotion and one promotion per shard.
#[derive(Default)]
pub(super) struct CallQueue {
    pending: Mutex<PendingCalls>,
    changed: Condvar,
}

#[derive(Default)]
struct PendingCalls {
    /// By their place in the queue. A promotion reserves the next place for its demotion, which therefore never waits behind
    /// later promotions.
    calls: BTreeMap<u64, Call>,
    last_promotion: u64,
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
                let mut pending = self.lock();
                pending.last_promotion += 2;
                promotion = pending.last_promotion;
                self.insert(&mut pending, promotion, call);
            }
            Event::Demoted(demotion) => {
                let mut pending = self.lock();
                // A guarded shard starts no further term, so it needs no limit.
                if are_awaited || pending.calls.len() <= BACKLOG || pending.calls.remove(&promotion).is_none()
                {
                    self.insert(
                        &mut pending,
                        promotion + 1,
                        Call::Demoted(Arc::clone(&shard), demotion.clone()),
                    );
                }
            }
            _ => {}
        }
    }

    /// Ignores further calls.
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_one();
    }

    fn insert(&self, pending: &mut PendingCalls, place: u64, call: Call) {
        if !pending.is_closed {
            pending.calls.insert(place, call);
            self.changed.notify_one();
        }
    }

    fn pop(&self) -> Option<Call> {
        let waited = self.changed.wait_while(self.lock(), |it| it.calls.is_empty() && !it.is_closed);
        waited.unwrap_or_else(PoisonError::into_inner).calls.pop_first().map(|(_, call)| call)
    }

    fn lock(&self) -> MutexGuard<'_, PendingCalls> {
        locked(&self.pending)
    }
}
