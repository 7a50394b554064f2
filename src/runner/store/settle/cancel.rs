//! Cancelling a task by its id, wherever it is.

use std::collections::HashSet;
use std::time::Duration;

use redis::{Value, cmd};

use crate::log;
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{Cancellation, TaskMessage, millis, queue_of_batch};
use crate::runner::store::keys::unique_lock;
use crate::runner::store::locks::UNLOCK;
use crate::runner::store::reply::{array, list, malformed, text, texts};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const CANCEL: Script = script!("settle/cancel");

/// How long the id of a cancelled task or batch is kept for the instances, unless it ends sooner.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// How many delayed tasks one call looks at.
const DELAYED_AT_ONCE: usize = 5000;

impl QueueStore {
    pub(crate) fn cancel(&self, connection: &mut BoundedConnection, id: &str) -> Result<Cancellation, Error> {
        let keys = &self.keys;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        if id.is_empty() || queue_of_batch(id).is_some() || id.len() > 100 || !id.bytes().all(is_plain) {
            return Ok(Cancellation::NotFound);
        }
        let failed = |error| Error::call(format!("cancel the task {id}"), error);
        // First, because a delayed task goes from here to the queue.
        for key in [&keys.delayed, &keys.own_delayed()] {
            if cancel_delayed(connection, self, key, id).map_err(failed)? {
                return Ok(Cancellation::Removed);
            }
        }
        let (retries, cancelled) = (keys.retries(), keys.cancelled());
        let (channel, kept_for) = (keys.cancel_channel(), millis(KEPT_FOR).to_string());
        let mut from = String::new();
        loop {
            let arguments = [keys.group.as_str(), id, &channel, &kept_for, &from];
            let mut eval = keys.eval_ending(
                CANCEL,
                &[&keys.stream, &retries, &cancelled, &keys.stream_index(), &keys.retries_index()],
            );
            eval.arg(&arguments);
            let mut reply =
                texts::<Vec<_>>(connection.send(&keys.stream, &eval).map_err(failed)?).into_iter();
            let (outcome, more) = (reply.next().unwrap_or_default(), reply.next().unwrap_or_default());
            match outcome.as_str() {
                "more" => from = more,
                "removed" => {
                    release_lock(connection, &more);
                    self.forward_for_client(connection);
                    return Ok(Cancellation::Removed);
                }
                "requested" => return Ok(Cancellation::Requested),
                "none" => return Ok(Cancellation::NotFound),
                _ => return Err(failed(malformed())),
            }
        }
    }

    /// Reads the ids of the tasks that were cancelled and have not ended.
    pub(crate) fn read_cancelled(
        &self,
        connection: &mut BoundedConnection,
    ) -> Result<HashSet<String>, Error> {
        let key = self.keys.cancelled();
        let reply = connection.send(&key, cmd("ZRANGE").arg(&key).arg(0).arg(-1));
        let cancelled =
            reply.map_err(|error| Error::call(format!("read the cancelled tasks in {key:?}"), error))?;
        Ok(texts(cancelled))
    }
}

/// Removes a delayed task. Returns false if it is not there.
fn cancel_delayed(
    connection: &mut BoundedConnection,
    store: &QueueStore,
    key: &str,
    id: &str,
) -> Result<bool, CallError> {
    // Only the ids of tasks that were dispatched without a delay are those of entries.
    if id
        .split_once('-')
        .is_some_and(|(ms, number)| [ms, number].iter().all(|part| part.parse::<u64>().is_ok()))
    {
        return Ok(false);
    }
    let mut cursor = "0".to_owned();
    loop {
        let mut scan = cmd("ZSCAN");
        scan.arg(key).arg(&cursor).arg("MATCH").arg(format!(r#"{{"id":"{id}"*"#));
        let reply = connection.send(key, scan.arg("COUNT").arg(DELAYED_AT_ONCE))?;
        let reply = array(reply);
        let [next, found] = reply.ok_or_else(malformed)?;
        if let Some(Value::BulkString(entry)) = list(found).ok_or_else(malformed)?.first()
            && !store.is_for_other_queue(entry)
        {
            let removed = connection.send(key, &store.cancel_delayed_command(key, entry))?;
            // Otherwise the leader has moved it to the queue just now.
            return Ok(removed == Value::Int(1));
        }
        text(&next).ok_or_else(malformed)?.clone_into(&mut cursor);
        if cursor == "0" {
            return Ok(false);
        }
    }
}

/// Releases the lock of a task that was removed, if it has one. `beginning` is its message up to the payload.
fn release_lock(connection: &mut BoundedConnection, beginning: &str) {
    let message = format!("{beginning}}}");
    let Some(lock) = TaskMessage::parse(message.as_bytes()).ok().and_then(|message| message.lock()) else {
        return;
    };
    let key = unique_lock(&lock.name);
    if let Err(error) = connection.send(&key, &UNLOCK.eval_with(&[&key], &[&lock.value])) {
        log::warn!("the lock {:?} of a cancelled task stays until it expires: {error}", lock.name);
    }
}
