//! BullMQ for Rust, with its defaults, except that it deletes completed jobs. A parent runs after its children.

use std::future;
use std::ops::Range;
use std::sync::Arc;

use anyhow::Result;
use bullmq::options::RedisConnectionOptions;
use bullmq::types::RemoveOnFinish;
use bullmq::worker::CancellationToken;
use bullmq::{FlowJob, FlowProducer, FlowProducerOptions, Job, Worker, WorkerOptions};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use crate::{Engine, Ledger, Shape, StopWorkers};

const QUEUE: &str = "flows";
/// Jobs per bulk call.
const BULK: usize = 1010;

pub struct BullMq;

impl Engine for BullMq {
    fn dispatch(&self, url: &str, shape: Shape, workflows: &[Range<usize>]) -> Result<()> {
        Builder::new_current_thread().enable_all().build()?.block_on(async {
            let producer =
                FlowProducer::with_options(FlowProducerOptions::new().connection(connection(url))).await?;
            for part in workflows.chunks(BULK / shape.tasks()) {
                producer.add_bulk(part.iter().map(|tasks| flow(shape, tasks.clone())).collect()).await?;
            }
            Ok(())
        })
    }

    fn start_workers(&self, url: &str, _: Shape, workers: usize, ledger: Arc<Ledger>) -> Result<StopWorkers> {
        let options = WorkerOptions {
            connection: connection(url),
            concurrency: workers,
            remove_on_complete: Some(RemoveOnFinish::Bool(true)),
            ..Default::default()
        };
        let processor = move |job: Job, _: CancellationToken| {
            ledger.record(job.data().as_u64().expect("a number") as usize, "");
            future::ready(Ok(Value::Null))
        };
        let runtime = Runtime::new()?;
        let worker = runtime.block_on(Worker::with_options(QUEUE, processor, options))?;
        Ok(Box::new(move || Ok(runtime.block_on(async move { worker.close(0).await })?)))
    }
}

fn flow(shape: Shape, tasks: Range<usize>) -> FlowJob {
    let mut jobs = tasks.map(|id| FlowJob::new("record", QUEUE, id).expect("a number is JSON"));
    let root = match shape {
        Shape::Chain => jobs.reduce(|child, parent| parent.add_child(child)),
        Shape::Batch => jobs.next_back().map(|parent| parent.children(jobs.collect())),
    };
    root.expect("a workflow has tasks")
}

fn connection(url: &str) -> RedisConnectionOptions {
    RedisConnectionOptions { url: url.into(), ..Default::default() }
}
