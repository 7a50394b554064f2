//! A program that filters its log by the library's two public modules.

use std::collections::BTreeSet;
use std::sync::Mutex;

use log::{LevelFilter, Log, Metadata, Record};
use taskrunner::runner::{Context, Task, TaskResult, TaskRunner};

use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, Redis, in_own_process, wait_until};

/// The modules of the library that have logged.
struct Modules(Mutex<BTreeSet<String>>);

impl Log for Modules {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        if let Some(path) = record.target().strip_prefix("taskrunner::") {
            self.0.lock().unwrap().extend(path.split("::").next().map(str::to_owned));
        }
    }

    fn flush(&self) {}
}

static MODULES: Modules = Modules(Mutex::new(BTreeSet::new()));

#[test]
fn each_target_begins_with_the_election_or_the_runner() {
    in_own_process(|| {
        log::set_logger(&MODULES).unwrap();
        log::set_max_level(LevelFilter::Trace);
        let redis = Redis::start();
        let runner = TaskRunner::builder(redis.url(), "example")
            .call_limit(LIMIT)
            .election(|it| it.ttl(HOUR).wait(MOMENT))
            .task(Task::new("mail"), |_: &Context, (): ()| -> TaskResult { Err("disk full".into()) })
            .start()
            .unwrap();
        runner.dispatch("mail", &()).unwrap();

        wait_until(|| runner.is_leader() && MODULES.0.lock().unwrap().len() >= 2);
        drop(runner);
        let modules = MODULES.0.lock().unwrap().clone();
        assert_eq!(Vec::from_iter(modules), ["election", "runner"]);
    });
}
