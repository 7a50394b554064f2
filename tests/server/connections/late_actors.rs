//! A former leader, or a former holder of a task, changes nothing. `script_calls.txt` has the calls and the takeovers.

use harness::{Admin, Reply, Server};

use super::script_calls::{Case, Refusal, TABLE, Table, run, send, words};

/// The takeovers for a fence that checks the lease: by another instance, a later term of the same one, and a Go instance.
/// In the last, the lease has only expired.
const LEASE_LOST: &str = "NOTLEADER after SET @lease other after HSET @term token 6 holder other \
    or after HSET @term token 6 or after SET @lease other or after DEL @lease";

/// The takeover for a cluster's fence, which checks the highest token: a later term writes through the same fence.
const TOKEN_OUTDATED: &str = "NOTLEADER after EVAL runner/store/stats/share_capacity.lua \
    3 @fence @fence @successor token '' 6 2 60000";

/// A digest of all keys, with their values and the hours until they expire. That of a stream includes its pending entries.
const DIGEST: &str = "local unordered = {hash = 'HKEYS', set = 'SMEMBERS'}
    local parts = {}
    for _, key in ipairs(redis.call('KEYS', '*')) do
      local kind, ttl = redis.call('TYPE', key).ok, redis.call('PTTL', key)
      local name = key .. ' ' .. (ttl < 0 and '' or math.ceil(ttl / 3600000)) .. ' '
      for _, part in ipairs(unordered[kind] and redis.call(unordered[kind], key) or {redis.call('DUMP', key)}) do
        table.insert(parts, redis.sha1hex(name .. part .. (kind == 'hash' and redis.call('HGET', key, part) or '')))
      end
    end
    table.sort(parts)
    return redis.sha1hex(table.concat(parts))";

#[test]
fn every_script_that_gets_a_token_or_a_consumer_has_a_late_call() {
    let Table { cases, .. } = Table::read();
    let is_covered = |case: &Case| case.is_for_anyone || !case.refusals.is_empty() || has_fence(case);
    let mut missing = Vec::new();
    for case in cases.iter().filter(|case| identifies_its_caller(&case.script)) {
        if !cases.iter().any(|other| other.script == case.script && is_covered(other)) {
            missing.push(&case.line);
        }
    }
    assert!(missing.is_empty(), "add a line `late` or `anyone` to these calls in {TABLE}: {missing:#?}");
}

#[test]
fn a_call_changes_the_data_before_a_takeover_and_is_refused_after_it() {
    let server = Server::start();
    let node = &mut server.admin();
    let table = Table::read();

    let mut faults = Vec::new();
    for case in table.cases.iter().flat_map(with_each_fence).filter(|case| !case.refusals.is_empty()) {
        table.prepare(&case, node);
        let outcome = Outcome::of(&case, node);
        if !outcome.has_changed_data || matches!(outcome.reply, Reply::Error(_)) {
            faults.push(format!("{}\n  before a takeover: {outcome:?}", case.line));
        }

        for Refusal { takeover, reply } in &case.refusals {
            table.prepare(&case, node);
            for command in takeover {
                run(node, command);
            }
            let outcome = Outcome::of(&case, node);
            if outcome.has_changed_data || first_value(&outcome.reply) != *reply {
                faults.push(format!("{}\n  after {takeover:?}: {outcome:?}", case.line));
            }
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn an_entry_that_one_call_lists_twice_gets_one_dead_letter() {
    let server = Server::start();
    let node = &mut server.admin();
    let table = Table::read();
    let mut case = table.case("dead/add.lua").clone();
    // The script takes six values for each entry.
    case.values.extend_from_within(case.values.len() - 6..);
    table.prepare(&case, node);

    let reply = case.call(node);
    assert!(matches!(reply.list(), [Reply::Text(_), Reply::Nil]), "{reply:?}");
    // The table's data has one letter.
    assert_eq!(send(node, words("XLEN @dead")).int(), 2);
}

#[test]
fn a_purge_ends_no_task_of_a_live_holder_or_of_another_group() {
    let server = Server::start();
    let node = &mut server.admin();
    let table = Table::read();
    let mut case = table.case("settle/orphans.lua").clone();
    // The queue keeps finished tasks, and an orphan has been idle for at least ten minutes.
    let last_arguments = words("600000~ end purge 600000 ''");
    case.values.splice(case.values.len() - last_arguments.len().., last_arguments);

    // Returns how many entries are still pending, and whether the task has ended.
    let mut purge = |retried_by: &str, idle_ms: u32| {
        table.prepare(&case, node);
        run(node, "XGROUP CREATE @stream other 0");
        run(node, "XACK @stream g 1-1");
        run(node, &format!("XADD @stream 1-2 payload a retry 1-0~1~{retried_by}"));
        run(node, "XREADGROUP GROUP g me STREAMS @stream >");
        run(node, &format!("XCLAIM @stream g me 0 1-2 IDLE {idle_ms}"));
        case.call(node);
        let pending = send(node, words("XPENDING @stream g")).list()[0].int();
        (pending, send(node, words("HEXISTS @finished 1-0")).int() == 1)
    };
    assert_eq!(purge("g", 700_000), (0, true));
    assert_eq!(purge("g", 0), (1, false));
    assert_eq!(purge("other", 700_000), (0, false));
}

#[derive(Debug)]
struct Outcome {
    reply: Reply,
    has_changed_data: bool,
}

impl Outcome {
    /// Makes the call.
    fn of(case: &Case, node: &mut Admin) -> Self {
        let digest = |node: &mut Admin| node.command(&["EVAL", DIGEST, "0"]).text().to_owned();
        let before = digest(node);
        let reply = case.call(node);
        Self { reply, has_changed_data: digest(node) != before }
    }
}

/// Whether a script has a token or a consumer among its arguments, or compares an entry's number of deliveries.
fn identifies_its_caller(script: &str) -> bool {
    let mut arguments = script.lines().filter(|line| line.contains("ARGV"));
    arguments.any(|line| line.contains("token") || line.contains("consumer")) || script.contains("deliveries")
}

fn has_fence(case: &Case) -> bool {
    case.line.contains(" $FENCE ")
}

/// A call with `$FENCE` becomes two: as on a cluster, and as on one server. Any other call stays as it is.
fn with_each_fence(case: &Case) -> Vec<Case> {
    if !has_fence(case) {
        return vec![case.clone()];
    }
    let mut by_token = case.clone();
    by_token.refusals.extend(Refusal::parse_all(TOKEN_OUTDATED));

    let mut by_lease = case.clone();
    let first_argument = case.keys().count();
    by_lease.values[..2].clone_from_slice(&words("@lease @term"));
    by_lease.values[first_argument..][..2].clone_from_slice(&words("lease me"));
    by_lease.refusals.extend(Refusal::parse_all(LEASE_LOST));
    vec![by_token, by_lease]
}

/// An empty list counts as `nil`.
fn first_value(reply: &Reply) -> String {
    match reply {
        Reply::Nil => "nil".to_owned(),
        Reply::Int(number) => number.to_string(),
        Reply::Text(text) | Reply::Error(text) => text.clone(),
        Reply::List(values) => first_value(values.first().unwrap_or(&Reply::Nil)),
    }
}
