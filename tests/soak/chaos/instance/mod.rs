//! The program of an instance. It contends for all jobs, dispatches and runs tasks, and records what it sees.
//!
//! It takes orders from its standard input, and stops gracefully when that ends.

mod jobs;
mod periodic;
mod steady;
mod tasks;
mod work;

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use harness::fleet::child_arguments;
use harness::stalls::now_us;
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use taskrunner::election::RedisStore;

pub(super) use self::jobs::{HEARTBEAT, JOBS, Job};
pub(super) use self::periodic::{PERIOD, RUN};
pub(super) use self::steady::{BRIEF_DELAY, INTERVAL, SCHEDULES};
pub(super) use self::tasks::{GROUP, MEMBERS, PRODUCERS, QUEUES, RECLAIM_DELAY};
pub(super) use self::work::SLOWEST_START;
use super::SECOND;
use super::record::{Event, Recorder};
use super::resource::ResourceUrls;

#[derive(Deserialize, Serialize)]
pub(super) struct Settings {
    pub(super) name: String,
    pub(super) machine: usize,
    pub(super) version: u32,
    pub(super) url: String,
    /// For each port that a server announces, the one to connect to.
    pub(super) routes: BTreeMap<u16, u16>,
    pub(super) replicas: u32,
    pub(super) workload: Workload,
    pub(super) resource: ResourceUrls,
    pub(super) history: PathBuf,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Serialize)]
pub(super) enum Workload {
    /// Some jobs fail to start.
    Faulty,
    /// All jobs start, and the queue also gets the work of [`steady`].
    Steady,
}

#[derive(Clone, Copy, Deserialize, Serialize)]
pub(super) enum Order {
    Dispatch(bool),
    Be(Health),
    NameLeaders,
}

/// What the instance's jobs and tasks do.
#[derive(Clone, Copy, Deserialize, PartialEq, Serialize)]
pub(super) enum Health {
    Working,
    Failing,
    Hanging,
}

struct Instance {
    settings: Settings,
    store: RedisStore,
    recorder: Recorder,
    health: Mutex<Health>,
    dispatches: AtomicBool,
}

impl Instance {
    fn health(&self) -> Health {
        *self.health.lock().expect("nothing panics under this lock")
    }

    /// Whether the round's faults are still going on. Instances dispatch tasks for just as long.
    fn has_faults(&self) -> bool {
        self.dispatches.load(Ordering::Relaxed)
    }

    fn record_error(&self, kind: impl Debug, error: impl Display) {
        self.recorder.add(Event::Error { kind: format!("{kind:?}"), message: error.to_string() });
    }
}

fn digest(name: &str) -> String {
    base32::encode(base32::Alphabet::Rfc4648 { padding: true }, &Sha1::digest(name))
}

fn lease_key(group: &str) -> String {
    format!("taskrunner:leader:{}", digest(group))
}

/// The name of each group and queue, with a key in its cluster slot.
pub(super) fn keys() -> impl Iterator<Item = (String, String)> {
    let groups = JOBS.iter().map(|job| job.group).chain([GROUP]).map(|it| (it.to_owned(), lease_key(it)));
    groups.chain(QUEUES.map(|queue| (queue.to_owned(), format!("{GROUP}:{queue}"))))
}

#[test]
#[ignore = "the chaos run starts it"]
fn main() {
    let Some(settings) = child_arguments::<Settings>() else { return };
    env_logger::Builder::from_env(env_logger::Env::default().default_filter_or("warn"))
        .format(|out, record| writeln!(out, "{} {}", now_us(), record.args()))
        .init();
    let routes = settings.routes.clone();
    let store = RedisStore::open(&settings.url).expect("a valid URL");
    let instance: &Instance = Box::leak(Box::new(Instance {
        store: store.with_resolver(move |_, port| Ok(vec![([127, 0, 0, 1], routes[&port]).into()])),
        recorder: Recorder::new(&settings.history, &settings.name),
        health: Mutex::new(Health::Working),
        dispatches: AtomicBool::new(true),
        settings,
    }));
    let (jobs, runner) = (JOBS.each_ref().map(|job| job.start(instance)), tasks::start(instance));

    for line in io::stdin().lines().map_while(Result::ok) {
        match serde_json::from_str(&line).expect("an order") {
            Order::Dispatch(is_on) => instance.dispatches.store(is_on, Ordering::Relaxed),
            Order::NameLeaders => {
                let electors = jobs.iter().filter_map(jobs::Candidate::elector);
                instance.recorder.add(Event::Knows(electors.map(|it| it.status().leader?.token).collect()));
            }
            Order::Be(health) => *instance.health.lock().expect("nothing panics under this lock") = health,
        }
    }
    thread::scope(|scope| {
        jobs.into_iter().for_each(|job| _ = scope.spawn(|| job.stop(instance)));
        if let Err(error) = runner.stop(SECOND) {
            instance.record_error(error.kind(), error);
        }
    });
}
