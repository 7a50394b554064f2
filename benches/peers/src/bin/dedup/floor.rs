//! The Redis commands with which `coalesce/swap.lua` replaces a task in the stream, without its logic and without a client
//! library. No tuning of either can make a coalescing dispatch faster than this.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{Admin, Server};

use crate::{KEYS, Mode, taskrunner};

/// The paragraphs read what the rules ask for, check memory and permissions, replace the task, and count it.
const REPLACE: &str = r#"
    local stream, limits, lanes, tasks, history = unpack(KEYS)
    local lane, message = unpack(ARGV)

    redis.call('TIME')
    local stored = redis.call('HGET', lanes, lane)
    local old = string.match(stored, '%S+')
    redis.call('XINFO', 'GROUPS', stream)
    redis.call('XRANGE', stream, old, old)
    redis.call('HGET', limits, 'record\t1')

    redis.call('HSET', lanes, lane, stored)
    redis.call('HDEL', tasks, 'none')
    redis.call('XDEL', stream, '0-0')

    local new = redis.call('XADD', stream, '*', 'payload', message, 'permit', lane, 'retry', old)
    redis.call('HDEL', tasks, old)
    redis.call('HSET', tasks, new, lane)
    redis.call('HSET', lanes, lane, new)
    local deleted = redis.call('XDEL', stream, old)

    redis.call('HGET', history, 'replaced:record')
    redis.call('HSET', history, 'replaced:record', '1')
    return deleted"#;

const MESSAGE: &str = r#"{"unique":false,"unique_for":0,"unique_key":"","unique_lock_value":"","reservation_timeout":0,"task_name":"record","payload":1000}"#;

/// Returns how many tasks are replaced per second.
pub fn replace(count: usize) -> Result<f64> {
    let server = Server::start();
    taskrunner::connect(&server.url(), Mode::Coalesce)?.dispatch_many(0..KEYS)?;

    let mut connection = Admin::tcp(server.port(), Duration::from_secs(10))?;
    let digest = connection.command(&["SCRIPT", "LOAD", REPLACE]);
    let [limits, lanes, tasks, history] = ["limits", "limit-lanes", "limit-tasks", "history"]
        .map(|name| format!("{}:{name}:{}", taskrunner::STREAM, taskrunner::GROUP));
    let call = ["EVALSHA", digest.text(), "5", taskrunner::STREAM, &limits, &lanes, &tasks, &history];

    let began = Instant::now();
    for number in 0..count {
        let lane = format!("record\t1\"{}\"", number % KEYS);
        let deleted = connection.command(&[&call[..], &[&lane, MESSAGE]].concat()).int();
        ensure!(deleted == 1, "lane {lane:?} had no task to replace");
    }
    Ok(count as f64 / began.elapsed().as_secs_f64())
}
