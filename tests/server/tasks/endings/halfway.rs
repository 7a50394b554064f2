//! A script that reads or moves tasks strands none, whichever command the server refuses, and from whichever call on.
//!
//! A proxy keeps samples of the scripts' calls during the [`tour`], each with a copy of its data. `halfway.lua` has the trials.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};

use super::refusals::{CONTENT, COPY};
use super::tour;
use crate::support::command_proxy::CommandProxy;
use crate::support::scripts::{ASSEMBLED, lua_files};
use crate::support::{Admin, BULK_CAP, CAP, Server, rounds};

const TRIALS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/tasks/endings/halfway.lua");
/// The databases before this one have the tasks and the trial in progress.
const FIRST_SAMPLE: usize = 2;

#[test]
fn no_task_is_stranded_when_a_script_fails_halfway() {
    let scripts = scripts();
    let mut tried = BTreeSet::new();
    let mut faults = BTreeSet::new();
    // A cluster has only one database, so its scripts run on a single server here.
    for scheme in ["redis", "redis-cluster"] {
        let server = Server::with(&["--databases", "1024", "--lua-time-limit", "600000"]);
        let trials = Arc::new(Mutex::new(Trials::new(&server)));
        let (shared, known) = (Arc::clone(&trials), scripts.clone());
        let proxy = CommandProxy::start(&server, move |command| {
            if let Some(name) = command.get(1).and_then(|text| known.get(text)) {
                shared.lock().expect("no panic with it").sample(name, command);
            }
        });
        tour::run(&server, &format!("{scheme}://{}", proxy.address)).expect("the tour succeeds");
        call_rare_scripts(proxy.address.port());

        let mut trials = trials.lock().expect("no panic with it");
        for sample in std::mem::take(&mut trials.samples) {
            faults.extend(
                trials.eval("try", &sample).iter().map(|fault| format!("{}: {fault}", sample.script)),
            );
            tried.insert(sample.script);
        }
    }

    // `refusals` sees to it that the scripts which end tasks are tried.
    let required = scripts.iter().filter(|(text, _)| {
        let text = String::from_utf8_lossy(text);
        ["'XADD'", "'XREADGROUP'", "'RETRYCOUNT'"].iter().any(|word| text.contains(word))
            && !text.contains("open_endings")
    });
    faults.extend(
        required.filter(|(_, name)| !tried.contains(*name)).map(|(_, name)| format!("{name} was not tried")),
    );
    assert!(faults.is_empty(), "{faults:#?}\ntried: {tried:?}");
}

/// The names of the scripts that deal with tasks, by their text.
fn scripts() -> HashMap<Vec<u8>, String> {
    let root = Path::new(ASSEMBLED).join("runner/store");
    let named = lua_files(&root).into_iter().map(|path| {
        (
            fs::read(&path).expect("a script"),
            path.strip_prefix(&root).expect("within it").display().to_string(),
        )
    });
    named
        .filter(|(_, name)| {
            !["registry/", "stats/", "schedules/declare"].iter().any(|it| name.starts_with(it))
        })
        .collect()
}

/// Calls the scripts that the tour reaches only by chance, or not at all.
fn call_rare_scripts(port: u16) {
    let mut client = Admin::tcp(port, BULK_CAP).expect("it connects");
    let lines = fs::read_to_string(TRIALS.replace(".lua", ".txt")).expect("the commands");
    for line in lines.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let words = Vec::from_iter(line.split(' ').map(|word| match word {
            "''" => String::new(),
            _ if word.ends_with(".lua") => {
                fs::read_to_string(format!("{ASSEMBLED}/runner/store/{word}")).expect("a script")
            }
            _ => word.to_owned(),
        }));
        let reply = client.command(&Vec::from_iter(words.iter().map(String::as_str)));
        assert!(!matches!(reply, crate::support::Reply::Error(_)), "{line}: {reply:?}");
    }
}

struct Trials {
    connection: redis::Connection,
    code: String,
    /// The script of each sample, with the commands that it calls.
    kinds: BTreeSet<(String, Vec<String>)>,
    samples: Vec<Sample>,
}

struct Sample {
    script: String,
    command: Vec<Vec<u8>>,
    /// It has the data that the call found.
    database: usize,
}

impl Trials {
    fn new(server: &Server) -> Self {
        let connection =
            redis::Client::open(server.url()).and_then(|client| client.get_connection_with_timeout(CAP));
        let connection = connection.expect("it connects");
        connection.set_read_timeout(Some(BULK_CAP)).expect("a valid timeout");
        let trials = fs::read_to_string(TRIALS).expect("the trials");
        let code =
            format!("local function copy(ARGV) {COPY} end\nlocal function content() {CONTENT} end\n{trials}");
        Self { connection, code, kinds: BTreeSet::new(), samples: Vec::new() }
    }

    /// Keeps this call, unless another of its script has used the same commands.
    fn sample(&mut self, script: &str, command: &[Vec<u8>]) {
        if self.samples.iter().filter(|sample| sample.script == script).count() >= rounds(12, 4) {
            return;
        }
        let database = FIRST_SAMPLE + self.samples.len();
        let sample = Sample { script: script.to_owned(), command: command.to_vec(), database };
        let commands = self.eval("sample", &sample);
        if self.kinds.insert((script.to_owned(), commands)) {
            self.samples.push(sample);
        }
    }

    fn eval(&mut self, action: &str, Sample { script, command, database }: &Sample) -> Vec<String> {
        let text = format!(
            "local function script(redis)\n{}\nend\n{}",
            String::from_utf8_lossy(&command[1]),
            self.code
        );
        let mut eval = redis::cmd("EVAL");
        eval.arg(text).arg(&command[2..]).arg(database).arg(action);
        eval.query(&mut self.connection).unwrap_or_else(|error| panic!("{script}: {error}"))
    }
}
