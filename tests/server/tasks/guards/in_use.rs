//! What is in use is left alone, even if the caller found it unused a moment ago.

use super::{ANYONE, FENCE, ScriptFixture, show};

/// An idle time in ms that no consumer or entry of a test reaches.
const HOUR: u32 = 3_600_000;

/// The arguments of `migration/take.lua` that the tests vary.
#[derive(Clone, Copy)]
struct Migration {
    kind: &'static str,
    scope: &'static str,
    is_shared: bool,
    least_idle: u32,
    reclaim_delay: u32,
}

impl Migration {
    /// Waits for no consumer and no pending entry.
    const TASKS: Self =
        Self { kind: "tasks", scope: "owned", is_shared: false, least_idle: 0, reclaim_delay: 0 };

    /// Returns how many entries it has moved from `stream` to `target`.
    fn run(self, redis: &ScriptFixture) -> i64 {
        let Self { kind, scope, is_shared, least_idle, reclaim_delay } = self;
        let is_shared = u8::from(is_shared);
        let arguments =
            format!("{ANYONE}, 1, '{kind}', 'g', '{scope}', {is_shared}, 1, {least_idle}, {reclaim_delay}");
        let keys = format!("{FENCE} outbox stream cancelled target");
        redis.call("migration/take.lua", &keys, &arguments).list()[1].int()
    }
}

#[test]
fn a_migration_takes_no_task_that_another_process_may_run() {
    let redis = ScriptFixture::new();
    redis.add_entries(1);
    redis.command("XGROUP CREATE stream other 0");
    assert_eq!(Migration::TASKS.run(&redis), 0);
    assert_eq!(Migration { scope: "claimed", ..Migration::TASKS }.run(&redis), 1);
    assert_eq!(redis.command("XLEN stream").int(), 1, "the other group keeps its entry");

    redis.reset();
    redis.add_entries(1);
    redis.fetch(1);
    assert_eq!(Migration { least_idle: HOUR, ..Migration::TASKS }.run(&redis), 0);
    assert_eq!(Migration { reclaim_delay: HOUR, ..Migration::TASKS }.run(&redis), 0);
    assert_eq!(Migration::TASKS.run(&redis), 1);
}

#[test]
fn a_migration_leaves_the_retries_and_dead_letters_of_other_groups() {
    let redis = ScriptFixture::new();
    redis.prepare(
        "call('XADD', 'stream', '1-1', 'payload', SMALL, 'retry', '0-1 1 other')
        call('XADD', 'stream', '1-2', 'payload', SMALL, 'retry', '0-2 1 g')",
    );
    assert_eq!(Migration::TASKS.run(&redis), 1);
    assert_eq!(redis.command("XDEL stream 1-1").int(), 1);

    // The last letter names no group, so it may be anybody's.
    redis.reset();
    redis.command("XADD stream 1-1 payload a id 0-1 attempts 1 group other error why");
    redis.command("XADD stream 1-2 payload a id 0-2 attempts 1 group g error why");
    redis.command("XADD stream 1-3 payload a id 0-3 attempts 1 error why");
    assert_eq!(Migration { kind: "dead", is_shared: true, ..Migration::TASKS }.run(&redis), 2);
    assert_eq!(redis.command("XDEL stream 1-1 1-3").int(), 2);
}

#[test]
fn a_queue_that_was_used_again_stays_registered() {
    let redis = ScriptFixture::new();
    redis.prepare("call('HSET', 'registry', 'queue', '2000 0 ')");
    let forget = |last_used: u32| {
        let arguments = format!("{ANYONE}, 'queue', {last_used}");
        redis.call("registry/forget_queue.lua", &format!("{FENCE} registry"), &arguments).int()
    };
    assert_eq!(forget(1000), 0);
    assert_eq!(forget(2000), 1);
}

#[test]
fn a_consumer_stays_while_it_is_active_or_has_entries() {
    let redis = ScriptFixture::new();
    redis.add_entries(1);
    redis.fetch(1);
    let delete_idle = |longest_idle: i64| {
        let arguments = format!("{ANYONE}, 'g', {longest_idle}");
        redis.call("fetch/delete_idle_consumers.lua", &format!("{FENCE} stream"), &arguments).int()
    };

    assert_eq!(delete_idle(-1), 0);
    redis.call("fetch/delete_consumer.lua", "stream", "'g', 'me'");
    assert_eq!(redis.command("XACK stream g 1-1").int(), 1, "the entry was still pending");

    assert_eq!(delete_idle(HOUR.into()), 0);
    assert_eq!(delete_idle(-1), 1);
}

#[test]
fn a_record_is_forgotten_only_if_unused_and_keeps_what_protects_later_terms() {
    let redis = ScriptFixture::new();
    let forget = |is_custom: &str| {
        redis.eval("records/store/scripts/forget.lua", "lease term membership roster", is_custom).int()
    };
    redis.command("HSET term holder me token 5 floor 7 won_on here longest 9000 counted 2");

    redis.command("SET membership a");
    assert_eq!(forget("0"), 0);
    redis.command("DEL membership");

    redis.command("SET lease me");
    assert_eq!(forget("1"), 0);
    // Another program's value counts as use, unless the lease is under a key that the user has chosen.
    redis.command("SET lease other");
    assert_eq!(forget("0"), 0);
    assert_eq!(forget("1"), 1);

    assert_eq!(
        show(&redis.command("HMGET term holder token floor won_on longest counted")),
        "[nil 5 7 here 9000 2]"
    );
}
