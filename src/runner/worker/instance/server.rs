//! Noticing that a queue's server has restarted or was replaced, and so may have lost tasks.
//!
//! A task that it has lost looks like one that another instance has finished. Only a late worker needs to
//! tell the two apart (`running/late.rs`).

use std::sync::Mutex;

use crate::base::{Instant, locked};
use crate::redis::{CallError, ErrorClass, ErrorCode, Generation, Outcome, ServerId};
use crate::runner::store::{BoundedConnection, QueueStore};

/// Which server has a queue, and since when.
#[derive(Default)]
pub(crate) struct KnownServer(Mutex<Option<ServerSighting>>);

struct ServerSighting {
    /// `None` if the server does not tell it. Then each generation may have another server.
    id: Option<ServerId>,
    /// The generation in which the server last answered.
    generation: Generation,
    /// When this server first answered.
    since: Instant,
}

impl KnownServer {
    /// Whether the server has answered in this generation.
    pub(super) fn is_known_in(&self, generation: Generation) -> bool {
        locked(&self.0).as_ref().is_some_and(|last| last.generation == generation)
    }

    /// Asks the server who it is, and returns since when it is known to have had the queue.
    pub(crate) fn ask(
        &self,
        store: &QueueStore,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, CallError> {
        let id = match store.session(connection).server_id() {
            Err(error) if is_lasting(&error) => None,
            answer => answer?,
        };
        let generation = store.generation();
        let is_same = |last: &ServerSighting| match id {
            Some(_) => last.id == id,
            None => last.generation == generation,
        };

        let mut known = locked(&self.0);
        let since = known.take().filter(is_same).map_or_else(Instant::now, |last| last.since);
        *known = Some(ServerSighting { id, generation, since });
        Ok(since)
    }
}

/// Whether the script was refused for good. A proxy may do that with any error, which must not hold up the fetches.
fn is_lasting(error: &CallError) -> bool {
    let is_unfamiliar =
        matches!(error.code(), Some(ErrorCode::Unsupported | ErrorCode::Generic | ErrorCode::Other));
    error.outcome() == Outcome::Refused && (error.class() == ErrorClass::Permanent || is_unfamiliar)
}
