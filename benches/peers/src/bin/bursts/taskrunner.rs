//! taskrunner, with its defaults.

use std::sync::Arc;

use anyhow::Result;
use harness::Admin;
use taskrunner::runner::{Builder, Client, Context, Retry, Schedule, TaskRunner};

use crate::{Engine, StopWorkers, TIMEOUT, Trial, WORKERS};

const GROUP: &str = "bursts";
const TASK: &str = "record";

pub struct Taskrunner;

impl Engine for Taskrunner {
    fn start_failing(&self, trial: &Trial) -> Result<StopWorkers> {
        let client = Client::builder(trial.server.url(), GROUP).task(TASK).connect()?;
        for result in client.dispatch_many(TASK, 0..trial.tasks) {
            result?;
        }
        start(builder(trial, || Err(Retry::never("down"))))
    }

    fn failed(&self, admin: &mut Admin) -> i64 {
        admin.command(&["XLEN", &format!("{GROUP}:queue:dead")]).int()
    }

    fn start_scheduled(&self, trial: &Trial, cron: &str) -> Result<StopWorkers> {
        let mut builder = builder(trial, || Ok(()));
        for id in 0..trial.tasks {
            builder = builder.periodic(TASK, &id, Schedule::cron(cron, "UTC").name(id.to_string()));
        }
        start(builder)
    }
}

fn builder(trial: &Trial, outcome: fn() -> Result<(), Retry>) -> Builder {
    let ledger = Arc::clone(&trial.ledger);
    TaskRunner::builder(&trial.url, GROUP).task(TASK, move |_: &Context, id: usize| {
        ledger.record(id, "");
        outcome()
    })
}

fn start(builder: Builder) -> Result<StopWorkers> {
    let runner = builder.workers(WORKERS.try_into()?).start()?;
    Ok(Box::new(move || Ok(runner.stop(TIMEOUT)?)))
}
