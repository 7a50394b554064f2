//! Reads `script_calls.txt`, which has a call of every script that writes.

use std::fs;
use std::path::Path;

use harness::scripts::lua_files;
use harness::{Admin, Reply};

use crate::ASSEMBLED;

pub(super) const TABLE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/connections/script_calls.txt");

/// The hash tag of all keys.
const TAG: &str = "{t}";

/// The commands of the guide's ACLs that write.
const WRITES: &str = "SET DEL PEXPIRE RENAME HSET HDEL HINCRBY SADD SREM ZADD ZREM XADD XDEL XTRIM XACK XCLAIM XGROUP XREADGROUP";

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

pub(super) struct Table {
    /// The commands that create the keys.
    data: Vec<String>,
    pub(super) cases: Vec<Case>,
}

#[derive(Clone)]
pub(super) struct Case {
    pub(super) line: String,
    pub(super) kind: String,
    pub(super) script: String,
    /// Its keys, and then its arguments.
    pub(super) values: Vec<String>,
    /// The commands that come before it.
    setup: Vec<String>,
    pub(super) refusals: Vec<Refusal>,
    /// Whether a line `anyone` says that the script serves every caller.
    pub(super) is_for_anyone: bool,
}

/// One way in which a call comes too late.
#[derive(Clone)]
pub(super) struct Refusal {
    /// The commands that come between the setup and the call.
    pub(super) takeover: Vec<String>,
    /// The first value of the reply.
    pub(super) reply: String,
}

impl Table {
    pub(super) fn read() -> Self {
        let text = fs::read_to_string(TABLE).expect("the table");
        let scripts = lua_files(Path::new(ASSEMBLED));
        let mut table = Self { data: Vec::new(), cases: Vec::new() };
        let mut names = Vec::<(String, String)>::new();
        for line in
            text.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with('#'))
        {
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
                ("late", rest) => table.last_case().refusals.extend(Refusal::parse_all(rest)),
                ("anyone", _reason) => table.last_case().is_for_anyone = true,
                (kind, rest) => {
                    let mut commands = rest.split(" after ").map(str::to_owned);
                    let mut values = words(&commands.next().expect("a call"));
                    let script = values.remove(0);
                    table.cases.push(Case {
                        line: line.to_owned(),
                        kind: kind.to_owned(),
                        script,
                        values,
                        setup: commands.collect(),
                        refusals: Vec::new(),
                        is_for_anyone: false,
                    });
                }
            }
        }
        table
    }

    fn last_case(&mut self) -> &mut Case {
        self.cases.last_mut().expect("a call before this line")
    }

    /// The first call whose line contains this text.
    pub(super) fn case(&self, text: &str) -> &Case {
        self.cases.iter().find(|case| case.line.contains(text)).expect(text)
    }

    /// Runs the setup, and creates the keys that are still missing. Redis would not begin the script without them.
    pub(super) fn prepare(&self, case: &Case, node: &mut Admin) {
        run(node, "FLUSHALL");
        for command in &case.setup {
            run(node, command);
        }
        for key in case.keys() {
            if node.command(&["EXISTS", key]).int() == 0 {
                let name = key.replace(TAG, "@");
                for command in self.data.iter().filter(|command| command.split(' ').any(|word| word == name))
                {
                    run(node, command);
                }
            }
        }
    }
}

impl Case {
    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.values.iter().take_while(|value| value.starts_with(TAG))
    }

    pub(super) fn call(&self, node: &mut Admin) -> Reply {
        let start = ["EVAL".to_owned(), self.script.clone(), self.keys().count().to_string()];
        send(node, [&start[..], &self.values].concat())
    }
}

impl Refusal {
    /// Parses what follows the word `late` in the table.
    pub(super) fn parse_all(text: &str) -> Vec<Self> {
        let (reply, takeovers) = text.split_once(" after ").expect("a reply and a command");
        let parse = |commands: &str| Self {
            takeover: commands.split(" after ").map(str::to_owned).collect(),
            reply: reply.to_owned(),
        };
        takeovers.split(" or after ").map(parse).collect()
    }
}

pub(super) fn words(command: &str) -> Vec<String> {
    let expand = |word: &str| match word {
        "''" => String::new(),
        _ if word.ends_with(".lua") => fs::read_to_string(Path::new(ASSEMBLED).join(word)).expect(word),
        _ => word.replace('@', TAG).replace('~', " ").replace("\\t", "\t").replace('|', "\n"),
    };
    command.split(' ').map(expand).collect()
}

/// A script gets the argument `pack(...)` as MessagePack, which is no text.
pub(super) fn send(node: &mut Admin, mut words: Vec<String>) -> Reply {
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

pub(super) fn run(node: &mut Admin, command: &str) {
    let reply = send(node, words(command));
    assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
}
