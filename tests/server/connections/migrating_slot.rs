//! No script is cut short by a slot that migrates with its keys still there.
//!
//! Redis then refuses a key that the script has just deleted or emptied, and undoes nothing. `migrating_slot.txt` has the calls.

use std::fs;
use std::path::Path;

use harness::scripts::lua_files;
use harness::{Admin, Reply, Server, cluster};

use crate::ASSEMBLED;

const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/connections/migrating_slot.txt");

/// The hash tag of all keys, and its slot, which the second of two nodes has.
const TAG: &str = "{t}";
const SLOT: &str = "15891";

/// The commands of the guide's ACLs that write.
const WRITES: &str = "SET DEL PEXPIRE RENAME HSET HDEL HINCRBY SADD SREM ZADD ZREM XADD XDEL XTRIM XACK XCLAIM XGROUP XREADGROUP";

/// Lists each key with its size, and whether it expires. The values have times in them.
const SIZES: &str = "local sizes = {string = 'STRLEN', hash = 'HLEN', set = 'SCARD', zset = 'ZCARD', stream = 'XLEN'}
    local keys = redis.call('KEYS', '*')
    for i, key in ipairs(keys) do
      keys[i] = key .. '=' .. redis.call(sizes[redis.call('TYPE', key).ok], key) .. (redis.call('PTTL', key) < 0 and '' or '~')
    end
    table.sort(keys)
    return table.concat(keys, ' ')";

#[test]
fn every_script_that_writes_has_a_call() {
    let Table { cases, .. } = Table::read();
    let mut missing = lua_files(Path::new(ASSEMBLED));
    missing.retain(|path| {
        let text = fs::read_to_string(path).expect("a script");
        let writes = WRITES.split(' ').any(|command| text.contains(&format!("'{command}'")));
        writes && !cases.iter().any(|case| case.script == text)
    });
    assert!(missing.is_empty(), "add these to {TABLE}: {missing:#?}");
}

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
        let expected = (case.call(source), source.command(&["EVAL", SIZES, "0"]));
        if expected.0.contains("Error(") || (changes(source) == before) != (case.kind == "reads") {
            faults.push(format!("{}\n  is no valid call: {expected:?}", case.line));
            continue;
        }

        table.prepare(case, source);
        run(source, &format!("CLUSTER SETSLOT {SLOT} MIGRATING {}", target.text()));
        let mut reply = case.call(source);
        run(source, &format!("CLUSTER SETSLOT {SLOT} STABLE"));
        if case.kind == "repeats" && reply.starts_with("Error(") {
            reply = case.call(source);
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
    let case = table.cases.iter().find(|case| case.line.contains("$ONE_LEFT")).expect("a call");
    table.prepare(case, node);
    run(node, r#"HSET @records batch:other {"is_finished":true,"is_cancelled":true}"#);

    case.call(node);
    assert_eq!(send(node, words("ZRANGE @cancelled 0 -1")).list(), [Reply::Text("next".into())]);
}

struct Table {
    /// The commands that create the keys.
    data: Vec<String>,
    cases: Vec<Case>,
}

struct Case {
    line: String,
    kind: String,
    script: String,
    /// Its keys, and then its arguments.
    values: Vec<String>,
    /// The commands that come before it.
    setup: Vec<String>,
}

impl Table {
    fn read() -> Self {
        let text = fs::read_to_string(TABLE).expect("the table");
        let scripts = lua_files(Path::new(ASSEMBLED));
        let mut table = Self { data: Vec::new(), cases: Vec::new() };
        let mut names = Vec::<(String, String)>::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let mut full =
                names.iter().fold(line.to_owned(), |line, (name, value)| line.replace(name, value));
            for name in line.split(' ').filter(|word| word.ends_with(".lua")) {
                let path = scripts.iter().find(|path| path.ends_with(name)).expect(name);
                let path = path.strip_prefix(ASSEMBLED).expect("within it");
                full = full.replace(&format!(" {name}"), &format!(" {}", path.display()));
            }
            match full.split_once(' ').expect("two words") {
                ("data", command) => table.data.push(command.to_owned()),
                (name, value) if name.starts_with('$') => names.push((name.to_owned(), value.to_owned())),
                (kind, rest) => {
                    let mut commands = rest.split(" after ").map(str::to_owned);
                    let mut values = words(&commands.next().expect("a call"));
                    let script = values.remove(0);
                    let (line, kind) = (line.to_owned(), kind.to_owned());
                    table.cases.push(Case { line, kind, script, values, setup: commands.collect() });
                }
            }
        }
        table
    }

    /// Runs the setup, and creates the keys that are still missing. Redis would not begin the script without them.
    fn prepare(&self, case: &Case, node: &mut Admin) {
        run(node, "FLUSHALL");
        for command in &case.setup {
            run(node, command);
        }
        for key in case.keys() {
            if node.command(&["EXISTS", key]).int() == 0 {
                for command in self.data.iter().filter(|command| words(command).contains(key)) {
                    run(node, command);
                }
            }
        }
    }
}

impl Case {
    fn keys(&self) -> impl Iterator<Item = &String> {
        self.values.iter().take_while(|value| value.starts_with(TAG))
    }

    /// The reply without what differs from call to call: digits, and the text of INFO.
    fn call(&self, node: &mut Admin) -> String {
        let start = ["EVAL".to_owned(), self.script.clone(), self.keys().count().to_string()];
        let reply = send(node, [&start[..], &self.values].concat());
        let reply = format!("{reply:?}");
        let before_info = reply.split("# ").next().unwrap_or_default();
        before_info.replace(|letter: char| letter.is_ascii_digit(), "")
    }
}

fn words(command: &str) -> Vec<String> {
    let expand = |word: &str| match word {
        "''" => String::new(),
        _ if word.ends_with(".lua") => fs::read_to_string(Path::new(ASSEMBLED).join(word)).expect(word),
        _ => word.replace('@', TAG).replace('~', " ").replace("\\t", "\t").replace('|', "\n"),
    };
    command.split(' ').map(expand).collect()
}

/// A script gets the argument `pack(...)` as MessagePack, which is no text.
fn send(node: &mut Admin, mut words: Vec<String>) -> Reply {
    if words[0] == "EVAL" {
        let first = 3 + words[2].parse::<usize>().expect("the number of keys");
        for at in first..words.len() {
            if words[at].starts_with("pack(") {
                words[1] = format!("ARGV[{}] = cmsgpack.{} {}", at - first + 1, words[at], words[1]);
            }
        }
    }
    node.command(&Vec::from_iter(words.iter().map(String::as_str)))
}

fn run(node: &mut Admin, command: &str) {
    let reply = send(node, words(command));
    assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
}

/// The server's count of its writes.
fn changes(node: &mut Admin) -> String {
    let info = node.command(&["INFO", "persistence"]);
    info.text().lines().find(|line| line.starts_with("rdb_changes")).expect("a count").to_owned()
}
