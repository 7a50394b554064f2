//! The calls that some fetched entries need before a worker gets them. Plain tasks need none.

use std::collections::HashSet;

use redis::cmd;

use super::pending::MAX_IDS;
use crate::base::log;
use crate::redis::{Reply, Request};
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
    let needed = queues.iter().filter(|queue| queue.is_needed());
    let requests = Vec::from_iter(needed.map(|queue| queue.request(consumer)));
    let mut replies = connection.send_each(&requests).into_iter();

    let cancelled = |queue: &Preparation<'_>| {
        let own_replies = if queue.is_needed() { replies.next() } else { None };
        queue.cancelled(own_replies.unwrap_or_default())
    };
    queues.iter().map(cancelled).collect()
}

impl Preparation<'_> {
    fn is_needed(&self) -> bool {
        self.needs_cancellations || !self.expiring.is_empty()
    }

    fn request(&self, consumer: &str) -> Request {
        let keys = &self.store.keys;
        let mut request = Request::about(&keys.stream).in_any_order();
        if self.needs_cancellations {
            request.add(cmd("ZRANGE").arg(keys.cancelled()).arg(0).arg(-1));
        }
        for ids in self.expiring.chunks(MAX_IDS) {
            request.add(UNCOUNT_DELIVERIES.eval_with(&[&keys.stream], &[&*keys.group, consumer]).arg(ids));
        }
        request
    }

    fn cancelled(&self, replies: Vec<Reply>) -> HashSet<String> {
        if let Some(Err(error)) = replies.iter().find(|reply| reply.is_err()) {
            log::debug!("could not prepare the fetched tasks of queue {:?}: {error}", self.store.name);
        }
        match replies.into_iter().next() {
            Some(Ok(ids)) if self.needs_cancellations => decode(ids).unwrap_or_default(),
            _ => HashSet::new(),
        }
    }
}
