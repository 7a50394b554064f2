//! The queues under test, behind one interface. Each file holds all settings of its queue.

mod bullmq;
mod chasquimq;
mod taskrunner;

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::runtime::{Builder, Runtime};
use harness::Admin;
use peers::ledger::Ledger;

pub const CONTENDERS: [(&str, &dyn Queue); 4] = [
    ("taskrunner", &taskrunner::Taskrunner::Defaults),
    ("with two fetchers", &taskrunner::Taskrunner::TwoFetchers),
    ("ChasquiMQ", &chasquimq::ChasquiMq),
    ("BullMQ", &bullmq::BullMq),
];
/// The contenders before this index are taskrunner.
pub const FIRST_PEER: usize = 2;

/// The queue of the backlog.
pub const QUEUE: &str = "bench";
const TASK: &str = "record";

#[derive(Clone, Serialize, Deserialize)]
pub struct Payload {
    pub id: usize,
    pub padding: String,
}

pub type StopWorkers = Box<dyn FnOnce() -> Result<()>>;

pub trait Queue: Sync {
    fn producer(&self, url: &str, queue: &str) -> Result<Box<dyn Producer>>;
    /// taskrunner shares the workers among the queues. A consumer of a peer serves one queue, so each gets that many.
    fn start_workers(
        &self,
        url: &str,
        queues: &[&str],
        workers: usize,
        ledger: Arc<Ledger>,
    ) -> Result<StopWorkers>;
    /// How many tasks Redis holds as waiting or unacknowledged.
    fn unfinished(&self, admin: &mut Admin, queue: &str) -> i64;
}

/// Each call returns once Redis has confirmed it.
pub trait Producer {
    fn dispatch(&self, payload: Payload) -> Result<()>;
    fn dispatch_many(&self, payloads: Vec<Payload>) -> Result<()>;
    fn dispatch_after(&self, payload: Payload, delay: Duration) -> Result<()>;
    /// Lets this many threads or futures dispatch one small task after another until `end`. Returns the number of tasks.
    fn dispatch_concurrently(&self, producers: usize, end: Instant) -> Result<usize>;
}

/// The payloads of one such producer.
fn payloads_until(end: Instant) -> impl Iterator<Item = Payload> {
    (0..).take_while(move |_| Instant::now() < end).map(|id| Payload { id, padding: String::new() })
}

/// [`Producer::dispatch_concurrently`] for an async client.
async fn dispatch_in_futures(
    producers: usize,
    end: Instant,
    dispatch: impl AsyncFn(Payload) -> Result<()>,
) -> Result<usize> {
    let produce = async |_| -> Result<usize> {
        let mut count = 0;
        for payload in payloads_until(end) {
            dispatch(payload).await?;
            count += 1;
        }
        Ok(count)
    };
    Ok(try_join_all((0..producers).map(&produce)).await?.into_iter().sum())
}

/// Runs an async producer's I/O on the calling thread, so that it does not pay for two thread switches per call.
fn producer_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}
