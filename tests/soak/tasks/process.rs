//! A process that works: this test binary again, with one test that is none but there.

use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, process, thread};

use harness::candidates::now_us;
use harness::fleet::{child_arguments, child_command, wait_for_stop};
use harness::{Admin, CAP, Process, Reply, Server};
use serde::{Deserialize, Serialize};
use taskrunner::election::{RedisStore, inspect};
use taskrunner::runner::{Builder, Context, ErrorKind, Missed, Queue, Schedule, Task, TaskRunner};

use super::{LONG_TTL, TTL, queue};

const NAME: &str = "tasks::process::works_until_its_input_ends";

/// Where the processes note that a run of a task has begun: `<task> <pid> <attempt>`.
pub(super) const BEGUN: &str = "begun";
/// Where they note that it has done what it was to do. What a kill comes before was not done.
pub(super) const DONE: &str = "done";
/// Where they ask how many workers there are to be: a number, or [`ASK`].
pub(super) const WANTED: &str = "wanted";
/// The leader says in [`ASKED`] that it decides now, and waits for its decision in [`ANSWER`].
pub(super) const ASK: &str = "ask";
pub(super) const ASKED: &str = "asked";
pub(super) const ANSWER: &str = "answer";

/// How many schedules there are for [`Work::Repeat`], and how often each is due.
pub(super) const SCHEDULES: u64 = 10;
pub(super) const PERIOD: Duration = Duration::from_millis(50);

/// What the process does.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(super) enum Work {
    /// Tasks that note each run of them.
    Note,
    /// Tasks that note each run of them, and fail at their first two attempts.
    Fail,
    /// Tasks that wait until they should end, and note when they have learned of it, in Unix microseconds.
    Wait,
    /// Tasks that do nothing, of a queue that keeps what is done.
    Keep,
    /// As [`Keep`](Self::Keep), and the leader keeps its lease while the machine stands still.
    KeepLeader,
    /// As [`Keep`](Self::Keep), and the tasks are periodic.
    Repeat,
    /// As [`Note`](Self::Note), and the leader decides the capacity as it is asked to.
    Decide,
    /// Nothing, with the defaults of everything.
    Idle,
}

/// Connections to the server for what the tests note.
struct Notes {
    port: u16,
    kept: Mutex<Vec<Admin>>,
}

impl Notes {
    fn command(&self, args: &[&str]) -> Reply {
        let kept = self.kept.lock().expect("no panic with it").pop();
        let mut admin = kept.unwrap_or_else(|| Admin::tcp(self.port, CAP).expect("the server listens"));
        let reply = admin.command(args);
        self.kept.lock().expect("no panic with it").push(admin);
        reply
    }
}

/// No test, but in a process that was started to work.
#[test]
#[ignore = "the entry point of a child process"]
fn works_until_its_input_ends() {
    let Some((work, url, port, group)) = child_arguments::<(Work, String, u16, String)>() else { return };
    let notes = Arc::new(Notes { port, kept: Mutex::default() });
    let runner = builder(work, &url, &notes, &group).start().expect("it starts");
    wait_for_stop();
    runner.stop(CAP).expect("it stops");
}

fn builder(work: Work, url: &str, notes: &Arc<Notes>, group: &str) -> Builder {
    let pid = process::id();
    let builder = TaskRunner::builder(url, group).interrupt_after(Duration::ZERO);
    if work == Work::Idle {
        let builder = builder.election(move |elector| elector.name(format!("w{pid}")));
        return builder.task("note", |_: &Context, _: u64| Ok::<(), io::Error>(()));
    }
    let queue = match work {
        Work::Keep | Work::KeepLeader | Work::Repeat => Queue::new("tests", "queue").delete_on_ack(false),
        // With the heartbeats that tasks have by default.
        Work::Wait => Queue::new("tests", "queue"),
        _ => queue(),
    };
    // A process that is killed costs a delivery of all it had, and even so no task is to be given up for that.
    let task = match work {
        Work::Fail => Task::new("note").backoff(|_| Duration::from_millis(500)),
        _ => Task::new("note").retries(0),
    };
    let builder = match work {
        Work::Keep | Work::KeepLeader | Work::Repeat => {
            builder.task(task, |_: &Context, _: u64| Ok::<(), io::Error>(()))
        }
        _ => {
            let notes = Arc::clone(notes);
            builder.task(task, move |context: &Context, task: u64| {
                let run = format!("{task} {pid} {}", context.attempt());
                notes.command(&["RPUSH", BEGUN, &run]);
                if work == Work::Wait {
                    context.cancelled().recv().ok();
                    notes.command(&["RPUSH", DONE, &now_us().to_string()]);
                    return Ok(());
                }
                if work == Work::Fail && context.attempt() <= 2 {
                    return Err(io::Error::other("no luck"));
                }
                // Long enough for most workers to be at something when a kill comes.
                thread::sleep(Duration::from_millis(10));
                notes.command(&["RPUSH", DONE, &run]);
                Ok::<(), io::Error>(())
            })
        }
    };
    let builder = builder.queue(queue).workers(10).max_workers(50).decide_every(Duration::from_millis(50));
    let builder = builder.on_error(move |error| {
        if work != Work::Fail || error.kind() != ErrorKind::Failed {
            eprintln!("process {pid}: {error}");
        }
    });
    let ttl = if matches!(work, Work::Decide | Work::KeepLeader) { LONG_TTL } else { TTL };
    let builder = builder.election(election(&pid.to_string(), ttl));
    match work {
        Work::Repeat => (0..SCHEDULES).fold(builder, |builder, number| {
            let schedule = Schedule::every(PERIOD).name(number.to_string()).missed(Missed::All);
            builder.periodic("note", &number, schedule)
        }),
        Work::Decide => {
            let notes = Arc::clone(notes);
            builder.capacity(move |load| wanted(&notes).unwrap_or(load.configured))
        }
        _ => builder,
    }
}

pub(super) fn election(
    number: &str,
    ttl: Duration,
) -> impl FnOnce(taskrunner::election::Builder) -> taskrunner::election::Builder + use<> {
    let name = format!("w{number}");
    move |elector| elector.name(name).ttl(ttl).wait(TTL)
}

fn wanted(notes: &Notes) -> Option<u32> {
    match notes.command(&["GET", WANTED]) {
        Reply::Text(text) if text == ASK => {
            notes.command(&["RPUSH", ASKED, "now"]);
            let answer = notes.command(&["BLPOP", ANSWER, "60"]);
            answer.list()[1].text().parse().ok()
        }
        Reply::Text(text) => text.parse().ok(),
        _ => None,
    }
}

/// The pid of the process that leads, as Redis says.
pub(super) fn leader(server: &Server, group: &str) -> Option<u32> {
    let store = RedisStore::open(&server.url()).expect("a URL");
    let leader = inspect(&store, group).expect("it is answered").leader?;
    leader.id.strip_prefix('w')?.split_once('/')?.0.parse().ok()
}

pub(super) fn start(server: &Server, group: &str, work: Work) -> Process {
    start_through(&server.url(), server, group, work)
}

/// Starts a process that gets its tasks through `url`. Its notes go straight to the server.
pub(super) fn start_through(url: &str, server: &Server, group: &str, work: Work) -> Process {
    Process::spawn(&mut child_command(NAME, (work, url, server.port(), group)))
}
