//! Pending entries: keeping them with heartbeats, claiming idle ones, and returning them to the group.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use crate::redis::CallError;
use crate::runner::model::{Entry, NextInstance, ReturnedEntry, UNKNOWN_TASK_WAIT, millis};
use crate::runner::store::reply::{decode, list, malformed, texts};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};

const RECLAIM: Script = script!("fetch/reclaim");
const END_SEARCH: Script = script!("fetch/end_search");
const READ_CLAIMED: Script = script!("fetch/read_claimed");
const HEARTBEAT: Script = script!("fetch/heartbeat");
const RETURN_ENTRIES: Script = script!("fetch/return_entries");
const RETURN_UNRECEIVED: Script = script!("fetch/return_unreceived");

/// The most entries that one call of this module may name.
pub(crate) const MAX_IDS: usize = 500;

/// What a heartbeat has found out.
pub(crate) struct HeartbeatReply {
    /// The entries that the consumer no longer owns.
    pub(crate) lost: HashSet<String>,
    /// The entries that were deleted from the stream.
    pub(crate) deleted: HashSet<String>,
    /// The ids of cancelled tasks.
    pub(crate) cancelled: HashSet<String>,
}

/// An entry that this consumer has claimed and not read.
pub(crate) struct ClaimedEntry {
    pub(crate) id: Arc<str>,
    /// See [`Entry::deliveries`].
    pub(crate) deliveries: u32,
    /// See [`Entry::has_waited`].
    pub(crate) has_waited: bool,
}

/// The result of claiming entries.
pub(crate) struct Claim {
    pub(crate) claimed: Vec<ClaimedEntry>,
    /// The pending entries that had been deleted from the stream.
    pub(crate) deleted: Vec<String>,
    /// Whether more entries were handed back that this instance could run.
    pub(crate) has_more: bool,
    /// When to search again, if this consumer is the one that searches.
    pub(crate) pause: Option<Duration>,
}

impl QueueStore {
    /// Resets the idle time of a consumer's entries.
    pub(crate) fn heartbeat<'a>(
        &self,
        connection: &mut BoundedConnection,
        limit: Duration,
        consumer: &str,
        ids: impl Iterator<Item = &'a str>,
    ) -> Result<HeartbeatReply, CallError> {
        let keys = &self.keys;
        let mut eval = HEARTBEAT.eval(&[&keys.stream]);
        eval.arg(&keys.group).arg(consumer).arg(millis(self.returned_idle()));
        ids.for_each(|id| _ = eval.arg(id));
        let (reply, cancelled) = self.with_cancelled(connection, limit, &eval)?;
        let (lost, deleted) = decode(reply)?;
        Ok(HeartbeatReply { lost, deleted, cancelled })
    }

    /// Claims up to `max` entries that are idle, were handed back, or wait for one of the `known` tasks.
    /// `takes_extra` allows one more idle entry. `last_run` is the last attempt at which any of those tasks runs.
    pub(crate) fn claim<'a>(
        &self,
        connection: &mut BoundedConnection,
        consumer: &str,
        (max, takes_extra): (u32, bool),
        longest_pause: Duration,
        last_run: u32,
        known: impl Iterator<Item = &'a str>,
    ) -> Result<Claim, CallError> {
        let keys = &self.keys;
        let search = keys.search();
        let mut eval = RECLAIM.eval(&[&keys.stream, &search]);
        eval.arg(&keys.group).arg(consumer).arg(millis(self.options.reclaim_delay)).arg(max);
        eval.arg(millis(2 * longest_pause)).arg(millis(UNKNOWN_TASK_WAIT)).arg(last_run);
        let holders: Vec<_> = known.map(|name| keys.waiting_for(name)).chain([keys.returned()]).collect();
        eval.arg(keys.waiting_for("")).arg(holders.join("\n")).arg(takes_extra).arg(keys.returned_channel());
        let (claimed, deleted, has_more, pause): (Vec<(String, u64, bool)>, _, _, Option<u64>) =
            connection.query(&keys.stream, &eval)?;
        let claimed = claimed.into_iter().map(|(id, deliveries, has_waited)| ClaimedEntry {
            id: id.into(),
            deliveries: deliveries.try_into().unwrap_or(u32::MAX),
            has_waited,
        });
        Ok(Claim { claimed: claimed.collect(), deleted, has_more, pause: pause.map(Duration::from_millis) })
    }

    /// Reads the entries that this consumer still has, and the ids of cancelled tasks. Entries that were deleted have
    /// no fields.
    pub(crate) fn read_claimed(
        &self,
        connection: &mut BoundedConnection,
        consumer: &str,
        claimed: &[ClaimedEntry],
    ) -> Result<(Vec<Entry>, HashSet<String>), CallError> {
        let keys = &self.keys;
        let mut eval = READ_CLAIMED.eval(&[&keys.stream]);
        eval.arg(&keys.group).arg(consumer);
        claimed.iter().for_each(|one| _ = eval.arg(&*one.id));
        let (entries, cancelled) = self.with_cancelled(connection, connection.call_limit(), &eval)?;
        let entries = list(entries).ok_or_else(malformed)?.into_iter().map(|value| {
            let entry = Entry::from_delivery(value)?;
            let one = claimed.iter().find(|one| one.id == entry.id)?;
            Some(Entry { deliveries: one.deliveries, has_waited: one.has_waited, ..entry })
        });
        Ok((entries.collect::<Option<_>>().ok_or_else(malformed)?, cancelled))
    }

    /// Hands a consumer's entries back to the group, and notifies the instances. Returns the ids of those that had been
    /// deleted.
    pub(crate) fn return_entries(
        &self,
        connection: &mut BoundedConnection,
        consumer: &str,
        to: &NextInstance,
        entries: &[ReturnedEntry],
    ) -> Result<Vec<String>, CallError> {
        let keys = &self.keys;
        let (next, idle) = match to {
            NextInstance::AnyAfterDelay => (consumer.to_owned(), Duration::ZERO),
            NextInstance::AnyAtOnce => (keys.returned(), self.returned_idle()),
            // Go instances claim entries that have been idle for the reclaim delay.
            NextInstance::KnowsTask(task) => (keys.waiting_for(task), self.options.reclaim_delay),
        };
        let mut deleted = Vec::new();
        for chunk in entries.chunks(MAX_IDS) {
            let mut eval = RETURN_ENTRIES.eval(&[&keys.stream]);
            eval.arg(&keys.group).arg(consumer).arg(&next).arg(millis(idle)).arg(keys.returned_channel());
            for (id, deliveries) in chunk {
                eval.arg(&**id).arg(*deliveries);
            }
            deleted.append(&mut texts(connection.send(&keys.stream, &eval)?));
        }
        Ok(deleted)
    }

    /// Returns the entries after `last_id` that a lost reply delivered to a consumer, which has been `fetching` for
    /// this long in batches of at most `batch`.
    pub(crate) fn return_unreceived(
        &self,
        connection: &mut BoundedConnection,
        consumer: &str,
        last_id: &str,
        fetching: Duration,
        batch: u32,
    ) -> Result<(), CallError> {
        let keys = &self.keys;
        let mut eval = RETURN_UNRECEIVED.eval(&[&keys.stream]);
        eval.arg(&keys.group).arg(consumer).arg(last_id);
        eval.arg(millis(fetching)).arg(millis(self.returned_idle())).arg(batch);
        eval.arg(keys.returned()).arg(keys.returned_channel());
        connection.send(&keys.stream, &eval).map(drop)
    }

    /// Ends this consumer's search for idle entries, so that another instance can search at once.
    pub(crate) fn end_search(
        &self,
        connection: &mut BoundedConnection,
        consumer: &str,
    ) -> Result<(), CallError> {
        let search = self.keys.search();
        let end = END_SEARCH.eval_with(&[&search], &[consumer]);
        connection.send(&search, &end).map(drop)
    }

    /// Runs a script on the stream, and reads the ids of cancelled tasks in the same round trip. That is a separate
    /// command because a cluster refuses a script with a missing key for as long as its slot migrates.
    fn with_cancelled(
        &self,
        connection: &mut BoundedConnection,
        limit: Duration,
        eval: &Cmd,
    ) -> Result<(Value, HashSet<String>), CallError> {
        let read = cmd("ZRANGE").arg(self.keys.cancelled()).arg(0).arg(-1).take();
        let mut replies = connection.send_all_within(limit, &self.keys.stream, [eval, &read]).into_iter();
        let reply = replies.next().ok_or_else(malformed)??;
        // The next heartbeat reads them again, and `read_cancelled` reports a lasting error.
        Ok((reply, replies.next().and_then(Result::ok).map(texts).unwrap_or_default()))
    }
}
