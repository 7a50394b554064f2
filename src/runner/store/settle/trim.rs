//! Deleting many acknowledged entries at once, by trimming the stream.
//!
//! The script *drops* entries with `XTRIM MINID ~`, which removes only whole blocks at the front of the stream. The *rest*
//! of the acknowledged entries still need an XDEL.

use std::sync::atomic::{AtomicBool, Ordering};

use redis::{Cmd, Value};

use crate::redis::Reply;
use crate::runner::store::reply::{parse_id, text};
use crate::runner::store::{QueueKeys, Script, script};

const TRIM: Script = script!("settle/trim");
/// With at least this many entries, a trim saves the server more time than its script takes.
const LEAST_TRIMMED: usize = 200;

/// What the earlier trims of a queue have shown.
#[derive(Debug, Default)]
pub(in crate::runner::store) struct Trimmer {
    /// The server has refused XTRIM once.
    is_refused: AtomicBool,
    /// The last trim dropped at least half of its entries.
    was_effective: AtomicBool,
}

pub(super) struct PlannedTrim {
    pub(super) command: Cmd,
    /// Whether the script also deletes the entries that it cannot drop. Otherwise an XDEL of all must follow. The script
    /// needs more time for each id, but skips those that it has dropped.
    pub(super) deletes_rest: bool,
    /// A trim that reaches this id has dropped at least half of the entries.
    middle_id: (u64, u64),
}

impl Trimmer {
    /// Plans a trim for these entries. `None` if they are too few, an id is invalid, or the server refuses XTRIM.
    pub(super) fn plan<'a>(
        &self,
        keys: &QueueKeys,
        ids: impl Iterator<Item = &'a str> + Clone,
    ) -> Option<PlannedTrim> {
        if self.is_refused.load(Ordering::Relaxed) || ids.clone().count() < LEAST_TRIMMED {
            return None;
        }

        let mut ids: Vec<_> = ids.map(|id| Some((parse_id(id)?, id))).collect::<Option<_>>()?;
        ids.sort_by_key(|(parsed, _)| *parsed);
        let (_, first_id) = *ids.first()?;
        let (_, last_id) = *ids.last()?;
        let (middle_id, _) = ids[ids.len() / 2];

        // Deleting the rest in the script pays only if the trim drops most entries, and the last trim predicts that.
        let deletes_rest = self.was_effective.load(Ordering::Relaxed);
        // To delete the rest, the script needs all ids, as " id id id ". Otherwise the first and the last suffice.
        let id_list = if deletes_rest {
            String::from_iter(ids.iter().flat_map(|(_, id)| [" ", id]).chain([" "]))
        } else {
            String::new()
        };

        let command = TRIM.eval_with(&[&keys.stream], &[first_id, last_id, &keys.group, &id_list]);
        Some(PlannedTrim { command, deletes_rest, middle_id })
    }

    /// Records a trim's reply: the first id that it has kept, or nil if the server refuses XTRIM.
    pub(super) fn record(&self, trim: &PlannedTrim, reply: &Reply) {
        let first_kept = reply.as_ref().ok().and_then(text).and_then(parse_id);
        self.was_effective.store(first_kept.is_some_and(|id| id >= trim.middle_id), Ordering::Relaxed);
        self.is_refused.fetch_or(matches!(reply, Ok(Value::Nil)), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::iter::empty;
    use std::sync::Arc;

    use crate::election::RedisStore;
    use crate::runner::model::UniqueLock;
    use crate::runner::settings::Queue;
    use crate::runner::store::QueueStore;
    use servers::{CAP, Server};

    const STREAM: &str = "tests:queue";

    /// The pending entries `0-1` to `0-4000`, in blocks of 100.
    struct TrimFixture {
        server: Server,
        store: QueueStore,
    }

    impl TrimFixture {
        fn new() -> Self {
            let server = Server::start();
            let fill = "for i = 1, 4000 do redis.call('XADD', KEYS[1], '0-' .. i, 'payload', '') end";
            server.command(&["EVAL", fill, "1", STREAM]);
            server.command(&["XGROUP", "CREATE", STREAM, "group", "0"]);
            server.command(&["XREADGROUP", "GROUP", "group", "worker", "STREAMS", STREAM, ">"]);
            let redis = RedisStore::open(&server.url()).expect("a good URL");
            let store = QueueStore::new(redis, "group", &Queue::new("tests", "queue")).expect("good names");
            Self { server, store }
        }

        /// Returns whether it reports the entries as deleted.
        fn acknowledge(&self, numbers: impl Iterator<Item = u32>) -> bool {
            let ids = Vec::from_iter(numbers.map(|number| format!("0-{number}")));
            let mut connection = self.store.connection(&Arc::default(), CAP);
            let done = self.store.session(&mut connection).endings().acknowledge(
                ids.iter().map(String::as_str),
                empty(),
                empty(),
            );
            done.expect("they are acknowledged").deleted.expect("it deletes").is_ok()
        }

        fn remaining(&self) -> Vec<u32> {
            let entries = self.server.command(&["XRANGE", STREAM, "-", "+"]);
            entries
                .list()
                .iter()
                .map(|entry| entry.list()[0].text()[2..].parse().expect("a number"))
                .collect()
        }
    }

    #[test]
    #[ignore = "needs a server"]
    fn a_trim_deletes_exactly_the_acknowledged_entries() {
        // A command, an entry that is not acknowledged with the others, and the number of trims.
        let cases: [(&[&str], u32, u64); 9] = [
            (&["PING"], 3000, 1),
            (&["PING"], 750, 1),
            (&["PING"], 701, 1),
            // The first entry is pending, kept from earlier, or not yet read by another group.
            (&["PING"], 501, 0),
            (&["XACK", STREAM, "group", "0-501"], 501, 0),
            (&["XGROUP", "CREATE", STREAM, "other", "0"], 3000, 0),
            // A group that is created again delivers whatever is left.
            (&["XGROUP", "DESTROY", STREAM, "group"], 750, 0),
            (&["ACL", "SETUSER", "default", "-xtrim"], 3000, 0),
            (&["ACL", "SETUSER", "default", "-@scripting"], 3000, 0),
        ];
        for (command, skipped, trims) in cases {
            for has_trimmed in [false, true] {
                let queue = TrimFixture::new();
                let step = if has_trimmed { 500 } else { 100 };
                assert!(Vec::from_iter(1..=500).chunks(step).all(|it| queue.acknowledge(it.iter().copied())));
                queue.server.command(command);
                let case = format!("{command:?}, {skipped}, {has_trimmed}");
                assert!(queue.acknowledge((501..=3000).rev().filter(|it| *it != skipped)), "{case}");
                assert!(queue.remaining().into_iter().eq([skipped].into_iter().chain(3001..=4000)), "{case}");
                assert_eq!(queue.server.admin().calls("xtrim"), trims + u64::from(has_trimmed), "{case}");
            }
        }
    }

    #[test]
    #[ignore = "needs a server"]
    fn ids_go_to_the_script_only_while_it_drops_most_of_them() {
        let queue = TrimFixture::new();
        queue.server.command(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
        let first_deleted = |numbers| {
            assert!(queue.acknowledge(numbers));
            let log = queue.server.command(&["SLOWLOG", "GET"]);
            let mut commands = log.list().iter().map(|entry| entry.list()[3].list());
            commands.find(|command| command[0].text() == "XDEL").expect("a deletion")[2].text().to_owned()
        };
        // The third call is not at the start of the stream, so its trim drops nothing.
        let calls = [1..=500, 501..=1050, 2001..=2500, 1051..=1500];
        assert_eq!(calls.map(first_deleted), ["0-1", "0-1001", "0-2001", "0-1051"]);
    }

    #[test]
    #[ignore = "needs a server"]
    fn locks_are_released_before_their_entries_are_acknowledged() {
        let TrimFixture { server, store } = TrimFixture::new();
        let locks = ["wrong", "held"].map(|name| UniqueLock { name: name.into(), value: "mine".into() });
        server.command(&["LPUSH", "taskrunner:unique:wrong", "type"]);
        // Only the second trim deletes the rest itself.
        for numbers in [1..=500, 501..=1050] {
            server.command(&["SET", "taskrunner:unique:held", "mine"]);
            let (mut commands, mut connection) =
                (server.monitor(CAP), store.connection(&Arc::default(), CAP));
            let ids = Vec::from_iter(numbers.map(|number| format!("0-{number}")));
            let done = store.session(&mut connection).endings().acknowledge(
                ids.iter().map(String::as_str),
                locks.iter(),
                empty(),
            );
            let done = done.expect("they are acknowledged");
            assert!(matches!(done.deleted, Some(Ok(()))));
            assert_eq!(Vec::from_iter(done.unlocked.map(|it| it.is_ok())), [false, true]);
            let first =
                commands.find_map(|line| ["\"DEL\"", "\"XACK\""].into_iter().find(|it| line.contains(it)));
            assert_eq!(first, Some("\"DEL\""));
        }
    }

    #[test]
    #[ignore = "needs a server"]
    fn a_refused_deletion_after_a_trim_is_reported() {
        let queue = TrimFixture::new();
        assert!(queue.acknowledge(1..=500));
        queue.server.command(&["ACL", "SETUSER", "default", "-xdel"]);
        assert!(!queue.acknowledge(501..=1050));
    }
}
