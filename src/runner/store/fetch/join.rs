//! Creating the consumer group, unless it and another group of the stream would lose each other's tasks.

use std::time::Duration;

use redis::Value;

use super::ConsumerGroupStore;
use crate::base::Instant;
use crate::redis::ErrorCode;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::settings::Queue;
use crate::runner::store::reply::texts;
use crate::runner::store::{QueueKeys, QueueStore, Script, script};

const CREATE_GROUP: Script = script!("fetch/create_group");

/// A group that has not used a queue for this long has abandoned it.
const ABANDONED_AFTER: Duration = Duration::from_secs(10 * 60);
/// How long a group that has just started may take to register its queues.
const REGISTERS_WITHIN: Duration = Duration::from_millis(250);

impl ConsumerGroupStore<'_> {
    /// Creates the consumer group. Returns `false` if it already exists.
    pub(crate) fn create(&mut self) -> Result<bool, Error> {
        let QueueKeys { stream, group, .. } = self.session.keys;
        let mut accepted = 0;
        loop {
            match self.session.send(stream, CREATE_GROUP.eval_with(&[stream], &[group]).arg(accepted)) {
                Ok(others @ Value::Array(_)) => {
                    let others: Vec<String> = texts(others);
                    others.iter().try_for_each(|other| self.check_sharing(other))?;
                    accepted = others.len().max(accepted + 1);
                }
                Ok(_) => return Ok(true),
                Err(error) if error.code() == Some(ErrorCode::BusyGroup) => return Ok(false),
                Err(error) => {
                    return Err(Error::call(
                        format!("create the group {group:?} of the stream {stream:?}"),
                        error,
                    ));
                }
            }
        }
    }

    /// Fails if that group uses the stream, and it or this one deletes entries.
    fn check_sharing(&mut self, other: &str) -> Result<(), Error> {
        let store = self.session.store;
        let QueueKeys { stream, group, .. } = &store.keys;
        let (prefix, name) = store.options.names(group);
        // No runner has a name that a store refuses.
        let Ok(theirs) = QueueStore::new(store.redis.clone(), other, &Queue::new(prefix, name)) else {
            return Ok(());
        };

        let mut deletes = self.deletes_entries(&theirs)?;
        if deletes.is_none() && self.session.connection.pause_before(REGISTERS_WITHIN, Instant::NEVER) {
            deletes = self.deletes_entries(&theirs)?;
        }
        if !deletes.is_some_and(|deletes| deletes || store.options.delete_on_ack) {
            return Ok(());
        }
        let what = format!(
            "group {group:?} does not read the stream {stream:?}, because group {other:?} does, and delete_on_ack would lose \
             tasks; give each its own queue, or set delete_on_ack(false) in both; if that group is retired, this one takes over \
             ten minutes after its last runner and producer have stopped"
        );
        Err(Error::new(ErrorKind::Permanent, what))
    }

    /// Whether another group's runners delete the queue's entries. `None` if they have abandoned it, or do not tell this user.
    fn deletes_entries(&mut self, theirs: &QueueStore) -> Result<Option<bool>, Error> {
        let registry = match self.session.for_queue(theirs).registry().read() {
            Err(error) if error.kind() == ErrorKind::Permanent => return Ok(None),
            registry => registry?,
        };
        let is_used = registry.unused_for(&theirs.name).is_some_and(|time| time < ABANDONED_AFTER);
        Ok(registry.served(&theirs.name).filter(|_| is_used).map(|queue| queue.delete_on_ack))
    }
}
