//! Draining the user's table of stored dispatches, as leader work.

use std::collections::HashSet;
use std::error::Error as StdError;
use std::time::Duration;

use super::dispatch::StoredDispatch;
use super::handle::Client;
use crate::clock::Instant;
use crate::election::{Leadership, WorkResult};
use crate::log;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::text::counted;

/// How many new rows one pass reads.
const ROWS: usize = 100;
/// The pause after a pass that has emptied the table, and after one that the server has cut short.
const POLL_EVERY: Duration = Duration::from_millis(100);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// How many rows that cannot be sent are read again in each pass.
const MAX_SKIPPED: usize = 10_000;
const WARN_EVERY: Duration = Duration::from_secs(60);

impl Client {
    /// Sends the tasks that your transactions have stored with [`to_text`](super::Dispatch::to_text), until the term ends.
    /// Call it in an elector's [`lead`](crate::election::Builder::lead); see
    /// [Enqueuing with a commit](crate::guide::transactions).
    ///
    /// `select` gets a number, and returns at most that many committed rows, oldest first, each as an id of yours and its
    /// text. `delete` gets the ids of the rows that were sent. An empty table is read ten times a second.
    ///
    /// While Redis is unavailable or full, the rows stay. So do rows that cannot be read, and those for a queue that the
    /// server refuses: they are logged, and hold up no others. A [duplicate](ErrorKind::Duplicate) is logged and deleted.
    ///
    /// # Errors
    ///
    /// The error of `select` or `delete`, or that more than 10,000 rows cannot be sent. The elector then reports it and
    /// steps down.
    pub fn relay<Id, E, F>(
        &self,
        leadership: &Leadership,
        mut select: impl FnMut(usize) -> Result<Vec<(Id, String)>, E>,
        mut delete: impl FnMut(&[Id]) -> Result<(), F>,
    ) -> WorkResult
    where
        E: Into<Box<dyn StdError + Send + Sync>>,
        F: Into<Box<dyn StdError + Send + Sync>>,
    {
        let (mut skipped, mut pause, mut warn_at) = (0, Duration::ZERO, Instant::now());
        let mut warn_of_duplicate_at = warn_at;
        while leadership.sleep(pause).is_ok() {
            let wanted = ROWS + skipped;
            let rows = select(wanted).map_err(Into::into)?;
            let has_more = rows.len() >= wanted;
            let pass = self.send_rows(rows, leadership);
            if !pass.done.is_empty() {
                delete(&pass.done).map_err(Into::into)?;
            }
            if let Some(error) = pass.duplicate.filter(|_| warn_of_duplicate_at <= Instant::now()) {
                log::warn!("{error}; the relay has deleted its row");
                warn_of_duplicate_at = Instant::now() + WARN_EVERY;
            }
            skipped = pass.skipped;
            pause = match pass.is_cut_short {
                false if has_more => Duration::ZERO,
                false if skipped < ROWS => POLL_EVERY,
                _ => FAILURE_PAUSE,
            };
            let Some(error) = pass.error else { continue };
            let rows = if pass.is_cut_short { "all rows".to_owned() } else { counted(skipped, "row") };
            let error = error.and(&format!("; the relay leaves {rows} in the table"));
            if skipped > MAX_SKIPPED || error.kind() == ErrorKind::Stopped {
                return Err(error.into());
            }
            if warn_at <= Instant::now() {
                log::warn!("{error}");
                warn_at = Instant::now() + WARN_EVERY;
            }
        }
        Ok(())
    }

    fn send_rows<Id>(&self, rows: Vec<(Id, String)>, leadership: &Leadership) -> RelayPass<Id> {
        let mut pass =
            RelayPass { done: Vec::new(), duplicate: None, skipped: 0, error: None, is_cut_short: false };
        // The later rows of such a queue must not overtake the one that was refused.
        let mut refused_queues = HashSet::new();
        for (id, text) in rows.into_iter().take_while(|_| leadership.is_valid()) {
            let stored = StoredDispatch::read(&text, self);
            let queue = stored.as_ref().ok().map(|stored| stored.queue().to_owned());
            if refused_queues.contains(&queue) {
                pass.skipped += 1;
                continue;
            }
            match stored.and_then(|stored| stored.send(self)).map_err(|error| (error.kind(), error)) {
                Ok(_) => pass.done.push(id),
                Err((ErrorKind::Duplicate, error)) => {
                    log::debug!("{error}");
                    pass.duplicate.get_or_insert(error);
                    pass.done.push(id);
                }
                Err((kind @ (ErrorKind::Payload | ErrorKind::Permanent), error)) => {
                    refused_queues.extend((kind == ErrorKind::Permanent).then_some(queue));
                    pass.error.get_or_insert(error);
                    pass.skipped += 1;
                }
                Err((_, error)) => return RelayPass { error: Some(error), is_cut_short: true, ..pass },
            }
        }
        leadership.alive_until(Instant::now());
        pass
    }
}

/// What became of the rows of one `select`.
struct RelayPass<Id> {
    done: Vec<Id>,
    /// The first row among those whose unique task was refused.
    duplicate: Option<Error>,
    skipped: usize,
    /// Why the first row was skipped, or why the pass was cut short.
    error: Option<Error>,
    is_cut_short: bool,
}
