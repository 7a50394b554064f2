//! Noticing that a queue's server has restarted or was replaced, and so may have lost tasks.
//!
//! A task that it has lost looks like one that another instance has finished. Only a late worker needs to
//! tell the two apart (`running/late.rs`).

use std::sync::Mutex;

use crate::base::{Instant, locked};
use crate::redis::{CallError, ErrorClass};
use crate::runner::store::{BoundedConnection, QueueStore};

/// Which server has a queue, and since when.
#[derive(Default)]
pub(crate) struct KnownServer(Mutex<Option<ServerSighting>>);

struct ServerSighting {
    /// `None` if the server does not tell it. Then each interruption may have led to another server.
    run_id: Option<String>,
    /// How many interruptions there had been at the last answer.
    interruptions: u64,
    /// When this server first answered.
    since: Instant,
}

impl KnownServer {
    /// Asks the server who it is, unless it has answered since the last interruption.
    pub(crate) fn refresh(
        &self,
        store: &QueueStore,
        connection: &mut BoundedConnection,
    ) -> Result<(), CallError> {
        let answered_after = locked(&self.0).as_ref().map(|last| last.interruptions);
        if answered_after != Some(store.interruptions()) {
            self.ask(store, connection)?;
        }
        Ok(())
    }

    /// Asks the server who it is, and returns since when it is known to have had the queue.
    pub(crate) fn ask(
        &self,
        store: &QueueStore,
        connection: &mut BoundedConnection,
    ) -> Result<Instant, CallError> {
        let run_id = match store.session(connection).pending().server_run_id() {
            Err(error) if error.class() == ErrorClass::Permanent => None,
            answer => answer?,
        };
        let interruptions = store.interruptions();
        let is_same = |last: &ServerSighting| match run_id {
            Some(_) => last.run_id == run_id,
            None => last.interruptions == interruptions,
        };

        let mut known = locked(&self.0);
        let since = known.take().filter(is_same).map_or_else(Instant::now, |last| last.since);
        *known = Some(ServerSighting { run_id, interruptions, since });
        Ok(since)
    }
}
