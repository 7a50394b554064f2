//! How far each consumer has read, so that the entries of a lost reply can be returned.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::clock::Instant;
use crate::panics::locked;

/// The last entry that each consumer has received. If the reply to a fetch is lost, all later entries of the consumer
/// were delivered without anybody knowing them.
#[derive(Debug, Default)]
pub(crate) struct Cursors(Mutex<HashMap<Arc<str>, Cursor>>);

#[derive(Clone, Debug)]
pub(crate) struct Cursor {
    /// When the consumer began to fetch.
    pub(crate) since: Instant,
    pub(crate) last_id: Arc<str>,
    is_reply_lost: bool,
}

impl Cursors {
    /// A consumer begins to fetch, at the first entry of the stream.
    pub(crate) fn begin(&self, consumer: &Arc<str>, now: Instant) {
        let cursor = Cursor { since: now, last_id: "0-0".into(), is_reply_lost: false };
        self.lock().insert(Arc::clone(consumer), cursor);
    }

    /// A consumer has received all entries up to this one.
    pub(crate) fn advance(&self, consumer: &str, last_id: &Arc<str>) {
        self.change(consumer, |cursor| cursor.last_id = Arc::clone(last_id));
    }

    /// Records whether a reply to a fetch may have been lost.
    pub(crate) fn set_reply_lost(&self, consumer: &str, is_reply_lost: bool) {
        self.change(consumer, |cursor| cursor.is_reply_lost = is_reply_lost);
    }

    /// The cursor of a consumer, if a reply to it may have been lost.
    pub(crate) fn with_lost_reply(&self, consumer: &str) -> Option<Cursor> {
        self.lock().get(consumer).filter(|cursor| cursor.is_reply_lost).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Arc<str>, Cursor>> {
        locked(&self.0)
    }

    fn change(&self, consumer: &str, change: impl FnOnce(&mut Cursor)) {
        if let Some(cursor) = self.lock().get_mut(consumer) {
            change(cursor);
        }
    }
}
