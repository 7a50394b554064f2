//! taskrunner.

use std::convert::Infallible;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use taskrunner::runner::{self, Client, Context, TaskRunner};
use harness::Admin;
use peers::ledger::Ledger;

use super::{Payload, Producer, Queue, StopWorkers, TASK, payloads_until};

const GROUP: &str = "peers";

pub enum Taskrunner {
    Defaults,
    /// What the guide suggests for many short tasks when Redis is short of CPU time.
    TwoFetchers,
}

impl Queue for Taskrunner {
    fn producer(&self, url: &str, queue: &str) -> Result<Box<dyn Producer>> {
        Ok(Box::new(
            Client::builder(url, GROUP).queue(runner::Queue::new(GROUP, queue)).task(TASK).connect()?,
        ))
    }

    fn start_workers(
        &self,
        url: &str,
        queues: &[&str],
        workers: usize,
        ledger: Arc<Ledger>,
    ) -> Result<StopWorkers> {
        let mut builder = match self {
            Self::Defaults => TaskRunner::builder(url, GROUP),
            Self::TwoFetchers => TaskRunner::builder(url, GROUP).batch(100).fetchers(2),
        };
        for queue in &queues[1..] {
            builder = builder.add_queue(runner::Queue::new(GROUP, *queue));
        }
        let runner = builder
            .queue(runner::Queue::new(GROUP, queues[0]))
            .workers(workers.try_into()?)
            .task(TASK, move |_: &Context, payload: Payload| {
                ledger.run(payload.id, &payload.padding);
                Ok::<(), Infallible>(())
            })
            .start()?;
        Ok(Box::new(move || Ok(runner.stop(Duration::from_secs(10))?)))
    }

    fn unfinished(&self, admin: &mut Admin, queue: &str) -> i64 {
        admin.command(&["XLEN", &format!("{GROUP}:{queue}")]).int()
    }
}

impl Producer for Client {
    fn dispatch(&self, payload: Payload) -> Result<()> {
        Client::dispatch(self, TASK, &payload)?;
        Ok(())
    }

    fn dispatch_many(&self, payloads: Vec<Payload>) -> Result<()> {
        for result in Client::dispatch_many(self, TASK, payloads) {
            result?;
        }
        Ok(())
    }

    fn dispatch_after(&self, payload: Payload, delay: Duration) -> Result<()> {
        Client::dispatch_after(self, TASK, &payload, delay)?;
        Ok(())
    }

    fn dispatch_concurrently(&self, producers: usize, end: Instant) -> Result<usize> {
        let produce = || payloads_until(end).map(|payload| Producer::dispatch(self, payload).map(|()| 1)).sum();
        thread::scope(|scope| {
            let threads = Vec::from_iter((0..producers).map(|_| scope.spawn(produce)));
            threads.into_iter().map(|thread| -> Result<usize> { thread.join().expect("no panic") }).sum()
        })
    }
}
