//! Pending entries: keeping them with heartbeats, claiming idle ones, and returning them to the group.
//!
//! An entry that is *returned*, or handed back, stays pending under a placeholder consumer until an instance claims it.
//! A *suspect* is an entry whose task was running at several crashes, and may be their cause. One consumer at a time does
//! the *search* through all pending entries for idle ones.
//!
//! An instance *knows* a task if it has a handler for it. The entry of an unknown task waits under a placeholder consumer
//! that is named after the task. Any entry can be claimed once it has been idle for the *reclaim delay*.
//!
//! The server's count of deliveries tells how often a task has started. A first delivery is counted by the fetch, and a later
//! one only when its task starts, so that a crash is not charged to tasks that merely waited.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value, cmd};
use sha1::{Digest, Sha1};

use crate::base::{Instant, millis};
use crate::redis::CallError;
use crate::runner::error::Error;
use crate::runner::model::{CRASHES, Entry, NextInstance, ReturnedEntry, UNKNOWN_TASK_WAIT};
use crate::runner::store::reply::{list, malformed, text, texts};
use crate::runner::store::{QueueKeys, Script, Session, script};

const RECLAIM: Script = script!("fetch/reclaim");
const END_SEARCH: Script = script!("fetch/end_search");
const READ_CLAIMED: Script = script!("fetch/read_claimed");
const COUNT_DELIVERY: Script = script!("fetch/count_delivery");
const HEARTBEAT: Script = script!("fetch/heartbeat");
const RETURN_ENTRIES: Script = script!("fetch/return_entries");

/// The most entries that one call of this module may name.
pub(crate) const MAX_IDS: usize = 500;

/// How many of the oldest pending entries a search for suspects reads.
const SEARCHED_FOR_SUSPECTS: u32 = 200;

/// The most bytes of entries that one heartbeat compares. A single entry can have more.
const MAX_COMPARED: usize = 1 << 20;

/// How long the instances have to send a heartbeat after an outage, unless the reclaim delay is shorter. By default a call
/// that hangs takes 2 s and the pause after it 1 s, and finding a new primary can take another call.
const OUTAGE_GRACE: Duration = Duration::from_secs(6);

/// What a heartbeat has found out about an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Holding {
    Held,
    /// The consumer no longer owns it.
    Lost,
    /// It was deleted from the stream.
    Deleted,
    /// This server has never delivered it, and its id may name another task.
    Foreign,
}

impl Holding {
    fn parse(value: &Value) -> Option<Self> {
        match text(value)? {
            "held" => Some(Self::Held),
            "lost" => Some(Self::Lost),
            "deleted" => Some(Self::Deleted),
            "foreign" => Some(Self::Foreign),
            _ => None,
        }
    }
}

/// An entry that needs a heartbeat.
pub(crate) struct HeartbeatRequest<'a> {
    pub(crate) entry: &'a Entry,
    /// Another server may have delivered it, before a failover. Its id may then name another task on this one.
    pub(crate) is_in_doubt: bool,
    /// Its task has begun to run.
    pub(crate) has_started: bool,
    /// Its task has a deadline to start, and only its counted delivery shows that it has started.
    pub(crate) could_expire: bool,
}

/// How far an entry's task has come, in the numbers of `heartbeat.lua`.
#[derive(Clone, Copy)]
enum StartState {
    /// Its delivery may not be counted yet.
    NotStarted = 0,
    Started = 1,
    /// If a failover has lost the count of its delivery, the script restores it, so that the task does not expire.
    StartedWithExpiry = 2,
}

/// An entry that this consumer has claimed and not read.
pub(crate) struct ClaimedEntry {
    pub(crate) id: Arc<str>,
    /// How often it was delivered, this time included.
    pub(crate) deliveries: u32,
    /// It has waited long enough for an instance that knows its task, and can be given up.
    pub(crate) has_waited: bool,
}

/// The instance that claims entries.
#[derive(Clone, Copy)]
pub(crate) struct Claimant<'a> {
    pub(crate) consumer: &'a str,
    /// How long ago it started, which tells the script whether it has lived through an outage.
    pub(crate) running_for: Duration,
    /// The longest time between two of its claims.
    pub(crate) longest_pause: Duration,
    /// The last attempt at which any of its tasks runs. An old entry with this many deliveries counts as `has_waited`.
    pub(crate) last_attempt: u32,
}

/// How many entries a claim takes.
#[derive(Clone, Copy)]
pub(crate) struct ClaimRoom {
    pub(crate) entries: u32,
    /// It takes one entry more than `entries`, if that has been idle for the reclaim delay.
    pub(crate) takes_extra: bool,
    /// One of the entries may be a suspect that was handed back, so that it does not run beside another suspect.
    pub(crate) takes_suspect: bool,
}

/// The result of claiming entries.
pub(crate) struct Claim {
    pub(crate) claimed: Vec<ClaimedEntry>,
    /// The pending entries that had been deleted from the stream.
    pub(crate) deleted: Vec<String>,
    /// Whether more entries were handed back that this instance could run.
    pub(crate) has_more: bool,
    /// How long until the next claim. `None` if that is up to the consumer that does the search.
    pub(crate) pause: Option<Duration>,
    /// Set if idle entries were left to their instances, which an outage may have silenced.
    pub(crate) grace: Option<OutageGrace>,
}

/// The time in which silent instances can send a heartbeat, after no instance has served the queue for a while.
pub(crate) struct OutageGrace {
    /// When the queue was last served before, in Unix ms. It tells one outage from the next.
    pub(crate) outage_began: u64,
    pub(crate) length: Duration,
}

/// See `reclaim.lua`.
type ClaimReply = (Vec<(String, u64, bool)>, Vec<String>, bool, Option<u64>, Option<u64>);

/// A reply, and the cancellations that were read in the same round trip.
pub(crate) struct WithCancelled<T> {
    pub(crate) reply: T,
    /// The ids of the queue's cancelled tasks and batches.
    pub(crate) cancelled: HashSet<String>,
}

/// The entries that the group has delivered and not acknowledged.
pub(crate) struct PendingStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl PendingStore<'_> {
    /// Resets the idle time of a consumer's first entries: as many as fit into one call. Returns the state of each of those,
    /// in order. The caller sends the remaining entries in another call.
    pub(crate) fn heartbeat<'a>(
        &mut self,
        consumer: &str,
        entries: impl Iterator<Item = HeartbeatRequest<'a>>,
    ) -> Result<WithCancelled<Vec<Holding>>, CallError> {
        let keys = self.session.keys;
        let mut eval = HEARTBEAT.eval(&[&keys.stream]);
        eval.arg(&keys.group).arg(consumer);

        let mut count = 0;
        let mut compared_bytes = 0;
        for HeartbeatRequest { entry, is_in_doubt, has_started, could_expire } in entries.take(MAX_IDS) {
            // After a failover, the id of an entry in doubt may name another task, so the script compares the stored fields
            // with ours, by digest. A large entry whose id has a random part is exempt: reading it blocks the server, and such
            // ids hardly ever repeat.
            let compares = is_in_doubt && (entry.size() <= MAX_COMPARED || !entry.has_random_id());
            if compares {
                compared_bytes += entry.size();
            }
            if compared_bytes > MAX_COMPARED && count > 0 {
                break;
            }

            // For an entry in doubt, the script also checks the count of deliveries. An empty argument skips either check.
            let deliveries = if is_in_doubt { entry.deliveries.to_string() } else { String::new() };
            let digest = if compares { digest(entry) } else { String::new() };
            let start = match (has_started, could_expire) {
                (false, _) => StartState::NotStarted,
                (true, false) => StartState::Started,
                (true, true) => StartState::StartedWithExpiry,
            };
            eval.arg(&*entry.id).arg(deliveries).arg(digest).arg(start as u8);
            count += 1;
        }

        let WithCancelled { reply, cancelled } = self.with_cancelled(&eval)?;
        let values = list(reply).filter(|values| values.len() == count).ok_or_else(malformed)?;
        let holdings: Option<_> = values.iter().map(Holding::parse).collect();
        Ok(WithCancelled { reply: holdings.ok_or_else(malformed)?, cancelled })
    }

    /// Claims entries that are idle, were handed back, or wait for an instance that knows one of these tasks. It does not
    /// read them; [`read_claimed`](Self::read_claimed) does.
    pub(crate) fn claim<'a>(
        &mut self,
        claimant: Claimant<'_>,
        room: ClaimRoom,
        known_tasks: impl Iterator<Item = &'a str>,
    ) -> Result<Claim, CallError> {
        let Session { store, keys, .. } = self.session;
        let reclaim_delay = store.options.reclaim_delay;
        // This instance takes the entries of these placeholder consumers without waiting for them to be idle: one for each
        // task that it knows, and last, as the script expects, the one for returned entries.
        let placeholders =
            Vec::from_iter(known_tasks.map(|name| keys.waiting_for(name)).chain([keys.returned()]));
        // Empty if it takes no suspect.
        let suspects_consumer = if room.takes_suspect { keys.suspects() } else { String::new() };
        // What the names of all consumers that hold entries of unknown tasks begin with.
        let unknown_prefix = keys.waiting_for("");
        // The search stays with this consumer for this long. If no instance has claimed for longer (the key `last_look` has
        // the time), that counts as an outage. For a grace period, the outage then does not count as idle time.
        let search_lease = 2 * claimant.longest_pause;
        let outage_grace = reclaim_delay.min(OUTAGE_GRACE);

        let mut eval = RECLAIM.eval(&[&keys.stream, &keys.search(), &keys.last_look()]);
        eval.arg(&keys.group).arg(claimant.consumer).arg(millis(reclaim_delay)).arg(room.entries);
        eval.arg(millis(search_lease)).arg(millis(UNKNOWN_TASK_WAIT)).arg(claimant.last_attempt);
        eval.arg(unknown_prefix).arg(placeholders.join("\n")).arg(room.takes_extra);
        eval.arg(keys.returned_channel()).arg(suspects_consumer);
        eval.arg(millis(outage_grace)).arg(millis(claimant.running_for));

        let (claimed, deleted, has_more, pause_ms, outage_began): ClaimReply =
            self.session.query(&keys.stream, &eval)?;
        let claimed = claimed.into_iter().map(|(id, deliveries, has_waited)| ClaimedEntry {
            id: id.into(),
            deliveries: deliveries.try_into().unwrap_or(u32::MAX),
            has_waited,
        });
        Ok(Claim {
            claimed: claimed.collect(),
            deleted,
            has_more,
            pause: pause_ms.map(Duration::from_millis),
            grace: outage_began.map(|outage_began| OutageGrace { outage_began, length: outage_grace }),
        })
    }

    /// Sets an entry's delivery count to `delivery`, if a claim or [preparing it](super::prepare) has left
    /// it one short. Returns whether the consumer still holds the entry.
    pub(crate) fn count_delivery(
        &mut self,
        consumer: &str,
        id: &str,
        delivery: u32,
    ) -> Result<Holding, CallError> {
        let mut eval = COUNT_DELIVERY
            .eval_with(&[&self.session.keys.stream], &[&*self.session.keys.group, consumer, id]);
        Holding::parse(&self.session.send(&self.session.keys.stream, eval.arg(delivery))?)
            .ok_or_else(malformed)
    }

    /// Reads the first entries, as many as fit into one call. An entry is `None` if this consumer no longer has it, and
    /// has no fields if it was deleted.
    pub(crate) fn read_claimed(
        &mut self,
        consumer: &str,
        claimed: &[ClaimedEntry],
    ) -> Result<WithCancelled<Vec<Option<Entry>>>, CallError> {
        let keys = self.session.keys;
        let mut eval = READ_CLAIMED.eval(&[&keys.stream]);
        eval.arg(&keys.group).arg(consumer);
        for entry in claimed {
            eval.arg(&*entry.id);
        }

        let WithCancelled { reply, cancelled } = self.with_cancelled(&eval)?;
        let values = list(reply).filter(|values| !values.is_empty()).ok_or_else(malformed)?;
        let entries = values.into_iter().zip(claimed).map(|(value, claimed)| {
            if value == Value::Nil {
                return Ok(None);
            }
            let entry =
                Entry::from_delivery(value).filter(|entry| entry.id == claimed.id).ok_or_else(malformed)?;
            Ok(Some(Entry { deliveries: claimed.deliveries, has_waited: claimed.has_waited, ..entry }))
        });
        Ok(WithCancelled { reply: entries.collect::<Result<_, CallError>>()?, cancelled })
    }

    /// Hands a consumer's entries back to the group, and notifies the instances. Returns the ids of those that had been
    /// deleted.
    pub(crate) fn return_entries(
        &mut self,
        consumer: &str,
        to: &NextInstance,
        entries: &[ReturnedEntry],
    ) -> Result<Vec<String>, CallError> {
        let keys = self.session.keys;
        // The entries move to a consumer whose name says who may claim them at once. Anybody else claims them when their
        // idle time reaches the reclaim delay, so setting a higher `idle` brings that forward.
        let (next_consumer, idle) = match to {
            NextInstance::AnyAfterDelay => (consumer.to_owned(), Duration::ZERO),
            NextInstance::TakesSuspect(pause) => {
                (keys.suspects(), self.session.store.options.reclaim_delay.saturating_sub(*pause))
            }
            // This idle time is a multiple of the reclaim delay.
            NextInstance::AnyAtOnce => (keys.returned(), self.session.store.returned_idle()),
            // Instances of the Go implementation claim it at once with this idle time, and may know the task. Ours that do
            // not know it wait for `UNKNOWN_TASK_WAIT` more.
            NextInstance::KnowsTask(task) => {
                (keys.waiting_for(task), self.session.store.options.reclaim_delay)
            }
        };

        // Some servers keep pending entries sorted by idle time, and are slow to insert one that is idler than all others.
        // The script then handles fewer entries per call.
        let become_oldest = matches!(to, NextInstance::AnyAtOnce);

        let mut deleted = Vec::new();
        let mut left = entries;
        while !left.is_empty() {
            let mut eval = RETURN_ENTRIES.eval(&[&keys.stream]);
            eval.arg(&keys.group).arg(consumer).arg(&next_consumer).arg(millis(idle));
            eval.arg(keys.returned_channel()).arg(become_oldest);
            for (id, deliveries) in left.iter().take(MAX_IDS) {
                eval.arg(&**id).arg(*deliveries);
            }

            // The script may handle fewer entries than it was given.
            let (count, gone): (usize, Vec<String>) = self.session.query(&keys.stream, &eval)?;
            left = left.get(count.max(1)..).ok_or_else(malformed)?;
            deleted.extend(gone);
        }
        Ok(deleted)
    }

    /// Lists a consumer's entries that were delivered or got a heartbeat after `since`. Each has its id and its deliveries
    /// without the current one, which does not count if the entry is handed back unstarted.
    pub(crate) fn list(&mut self, consumer: &str, since: Instant) -> Result<Vec<ReturnedEntry>, CallError> {
        let keys = self.session.keys;
        let mut all = Vec::new();
        let mut from = "-".to_owned();
        loop {
            let mut list = cmd("XPENDING");
            list.arg(&keys.stream).arg(&keys.group).arg(&from).arg("+").arg(MAX_IDS).arg(consumer);
            let rows: Vec<(String, String, u64, u32)> = self.session.query(&keys.stream, &list)?;

            // A row has the id, the consumer, the idle time in ms and the deliveries. The extra ms allows for rounding.
            let recent = rows.iter().filter(|(_, _, idle, _)| *idle <= millis(since.elapsed()) + 1);
            all.extend(
                recent.map(|(id, _, _, deliveries)| (id.as_str().into(), deliveries.saturating_sub(1))),
            );

            // A page that is not full is the last.
            let Some((last, ..)) = rows.get(MAX_IDS - 1) else { return Ok(all) };
            from = format!("({last}");
        }
    }

    /// The ids and delivery counts of the suspects among the oldest pending entries, the highest count first. Here a suspect
    /// is any entry with at least [`CRASHES`] deliveries.
    pub(crate) fn list_suspects(&mut self) -> Result<Vec<(String, u64)>, Error> {
        let QueueKeys { stream, group, .. } = self.session.keys;
        let mut pending: Vec<(String, String, u64, u64)> = self
            .session
            .query(
                stream,
                cmd("XPENDING").arg(stream).arg(group).arg("-").arg("+").arg(SEARCHED_FOR_SUSPECTS),
            )
            .map_err(|error| Error::call(format!("read the pending entries of {stream:?}"), error))?;

        pending.sort_by_key(|(.., deliveries)| Reverse(*deliveries));
        Ok(pending
            .into_iter()
            .filter_map(|(id, _, _, count)| (count >= CRASHES).then_some((id, count)))
            .collect())
    }

    /// Ends this consumer's search for idle entries, so that another instance can search at once.
    pub(crate) fn end_search(&mut self, consumer: &str) -> Result<(), CallError> {
        let search = self.session.keys.search();
        let end = END_SEARCH.eval_with(&[&search], &[consumer]);
        self.session.send(&search, &end).map(drop)
    }

    /// Runs a script on the stream, and reads the ids of cancelled tasks in the same round trip. That is a separate
    /// command because a cluster refuses a script with a missing key for as long as its slot migrates.
    fn with_cancelled(&mut self, eval: &Cmd) -> Result<WithCancelled<Value>, CallError> {
        let read = cmd("ZRANGE").arg(self.session.keys.cancelled()).arg(0).arg(-1).take();
        let mut replies =
            self.session.connection.send_in_any_order(&self.session.keys.stream, [eval, &read]).into_iter();
        let reply = replies.next().ok_or_else(malformed)??;
        // A failure to read the cancellations is ignored: the next heartbeat reads them again, and its thread reports
        // a lasting error separately.
        let cancelled = replies.next().and_then(Result::ok).map(texts).unwrap_or_default();
        Ok(WithCancelled { reply, cancelled })
    }
}

/// The SHA-1 of an entry's field names and values, in hex. `heartbeat.lua` computes the same from the stored entry.
fn digest(entry: &Entry) -> String {
    let hash = entry
        .fields
        .iter()
        .fold(Sha1::new(), |hash, (field, value)| hash.chain_update(field).chain_update(value));
    hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::RedisStore;
    use crate::runner::settings::Queue;
    use crate::runner::store::QueueStore;
    use servers::{CAP, Server};

    #[test]
    #[ignore = "needs a server"]
    fn a_read_of_claimed_entries_stops_at_its_budget_and_counts_those_it_skips() {
        let (server, ids) = (Server::start(), ["0-1", "0-2", "0-3", "0-4"]);
        for id in ids {
            server.command(&["XADD", "tests:queue", id, "payload", &"x".repeat(600_000)]);
        }
        server.command(&["XGROUP", "CREATE", "tests:queue", "group", "0-1"]);
        server.command(&["XREADGROUP", "GROUP", "group", "worker", "STREAMS", "tests:queue", ">"]);
        let redis = RedisStore::open(&server.url()).expect("a good URL");
        let store = QueueStore::new(redis, "group", &Queue::new("tests", "queue")).expect("good names");
        let claimed = ids.map(|id| ClaimedEntry { id: id.into(), deliveries: 2, has_waited: false });
        let read = store
            .session(&mut store.connection(&Arc::default(), CAP))
            .pending()
            .read_claimed("worker", &claimed);
        let entries = read.expect("a reply").reply;
        let found = Vec::from_iter(entries.iter().map(|entry| Some(&*entry.as_ref()?.id)));
        assert_eq!(found, [None, Some("0-2"), Some("0-3")]);
    }
}
