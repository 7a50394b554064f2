//! Lookups in long queues: the indexes, their removal, and tasks that they lack.

use std::time::SystemTime;

use harness::{CAP, eventually, wait_until};
use taskrunner::runner::TaskState::{Dead, Delayed, Failing, Waiting};
use taskrunner::runner::{DeadLetterFilter, Retention, Task, TaskQuery, TaskState};

use super::{HOUR, Shop};

/// More than the first step of a scan covers.
const MANY: usize = 520;
const COUNT: u64 = MANY as u64;

impl Shop {
    /// How many scripts a lookup takes. No runner may be running.
    #[track_caller]
    fn steps_to_find(&self, id: &str, state: Option<TaskState>) -> u64 {
        let before = self.server.admin().scripts();
        assert_eq!(self.state(id), state, "{id}");
        self.server.admin().scripts() - before
    }

    /// Checks that the tasks at both ends of a list take the same number of steps to find.
    #[track_caller]
    fn assert_found_directly(&self, state: TaskState) {
        let mut ids = self.ids(TaskQuery::new(state).limit(1000));
        if state != Dead {
            ids.reverse();
        }
        assert_eq!(
            self.steps_to_find(&ids[0], Some(state)),
            self.steps_to_find(&ids[ids.len() - 1], Some(state))
        );
    }

    #[track_caller]
    fn run_until(&self, expected: [u64; 3]) {
        let (runner, _release) = self.start();
        self.settles_at(expected);
        runner.stop(CAP).expect("it stops");
    }

    /// The members of all indexes, without the marks that lookups leave.
    fn indexed(&self) -> usize {
        let count = |key: &String| {
            self.server
                .command(&["ZRANGE", key, "0", "-1"])
                .list()
                .iter()
                .filter(|member| !member.text().starts_with(' '))
                .count()
        };
        self.keys("*index*").iter().map(count).sum()
    }
}

#[test]
#[ignore = "slow"]
fn delayed_and_retried_tasks_are_found_without_a_scan_and_leave_no_index_entry() {
    Shop::on_a_server_and_a_cluster(|shop| {
        shop.dispatch("job", "fail", MANY - 2);
        let stubborn = shop.dispatch("job", "keep failing", 2);
        assert_eq!(shop.keys("*index*"), [""; 0]);
        shop.run_until([0, COUNT, 0]);
        shop.client.retry_now(None).expect("a reply");
        shop.assert_found_directly(Failing);
        shop.inspector.pause("queue").expect("a reply");
        shop.run_until([COUNT, 0, 0]);
        shop.assert_found_directly(Waiting);
        shop.dispatch_at(SystemTime::now(), 2 * MANY);
        shop.assert_found_directly(Delayed);
        let (runner, _release) = shop.start();
        shop.settles_at([3 * COUNT, 0, 0]);
        // A cluster adds due tasks first and removes them from their set next. A stop in between takes them back, and leaves
        // their index entries to the leader's next sweep.
        wait_until(|| shop.client.stats().expect("the server answers").delayed == 0);
        runner.stop(CAP).expect("it stops");
        shop.assert_found_directly(Waiting);
        shop.inspector.resume("queue").expect("a reply");
        shop.run_until([0, 2, 0]);
        assert_eq!(shop.indexed(), 2);
        stubborn.iter().for_each(|id| _ = shop.client.cancel(id).expect("a reply"));
        assert_eq!(shop.indexed(), 0);
    });
}

#[test]
#[ignore = "slow"]
fn dead_and_requeued_tasks_are_found_without_a_scan_and_leave_no_index_entry() {
    Shop::on_a_server_and_a_cluster(|shop| {
        shop.dispatch("job", "die", MANY);
        shop.run_until([0, 0, COUNT]);
        shop.assert_found_directly(Dead);
        shop.client.requeue(&DeadLetterFilter::all()).expect("a reply");
        shop.assert_found_directly(Waiting);
        assert_eq!(shop.indexed(), MANY);
        shop.run_until([0, 0, COUNT]);
        let retention = Retention::unlimited().max_count(5);
        let _runner = shop.start_with(&Task::new("job"), |builder| builder.dead_letter_retention(retention));
        shop.settles_at([0, 0, 5]);
        assert_eq!(shop.indexed(), 5);
        shop.client.delete_dead_letters(&DeadLetterFilter::all()).expect("a reply");
        assert_eq!(shop.indexed(), 0);
    });
}

#[test]
fn tasks_that_other_versions_wrote_are_found_and_a_stream_is_scanned_only_once() {
    let shop = Shop::new();
    let when_empty = shop.steps_to_find("9-9", None);
    let write = r#"for i = 1, 3000 do
        redis.call('XADD', 'shop:queue', '*', 'payload', '{}', 'retry', '1-' .. i .. ' 1 shop')
        redis.call('XADD', 'shop:queue:dead', '*', 'payload', '{}', 'id', '2-' .. i, 'attempts', 1, 'error', 'no')
        redis.call('ZADD', 'shop:queue:retries:shop', 9e12 + i, cmsgpack.pack('3-' .. i, {'payload', '{}'}, 'no'))
        redis.call('ZADD', 'taskrunner:shop:delayed_tasks', i, '{"task": "job", "id": "go' .. i .. '"}')
    end"#;
    shop.server.command(&["EVAL", write, "0"]);
    // First as a user who cannot write the index, then while writing it, then with it.
    for permission in ["-zadd", "+zadd", "+zadd"] {
        shop.server.command(&["ACL", "SETUSER", "default", permission]);
        let states = ["1-3000", "2-3000", "3-3000", "go3000", "1-501"].map(|id| shop.state(id));
        assert_eq!(states, [Waiting, Dead, Failing, Delayed, Waiting].map(Some));
    }
    // The index has the right size, but an outdated score for every task.
    let outdated = "for i = 1, 3000 do redis.call('ZADD', KEYS[1], 8e12, '3-' .. i) end";
    shop.server.command(&["EVAL", outdated, "1", "shop:queue:retries-index:shop"]);
    assert_eq!(shop.state("3-3000"), Some(Failing));
    shop.inspector.purge("queue", &[Failing], drop).expect("a purge");
    assert_eq!(shop.steps_to_find("9-9", None), when_empty);
    shop.server.command(&["XADD", "shop:queue", "*", "payload", "{}", "retry", "9-9 1 shop"]);
    assert_eq!(shop.state("9-9"), Some(Waiting));
}

#[test]
#[ignore = "slow"]
fn the_leader_removes_the_index_entries_of_tasks_that_other_versions_ended() {
    let shop = Shop::new();
    shop.dispatch("job", "fail", MANY);
    shop.dispatch("job", "die", MANY);
    shop.run_until([0, COUNT, COUNT]);
    shop.inspector.pause("queue").expect("a reply");
    shop.dispatch_at(SystemTime::now() - HOUR, MANY);
    shop.run_until([COUNT; 3]);
    assert_eq!((shop.state("9-9"), shop.indexed()), (None, 3 * MANY));
    shop.server.command(&["DEL", "shop:queue:retries:shop", "shop:queue:dead"]);
    shop.server.command(&["XTRIM", "shop:queue", "MAXLEN", "1"]);
    // A runner's documented ACL has none of these.
    shop.server.command(&["ACL", "SETUSER", "default", "-zcard", "-zcount", "-zscan", "-xrevrange"]);
    let _runner = shop.start();
    eventually(CAP, || match (shop.indexed(), shop.keys("*index*").len()) {
        (1, 1) => Ok(()),
        left => Err(left),
    });
}
