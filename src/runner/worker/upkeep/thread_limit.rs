//! Resizes the pool within the system's limit on threads.
//!
//! Leading, reconnecting and stopping start threads too, and only a leader can shrink the pools. So the pool grows only while
//! *spare* threads hold the room for those. Giving workers back after a refusal would not be enough: they may all be busy, and
//! a pool that just fits is never refused.

use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::bounded;

use crate::base::text::counted;
use crate::base::{Instant, JoinableThread};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::worker::instance::Instance;
use crate::runner::worker::running::resize_pool;

/// For looking up hosts, the log, waiting for results, and a stop. A leader also needs one for each queue.
const SPARE_THREADS: usize = 6;
/// Bounds what growing costs in a group with very many queues.
const MAX_SPARE_THREADS: usize = 128;
/// For how long the pool does not try to grow after a refusal.
const RETRY_AFTER: Duration = Duration::from_secs(15);

/// What this instance has learned about the limit.
#[derive(Default)]
pub(super) struct ThreadLimit {
    last_refusal: Option<Refusal>,
}

#[derive(Clone, Copy)]
struct Refusal {
    at: Instant,
    /// How many workers leave enough room.
    workers: u32,
}

impl ThreadLimit {
    /// The most workers that are worth asking for now.
    pub(super) fn most_workers(&self) -> u32 {
        let recent = self.last_refusal.filter(|refusal| refusal.at.elapsed() < RETRY_AFTER);
        recent.map_or(u32::MAX, |refusal| refusal.workers)
    }

    /// Brings the pool as close to `wanted` as leaves room to lead this many `queues`. Reports only the first refusal.
    pub(super) fn resize(
        &mut self,
        instance: &Arc<Instance>,
        wanted: u32,
        queues: usize,
    ) -> Result<(), Error> {
        if wanted <= instance.pool.target() {
            return resize_pool(instance, wanted);
        }
        // A leader already runs its threads for the queues.
        let for_leading = if instance.elector.is_leader() { 0 } else { queues };
        let for_records = instance.queues.iter().filter(|queue| !queue.upkeep.has_record_thread()).count();
        let spare = (SPARE_THREADS + for_leading + for_records).min(MAX_SPARE_THREADS);
        let Err(Shortage { error, missing_spares }) = grow(instance, wanted, spare) else { return Ok(()) };
        if error.kind() != ErrorKind::System {
            return Err(error);
        }

        // Workers that were given back earlier may still be busy, so this counts from the threads and not from the target.
        let fitting = instance.pool.regular_threads().saturating_sub(missing_spares as u32);
        // The configured workers would run without any decision, so they are never given back.
        let workers = fitting
            .max(instance.settings.workers)
            .min(instance.pool.target())
            .max(instance.settings.min_workers());
        let earlier = self.last_refusal.replace(Refusal { at: Instant::now(), workers });
        if earlier.is_none() {
            let what = format!(
                "group {:?}: this instance runs {} instead of {wanted}, because it has reached a limit on threads or \
                 memory ({error}); raise that limit, such as ulimit -u, TasksMax or pids.max, or lower max_workers",
                instance.store.keys.group,
                counted(workers, "worker"),
            );
            instance.callbacks.report(Error::new(ErrorKind::System, what));
        }
        resize_pool(instance, workers)
    }
}

/// Why the pool has not reached its size.
struct Shortage {
    error: Error,
    /// How many workers it has to give back.
    missing_spares: usize,
}

/// Starts `spare` idle threads, grows the pool as far as it can, and ends them again.
fn grow(instance: &Arc<Instance>, wanted: u32, spare: usize) -> Result<(), Shortage> {
    // The configured workers need no spare threads, as at the start.
    let configured = wanted.min(instance.settings.workers);
    if configured > instance.pool.target() {
        resize_pool(instance, configured).map_err(|error| Shortage { error, missing_spares: spare })?;
    }
    if configured == wanted {
        return Ok(());
    }

    let (release, released) = bounded::<()>(0);
    let mut spares = Vec::new();
    let result = loop {
        if spares.len() == spare {
            break resize_pool(instance, wanted);
        }
        let released = released.clone();
        match JoinableThread::spawn("tr-spare", move || released.recv().unwrap_or(())) {
            Ok(thread) => spares.push(thread),
            Err(error) => break Err(Error::system("a thread", error)),
        }
    };

    let missing_spares = spare - spares.len();
    drop(release);
    spares.into_iter().for_each(JoinableThread::join);
    result.map_err(|error| Shortage { error, missing_spares })
}
