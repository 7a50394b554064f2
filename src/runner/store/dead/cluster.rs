//! Dead letters that no script can move: those on a cluster, and those with too many fields.

use redis::{Value, cmd};

use super::letter::{NeededLock, delayed, delayed_set, needed_lock, own_fields, retry_field, task_id};
use crate::base::millis;
use crate::redis::CallError;
use crate::runner::model::{DeadLetterFilter, Entry, FIELD, RETRY_FIELD, Requeued};
use crate::runner::store::inspect::index::index_member;
use crate::runner::store::locks::{LockRequest, UNLOCK};
use crate::runner::store::reply::{list, lossy};
use crate::runner::store::script::{fits_script, id_seed};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const REQUEUE_COPY: Script = script!("dead/requeue_copy");

/// Requeues a dead letter in several steps: on a cluster, where the keys can be on different nodes, and for a task with
/// too many fields for a script. Skips it if another client is doing the same.
pub(super) fn requeue_by_copy(
    connection: &mut BoundedConnection,
    store: &QueueStore,
    filter: &DeadLetterFilter,
    entry: &Entry,
    done: &mut Requeued,
) -> Result<(), CallError> {
    let (claim, value) = (store.keys.requeue_claim(&entry.id), rand::random::<u64>());
    // Long enough for this call and the five of the copy.
    let lasts = millis(6 * connection.call_limit());
    let copied =
        match connection.send(&claim, cmd("SET").arg(&claim).arg(value).arg("NX").arg("PX").arg(lasts)) {
            Ok(Value::Nil) => return Ok(()),
            Ok(_) => copy_and_delete(connection, store, filter, entry, done),
            Err(error) => Err(error),
        };
    // If this fails, the claim expires.
    connection.send(&claim, &UNLOCK.eval_with(&[&claim], &[value])).ok();
    copied
}

/// Adds a task to the queue, and then deletes its dead letter. If the process dies in between, the next attempt adds the
/// task again.
fn copy_and_delete(
    connection: &mut BoundedConnection,
    store: &QueueStore,
    filter: &DeadLetterFilter,
    entry: &Entry,
    done: &mut Requeued,
) -> Result<(), CallError> {
    let keys = &store.keys;
    // Once more, since it may have been cut, or requeued by another client.
    let reply = connection
        .send(&keys.dead_letters, cmd("XRANGE").arg(&keys.dead_letters).arg(&*entry.id).arg(&*entry.id))?;
    let Some(entry) = &list(reply).and_then(|mut found| Entry::from_value(found.pop()?)) else {
        return Ok(());
    };
    let message_with_lock: String;
    let mut own = own_fields(entry);
    if let Some(NeededLock { stored, keys, lasts }) = needed_lock(entry, keys) {
        // If the task is not added, the lock stays until it expires, or until the next attempt, which recognises its value.
        let request = LockRequest { keys, value: &stored.value, lasts, ignores_maxmemory: false };
        let limit = connection.call_limit();
        let Some(taken) = store.session(connection).locks().take(&request, limit)? else {
            done.duplicates.push(entry.id.to_string());
            return Ok(());
        };
        if let Some((_, message)) = own.iter_mut().find(|(field, _)| *field == FIELD.as_bytes()) {
            message_with_lock = taken.lock.put_into(&lossy(message)).into_owned();
            *message = message_with_lock.as_bytes();
        }
    }
    if let (Some(delayed), true) = (delayed(entry), own.is_empty()) {
        let key = delayed_set(delayed, keys);
        connection.send(&key, cmd("ZADD").arg(&key).arg(0).arg(delayed))?;
    } else {
        let (stream, retry) = (&keys.stream, (RETRY_FIELD, retry_field(entry, keys)));
        let mut add = match fits_script(entry) {
            true => REQUEUE_COPY
                .eval(&[stream, &keys.stream_index(), &keys.dead_keys()])
                .arg(id_seed())
                .arg(filter.skips_superseded())
                .arg(&*entry.id)
                .arg(task_id(entry))
                .take(),
            // The one entry that `append.lua` cannot add. Its task keeps its id all the same.
            false => cmd("XADD").arg(stream).arg("*").take(),
        };
        if connection.send(stream, add.arg(own).arg(retry))? == Value::Int(0) {
            done.superseded.push(entry.id.to_string());
            return Ok(());
        }
    }
    delete_letters(connection, store, [entry])?;
    done.tasks += 1;
    Ok(())
}

/// Deletes dead letters, and then their index entries and coalescing keys. The reply is the number of letters.
pub(super) fn delete_letters<'a>(
    connection: &mut BoundedConnection,
    store: &QueueStore,
    entries: impl IntoIterator<Item = &'a Entry>,
) -> Result<Value, CallError> {
    let keys = &store.keys;
    let (ids, members): (Vec<_>, Vec<_>) = entries
        .into_iter()
        .map(|entry| (entry.id.to_string(), index_member(&task_id(entry), &entry.id)))
        .unzip();
    let deleted = connection.send(&keys.dead_letters, cmd("XDEL").arg(&keys.dead_letters).arg(&ids))?;
    // If these fail, the leader sweeps up.
    connection.send(&keys.dead_letters, cmd("ZREM").arg(keys.dead_index()).arg(members)).ok();
    store.session(connection).dead_letters().forget_letters(&ids).ok();
    Ok(deleted)
}
