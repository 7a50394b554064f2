//! The guide's program that fences its writes.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::{error::Error, time::Duration};

use taskrunner::election::{Elector, Fence};

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let client = redis::Client::open(url)?;
    let timeout = Duration::from_secs(5);
    let mut connection = client.get_connection_with_timeout(timeout)?;
    connection.set_read_timeout(Some(timeout))?;
    connection.set_write_timeout(Some(timeout))?;
    let elector = Elector::builder(&client, "invoices").start()?;
    let fence = Fence::by_lease(&elector.wait_for_leadership(None)?);

    let keys = ["invoices:number", "invoices:customers"];
    let mut issue = redis::pipe();
    issue.incr(keys[0], 1).rpush(keys[1], "ada").ignore();
    let (number,): (u64,) = fence.query(&mut connection, &keys, &issue)?;
    println!("issued invoice {number}");

    elector.stop()?;
    if let Err(error) = fence.exec(&mut connection, &keys, &issue) {
        println!("nothing was written: {error}");
    }
    Ok(())
}
