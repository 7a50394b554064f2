//! A cancelled, duplicate or replaced task does not run.

use super::{OPTIONS, QUEUE, ScriptFixture, eval_on, show};

/// What a worker tells `limits/start.lua` about a fetched task.
#[derive(Clone, Copy)]
struct Start {
    options: &'static str,
    entry: &'static str,
    id: &'static str,
    keeps_crashing: bool,
    lanes: &'static str,
}

impl Start {
    /// A member of the batch `batch`, under a concurrency limit of 1.
    fn of(id: &'static str, entry: &'static str) -> Self {
        Self { options: OPTIONS, entry, id, keeps_crashing: false, lanes: "ONE_AT_A_TIME" }
    }

    /// Returns the script's decision.
    fn ask(self, redis: &ScriptFixture) -> String {
        let Self { options, entry, id, keeps_crashing, lanes } = self;
        let flags = format!("0, 0, {}, 1", u8::from(keeps_crashing));
        let arguments = format!(
            "{options}, '{entry}', 'me', 1, '{id}', {flags}, 'batch', {lanes}, 2, '{entry}', 'worker'"
        );
        show(&redis.call("limits/start.lua", QUEUE, &arguments).list()[0])
    }
}

/// The keys of `workflow/deliver.lua` for one unique task.
fn keys_with_lock() -> String {
    format!("{QUEUE} lock scoped-lock")
}

/// Its arguments for a unique member of the batch `batch`.
fn unique_follow_up(cancelled_at_source: &str) -> String {
    let head = "{'1', 'task', 'queue', {'lock', 'mine', '600000'}, 'batch'}";
    let task = r#"{
        'payload', '{"unique":true,"unique_for":600,"unique_key":"","unique_lock_value":"mine","task_name":"job"}',
        'headers', member_of('batch'), ''}"#;
    format!("{OPTIONS}, 'source', 'channel', 'take', '{cancelled_at_source}', pack({head}, {task})")
}

impl ScriptFixture {
    /// Starts over with this many fetched entries.
    fn reset_with_fetched(&self, count: u32) {
        self.reset();
        self.add_entries(count);
        self.fetch(count);
    }

    /// Returns whether `limits/hold_back.lua` has held back the task `task`, which is in the entry `1-2`.
    fn holds_back(&self) -> bool {
        let request = "{'1-2', 'me', 'task', 'batch', ONE_AT_A_TIME, 2, {}}";
        let reply = self.call("limits/hold_back.lua", QUEUE, &format!("{OPTIONS}, pack({{{request}}})"));
        !reply.list()[0].list().is_empty()
    }

    /// Delivers a unique follow-up, and returns the names of the locks that made it a duplicate.
    fn deliver(&self, cancelled_at_source: &str) -> String {
        show(&self.call("workflow/deliver.lua", &keys_with_lock(), &unique_follow_up(cancelled_at_source)))
    }
}

#[test]
fn a_cancelled_task_gets_no_permit_and_no_place_in_a_line() {
    let redis = ScriptFixture::new();
    for (cancelled, decision) in [("task", "cancelled"), ("batch", "cancelled"), ("other", "run")] {
        redis.reset_with_fetched(1);
        redis.command(&format!("ZADD cancelled 1 {cancelled}"));
        assert_eq!(Start::of("task", "1-1").ask(&redis), decision, "{cancelled}");
    }

    for (cancelled, is_held_back) in [("task", false), ("batch", false), ("other", true)] {
        redis.reset_with_fetched(2);
        assert_eq!(Start::of("holder", "1-1").ask(&redis), "run");
        redis.command(&format!("ZADD cancelled 1 {cancelled}"));
        assert_eq!(redis.holds_back(), is_held_back, "{cancelled}");
    }
}

#[test]
fn a_limited_task_is_a_duplicate_only_while_another_copy_will_run() {
    let redis = ScriptFixture::new();
    redis.reset_with_fetched(3);
    assert_eq!(Start::of("running", "1-1").ask(&redis), "run");
    assert_eq!(Start::of("running", "1-1").ask(&redis), "run", "a repeated call is no copy");
    assert_eq!(Start::of("running", "1-3").ask(&redis), "duplicate");

    assert_eq!(Start::of("held-back", "1-2").ask(&redis), "gone");
    assert_eq!(Start::of("held-back", "1-3").ask(&redis), "duplicate");

    // The task's record names an entry that no consumer has, and a copy in `1-2` asks to start.
    let copy = Start::of("task", "1-2");
    let in_keeping_queue = Start { options: "1, 'g', 0, '', ''", ..copy };
    let record_entry = |entry| {
        redis.reset_with_fetched(4);
        assert_eq!(Start::of("task", entry).ask(&redis), "run");
        redis.command(&format!("XACK stream g {entry}"));
    };

    record_entry("1-4");
    assert_eq!(copy.ask(&redis), "duplicate");
    assert_eq!(in_keeping_queue.ask(&redis), "run", "the other entry may have ended");

    record_entry("1-4");
    redis.command("XDEL stream 1-4");
    assert_eq!(copy.ask(&redis), "run", "the other entry is gone");

    record_entry("1-1");
    assert_eq!(copy.ask(&redis), "run", "the group has read past the other entry");
}

#[test]
fn a_task_that_has_a_permit_or_no_entry_is_not_held_back() {
    let redis = ScriptFixture::new();
    redis.reset_with_fetched(2);
    assert!(!redis.holds_back(), "the lane is free");
    assert_eq!(Start::of("task", "1-2").ask(&redis), "run");
    assert!(!redis.holds_back(), "the task itself fills the lane");

    redis.reset_with_fetched(2);
    assert_eq!(Start::of("holder", "1-1").ask(&redis), "run");
    redis.command("XDEL stream 1-2");
    assert!(!redis.holds_back());
    assert_eq!(Start::of("task", "1-2").ask(&redis), "gone");
    assert_eq!(redis.command("HEXISTS tasks task").int(), 0);
    assert_eq!(redis.command("XPENDING stream g 1-2 1-2 1").list().len(), 1, "a reclaim reports the entry");
}

#[test]
fn a_coalescing_task_gives_way_to_a_newer_one_if_it_arrives_late_or_keeps_crashing() {
    let redis = ScriptFixture::new();
    let older = Start { lanes: "coalescing('key')", ..Start::of("1-1", "1-1") };
    let dispatch_newer = || {
        let task = "{{'payload', SMALL}, coalescing('key')}";
        redis.call("coalesce/dispatch.lua", QUEUE, &format!("{OPTIONS}, 0, pack({{{task}}})"));
    };

    redis.reset_with_fetched(1);
    dispatch_newer();
    assert_eq!(older.ask(&redis), "replaced");

    redis.reset_with_fetched(1);
    let crashing = Start { keeps_crashing: true, ..older };
    assert_eq!(older.ask(&redis), "run");
    assert_eq!(crashing.ask(&redis), "run");
    dispatch_newer();
    assert_eq!(older.ask(&redis), "run");
    assert_eq!(crashing.ask(&redis), "replaced");
}

#[test]
fn a_follow_up_of_a_cancelled_batch_takes_no_lock_and_is_not_enqueued() {
    let redis = ScriptFixture::new();
    for (here, at_source, count) in [("batch", "", 0), ("other", "batch", 0), ("other", "other", 1)] {
        redis.reset();
        redis.command(&format!("ZADD cancelled 1 {here}"));
        assert_eq!(redis.deliver(at_source), "[]");
        assert_eq!(redis.command("XLEN stream").int(), count, "{here}, {at_source}");
        assert_eq!(redis.command("EXISTS lock").int(), count, "{here}, {at_source}");
    }

    redis.reset();
    redis.command("ZADD cancelled 1 batch");
    redis.command("SET lock other");
    assert_eq!(redis.deliver(""), "[]", "it does not count as a duplicate");
}

#[test]
fn a_duplicate_or_repeated_follow_up_is_not_enqueued() {
    let redis = ScriptFixture::new();
    redis.command("SET lock other");
    assert_eq!(redis.deliver(""), "[lock]");
    assert_eq!(redis.command("XLEN stream").int(), 0);

    // The task runs and releases its lock before the delivery is repeated.
    redis.reset();
    redis.deliver("");
    assert_eq!(redis.command("DEL lock").int(), 1);
    redis.deliver("");
    assert_eq!(redis.command("XLEN stream").int(), 1);
    assert_eq!(redis.command("EXISTS lock").int(), 0);
}

#[test]
fn a_follow_up_is_a_duplicate_even_if_the_user_cannot_read_the_held_lock() {
    let redis = ScriptFixture::new();
    if redis.server.is_redis_6() {
        // It has no permissions for writing alone.
        return;
    }
    redis.command("SET lock other");
    let mut user = redis.server.admin();
    let rules =
        ["ACL", "SETUSER", "writer", "on", ">secret", "~*", "&*", "+@all", "-get", "-set", "(+set %W~*)"];
    assert_eq!(show(&user.command(&rules)), "OK");
    assert_eq!(show(&user.command(&["AUTH", "writer", "secret"])), "OK");

    let reply =
        eval_on(&mut user, "runner/store/workflow/deliver.lua", &keys_with_lock(), &unique_follow_up(""));
    assert_eq!(show(&reply), "[lock]");
    assert_eq!(redis.command("XLEN stream").int(), 0);
}
