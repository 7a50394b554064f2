//! ChasquiMQ, with the settings of its own benchmarks. It writes no event stream, since taskrunner has none either.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use chasquimq::{Consumer, ConsumerConfig, Job, ProducerConfig};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use harness::Admin;
use peers::ledger::Ledger;

use super::{Payload, Producer, Queue, StopWorkers, dispatch_in_futures, producer_runtime};

pub struct ChasquiMq;

impl Queue for ChasquiMq {
    fn producer(&self, url: &str, queue: &str) -> Result<Box<dyn Producer>> {
        let runtime = producer_runtime()?;
        let config = ProducerConfig { queue_name: queue.into(), ..Default::default() };
        Ok(Box::new(Client {
            producer: runtime.block_on(chasquimq::Producer::connect(url, config))?,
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
        let config = |queue: &str| ConsumerConfig {
            queue_name: queue.into(),
            concurrency: workers,
            events_enabled: false,
            batch: 256,
            ack_idle_ms: 2,
            delayed_poll_interval_ms: 10,
            ..Default::default()
        };
        let handler = move |job: Job<Payload>| {
            let ledger = Arc::clone(&ledger);
            async move {
                ledger.run_async(job.payload.id, &job.payload.padding).await;
                Ok(Default::default())
            }
        };
        let (runtime, shutdown) = (Runtime::new()?, CancellationToken::new());
        let consumers = Vec::from_iter(queues.iter().map(|queue| {
            runtime.spawn(Consumer::new(url, config(queue)).run(handler.clone(), shutdown.clone()))
        }));
        Ok(Box::new(move || {
            shutdown.cancel();
            consumers.into_iter().try_for_each(|consumer| Ok(runtime.block_on(consumer)??))
        }))
    }

    fn unfinished(&self, admin: &mut Admin, queue: &str) -> i64 {
        admin.command(&["XLEN", &format!("{{chasqui:{queue}}}:stream")]).int()
    }
}

struct Client {
    producer: chasquimq::Producer<Payload>,
    runtime: Runtime,
}

impl Producer for Client {
    fn dispatch(&self, payload: Payload) -> Result<()> {
        self.runtime.block_on(self.producer.add(payload))?;
        Ok(())
    }

    fn dispatch_many(&self, payloads: Vec<Payload>) -> Result<()> {
        self.runtime.block_on(self.producer.add_bulk(payloads))?;
        Ok(())
    }

    fn dispatch_after(&self, payload: Payload, delay: Duration) -> Result<()> {
        self.runtime.block_on(self.producer.add_in(delay, payload))?;
        Ok(())
    }

    fn dispatch_concurrently(&self, producers: usize, end: Instant) -> Result<usize> {
        let dispatch = async |payload| Ok(self.producer.add(payload).await.map(drop)?);
        self.runtime.block_on(dispatch_in_futures(producers, end, dispatch))
    }
}
