//! BullMQ for Rust, with its defaults, except that it deletes completed jobs as the other queues do.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use bullmq::options::RedisConnectionOptions;
use bullmq::types::RemoveOnFinish;
use bullmq::worker::CancellationToken;
use bullmq::{BulkJob, Job, QueueOptions, Worker, WorkerOptions};
use serde_json::Value;
use tokio::runtime::Runtime;
use harness::Admin;
use peers::ledger::Ledger;

use super::{Payload, Producer, Queue, StopWorkers, TASK, dispatch_in_futures, producer_runtime};

pub struct BullMq;

impl Queue for BullMq {
    fn producer(&self, url: &str, queue: &str) -> Result<Box<dyn Producer>> {
        let runtime = producer_runtime()?;
        let options = QueueOptions { connection: connection(url), ..Default::default() };
        Ok(Box::new(Client {
            queue: runtime.block_on(bullmq::Queue::with_options(queue, options))?,
            runtime,
        }))
    }

    fn start_workers(
        &self,
        url: &str,
        queues: &[&str],
        workers: usize,
        ledger: Arc<Ledger>,
    ) -> Result<StopWorkers> {
        let options = || WorkerOptions {
            connection: connection(url),
            concurrency: workers,
            remove_on_complete: Some(RemoveOnFinish::Bool(true)),
            ..Default::default()
        };
        let processor = move |job: Job, _: CancellationToken| {
            let ledger = Arc::clone(&ledger);
            async move {
                // BullMQ has parsed the JSON already; converting it to a `Payload` would charge it twice.
                let id = job.data()["id"].as_u64().expect("a number");
                ledger.run_async(id as usize, job.data()["padding"].as_str().expect("a string")).await;
                Ok(Value::Null)
            }
        };
        let runtime = Runtime::new()?;
        let mut started = Vec::new();
        for queue in queues {
            started.push(runtime.block_on(Worker::with_options(queue, processor.clone(), options()))?);
        }
        // No job is active by then, and a longer timeout would only wait for the blocking read to end.
        Ok(Box::new(move || {
            let close = |worker: Worker| runtime.block_on(async move { worker.close(0).await });
            Ok(started.into_iter().try_for_each(close)?)
        }))
    }

    fn unfinished(&self, admin: &mut Admin, queue: &str) -> i64 {
        // In this order, a job that moves between the two calls is not missed.
        ["wait", "active"]
            .iter()
            .map(|list| admin.command(&["LLEN", &format!("bull:{queue}:{list}")]).int())
            .sum()
    }
}

fn connection(url: &str) -> RedisConnectionOptions {
    RedisConnectionOptions { url: url.into(), ..Default::default() }
}

struct Client {
    queue: bullmq::Queue,
    runtime: Runtime,
}

impl Producer for Client {
    fn dispatch(&self, payload: Payload) -> Result<()> {
        self.runtime.block_on(self.queue.add(TASK, payload).into_future())?;
        Ok(())
    }

    fn dispatch_many(&self, payloads: Vec<Payload>) -> Result<()> {
        let jobs = payloads.into_iter().map(|payload| BulkJob::new(TASK, payload)).collect();
        self.runtime.block_on(self.queue.add_bulk(jobs))?;
        Ok(())
    }

    fn dispatch_after(&self, payload: Payload, delay: Duration) -> Result<()> {
        self.runtime.block_on(self.queue.add(TASK, payload).delay(delay).into_future())?;
        Ok(())
    }

    fn dispatch_concurrently(&self, producers: usize, end: Instant) -> Result<usize> {
        let dispatch = async |payload: Payload| Ok(self.queue.add(TASK, payload).await.map(drop)?);
        self.runtime.block_on(dispatch_in_futures(producers, end, dispatch))
    }
}
