//! The log targets that users can filter by.

use std::collections::BTreeSet;
use std::sync::Mutex;

use log::{LevelFilter, Log, Metadata, Record};

use super::setup::{fail, instance};
use crate::harness::{Redis, in_own_process, wait_until};

/// The modules of the library that have logged.
struct Modules(Mutex<BTreeSet<String>>);

impl Log for Modules {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        if let Some(path) = record.target().strip_prefix("taskrunner::") {
            self.0.lock().expect("an unpoisoned lock").extend(path.split("::").next().map(str::to_owned));
        }
    }

    fn flush(&self) {}
}

static MODULES: Modules = Modules(Mutex::new(BTreeSet::new()));

#[test]
fn each_target_begins_with_the_election_or_the_runner() {
    in_own_process(|| {
        log::set_logger(&MODULES).expect("no other logger");
        log::set_max_level(LevelFilter::Trace);
        let redis = Redis::start();
        let runner = instance(&redis).task("mail", fail).start().expect("valid options");
        runner.dispatch("mail", &1).expect("a dispatch");

        wait_until(|| runner.is_leader() && MODULES.0.lock().expect("an unpoisoned lock").len() >= 2);
        drop(runner);
        let modules = MODULES.0.lock().expect("an unpoisoned lock").clone();
        assert_eq!(Vec::from_iter(modules), ["election", "runner"]);
    });
}

#[test]
fn runs_have_a_log_target() {
    let redis = Redis::start();
    let run = redis.cli("run --group example --every 1s").env("RUST_LOG", "taskrunner::runs=info");
    let run = run.script("true").spawn();
    wait_until(|| run.stderr().contains("Z info "));
}
