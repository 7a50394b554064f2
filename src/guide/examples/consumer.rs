//! A consumer of `BLPOP` that drops no message at a handover.

#![allow(clippy::print_stdout, reason = "an example prints")]

use redis::{Commands, Connection, RedisResult};
use std::{sync::mpsc, time::Duration};
use taskrunner::election::{Elector, Leadership, WorkResult};

fn connect(url: &str, timeout: Duration) -> RedisResult<Connection> {
    let connection = redis::Client::open(url)?.get_connection_with_timeout(timeout)?;
    connection.set_read_timeout(Some(timeout))?;
    Ok(connection)
}

pub(crate) fn consume(url: &str, leadership: &Leadership, handle: impl Fn(String)) -> WorkResult {
    let mut orders = connect(url, Duration::from_secs(4))?;
    let id: u64 = redis::cmd("CLIENT").arg("ID").query(&mut orders)?;
    let unblock = || {
        let mut control = connect(url, Duration::from_millis(500))?;
        redis::cmd("CLIENT").arg("UNBLOCK").arg(id).exec(&mut control)
    };
    loop {
        leadership.alive();
        let popped: Option<(String, String)> =
            leadership.interruptible(|| orders.blpop("orders", 2.0), || _ = unblock())??;
        if let Some((_list, order)) = popped {
            handle(order); // Even if the term has just ended: nobody else has this order.
        }
    }
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let elector = Elector::builder(&url, "orders")
        .heartbeat(Duration::from_secs(30))
        .lead(move |leadership| consume(&url, &leadership, |order| println!("shipping {order}")))
        .start()?;
    signals.recv()?;
    Ok(elector.stop()?)
}
