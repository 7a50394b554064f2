//! The calls that some fetched entries need before a worker gets them. Plain tasks need none.

use std::collections::HashSet;

use redis::cmd;

use super::pending::MAX_IDS;
use crate::base::log;
use crate::redis::Request;
use crate::runner::store::reply::decode;
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const UNCOUNT_DELIVERIES: Script = script!("fetch/uncount_deliveries");

/// What the fetched entries of one queue need.
pub(crate) struct Preparation<'a> {
    pub(crate) store: &'a QueueStore,
    /// The entries with a deadline to start. Their count of deliveries is set back to 0, so that after a crash it shows that
    /// they never started. A worker counts the delivery again when it takes the task.
    pub(crate) expiring: Vec<&'a str>,
    /// Cancelling a batch leaves its members in the stream, so whoever fetches one has to stop it.
    pub(crate) needs_cancellations: bool,
}

/// Prepares the entries of all these queues in one round trip. Returns the ids of each queue's cancelled tasks and batches,
/// if it needs them.
///
/// A failure is only logged. The first heartbeat reads the cancellations again. A count matters only after a crash: a late task
/// then fails permanently instead of expiring, since it may have started.
pub(crate) fn prepare_fetched(
    connection: &mut BoundedConnection,
    consumer: &str,
    queues: &[Preparation<'_>],
) -> Vec<HashSet<String>> {
    let is_needed =
        |(_, queue): &(usize, &Preparation<'_>)| queue.needs_cancellations || !queue.expiring.is_empty();
    let needed = queues.iter().enumerate().filter(is_needed);
    let requests = Vec::from_iter(needed.clone().map(|(_, queue)| request(queue, consumer)));

    let mut cancelled = vec![HashSet::new(); queues.len()];
    for ((index, queue), mut replies) in needed.zip(connection.send_each(&requests)) {
        if let Some(Err(error)) = replies.iter().find(|reply| reply.is_err()) {
            log::debug!("could not prepare the fetched tasks of queue {:?}: {error}", queue.store.name);
        }
        if queue.needs_cancellations {
            cancelled[index] = replies.swap_remove(0).and_then(decode).unwrap_or_default();
        }
    }
    cancelled
}

fn request(queue: &Preparation<'_>, consumer: &str) -> Request {
    let keys = &queue.store.keys;
    let read = queue.needs_cancellations.then(|| cmd("ZRANGE").arg(keys.cancelled()).arg(0).arg(-1).take());
    let uncount =
        |ids| UNCOUNT_DELIVERIES.eval_with(&[&keys.stream], &[&*keys.group, consumer]).arg(ids).take();
    Request::about(&keys.stream).in_any_order().with(read).with(queue.expiring.chunks(MAX_IDS).map(uncount))
}
