//! Rolls a group from a real lock library to taskrunner, back, and forward again.
//!
//! Each instance writes `ready PID` when it has started. While it leads, it writes `PID TERM` every 10 ms. So if two work
//! at once, the lines of their terms alternate.

use std::collections::HashSet;
use std::env;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{self, Command, Stdio};
use std::time::Duration;

use harness::electors::MS;
use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::{CAP, Fleet, Journal, Process, Server, eventually, rounds, tools};
use taskrunner::election::{Elector, RedisStore};

const INSTANCES: usize = 3;
/// The old programs have no deadline, so this must outlast any stall of the machine.
const TTL: Duration = Duration::from_secs(2);
/// A leader works this many steps beside each new instance, which meanwhile tries the lock several times.
const STEPS: usize = 20;

#[derive(Clone, Copy, PartialEq)]
enum Version {
    Old,
    New,
}

struct Deployment {
    fleet: Fleet<Version>,
    journal: Journal<String>,
    old: Command,
    new: Command,
    changes: usize,
}

#[test]
fn redis_py_is_replaced_and_restored_without_two_leaders() {
    let Some(python) = tools::python() else { return };
    let mut old = Command::new(python);
    old.args(["-c", include_str!("redis_py.py")]);
    roll_back_and_forth(old);
}

#[test]
#[ignore = "`tests/soak.sh old-locks` builds its program"]
fn rslock_is_replaced_and_restored_without_two_leaders() {
    roll_back_and_forth(Command::new(env::var("RSLOCK_INSTANCE").expect("the path of the program")));
}

#[test]
#[ignore = "the entry point of a child process"]
fn new_instance() {
    let Some((url, path)) = child_arguments::<(String, PathBuf)>() else { return };
    let write = move |line: String| File::options().append(true).open(&path)?.write_all(line.as_bytes());
    write(format!("\rready {}\n", process::id())).expect("the journal is writable");

    let store = RedisStore::open(&url).expect("a good URL").with_lease_prefix("app:");
    let builder = Elector::builder(store, "leader").ttl(TTL).wait(50 * MS).lead(move |leadership| {
        loop {
            write(format!("\r{} {}\n", process::id(), leadership.token()))?;
            leadership.sleep(10 * MS)?;
        }
    });
    let elector = builder.start().expect("good options");
    wait_for_stop();
    elector.stop().expect("it stops");
}

#[allow(clippy::print_stdout, reason = "it reports how much it has tried")]
fn roll_back_and_forth(mut old: Command) {
    let server = Server::start();
    let journal = Journal::of_text();
    old.args([&server.plain_url(), "app:leader", &TTL.as_millis().to_string()]);
    old.stdin(Stdio::piped()).stdout(journal.file());
    let new = child_command("old_locks::new_instance", (server.url(), journal.path()));
    let mut deployment = Deployment { fleet: Fleet::new(), journal, old, new, changes: 0 };
    for _ in 0..INSTANCES {
        deployment.start(Version::Old);
    }

    // Each deploy changes the leader once for each instance, so 35 of them make over 100 changes.
    for version in [Version::New, Version::Old].into_iter().cycle().take(rounds(35, 3)) {
        for _ in 0..INSTANCES {
            deployment.replace_one(version);
        }
    }
    deployment.watch_leader();
    println!("{} changes of leader, and no overlap", deployment.changes);
}

impl Deployment {
    fn start(&mut self, version: Version) {
        let command = if version == Version::Old { &mut self.old } else { &mut self.new };
        let pid = self.fleet.add_with(Process::spawn(command), version);
        self.journal.wait_for(|line| *line == format!("ready {pid}"));
    }

    /// Replaces one instance of the other version, and changes the leader: by a stop and by a kill, in turn.
    fn replace_one(&mut self, version: Version) {
        self.start(version);
        let leader = self.watch_leader();
        if *self.fleet.attachment(leader) == version {
            // The oldest instance has the other version until the deploy is complete.
            self.fleet.stop(self.fleet.oldest());
            self.start(version);
        }
        if self.changes.is_multiple_of(2) {
            self.fleet.stop(leader);
        } else {
            self.fleet.kill(leader);
        }
        self.changes += 1;
    }

    /// Lets the leader work for a while, checks that no terms have overlapped, and returns its pid.
    fn watch_leader(&mut self) -> u32 {
        let from = self.journal.entries().len();
        let lines = eventually(CAP, || {
            let lines = self.journal.entries();
            if lines.len() >= from + STEPS { Ok(lines.to_vec()) } else { Err("nobody works") }
        });
        let mut terms = Vec::from_iter(lines.iter().filter(|line| !line.starts_with("ready")));
        terms.dedup();

        let mut seen = HashSet::new();
        for term in &terms {
            assert!(seen.insert(term), "the term {term} has worked after another had begun: {terms:?}");
        }
        assert!(terms.len() > self.changes, "each change begins a term: {terms:?}");
        let (pid, _) = terms[terms.len() - 1].split_once(' ').expect("a pid and a term");
        pid.parse().expect("a pid")
    }
}
