//! No script is cut short by a slot that migrates with its keys still there.
//!
//! Redis then refuses a key that the script has just deleted or emptied, and undoes nothing. `script_calls.txt` has the calls.

use harness::{Admin, Reply, Server, cluster};

use super::script_calls::{Case, Table, run, send, words};

/// The slot of the table's keys, which the second of two nodes has.
const SLOT: &str = "15891";

/// Lists each key with its size, and whether it expires. The values have times in them.
const SIZES: &str = "local sizes = {string = 'STRLEN', hash = 'HLEN', set = 'SCARD', zset = 'ZCARD', stream = 'XLEN'}
    local keys = redis.call('KEYS', '*')
    for i, key in ipairs(keys) do
      keys[i] = key .. '=' .. redis.call(sizes[redis.call('TYPE', key).ok], key) .. (redis.call('PTTL', key) < 0 and '' or '~')
    end
    table.sort(keys)
    return table.concat(keys, ' ')";

#[test]
fn each_call_has_the_same_result_as_in_a_stable_slot() {
    let nodes = [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    let target = nodes[0].command(&["CLUSTER", "MYID"]);
    let source = &mut nodes[1].admin();
    let table = Table::read();

    let mut faults = Vec::new();
    for case in &table.cases {
        table.prepare(case, source);
        let before = changes(source);
        let expected = (call(case, source), source.command(&["EVAL", SIZES, "0"]));
        if expected.0.contains("Error(") || (changes(source) == before) != (case.kind == "reads") {
            faults.push(format!("{}\n  is no valid call: {expected:?}", case.line));
            continue;
        }

        table.prepare(case, source);
        run(source, &format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", target.text()));
        let mut reply = call(case, source);
        run(source, &format!("CLUSTER SETSLOT {SLOT} STABLE"));
        if case.kind == "repeats" && reply.starts_with("Error(") {
            reply = call(case, source);
        }
        let found = (reply, source.command(&["EVAL", SIZES, "0"]));
        if found != expected {
            faults.push(format!("{}\n  gives {found:?}\n  and not {expected:?}", case.line));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

/// For the sake of migrating slots, a script unmarks a batch only some steps after it has finished it.
#[test]
fn a_repeat_unmarks_a_batch_that_a_failed_script_has_finished() {
    let server = Server::start();
    let node = &mut server.admin();
    let table = Table::read();
    let case = table.case("$ONE_LEFT");
    table.prepare(case, node);
    run(node, r#"HSET @records batch:other {"is_finished":true,"is_cancelled":true}"#);

    case.call(node);
    assert_eq!(send(node, words("ZRANGE @cancelled 0 -1")).list(), [Reply::Text("next".into())]);
}

/// The reply without what differs from call to call: digits, and the text of INFO.
fn call(case: &Case, node: &mut Admin) -> String {
    let reply = format!("{:?}", case.call(node));
    let before_info = reply.split("# ").next().unwrap_or_default();
    before_info.replace(|letter: char| letter.is_ascii_digit(), "")
}

/// The server's count of its writes.
fn changes(node: &mut Admin) -> String {
    let info = node.command(&["INFO", "persistence"]);
    info.text().lines().find(|line| line.starts_with("rdb_changes")).expect("a count").to_owned()
}
