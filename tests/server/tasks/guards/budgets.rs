//! A script stops once it has spent its budget of bytes, since it blocks the whole server.
//!
//! Most cases have six tasks of 300 kB. The fourth exceeds the usual budget of 1 MiB, and the first that of 256 KiB.

use harness::Reply;

use super::{ANYONE, FENCE, LIMITS, OPTIONS, QUEUE, ScriptFixture, show};

/// The Lua for a large task's message.
const LARGE: &str = "message(300000)";

/// The Lua for the ids of the six tasks.
const IDS: &str = "'1-1', '1-2', '1-3', '1-4', '1-5', '1-6'";

impl ScriptFixture {
    /// Starts over, and runs this Lua for each of six large tasks. It can use `i`, `id` and `large`.
    fn reset_with_six(&self, lua: &str) {
        self.reset();
        self.prepare(&format!("local large = {LARGE} for i = 1, 6 do local id = '1-' .. i {lua} end"));
    }

    fn reset_with_entries(&self) {
        self.reset_with_six("call('XADD', 'stream', id, 'payload', large)");
    }

    /// The tasks are due at `first_due + 1` and so on, in Unix ms.
    fn reset_with_retries(&self, first_due: u64) {
        self.reset_with_six(&format!(
            "local fields = {{'payload', large, 'counts', '{{}}', 'retry', id .. ' 1 '}}
            call('ZADD', 'retries', {first_due} + i, pack(id, fields, 'why'))
            call('ZADD', 'retries-index', {first_due} + i, id)"
        ));
    }

    /// Starts over with large tasks under these limits, and returns their ids.
    fn reset_with_limited(&self, count: u32, lanes: &str) -> Vec<String> {
        self.reset();
        let tasks = format!("each({count}, function() return {{{{'payload', {LARGE}}}, {lanes}}} end)");
        texts(&self.call("limits/dispatch.lua", LIMITS, &format!("1, 0, 0, pack({tasks})")))
    }

    /// Starts over with one task in the stream and six that wait for its permit. Returns their ids.
    fn reset_with_line(&self) -> Vec<String> {
        self.reset_with_limited(7, "ONE_AT_A_TIME")
    }

    /// Dispatches a task with these fields to each of the coalescing keys from 1 on, and returns their ids.
    fn coalesce(&self, count: u32, fields: &str) -> Vec<String> {
        let tasks = format!("each({count}, function(key) return {{{{{fields}}}, coalescing(key)}} end)");
        texts(&self.call("coalesce/dispatch.lua", QUEUE, &format!("{OPTIONS}, 0, pack({tasks})")))
    }

    /// Delivers a newer task to each of those keys. Returns how many have not replaced their key's task.
    fn count_waiting_after_delivery(&self, count: u32, message: &str) -> i64 {
        // A message's number is the Unix µs at which it was sent.
        let head = "{call('TIME')[1] + 1 .. string.format('%06d', key), 'task', 'queue', {}, ''}";
        let task = format!("{{'payload', {message}, coalescing(key)}}");
        let messages = format!("each({count}, function(key) return pack({head}, {task}) end)");

        let arguments = format!("{OPTIONS}, 'source', 'channel', '', '', unpack({messages})");
        self.call("workflow/deliver.lua", QUEUE, &arguments);
        self.command("ZCARD held").int()
    }

    /// How many rows `inspect/list.lua` returns.
    fn count_listed(&self, key: &str, state: &str) -> usize {
        self.call("inspect/list.lua", key, &format!("'{state}', 'g', '', 100, 10")).list()[1].list().len()
    }

    /// How many of these tasks `settle/cancel.lua` deals with in one call.
    fn count_cancelled(&self, ids: &str) -> i64 {
        let arguments = format!("{OPTIONS}, '', 'channel', 'listed', {ids}");
        self.call("settle/cancel.lua", QUEUE, &arguments).list()[0].int()
    }

    /// How many tasks `migration/take.lua` moves in one call.
    fn count_migrated(&self, key: &str, kind: &str) -> i64 {
        let arguments = format!("{ANYONE}, 1, '{kind}', 'g', 'owned', 0, 1, 0, 0");
        self.call("migration/take.lua", &format!("{FENCE} outbox {key} cancelled target"), &arguments).list()
            [1]
        .int()
    }

    fn repair(&self) -> Reply {
        self.call("limits/repair.lua", &format!("{LIMITS} retries"), "1, 'g', ''")
    }

    fn make_checks_due(&self) {
        self.prepare(
            "for _, id in ipairs(call('ZRANGE', 'checks', 0, -1)) do call('ZADD', 'checks', 0, id) end",
        );
    }
}

fn texts(reply: &Reply) -> Vec<String> {
    reply.list().iter().map(show).collect()
}

/// The Lua for a list of texts.
fn quoted(texts: &[String]) -> String {
    format!("'{}'", texts.join("', '"))
}

#[test]
fn a_script_reads_only_its_budget_of_entries() {
    let redis = ScriptFixture::new();
    redis.reset_with_entries();
    assert_eq!(redis.count_listed("stream", "waiting"), 4);

    redis.fetch(6);
    assert_eq!(redis.count_listed("stream", "running"), 4);
    let claimed = redis.call("fetch/read_claimed.lua", "stream", &format!("'g', 'me', {IDS}"));
    assert_eq!(claimed.list().len(), 4);
    assert_eq!(redis.count_cancelled(IDS), 1);
    assert_eq!(redis.count_migrated("stream", "tasks"), 4);

    // Its first step reads two entries, and its reply has two more values than entries.
    redis.reset();
    redis.add_entries(30);
    let queues = redis.call("fetch/read_new.lua", "stream", "'g', 'me', 30, 1, 30");
    assert_eq!(queues.list()[0].list().len(), 4);
}

#[test]
fn counting_a_backlog_reads_only_its_budget() {
    let redis = ScriptFixture::new();
    redis.reset_with_entries();
    redis.command("XGROUP SETID stream g 1-1");
    let is_estimate = |most_bytes: u32| {
        let reply =
            redis.call("stats/read_backlog.lua", "stream", &format!("'g', 0, {most_bytes}, 'g:back', 'g:'"));
        reply.list()[4].int() == 1
    };
    assert!(is_estimate(1_000_000));
    assert!(!is_estimate(2_000_000));

    // It deletes the acknowledged entries only if it could read them all.
    redis.command("XGROUP SETID stream g 1-6");
    let count_after_sample = || {
        let arguments = format!("{ANYONE}, 1, 'g', 1, 1000, 'g:back', 'g:'");
        redis.call("stats/sample_depth.lua", &format!("{FENCE} history stream limits"), &arguments);
        redis.command("XLEN stream").int()
    };
    assert_eq!(count_after_sample(), 6);
    redis.command("XDEL stream 1-5 1-6");
    assert_eq!(count_after_sample(), 0);
}

#[test]
fn a_script_reads_only_its_budget_of_dead_letters() {
    let redis = ScriptFixture::new();
    redis.reset_with_six(
        "call('XADD', 'dead', id, 'payload', large, 'id', id, 'attempts', 1, 'group', 'g', 'error', large:sub(1, 2000))
        call('ZADD', 'index', 0, id .. ' ' .. id)",
    );
    let keys = format!("{FENCE} dead index");
    let prune = || redis.call("dead/prune.lua", &keys, &format!("{ANYONE}, 0, 0, 0, '0-0'"));

    // With a known name, it sends only the last letter, without its payload. Of the others it sends both ends of the error.
    let read = redis.call("dead/read.lua", "dead", "'XRANGE', '-', '+', 100, 1500, 1, 'g', 'job'");
    let fields = texts(&read.list()[2].list()[0].list()[1]);
    assert_eq!(fields[1], r#"{"task_name":"job","payload":null}"#);
    assert_eq!(fields[9].len(), 1500);
    let errors = Vec::from_iter(read.list()[3].list().iter().map(|omitted| omitted.list()[1].text().len()));
    assert_eq!(errors, [1000; 3]);

    assert_eq!(show(&redis.call("dead/find_missing.lua", "dead", IDS)), "[1-4 []]");
    let swept = redis.call("inspect/sweep.lua", &keys, &format!("{ANYONE}, 'dead', 'g', ''"));
    assert_eq!(show(&swept.list()[0]), "1-4 1-4");
    assert_eq!(show(&prune().list()[1]), "[job job job job]");

    // A name after the payload is found only if the whole message is within the budget.
    redis.reset();
    redis.prepare(
        r#"for _, bytes in ipairs({1000, 1100000}) do
          local json = '{"payload":"' .. string.rep('x', bytes) .. '","task_name":"job"}'
          call('XADD', 'dead', '1-' .. bytes, 'payload', json, 'group', 'g', 'error', 'why')
        end"#,
    );
    assert_eq!(texts(&prune().list()[1]), ["job", ""]);
}

#[test]
fn a_script_reads_only_its_budget_of_retries() {
    let redis = ScriptFixture::new();
    let moving_keys = "retries stream retries-index index tasks";
    redis.reset_with_retries(0);
    assert_eq!(redis.count_listed("retries", "failing"), 4);

    let arguments = format!("{ANYONE}, 'failing', 'g', ''");
    let swept = redis.call("inspect/sweep.lua", &format!("{FENCE} retries retries-index"), &arguments);
    assert_eq!(show(&swept), "[4 0]");

    // It goes backwards from the rank -1.
    let keys = format!("{QUEUE} retries retries-index");
    let ended = redis.call("settle/end_cancelled.lua", &keys, &format!("{OPTIONS}, 'failing', ''"));
    assert_eq!(show(&ended.list()[0]), "-5");

    // Each task alone exceeds this script's budget, so it does not decode the one that it has read.
    assert_eq!(
        show(&redis.call("retries/find_refused.lua", "retries", "0, 100, 0, 'why', 'why'")),
        "[1 [] []]"
    );

    redis.call("retries/move_due.lua", &format!("{FENCE} {moving_keys}"), &format!("{ANYONE}, 1, 0"));
    assert_eq!(redis.command("XLEN stream").int(), 4);
    assert_eq!(redis.count_cancelled("'1-5', '1-6'"), 1);

    // It reads each task twice: as a retry, and as an entry.
    redis.reset_with_retries(0);
    let arguments = "1, 'g', 'me', unpack(call('ZRANGE', 'retries', 0, -1))";
    assert_eq!(redis.call("retries/take_refused.lua", moving_keys, arguments).list().len(), 2);

    redis.reset_with_retries(9_000_000_000_000);
    let retried = redis.call("retries/retry_now.lua", "retries retries-index", "'', 'channel', '', 0");
    assert_eq!(retried.list()[0].int(), 4);
    assert_eq!(redis.count_migrated("retries", "retries"), 4);

    // A search scans about eight tasks at a time, so it needs more of them.
    redis.reset();
    redis.prepare(
        "for i = 1, 30 do call('ZADD', 'retries', i, pack('1-' .. i, {'payload', message(140000)})) end",
    );
    let searched = redis.call("settle/cancel.lua", QUEUE, &format!("{OPTIONS}, 'missing', 'channel', ''"));
    assert!(searched.text().starts_with("retries "), "{searched:?}");
}

#[test]
fn a_script_reads_only_its_budget_of_delayed_tasks_schedules_and_messages() {
    let redis = ScriptFixture::new();
    redis.reset_with_six(r#"call('ZADD', 'delayed', i, '{"id":"' .. id .. '",' .. large:sub(2))"#);
    let count_due = |most_bytes: u32| {
        let reply = redis.call("delayed/read_due.lua", "delayed", &format!("100, {most_bytes}, 0, 0"));
        reply.list()[1].list().len()
    };
    assert_eq!(count_due(700_000), 2);
    assert_eq!(count_due(1), 1, "no task is too large to be moved");
    assert_eq!(redis.call("delayed/read_at.lua", "delayed", "0, 1").list().len(), 1);

    // Its budget is 512 KiB, and it reads each task twice.
    assert_eq!(redis.call("delayed/look_up.lua", "delayed", "'1-1', 1, '1-2', 2").list()[0].int(), 1);

    // It reads 16 KiB of the tasks that are due within the next two hours.
    redis.reset_with_six("call('ZADD', 'delayed', call('TIME')[1] + 3600, id .. message(6000))");
    let reply = redis.call("delayed/read_due.lua", "delayed", "100, 1000000, 0, 7200000000");
    assert_eq!(reply.list()[3].list().len(), 2);

    redis.reset_with_six("call('HSET', 'schedules', 'timing:' .. id, large) call('ZADD', 'due', i, id)");
    let reply = redis.call("schedules/read_stored.lua", "schedules due", "0, 9, 'BYSCORE', 100, 500000");
    assert_eq!(reply.list()[0].list().len(), 2);

    redis.reset_with_six(
        "call('ZADD', 'outbox', i, pack({tostring(i), 'task', 'queue', {}, ''}, {'payload', large, ''}))",
    );
    assert_eq!(redis.call("workflow/read_outbox.lua", "records expiries outbox", "'me', 0").list().len(), 4);
}

#[test]
fn a_script_reads_only_its_budget_of_held_back_tasks() {
    let redis = ScriptFixture::new();
    let ids = redis.reset_with_line();
    let listed =
        redis.call("limits/list.lua", "limits lanes tasks held timers checks", "'', '', '', 100, 10");
    assert_eq!(listed.list()[1].list().len(), 4);
    assert_eq!(redis.count_cancelled(&quoted(&ids[1..])), 1);

    redis.reset_with_line();
    assert_eq!(show(&redis.call("limits/admit_all.lua", LIMITS, "1")), "[6 2]");

    // The first task's worker raises the limit, which makes room for all.
    let id = redis.reset_with_line().remove(0);
    redis.fetch(1);
    let entry = show(&redis.command("XPENDING stream g").list()[1]);
    let request =
        format!("'{entry}', 'me', 1, '{id}', 0, 0, 0, 1, '', TEN_AT_A_TIME, 2, '{entry}', 'worker'");
    redis.call("limits/start.lua", QUEUE, &format!("{OPTIONS}, {request}"));
    assert_eq!(redis.command("XLEN stream").int(), 1 + 4);
}

#[test]
fn a_repair_of_the_limits_reads_only_its_budget() {
    let redis = ScriptFixture::new();
    redis.reset_with_limited(6, "TEN_AT_A_TIME");
    redis.make_checks_due();
    redis.repair();
    assert_eq!(redis.command("ZCOUNT checks 0 0").int(), 2);

    // The entries are gone, so it searches the retries for their tasks. It returns its state to go on later.
    redis.command("XTRIM stream MAXLEN 0");
    redis.prepare(&format!(
        "for i = 1, 6 do call('ZADD', 'retries', i, pack('1-' .. i, {{'payload', {LARGE}}})) end"
    ));
    assert!(matches!(redis.repair(), Reply::Text(state) if !state.is_empty()));

    // Nothing leads to the held-back tasks any more, so it resets the limits.
    let holder = redis.reset_with_line().remove(0);
    redis.command(&format!("HDEL tasks {holder}"));
    redis.command("DEL lanes checks timers");
    assert_eq!(redis.repair().int(), 4);

    // Each task waits for its own key, whose line is lost.
    redis.reset();
    redis.coalesce(6, "'payload', SMALL");
    redis.fetch(6);
    let strays = redis.coalesce(6, &format!("'payload', {LARGE}"));
    redis.command("DEL lanes checks");
    for id in strays {
        redis.command(&format!("ZADD checks 0 {id}"));
    }
    redis.repair();
    assert_eq!(redis.command("XLEN stream").int(), 6 + 4);
}

#[test]
fn a_script_reads_only_its_budget_to_replace_coalescing_tasks() {
    let redis = ScriptFixture::new();
    let large = format!("'payload', {LARGE}");
    redis.coalesce(6, &large);
    let ids = redis.coalesce(6, "'payload', SMALL");
    assert_eq!(ids.iter().position(|id| id == "0"), Some(4));

    redis.reset();
    redis.coalesce(6, &large);
    let members = redis.coalesce(6, "'payload', SMALL, 'headers', member_of('batch')");
    let sealed = redis.call("coalesce/seal.lua", QUEUE, &format!("{OPTIONS}, 'batch', {}", quoted(&members)));
    assert_eq!(sealed.int(), 4);

    // A delivery cannot stop halfway. It replaces 4 MiB, which is 14 tasks, and lets the new tasks wait behind the others.
    redis.reset();
    redis.coalesce(16, &large);
    assert_eq!(redis.count_waiting_after_delivery(16, "SMALL"), 2);

    // It may also read as much as the new tasks have brought, here 1 MB.
    redis.reset();
    redis.coalesce(16, &large);
    assert_eq!(redis.count_waiting_after_delivery(16, "message(65000)"), 0);
}

#[test]
fn a_finished_task_keeps_only_the_start_of_its_message() {
    let redis = ScriptFixture::new();
    redis.prepare("call('XADD', 'stream', '1-1', 'payload', message(10000))");
    // The queue keeps finished tasks for ten minutes.
    redis.call("settle/cancel.lua", QUEUE, "1, 'g', 1, '', '600000 ', '1-1', 'channel', ''");

    let record = redis.command("HGET finished 1-1");
    let (_, message) = record.text().split_once('\n').expect("two lines");
    assert_eq!(message.len(), 8192);
}
