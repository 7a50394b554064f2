//! A command that the ACL refuses in a script that ends tasks only delays them.
//!
//! A proxy stops each such script on its way, and keeps a sample of each kind of call with a copy of its data. Afterwards
//! each sample is tried once in full, and once without each command, followed by a repeat if that failed. All must leave
//! the same data.
//!
//! The trials would hold up the tasks for too long, so they run after all tasks have ended.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::{fs, mem};

use harness::scripts::lua_files;
use harness::{CAP, Server, command_proxy, rounds, wait_until};
use taskrunner::election::RedisStore;
use taskrunner::runner::{Client, Error, Monitor, Task, TaskState};

use super::{
    ALL, BATCH, BY_NAME, COALESCING, HOUR, IDEMPOTENCY_KEY, LIMIT, RESULT, SECOND_QUEUE, UNIQUE, cases,
    run_all,
};
use crate::ASSEMBLED;
use crate::connections::logins::set_user;

const COMMANDS: &str = "del exists get hdel hget hgetall hmget hset pexpire pttl publish set time xack xadd xdel xgroup xinfo xlen \
    xpending xrange xrevrange zadd zcard zcount zrange zrem zscan zscore";

/// The databases: of the tasks, of the trial in progress, and of the first sample. Each sample has its own.
const LIVE: usize = 0;
const TRIAL: usize = 1;
const FIRST_SAMPLE: usize = 2;

/// Replaces the keys of one database by those of another that match a pattern. No copy expires during the test.
pub(super) const COPY: &str = "redis.call('SELECT', ARGV[2]) redis.call('FLUSHDB') redis.call('SELECT', ARGV[1])
    for i = 3, #ARGV do
      for _, key in ipairs(redis.call('KEYS', ARGV[i])) do redis.call('COPY', key, key, 'DB', ARGV[2]) end
    end
    redis.call('SELECT', ARGV[2])
    for _, key in ipairs(redis.call('KEYS', '*')) do
      if redis.call('PTTL', key) >= 0 then redis.call('PEXPIRE', key, math.max(redis.call('PTTL', key), 3600000)) end
    end";

/// The data without ids and times. A lock that is listed for release counts as released.
pub(super) const CONTENT: &str = r#"local lines, released = {}, {}
    for _, key in ipairs(redis.call('KEYS', '*:ended-locks:*')) do
      released[key] = true
      for _, lock in ipairs(redis.call('ZRANGE', key, 0, -1)) do
        local name, value = unpack(cjson.decode(lock))
        if redis.call('GET', 'taskrunner:unique:' .. name) == value then released['taskrunner:unique:' .. name] = true end
      end
    end
    local function add(key, text)
      text = string.gsub(string.gsub(text, '%d%d%d%d%d%d%d%d%d%d+%-?%d*', 'N'), '[^ -~]', '?')
      if not released[key] then lines[#lines + 1] = key .. ' ' .. text end
    end
    for _, key in ipairs(redis.call('KEYS', '*')) do
      local kind = redis.call('TYPE', key).ok
      if kind == 'string' then add(key, redis.call('GET', key)) end
      for _, member in ipairs(kind == 'zset' and redis.call('ZRANGE', key, 0, -1) or {}) do add(key, member) end
      for _, field in ipairs(kind == 'hash' and redis.call('HKEYS', key) or {}) do add(key, field .. ' ' .. redis.call('HGET', key, field)) end
      for _, entry in ipairs(kind == 'stream' and redis.call('XRANGE', key, '-', '+') or {}) do add(key, table.concat(entry[2], ' ')) end
      for _, group in ipairs(kind == 'stream' and redis.call('XINFO', 'GROUPS', key) or {}) do add(key, 'pending ' .. group[6]) end
    end
    table.sort(lines)
    return lines"#;

#[test]
fn no_effect_is_lost_or_repeated_when_any_command_of_an_ending_script_is_refused() {
    let server = Server::with(&["--databases", "1024"]);
    COMMANDS
        .split(' ')
        .for_each(|command| set_user(&server, command, &["+@all", "~*", "&*", &format!("-{command}")]));
    set_user(&server, "all", &["+@all", "~*", "&*"]);
    let scripts = lua_files(ASSEMBLED.as_ref())
        .into_iter()
        .map(|path| fs::read_to_string(&path).map(|text| (path, text)).expect("a script"));
    let scripts = scripts.filter(|(_, text)| ends_tasks(text.as_bytes()));
    let scripts = Vec::from_iter(
        scripts.map(|(path, text)| (path.file_stem().expect("a name").display().to_string(), text)),
    );
    let names = BTreeSet::from_iter(scripts.iter().map(|(name, _)| name.clone()));
    assert!(names.contains("end_runs"), "{names:?}");
    let connection =
        redis::Client::open(server.url()).and_then(|client| client.get_connection_with_timeout(CAP));
    let trials = Trials {
        connection: connection.expect("it connects"),
        scripts,
        kinds: BTreeSet::new(),
        samples: Vec::new(),
    };
    let trials = Arc::new(Mutex::new(trials));
    let shared = Arc::clone(&trials);
    let proxy = command_proxy::with_script_texts(&server, move |command| {
        // The commands of the election must not wait for other scripts.
        if command.get(1).is_some_and(|it| ends_tasks(it)) {
            shared.lock().expect("no panic with it").sample(command);
        }
    });
    let address = proxy.address;
    let [unique, coalescing] = [COALESCING, UNIQUE].map(|other| ALL & !(BY_NAME | IDEMPOTENCY_KEY | other));
    let with_key = coalescing & !(BATCH | LIMIT | SECOND_QUEUE) | IDEMPOTENCY_KEY;
    let mut cases = cases(&[unique, unique & !SECOND_QUEUE, RESULT | BY_NAME, coalescing, with_key]);
    // The quick run has coalescing tasks only where they are replaced.
    for case in cases.iter_mut().filter(|case| rounds(false, !case.is_replaced())) {
        case.features.retain(|features| features & COALESCING == 0);
    }
    cases.retain(|case| !case.features.is_empty());
    run_all(&server, &format!("redis://{address}"), cases);
    replace_without_workers(&format!("redis://{address}?ephemeral=true")).expect("the server answers");
    retire_after_a_death(&server, &format!("redis://{address}?ephemeral=true")).expect("the server answers");

    let (tried, faults) = {
        let trials = &mut *trials.lock().expect("no panic with it");
        let samples = mem::take(&mut trials.samples);
        let faults = Vec::from_iter(samples.iter().flat_map(|sample| trials.faults_of(sample)));
        (BTreeSet::from_iter(samples.into_iter().map(|sample| sample.script)), faults)
    };
    assert!(faults.is_empty(), "{faults:#?}");
    assert_eq!(tried, names);
}

/// Replaces a task by the shortcut for busy keys, and then by sealing a batch: in the stream, and in a line.
fn replace_without_workers(url: &str) -> Result<(), Error> {
    let task = Task::new("sync").coalesce_by(|_: &u32| "key".to_owned());
    for (group, task) in [("queued", task.clone()), ("debounced", task.debounce(HOUR, HOUR))] {
        let client = Client::builder(url, group).call_limit(CAP).connect()?;
        (1..=2).try_for_each(|version| task.dispatch(&client, &version).map(drop))?;
        let mut batch = client.batch(Task::<()>::new("last"), &())?;
        batch.add(&task, &3).and_then(|_| batch.seal())?;
    }
    Ok(())
}

/// Purges and forgets a group whose dead instance holds a unique task.
fn retire_after_a_death(server: &Server, url: &str) -> Result<(), Error> {
    let client = Client::builder(url, "retired").call_limit(CAP).connect()?;
    let id = Task::<u32>::new("export").unique(HOUR).dispatch(&client, &1)?;
    let (stream, dead) = ("retired:queue", "retired_dead_1");
    server.command(&["XGROUP", "CREATE", stream, "retired", "0"]);
    server.command(&["XREADGROUP", "GROUP", "retired", dead, "STREAMS", stream, ">"]);
    server.command(&["XCLAIM", stream, "retired", dead, "0", &id, "IDLE", "60000", "JUSTID"]);

    client.inspector().purge("queue", TaskState::QUEUED, drop)?;
    let monitor = Monitor::new(RedisStore::open(url).expect("a good URL"));
    // On a busy machine the proxy can outlast the monitor's call limit, so its result says nothing.
    wait_until(|| {
        monitor.forget("retired").ok();
        server.command(&["XLEN", stream]).int() == 0
    });
    Ok(())
}

fn ends_tasks(script: &[u8]) -> bool {
    String::from_utf8_lossy(script).contains("function open_endings")
}

struct Trials {
    connection: redis::Connection,
    /// The name and the text of each script that can end tasks.
    scripts: Vec<(String, String)>,
    /// The script of each sample, with the kinds of keys that it changes.
    kinds: BTreeSet<(String, BTreeSet<String>)>,
    samples: Vec<Sample>,
}

/// A call of a script that ends tasks.
struct Sample {
    script: String,
    command: Vec<Vec<u8>>,
    group: String,
    /// It has the data that the call found.
    database: usize,
}

impl Trials {
    /// Keeps this call, unless another of its script has changed the same kinds of keys.
    fn sample(&mut self, command: &[Vec<u8>]) {
        let is_it =
            |(_, text): &&(String, String)| command.get(1).is_some_and(|sent| sent == text.as_bytes());
        let Some((script, _)) = self.scripts.iter().find(is_it).cloned() else { return };
        let keys = Vec::from_iter(command[3..].iter().map(|key| String::from_utf8_lossy(key)));
        let group = keys.iter().find_map(|key| Some(key.split_once(":records:")?.1)).expect("a queue's key");
        let database = FIRST_SAMPLE + self.samples.len();
        self.copy(LIVE, database, &[&format!("*{group}*"), "*taskrunner:leader:*"]);

        let sample = Sample { script, command: command.to_vec(), group: group.to_owned(), database };
        let changed = self.changed_kinds(&sample);
        if !changed.is_empty() && self.kinds.insert((sample.script.clone(), changed)) {
            self.samples.push(sample);
        }
    }

    /// The kinds of keys that a sample changes.
    fn changed_kinds(&mut self, sample: &Sample) -> BTreeSet<String> {
        let (before, after) = (self.content_after(&[], sample), self.content_after(&["all"], sample));
        let kind = |line: &String| match line.split([' ', '-']).next().unwrap_or_default() {
            key if key.contains(":sent:") => "sent".to_owned(),
            key => key.replace(&sample.group, ""),
        };
        let is_changed = |line: &&String| !before.contains(line) || !after.contains(line);
        before.iter().chain(&after).filter(is_changed).map(kind).collect()
    }

    /// Tries a sample without each of its commands, and describes each result that is wrong.
    fn faults_of(&mut self, sample: &Sample) -> Vec<String> {
        let Sample { script, command, .. } = sample;
        let text = String::from_utf8_lossy(&command[1]);
        let is_used = |command: &&str| text.contains(&format!("'{}'", command.to_uppercase()));
        let expected = self.content_after(&["all"], sample);
        assert_ne!(expected, self.content_after(&[], sample), "{script} no longer changes anything");

        let mut faults = Vec::new();
        for refused in COMMANDS.split(' ').filter(is_used) {
            let found = self.content_after(&[refused, "all"], sample);
            // A task can become due during the trials, and that changes the right result.
            if found != expected && found != self.content_after(&["all"], sample) {
                faults.push(format!("{script} without {refused} leaves {found:#?} instead of {expected:#?}"));
            }
        }
        faults
    }

    /// Runs a sample on a fresh copy of its data, as each of these users in turn until it succeeds.
    fn content_after(&mut self, users: &[&str], Sample { command, database, .. }: &Sample) -> Vec<String> {
        self.copy(*database, TRIAL, &["*"]);
        let mut send = |command: &mut redis::Cmd| command.query::<redis::Value>(&mut self.connection).is_ok();
        assert!(send(redis::cmd("SELECT").arg(TRIAL)));
        users.iter().any(|user| {
            send(redis::cmd("AUTH").arg(user).arg(user)) && send(redis::cmd("EVAL").arg(&command[1..]))
        });
        assert!(send(redis::cmd("AUTH").arg("all").arg("all")));
        self.eval(CONTENT, &[])
    }

    fn copy(&mut self, from: usize, to: usize, patterns: &[&str]) {
        self.eval(COPY, &[&[&*from.to_string(), &to.to_string()], patterns].concat());
    }

    fn eval(&mut self, script: &str, arguments: &[&str]) -> Vec<String> {
        redis::cmd("EVAL")
            .arg(script)
            .arg(0)
            .arg(arguments)
            .query(&mut self.connection)
            .expect("the test's own script")
    }
}
