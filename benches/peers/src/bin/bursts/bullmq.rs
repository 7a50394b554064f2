//! BullMQ for Rust, with its defaults, except that it deletes completed jobs. It keeps failed ones, as taskrunner does.

use std::future;
use std::sync::Arc;

use anyhow::Result;
use bullmq::job_scheduler::RepeatOptions;
use bullmq::options::RedisConnectionOptions;
use bullmq::types::RemoveOnFinish;
use bullmq::worker::CancellationToken;
use bullmq::{BulkJob, Error, Job, Queue, QueueOptions, Worker, WorkerOptions};
use harness::Admin;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::{Engine, StopWorkers, Trial, WORKERS};

const QUEUE: &str = "bursts";
const JOB: &str = "record";
/// Jobs per bulk call.
const BULK: usize = 500;

pub struct BullMq;

impl Engine for BullMq {
    fn start_failing(&self, trial: &Trial) -> Result<StopWorkers> {
        let runtime = Runtime::new()?;
        let queue = open_queue(&runtime, trial)?;
        for ids in Vec::from_iter(0..trial.tasks).chunks(BULK) {
            let jobs = ids.iter().map(|id| BulkJob::new(JOB, json!({"id": id}))).collect();
            runtime.block_on(queue.add_bulk(jobs))?;
        }
        start(runtime, trial, || Err(Error::Unrecoverable("down".to_owned())))
    }

    fn failed(&self, admin: &mut Admin) -> i64 {
        admin.command(&["ZCARD", &format!("bull:{QUEUE}:failed")]).int()
    }

    fn start_scheduled(&self, trial: &Trial, cron: &str) -> Result<StopWorkers> {
        let runtime = Runtime::new()?;
        let queue = open_queue(&runtime, trial)?;
        for id in 0..trial.tasks {
            let name = format!("report-{id}");
            let repeat =
                RepeatOptions { pattern: Some(cron.into()), tz: Some("UTC".into()), ..Default::default() };
            runtime.block_on(queue.upsert_job_scheduler(
                &name,
                repeat,
                Some(JOB),
                Some(json!({"id": id})),
                None,
            ))?;
        }
        start(runtime, trial, || Ok(Value::Null))
    }
}

fn open_queue(runtime: &Runtime, trial: &Trial) -> Result<Queue> {
    let options = QueueOptions { connection: connection(&trial.server.url()), ..Default::default() };
    Ok(runtime.block_on(Queue::with_options(QUEUE, options))?)
}

fn start(runtime: Runtime, trial: &Trial, outcome: fn() -> Result<Value, Error>) -> Result<StopWorkers> {
    let options = WorkerOptions {
        connection: connection(&trial.url),
        concurrency: WORKERS,
        remove_on_complete: Some(RemoveOnFinish::Bool(true)),
        ..Default::default()
    };
    let ledger = Arc::clone(&trial.ledger);
    let processor = move |job: Job, _: CancellationToken| {
        ledger.record(job.data()["id"].as_u64().expect("a number") as usize, "");
        future::ready(outcome())
    };
    let worker = runtime.block_on(Worker::with_options(QUEUE, processor, options))?;
    Ok(Box::new(move || Ok(runtime.block_on(async move { worker.close(0).await })?)))
}

fn connection(url: &str) -> RedisConnectionOptions {
    RedisConnectionOptions { url: url.into(), ..Default::default() }
}
