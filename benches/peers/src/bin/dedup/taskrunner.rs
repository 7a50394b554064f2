//! taskrunner, with its defaults.

use std::ops::Range;
use std::time::Instant;

use anyhow::{Result, ensure};
use taskrunner::runner::{Client, Task};
use harness::Server;

use crate::{HOUR, KEYS, Mode, Producer};

pub const GROUP: &str = "dedup";
pub const STREAM: &str = "dedup:queue";

struct Taskrunner {
    client: Client,
    task: Task<usize>,
    mode: Mode,
}

pub fn connect(url: &str, mode: Mode) -> Result<Box<dyn Producer>> {
    let (task, key) = (Task::new("record"), |number: &usize| (number % KEYS).to_string());
    let task = match mode {
        Mode::Idempotent(_) => task,
        Mode::Coalesce => task.coalesce_by(key),
        Mode::Debounce => task.coalesce_by(key).debounce(HOUR, 2 * HOUR),
    };
    Ok(Box::new(Taskrunner { client: Client::builder(url, GROUP).connect()?, task, mode }))
}

/// Returns how many tasks without a key are dispatched per second.
pub fn send_plain(count: usize) -> Result<f64> {
    let server = Server::start();
    let (client, task) = (Client::builder(server.url(), GROUP).connect()?, Task::<usize>::new("record"));
    let began = Instant::now();
    (0..count).try_for_each(|number| task.dispatch(&client, &number).map(drop))?;
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

/// Returns how many stored texts are sent per second.
pub fn send_texts(count: usize) -> Result<f64> {
    let server = Server::start();
    let client = Client::builder(server.url(), GROUP).connect()?;
    let dispatch = Task::<usize>::new("record").prepare(&client);
    let texts = (0..count).map(|number| dispatch.to_text(&number)).collect::<Result<Vec<_>, _>>()?;
    let began = Instant::now();
    texts.iter().try_for_each(|text| client.send_text(text).map(drop))?;
    let took = began.elapsed();
    ensure!(server.command(&["XLEN", STREAM]).int() == count as i64, "not every text added one task");
    Ok(count as f64 / took.as_secs_f64())
}

impl Producer for Taskrunner {
    fn dispatch(&self, number: usize) -> Result<()> {
        let mut dispatch = self.task.prepare(&self.client);
        if let Mode::Idempotent(window) = self.mode {
            dispatch = dispatch.idempotency_key(number.to_string(), window);
        }
        Ok(dispatch.send(&number).map(drop)?)
    }

    fn dispatch_many(&self, numbers: Range<usize>) -> Result<()> {
        let mut dispatch = self.task.prepare(&self.client);
        if let Mode::Idempotent(window) = self.mode {
            // The server remembers this key once for each payload.
            dispatch = dispatch.idempotency_key("bulk", window);
        }
        Ok(dispatch.send_many(numbers).into_iter().try_for_each(|sent| sent.map(drop))?)
    }

    fn stored_tasks(&self, _: &Server) -> Result<usize> {
        let stats = self.client.stats()?;
        Ok((stats.waiting + stats.limited).try_into()?)
    }

    fn delete_tasks(&self, server: &Server) {
        server.command(&["DEL", STREAM]);
    }
}
