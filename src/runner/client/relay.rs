//! Draining the user's table of stored dispatches, as leader work.

use std::collections::{HashMap, HashSet};
use std::error::Error as StdError;
use std::hash::BuildHasher;
use std::time::Duration;

use super::dispatch::{Dispatched, StoredDispatch};
use super::handle::Client;
use crate::base::text::counted;
use crate::base::{Instant, log};
use crate::election::{Leadership, WorkResult};
use crate::runner::error::{Error, ErrorKind};

/// How many new rows one pass reads.
const ROWS: usize = 100;
/// The pause after a pass that has emptied the table, and after one that the server has cut short.
const POLL_EVERY: Duration = Duration::from_millis(100);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// How many rows that cannot be sent are read again in each pass.
const MAX_SKIPPED: usize = 10_000;
const WARN_EVERY: Duration = Duration::from_secs(60);
/// The longest pause before a row that was too large is sent again.
const LONGEST_ROW_PAUSE: Duration = Duration::from_secs(60);

/// # Dispatching with a database commit
impl Client {
    /// Sends the tasks that your transactions have stored with [`to_text`](super::Dispatch::to_text), until the term ends.
    /// Call it in an elector's [`lead`](crate::election::Builder::lead).
    ///
    /// `select` gets a number, and returns at most that many committed rows, oldest first, each as an id of yours and its
    /// text. `delete` gets the ids of the rows that were sent. An empty table is read ten times a second.
    ///
    /// While Redis is unavailable or full, the rows stay. So do rows that cannot be read or are too large for the server,
    /// and those for a queue that the server refuses: they are logged, and hold up no others. A
    /// [duplicate](ErrorKind::Duplicate) is logged and deleted.
    ///
    /// Each row takes a round trip. If Redis refuses one for a permission or a key's type, later rows for the same
    /// queue wait, to keep their order. A row that exceeds `proto-max-bulk-len` or `client-query-buffer-limit` gets a
    /// warning at once, and is retried after 1 s, doubling up to a minute. While such a row stays, or 100 of any kind,
    /// an idle relay reads the table only once a second.
    ///
    /// Once a minute, a warning names the first row that stays, by its position in your query's result and the
    /// idempotency key in its text. Fix the cause, or delete the row. A row counts as dispatched when it is sent, so
    /// delete an outdated coalescing task before you raise a size limit.
    ///
    /// # Errors
    ///
    /// The error of `select` or `delete`, or that more than 10,000 rows cannot be sent. The elector then reports it and
    /// steps down.
    ///
    /// # Examples
    ///
    /// See [Enqueuing with a commit](crate::guide::dispatching#enqueuing-with-a-commit).
    #[doc(alias = "outbox")]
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
        let mut oversized = OversizedRows::default();
        while leadership.sleep(pause).is_ok() {
            let wanted = ROWS + skipped;
            let rows = select(wanted).map_err(Into::into)?;
            let has_more = rows.len() >= wanted;
            let pass = self.send_rows(rows, &mut oversized, leadership);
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
                // Every pass reads the skipped rows again.
                false if skipped < ROWS && !pass.has_oversized => POLL_EVERY,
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

    /// Dispatches the task in a text from [`Dispatch::to_text`](super::Dispatch::to_text), unless that was done before. The
    /// text has all of the task's options, so this client need not declare it.
    ///
    /// To skip the wait for the relay, also call this after the commit, and ignore its error. Tasks can then overtake
    /// each other, so avoid that for coalescing or ordered tasks. In a test, call it on a `TestClient` instead of
    /// running a relay.
    ///
    /// # Errors
    ///
    /// [`Payload`](ErrorKind::Payload) if the text is not such a text, or is for another group. Otherwise those of
    /// [`Dispatch::send`](super::Dispatch::send).
    ///
    /// # Examples
    ///
    /// ```
    /// use taskrunner::runner::{Task, TestClient};
    ///
    /// let (confirm, client) = (Task::<u64>::new("confirm"), TestClient::new());
    /// let text = confirm.prepare(&client).to_text(&17)?; // Store this in your transaction.
    /// client.send_text(&text)?;
    /// client.send_text(&text)?; // A repeat adds nothing.
    /// assert_eq!(client.dispatched(&confirm), [17]);
    /// # Ok::<(), taskrunner::runner::Error>(())
    /// ```
    pub fn send_text(&self, text: &str) -> Result<Dispatched, Error> {
        StoredDispatch::read(text, self)?.send(self)
    }

    fn send_rows<Id>(
        &self,
        rows: Vec<(Id, String)>,
        oversized: &mut OversizedRows,
        leadership: &Leadership,
    ) -> RelayPass<Id> {
        let mut pass = RelayPass {
            done: Vec::new(),
            duplicate: None,
            skipped: 0,
            has_oversized: false,
            error: None,
            is_cut_short: false,
        };
        // The later rows of such a queue must not overtake the one that was refused.
        let mut refused_queues = HashSet::new();
        oversized.forget_old(Instant::now());
        for (number, (id, text)) in (1_usize..).zip(rows).take_while(|_| leadership.is_valid()) {
            let stored = StoredDispatch::read(&text, self);
            let queue = stored.as_ref().ok().map(|stored| stored.queue().to_owned());
            if refused_queues.contains(&queue) {
                pass.skipped += 1;
                continue;
            }
            let key = stored.as_ref().ok().map(|stored| stored.idempotency_key().to_owned());
            let of_row = |error: Error| {
                let key = key.as_ref().map(|key| format!(" (idempotency key {key:?})")).unwrap_or_default();
                Error::with(error.kind(), format!("could not send the row at position {number}{key}"), error)
            };
            let now = Instant::now();
            let sent = oversized.check(&text, now).and(stored).and_then(|stored| stored.send(self));
            match sent.map_err(|error| (error.kind(), error)) {
                Ok(_) => pass.done.push(id),
                Err((ErrorKind::Duplicate, error)) => {
                    log::debug!("{error}");
                    pass.duplicate.get_or_insert(error);
                    pass.done.push(id);
                }
                Err((_, error)) if error.is_too_large() => {
                    // The regular warning names only the first row that was skipped.
                    if oversized.record(&text, &error, now) {
                        log::warn!("{}", of_row(error).and("; the relay leaves it in the table"));
                    } else {
                        pass.error.get_or_insert_with(|| of_row(error));
                    }
                    pass.has_oversized = true;
                    pass.skipped += 1;
                }
                Err((kind @ (ErrorKind::Payload | ErrorKind::Permanent), error)) => {
                    refused_queues.extend((kind == ErrorKind::Permanent).then_some(queue));
                    pass.error.get_or_insert_with(|| of_row(error));
                    pass.skipped += 1;
                }
                Err((_, error)) => {
                    return RelayPass { error: Some(of_row(error)), is_cut_short: true, ..pass };
                }
            }
        }
        leadership.with_heartbeat(|it| it.progress());
        pass
    }
}

/// What became of the rows of one `select`.
struct RelayPass<Id> {
    done: Vec<Id>,
    /// The first row among those whose unique task was refused.
    duplicate: Option<Error>,
    skipped: usize,
    has_oversized: bool,
    /// Why the first row was skipped, or why the pass was cut short.
    error: Option<Error>,
    is_cut_short: bool,
}

/// The rows that were too large for the server, by a hash of their text. Each attempt costs megabytes and a connection, so
/// they back off.
#[derive(Default)]
struct OversizedRows(HashMap<u64, OversizedRow>);

struct OversizedRow {
    error: Error,
    pause: Duration,
    retry_at: Instant,
}

impl OversizedRows {
    /// Returns the row's refusal until its pause is over.
    fn check(&self, text: &str, now: Instant) -> Result<(), Error> {
        match self.0.get(&self.0.hasher().hash_one(text)) {
            Some(row) if now < row.retry_at => Err(row.error.clone()),
            _ => Ok(()),
        }
    }

    /// Starts the row's next pause, unless it is in one. Returns whether the row is new.
    fn record(&mut self, text: &str, error: &Error, now: Instant) -> bool {
        let hash = self.0.hasher().hash_one(text);
        let pause = match self.0.get(&hash) {
            Some(row) if now < row.retry_at => return false,
            Some(row) => (2 * row.pause).min(LONGEST_ROW_PAUSE),
            None => FAILURE_PAUSE,
        };
        self.0.insert(hash, OversizedRow { error: error.clone(), pause, retry_at: now + pause }).is_none()
    }

    /// A row that is no longer refused has been sent or deleted.
    fn forget_old(&mut self, now: Instant) {
        self.0.retain(|_, row| now < row.retry_at + LONGEST_ROW_PAUSE);
    }
}
