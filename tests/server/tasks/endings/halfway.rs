//! A script that reads or moves tasks strands none, whichever command the server refuses, and from whichever call on.
//!
//! A proxy keeps samples of the scripts' calls during the [`tour`] and the [`limited_batches`], each with a copy of its data.
//! `halfway.lua` has the trials, and `drain.lua` works off what they leave.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use harness::scripts::lua_files;
use harness::{Admin, BULK_CAP, CAP, Server, command_proxy, rounds};
use taskrunner::runner::{Client, Task};

use super::refusals::{CONTENT, COPY};
use super::{limited_batches, tour};
use crate::ASSEMBLED;

const TRIALS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/server/tasks/endings/halfway.lua");
/// The databases before this one have the tasks, the trial in progress, and its copy for `drain.lua`.
const FIRST_SAMPLE: usize = 3;

#[test]
fn no_task_is_stranded_when_a_script_fails_halfway() {
    let scripts = scripts();
    let Outcome { mut tried, mut faults } = try_calls(1, |server, address| {
        call_rare_scripts(address.port());
        hold_back_fetched_tasks(server, address);
    });
    // A cluster has only one database, so its scripts run on a single server here.
    for scheme in ["redis", "redis-cluster"] {
        let outcome = try_calls(rounds(12, 4), |server, address| {
            tour::run(server, &format!("{scheme}://{address}")).expect("the tour succeeds");
        });
        tried.extend(outcome.tried);
        faults.extend(outcome.faults);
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

#[test]
fn a_batch_with_limits_finishes_when_a_script_fails_halfway() {
    let Outcome { tried, faults } = try_calls(30, |_, address| {
        limited_batches::run(&format!("redis://{address}?ephemeral=true")).expect("the batches finish");
    });
    assert!(faults.is_empty(), "{faults:#?}");
    assert!(tried.contains("settle/end_runs.lua"), "{tried:?}");
}

#[derive(Default)]
struct Outcome {
    /// The names of the scripts.
    tried: BTreeSet<String>,
    faults: BTreeSet<String>,
}

/// Samples the calls that `work` sends to the address, and then tries each sample.
fn try_calls(samples_per_script: usize, work: impl FnOnce(&Server, SocketAddr)) -> Outcome {
    let server = Server::with(&["--databases", "1024", "--lua-time-limit", "600000"]);
    let trials = Arc::new(Mutex::new(Trials::new(&server, samples_per_script)));
    let (shared, known) = (Arc::clone(&trials), scripts());
    let proxy = command_proxy::with_script_texts(&server, move |command| {
        if let Some(name) = command.get(1).and_then(|text| known.get(text)) {
            shared.lock().expect("no panic with it").sample(name, command);
        }
    });
    work(&server, proxy.address);

    let mut trials = trials.lock().expect("no panic with it");
    let mut outcome = Outcome::default();
    for sample in std::mem::take(&mut trials.samples) {
        let faults = trials.eval("try", &sample);
        outcome.faults.extend(faults.iter().map(|fault| format!("{}: {fault}", sample.script)));
        outcome.tried.insert(sample.script);
    }
    outcome
}

/// The code of `drain.lua`, after the scripts that it calls.
fn drain_code() -> String {
    let drain = fs::read_to_string(TRIALS.replace("halfway.lua", "drain.lua")).expect("the code");
    let mut code = "local scripts = {}\n".to_owned();
    for (text, name) in scripts().iter().filter(|(_, name)| drain.contains(&format!("'{name}'"))) {
        let text = String::from_utf8_lossy(text);
        code.extend(["scripts['", name, "'] = function(redis, KEYS, ARGV)\n", &text, "end\n"]);
    }
    code + &drain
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
        assert!(!matches!(reply, harness::Reply::Error(_)), "{line}: {reply:?}");
    }
}

/// Calls `limits/hold_back.lua` through the proxy. Its argument is binary, so `halfway.txt` cannot have it.
fn hold_back_fetched_tasks(server: &Server, proxy: SocketAddr) {
    const KINDS: &str = "limits limit-lanes limit-tasks limit-held limit-timers limit-checks index cancelled records \
        expiries outbox ended-locks workflow-delayed retries retries-index history finished finished-expiries";
    const FETCH: &str = r#"redis.pcall('XGROUP', 'CREATE', KEYS[1], 'shop', '0')
        redis.call('XREADGROUP', 'GROUP', 'shop', 'worker', 'STREAMS', KEYS[1], '>')
        local requests = {}
        for i, id in ipairs(ARGV) do requests[i] = {id, 'worker', id, '', '1 0 1 job\t3""\n', 2, {'retry', id .. ' 0 shop'}} end
        return cmsgpack.pack(requests)"#;

    // The first task fills the limit. The others come from a producer that does not know it.
    let client = Client::builder(server.url(), "shop").connect().expect("valid options");
    let job = || Task::<String>::new("job");
    job().concurrency(1).dispatch(&client, "task-held-0").expect("it is dispatched");
    let ids = ["task-held-1", "task-held-2"]
        .map(|payload| job().dispatch(&client, payload).expect("it is dispatched"));

    let connection = redis::Client::open(format!("redis://{proxy}?ephemeral=true"))
        .and_then(|it| it.get_connection_with_timeout(CAP));
    let mut connection = connection.expect("it connects");
    connection.set_read_timeout(Some(BULK_CAP)).expect("a valid timeout");
    let mut fetch = redis::cmd("EVAL");
    fetch.arg(FETCH).arg(1).arg("shop:queue").arg(&ids[..]);
    let requests: Vec<u8> = fetch.query(&mut connection).expect("they are fetched");

    let script = fs::read(format!("{ASSEMBLED}/runner/store/limits/hold_back.lua")).expect("a script");
    let keys = Vec::from_iter(KINDS.split(' ').map(|kind| format!("shop:queue:{kind}:shop")));
    let mut hold_back = redis::cmd("EVAL");
    hold_back.arg(script).arg(1 + keys.len()).arg("shop:queue").arg(keys);
    hold_back.arg(&["1", "shop", "1", "", ""]).arg(requests);
    let (held, ..): (Vec<u32>, redis::Value, redis::Value) =
        hold_back.query(&mut connection).expect("it succeeds");
    assert_eq!(held, [0, 1]);
}

struct Trials {
    connection: redis::Connection,
    code: String,
    drain_code: String,
    samples_per_script: usize,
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
    fn new(server: &Server, samples_per_script: usize) -> Self {
        let connection =
            redis::Client::open(server.url()).and_then(|client| client.get_connection_with_timeout(CAP));
        let connection = connection.expect("it connects");
        connection.set_read_timeout(Some(BULK_CAP)).expect("a valid timeout");
        let trials = fs::read_to_string(TRIALS).expect("the trials");
        let code =
            format!("local function copy(ARGV) {COPY} end\nlocal function content() {CONTENT} end\n{trials}");
        Self {
            connection,
            code,
            drain_code: drain_code(),
            samples_per_script,
            kinds: BTreeSet::new(),
            samples: Vec::new(),
        }
    }

    /// Keeps this call, unless another of its script has used the same commands.
    fn sample(&mut self, script: &str, command: &[Vec<u8>]) {
        if self.samples.iter().filter(|sample| sample.script == script).count() >= self.samples_per_script {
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
        // Sampling holds up the group, so it does without this long text.
        let drain = if action == "try" { &self.drain_code } else { "" };
        let text = format!(
            "local function script(redis)\n{}\nend\nlocal function drain(...)\n{drain}\nend\n{}",
            String::from_utf8_lossy(&command[1]),
            self.code
        );
        let mut eval = redis::cmd("EVAL");
        eval.arg(text).arg(&command[2..]).arg(database).arg(action);
        eval.query(&mut self.connection).unwrap_or_else(|error| panic!("{script}: {error}"))
    }
}
