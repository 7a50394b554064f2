//! Reading the entries that the group has not yet delivered to anybody.
//!
//! A small read of one queue is a plain XREADGROUP, and so is one that blocks. Any other goes through `read_new.lua`, which bounds
//! the bytes of its reply, and shares its count among the queues.
//!
//! Both ask for *packed* lists, to save allocations: the connection returns each list at a given depth of the reply as one
//! byte string, in which each element follows its length.

use std::time::Duration;

use redis::{Value, cmd};

use super::missing_group::check_groups;
use crate::base::millis;
use crate::redis::{CallError, Request};
use crate::runner::model::{Entry, Fields};
use crate::runner::settings::MAX_PLAIN_READ;
use crate::runner::store::reply::{bytes, list, malformed, pairs, text, unexpected, unsigned};
use crate::runner::store::{BoundedConnection, QueueStore, Script, script};
use crate::runner::threads::StopSignal;

const READ_NEW: Script = script!("fetch/read_new");
/// The script stops after this many bytes.
const READ_BYTES: usize = 1 << 20;

/// In the reply to XREADGROUP, an entry is inside three lists: all streams, one stream, and its entries.
const PLAIN_ENTRY_DEPTH: usize = 3;
/// In the script's reply, a queue's strings are inside two: all queues, and one queue.
const SCRIPT_STRINGS_DEPTH: usize = 2;

/// Which undelivered entries to read.
pub(crate) struct ReadRequest<'a> {
    /// At least one queue. There [may be several](QueueStore::reads_queues_together), and each gets what those before it leave
    /// of the count.
    pub(crate) queues: &'a [QueueRead<'a>],
    pub(crate) consumer: &'a str,
    /// The most entries in all. It must be within the bounds of a single queue.
    pub(crate) count: u32,
    /// How long to wait for the first entry. The count then applies to each queue, and is at most [`MAX_PLAIN_READ`].
    pub(crate) block: Option<Duration>,
}

impl ReadRequest<'_> {
    fn streams(&self) -> Vec<&str> {
        self.queues.iter().map(|queue| &*queue.store.keys.stream).collect()
    }
}

/// The bounds of one queue in a [`ReadRequest`].
pub(crate) struct QueueRead<'a> {
    pub(crate) store: &'a QueueStore,
    /// The most entries from this queue: at least 1.
    pub(crate) most: u32,
}

/// What a read has found in one queue.
pub(crate) struct NewEntries {
    pub(crate) entries: Vec<Entry>,
    /// The queue had no more. Reading again to confirm that would delay the next task.
    pub(crate) is_emptied: bool,
    /// An error has ended the read here. It is not returned, since entries had been delivered by then.
    pub(crate) has_failed: bool,
}

/// Reads undelivered entries, and returns those of each queue that it has reached, in the order of the request.
pub(crate) fn read_new(
    connection: &mut BoundedConnection,
    request: &ReadRequest<'_>,
    stopping: &StopSignal,
) -> Result<Vec<NewEntries>, CallError> {
    let is_small = request.queues.len() == 1 && request.count <= MAX_PLAIN_READ;
    if is_small || request.block.is_some() {
        read_plainly(connection, request, stopping)
    } else {
        read_by_script(connection, request)
    }
}

/// Reads all queues of the request with one XREADGROUP.
fn read_plainly(
    connection: &mut BoundedConnection,
    request: &ReadRequest<'_>,
    stopping: &StopSignal,
) -> Result<Vec<NewEntries>, CallError> {
    let ReadRequest { queues, consumer, count, block } = *request;
    let keys = &queues[0].store.keys;
    let mut read = cmd("XREADGROUP");
    read.arg("GROUP").arg(&keys.group).arg(consumer).arg("COUNT").arg(count);
    read.arg(block.map(|block| ("BLOCK", millis(block))));
    read.arg("STREAMS").arg(request.streams()).arg(vec![">"; queues.len()]);
    let read = Request::one(&keys.stream, &read).pack_lists_at(PLAIN_ENTRY_DEPTH);

    // A stop interrupts a read that blocks. It waits for one that does not, since the server might still execute an abandoned
    // read after the stop has handed this consumer's entries back, and so leave it with new ones.
    let reply = match block {
        Some(block) => connection.request_until(stopping, block + connection.call_limit(), &read)?,
        None => connection.request(&read)?,
    };

    // Each stream's name and entries, or `None` if the reply is malformed.
    let streams = match reply {
        // RESP3 has a map of streams, and RESP2 a list of pairs.
        Value::Map(streams) => Some(streams),
        Value::Array(streams) => streams.into_iter().map(|stream| pairs(stream)?.pop()).collect(),
        Value::Nil => Some(Vec::new()),
        other => return Err(unexpected(&other)),
    };
    let streams = streams.ok_or_else(malformed)?;

    // Some servers reply with empty streams instead of an error if the group does not exist.
    check_groups(connection, keys, &streams)?;
    by_queue(request, streams).ok_or_else(malformed)
}

/// Parses each stream's entries, and puts them in the order of the request. The reply leaves out the streams that have none.
fn by_queue(request: &ReadRequest<'_>, mut streams: Vec<(Value, Value)>) -> Option<Vec<NewEntries>> {
    let new_entries = |name: &str| {
        let stream = streams.extract_if(.., |(stream, _)| text(stream) == Some(name)).next();
        let packed = stream.map_or(Some(Vec::new()), |(_, entries)| list(entries))?;
        let entries: Vec<Entry> =
            packed.into_iter().map(Entry::from_packed_delivery).collect::<Option<_>>()?;
        Some(NewEntries { is_emptied: entries.len() < request.count as usize, has_failed: false, entries })
    };
    let found = request.streams().into_iter().map(new_entries).collect();
    if streams.is_empty() { found } else { None }
}

/// Reads the queues of the request in order, until it has enough entries or [`READ_BYTES`].
fn read_by_script(
    connection: &mut BoundedConnection,
    request: &ReadRequest<'_>,
) -> Result<Vec<NewEntries>, CallError> {
    let keys = &request.queues[0].store.keys;
    let mut eval = READ_NEW.eval(&request.streams());
    eval.arg(&keys.group).arg(request.consumer).arg(request.count).arg(READ_BYTES);
    for queue in request.queues {
        eval.arg(queue.most);
    }

    let reply = connection.request(&Request::one(&keys.stream, &eval).pack_lists_at(SCRIPT_STRINGS_DEPTH))?;
    let queues = list(reply).filter(|queues| queues.len() <= request.queues.len());
    queues.and_then(|queues| queues.into_iter().map(parse_queue).collect()).ok_or_else(malformed)
}

/// Parses what the script says about one queue.
fn parse_queue(reply: Value) -> Option<NewEntries> {
    let mut values = list(reply)?.into_iter();
    let ending = values.next()?;
    Some(NewEntries {
        entries: split_into_entries(bytes(values.next()?)?, values.as_slice())?,
        is_emptied: text(&ending)? == "emptied",
        has_failed: text(&ending)? == "failed",
    })
}

/// Splits the packed strings of entries that have these numbers of fields. `None` if the two do not add up.
fn split_into_entries(mut strings: Vec<u8>, field_counts: &[Value]) -> Option<Vec<Entry>> {
    let mut starts = Vec::with_capacity(field_counts.len());
    let mut end = 0;
    for field_count in field_counts {
        starts.push(end);
        end += Fields::packed_len(&strings[end..], unsigned(field_count)?)?;
    }
    if end != strings.len() {
        return None;
    }

    // Cutting from the end frees memory as the entries are copied, so that only one large task at a time is held twice.
    let mut entries = Vec::with_capacity(starts.len());
    for start in starts.into_iter().rev() {
        entries.push(Entry::from_packed_delivery(Value::BulkString(strings.split_off(start)))?);
        if strings.capacity() - strings.len() > READ_BYTES {
            strings.shrink_to_fit();
        }
    }
    entries.reverse();
    Some(entries)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::election::RedisStore;
    use crate::runner::settings::Queue;
    use servers::{CAP, Server};

    /// Reads up to `count` entries as a new group. Returns the id and the fields of each.
    fn read_as(group: &str, url: &str, count: u32) -> Vec<(Arc<str>, Vec<Vec<u8>>)> {
        let redis = RedisStore::open(url).expect("a good URL");
        let store = QueueStore::new(redis, group, &Queue::new("tests", "queue")).expect("good names");
        let mut connection = store.connection(&Arc::default(), CAP);
        store.session(&mut connection).consumer_group().create().expect("a new group");

        let queues = [QueueRead { store: &store, most: count }];
        let request = ReadRequest { queues: &queues, consumer: "worker", count, block: None };
        let mut found = read_new(&mut connection, &request, &StopSignal::default()).expect("a reply");
        let strings = |entry: &Entry| {
            entry.fields.iter().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]).collect()
        };
        found.remove(0).entries.iter().map(|entry| (Arc::clone(&entry.id), strings(entry))).collect()
    }

    #[test]
    #[ignore = "needs a server"]
    fn the_script_reads_the_same_entries_as_a_plain_read() {
        let server = Server::start();
        assert_eq!(read_as("early", &server.url(), MAX_PLAIN_READ + 1), []);

        // Entries have one to four fields, whose names and values are empty, repeated or not UTF-8.
        let fill = "for i = 1, 45 do
            local fields = {}
            for j = 1, 2 * (i % 4 + 1) do fields[j] = string.rep('\\255' .. i, (i + j) % 3) end
            redis.call('XADD', KEYS[1], '0-' .. i, unpack(fields))
        end";
        server.command(&["EVAL", fill, "1", "tests:queue"]);

        let plain = read_as("plain", &server.url(), MAX_PLAIN_READ);
        assert_eq!(plain.len(), 45);
        for protocol in ["resp2", "resp3"] {
            let url = format!("{}&protocol={protocol}", server.url());
            assert_eq!(read_as(protocol, &url, MAX_PLAIN_READ + 1), plain, "{protocol}");
        }
    }

    #[test]
    #[ignore = "needs a server"]
    fn a_queue_passes_on_what_it_leaves_of_the_count_only_if_it_is_empty_or_capped() {
        let server = Server::start();
        let redis = RedisStore::open(&server.url()).expect("a good URL");
        let stores = ["a", "b", "c"]
            .map(|name| QueueStore::new(redis.clone(), "g", &Queue::named(name)).expect("good names"));
        let mut connection = stores[0].connection(&Arc::default(), CAP);
        // Each queue has `entries` of this size, and may give `most`. Returns how many each has given, and whether it is empty.
        let mut read = |count, size: usize, entries: [u32; 3], most: [u32; 3]| {
            server.command(&["FLUSHALL"]);
            for (store, entries) in stores.iter().zip(entries) {
                store.session(&mut connection).consumer_group().create().expect("a new group");
                let fill = "for _ = 1, ARGV[1] do redis.call('XADD', KEYS[1], '*', 'payload', string.rep('x', ARGV[2])) end";
                server.command(&[
                    "EVAL",
                    fill,
                    "1",
                    &store.keys.stream,
                    &entries.to_string(),
                    &size.to_string(),
                ]);
            }
            let queues =
                Vec::from_iter(stores.iter().zip(most).map(|(store, most)| QueueRead { store, most }));
            let request = ReadRequest { queues: &queues, consumer: "worker", count, block: None };
            let found = read_new(&mut connection, &request, &StopSignal::default()).expect("a reply");
            Vec::from_iter(found.iter().map(|found| (found.entries.len(), found.is_emptied)))
        };

        assert_eq!(read(50, 1, [60, 60, 60], [50; 3]), [(50, false)]);
        assert_eq!(read(50, 1, [3, 0, 60], [50; 3]), [(3, true), (0, true), (47, false)]);
        assert_eq!(read(50, 1, [60, 5, 5], [4, 50, 50]), [(4, false), (5, true), (5, true)]);
        // The bytes run out after steps of two entries and of four.
        assert_eq!(read(50, READ_BYTES / 3, [0, 9, 1], [50; 3]), [(0, true), (6, false)]);
    }

    #[test]
    #[ignore = "needs a server"]
    fn a_broken_queue_is_named_beside_the_entries_that_came_before_it() {
        let server = Server::start();
        let redis = RedisStore::open(&server.url()).expect("a good URL");
        let stores = ["a", "b"]
            .map(|name| QueueStore::new(redis.clone(), "g", &Queue::named(name)).expect("good names"));
        let mut connection = stores[0].connection(&Arc::default(), CAP);
        stores[0].session(&mut connection).consumer_group().create().expect("a new group");
        server.command(&["XADD", "g:a", "*", "payload", "{}"]);
        server.command(&["SET", "g:b", "no stream"]);

        let queues = stores.each_ref().map(|store| QueueRead { store, most: 10 });
        let request = ReadRequest { queues: &queues, consumer: "worker", count: 10, block: None };
        let found = read_new(&mut connection, &request, &StopSignal::default()).expect("a reply");
        let outcomes = Vec::from_iter(found.iter().map(|found| (found.entries.len(), found.has_failed)));
        assert_eq!(outcomes, [(1, false), (0, true)]);
    }

    #[test]
    fn a_reply_whose_counts_do_not_fit_its_strings_is_refused() {
        let split = |strings: &[&str], field_counts: &[i64]| {
            let packed = strings.iter().flat_map(|it| [&it.len().to_ne_bytes(), it.as_bytes()].concat());
            let field_counts = Vec::from_iter(field_counts.iter().copied().map(Value::Int));
            split_into_entries(packed.collect(), &field_counts).map(|entries| entries.len())
        };
        let strings = ["1-0", "payload", "a", "2-0", "payload", "b"];
        assert_eq!(split(&strings, &[1, 1]), Some(2));
        for field_counts in [&[1][..], &[1, 0], &[1, 2], &[1, 1, 0], &[2, 0], &[1, -1], &[1, i64::MAX]] {
            assert_eq!(split(&strings, field_counts), None, "{field_counts:?}");
        }
    }
}
