//! `queue`, and the helpers of its tests.

mod control;
mod dead;
mod dispatch;
mod inspect;
mod schedules;

use serde_json::Value;
use taskrunner::runner::{Builder, Client, Queue, Task};

use crate::frozen::setup::{fail, instance_on};
use crate::harness::{Cli, LIMIT, Redis, assert_json, wait_for, wait_until};

/// Selects the queue `shop:mails`.
const NAMED: &str = "--prefix shop --queue mails --keep-acknowledged";

fn queue(redis: &Redis, command: &str) -> Cli {
    redis.cli(format!("queue {command} --group example --format json"))
}

/// Runs a command once, and asserts that it succeeds and prints one line like this.
#[track_caller]
fn does(redis: &Redis, command: &str, pattern: Value) -> Value {
    let line = queue(redis, command).exits(0).json();
    assert_json(&line, pattern);
    line
}

#[track_caller]
fn shows(redis: &Redis, command: &str, pattern: Value) -> Value {
    redis.shows(&format!("queue {command} --group example"), pattern)
}

/// Repeats a command that only reads until it succeeds.
#[track_caller]
fn lines(redis: &Redis, command: &str) -> Vec<Value> {
    wait_for(|| {
        let mut process = queue(redis, command).spawn();
        (process.wait() == 0).then(|| process.json_lines())
    })
}

/// A server with one queue, and the options that select it.
struct QueueFixture {
    redis: Redis,
    client: Client,
    queue: Queue,
    stream: &'static str,
    options: &'static str,
}

impl QueueFixture {
    /// The group's own queue, and a named one that keeps its entries.
    fn both() -> [Self; 2] {
        let named = Queue::new("shop", "mails").delete_on_ack(false);
        [
            (Queue::default(), "example:queue", ""),
            (named, "shop:mails", "--prefix shop --queue mails --keep-acknowledged"),
        ]
        .map(|(queue, stream, options)| {
            let redis = Redis::start();
            let client = Client::builder(redis.url(), "example")
                .queue(queue.clone())
                .call_limit(LIMIT)
                .connect()
                .expect("a client");
            Self { redis, client, queue, stream, options }
        })
    }

    fn instance(&self) -> Builder {
        instance_on(&self.redis, self.queue.clone())
    }

    fn queue(&self, command: &str) -> Cli {
        self.redis.cli(format!("queue {command} --group example --format json {}", self.options))
    }

    /// Makes dead letters with the payloads from 1 to `count`, in that order. Returns the id of the last task.
    fn give_up(&self, task: Task<u32>, count: u32) -> String {
        let runner = self.instance().task(task.clone().retries(0), fail).start().expect("valid options");
        let mut id = String::new();
        for number in 1..=count {
            id = wait_for(|| task.dispatch(&self.client, &number).ok());
            wait_until(|| self.client.stats().expect("the stats").dead_letters == u64::from(number));
        }
        runner.stop(LIMIT).expect("a clean stop");
        id
    }
}
