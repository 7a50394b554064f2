//! A script leaves out the steps that do not apply, and stops at a key that it cannot use.

use harness::{CAP, eventually};

use super::{ANYONE, FENCE, LIMITS, ScriptFixture, show};

/// The ranks of the priorities -1, 0 and 1.
const LOWER_RANK: &str = "6553509223372036854775807";
const DEFAULT_RANK: &str = "6553509223372036854775808";
const HIGHER_RANK: &str = "6553509223372036854775809";

impl ScriptFixture {
    /// Calls a script of the election on the keys `lease` and `term`.
    fn call_on_lease(&self, script: &str, arguments: &str) -> String {
        let arguments = format!("{arguments}, 'server none 0 0'");
        show(&self.eval(&format!("election/store/redis/scripts/{script}"), "lease term", &arguments))
    }

    /// Starts over with a term of the instance `me`, which has the token 5.
    fn reset_with_term(&self) {
        self.reset();
        self.command("SET lease me");
        self.prepare(
            "call('HSET', 'term', 'holder', 'me', 'token', 5, 'since', call('TIME')[1] .. '000000')",
        );
    }

    /// Records the live standby `other`.
    fn add_standby(&self, rank: &str) {
        self.prepare(&format!(
            "local seen = call('TIME')[1] .. '000'
            call('HSET', 'term', 'standby:0', seen .. ' 3600000 other', 'ranked', 1)
            call('HSET', 'term', 'standby:0:rank', '{rank} ' .. seen .. ' other')"
        ));
    }
}

#[test]
fn a_strict_instance_leaves_a_free_lease_to_a_better_standby() {
    let redis = ScriptFixture::new();
    for (rank, is_won) in [(HIGHER_RANK, false), (LOWER_RANK, true)] {
        redis.reset();
        redis.add_standby(rank);
        // The data set is known, so the lease need not be parked.
        redis.prepare(
            "call('HSET', 'term', 'lineage', call('INFO', 'replication'):match('master_replid:(%w+)'))",
        );

        let caller = format!(
            "'me', 600000, 0, 1, '{DEFAULT_RANK}', 1000, '', 'g', 'election', 600000, 600000, 0, '', 'ephemeral'"
        );
        let reply = redis.call_on_lease("acquire.lua", &caller);
        assert!(reply.starts_with(if is_won { "[won " } else { "[held " }), "{reply}");
    }
}

#[test]
fn a_release_that_has_woken_a_standby_does_not_wake_the_others() {
    let redis = ScriptFixture::new();
    let mut listener = redis.server.admin();
    listener.command(&["SUBSCRIBE", "lease:other:wake"]);
    listener.command(&["SUBSCRIBE", "lease:wake"]);
    redis.reset_with_term();
    redis.add_standby(HIGHER_RANK);

    assert_eq!(redis.call_on_lease("release.lua", "'me', 5, 1, 'stopped'"), "[handed]");
    redis.command("PUBLISH lease:wake end");
    assert_eq!(show(&listener.read().expect("a message")), "[message lease:other:wake 5]");
    assert_eq!(show(&listener.read().expect("a message")), "[message lease:wake end]");
}

#[test]
fn a_step_down_ends_the_failures_of_a_group_but_not_those_of_a_shard() {
    let redis = ScriptFixture::new();
    for is_shard in [true, false] {
        redis.reset_with_term();
        // Only a group has a history.
        if !is_shard {
            redis.command("HSET term terms 1");
        }
        assert_eq!(redis.call_on_lease("record_failure.lua", "'me', 5, 'lead_ended', 'why'"), "[recorded]");
        assert_eq!(redis.call_on_lease("release.lua", "'me', 5, 0, 'stepped_down'"), "[released]");
        assert_eq!(redis.command("HEXISTS term streak").int(), i64::from(is_shard));
    }
}

#[test]
fn an_instance_without_room_leaves_the_search_for_idle_entries_to_others() {
    let redis = ScriptFixture::new();
    for room in [0, 1] {
        let arguments =
            format!("'g', 'me', 1000, {room}, 600000, 0, 5, 'g:', 'g:back', 0, 'channel', '', 0, 0");
        redis.call("fetch/reclaim.lua", "stream search last-look", &arguments);
        assert_eq!(redis.command("EXISTS search").int(), room);
    }
}

#[test]
fn a_repair_puts_off_the_check_of_a_holder_whose_entry_is_new() {
    let redis = ScriptFixture::new();
    // An entry is new for a second, so a stalled machine needs another try.
    eventually(CAP, || {
        redis.reset();
        redis.call("limits/dispatch.lua", LIMITS, "1, 0, 0, pack({{{'payload', SMALL}, ONE_AT_A_TIME}})");
        redis.command("ZADD checks 0 job\t1");
        redis.call("limits/repair.lua", &format!("{LIMITS} retries"), "1, 'g', ''");

        // A check that has run is listed under the task's id instead.
        let checks = show(&redis.command("ZRANGE checks (0 +inf BYSCORE"));
        if checks == "[job\t1]" { Ok(()) } else { Err(checks) }
    });
}

#[test]
fn a_read_of_dead_letters_omits_only_those_with_a_known_name() {
    let redis = ScriptFixture::new();
    redis.prepare(
        "for i = 1, 2 do call('XADD', 'dead', i, 'payload', SMALL, 'group', 'g', 'error', 'why') end",
    );
    for (known_name, count) in [("job", 1), ("other", 2)] {
        let arguments = format!("'XRANGE', '-', '+', 100, 1000, 0, 'g', '{known_name}'");
        assert_eq!(redis.call("dead/read.lua", "dead", &arguments).list()[2].list().len(), count);
    }
}

#[test]
fn a_key_of_another_type_supersedes_no_dead_letter_and_is_not_collected_as_timings() {
    let redis = ScriptFixture::new();
    redis.command("SET foreign value");
    assert_eq!(show(&redis.call("dead/superseded.lua", "foreign", "'1-1'")), "[]");

    let keys = format!("{FENCE} foreign tokens collected");
    let reply = redis.eval("runner/store/stats/collect_timings.lua", &keys, &format!("{ANYONE}, 1, 5"));
    assert_eq!(show(&reply), "WRONGTYPE the key foreign must be a hash");
    assert_eq!(show(&redis.command("GET foreign")), "value");
}
