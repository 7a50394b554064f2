//! BullMQ for Rust, with its defaults and the closest deduplication options.
//!
//! | mode | options | difference |
//! |---|---|---|
//! | idempotency key | `ttl` | |
//! | coalescing | `keep_last_if_active` | a waiting job keeps its old payload, so BullMQ only drops the new one |
//! | debouncing | `ttl`, `extend`, `replace` and a delay | there is no longest wait |

use std::ops::Range;

use anyhow::Result;
use bullmq::options::RedisConnectionOptions;
use bullmq::{BulkJob, DeduplicationOptions, JobOptions, Queue, QueueOptions};
use tokio::runtime::{Builder, Runtime};
use harness::Server;

use crate::{HOUR, KEYS, Mode, Producer};

const DELETE_JOBS: &str = "for _, key in ipairs(redis.call('KEYS', '*')) do
  if not string.find(key, ':de:', 1, true) then redis.call('DEL', key) end
end";

struct BullMq {
    queue: Queue,
    runtime: Runtime,
    mode: Mode,
}

pub fn connect(url: &str, mode: Mode) -> Result<Box<dyn Producer>> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let connection = RedisConnectionOptions { url: url.into(), ..Default::default() };
    let queue =
        runtime.block_on(Queue::with_options("dedup", QueueOptions { connection, ..Default::default() }))?;
    Ok(Box::new(BullMq { queue, runtime, mode }))
}

impl BullMq {
    fn options(&self, number: usize) -> JobOptions {
        let (job, by) = (JobOptions::default(), |key: usize| DeduplicationOptions {
            id: key.to_string(),
            ..Default::default()
        });
        match self.mode {
            Mode::Idempotent(window) => {
                job.deduplication(DeduplicationOptions { ttl: Some(window.as_millis() as u64), ..by(number) })
            }
            Mode::Coalesce => job
                .deduplication(DeduplicationOptions { keep_last_if_active: Some(true), ..by(number % KEYS) }),
            Mode::Debounce => job.delay(HOUR).deduplication(DeduplicationOptions {
                ttl: Some(HOUR.as_millis() as u64),
                extend: Some(true),
                replace: Some(true),
                ..by(number % KEYS)
            }),
        }
    }
}

impl Producer for BullMq {
    fn dispatch(&self, number: usize) -> Result<()> {
        self.runtime
            .block_on(self.queue.add("record", number).options(self.options(number)).into_future())?;
        Ok(())
    }

    fn dispatch_many(&self, numbers: Range<usize>) -> Result<()> {
        let jobs = numbers.map(|number| BulkJob::with_options("record", number, self.options(number)));
        self.runtime.block_on(self.queue.add_bulk(jobs.collect()))?;
        Ok(())
    }

    fn stored_tasks(&self, server: &Server) -> Result<usize> {
        let counts = [["LLEN", "bull:dedup:wait"], ["ZCARD", "bull:dedup:delayed"]];
        Ok(counts.iter().map(|command| server.command(command).int()).sum::<i64>().try_into()?)
    }

    fn delete_tasks(&self, server: &Server) {
        server.command(&["EVAL", DELETE_JOBS, "0"]);
    }
}
