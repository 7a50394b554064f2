//! The Windows programs that `mixed_group.rs` starts. Each stops when its input is closed.

#![allow(clippy::print_stdout, reason = "the test reads what they print")]

use std::env;
use std::error::Error;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use harness::CAP;
use taskrunner::election::{Elector, RedisStore, Tls};
use taskrunner::runner::{Client, Task, TaskRunner};

#[test]
#[ignore = "the entry point of a child process"]
fn elect() -> Result<(), Box<dyn Error>> {
    let mut store = RedisStore::open(&env::var("REDIS_URL")?)?;
    if let Some(file) = env::var_os("CA_FILE") {
        store = store.with_tls(Tls::default().with_ca_file(file)?);
    }
    let ttl = Duration::from_secs(env::var("TTL_SECONDS")?.parse()?);
    let elector = Elector::builder(store, env::var("GROUP")?)
        .ttl(ttl)
        .wait(ttl)
        .on_error(|error| println!("{:?} error: {error}", error.kind()))
        .lead(|leadership| {
            println!("leads, token {}", leadership.token());
            while leadership.sleep(CAP).is_ok() {}
            println!("the job has ended");
            Ok(())
        })
        .start()?;

    io::read_to_string(io::stdin())?;
    let from = Instant::now();
    let result = elector.stop();
    println!("milliseconds to stop: {}", from.elapsed().as_millis());
    println!("stopped: {result:?}");
    Ok(())
}

/// Runs tasks, and dispatches one for each line of its input.
#[test]
#[ignore = "the entry point of a child process"]
fn work() -> Result<(), Box<dyn Error>> {
    let url = env::var("REDIS_URL")?;
    let group = env::var("GROUP")?;
    let task = Task::<u64>::new("count");
    let runner = TaskRunner::builder(&url, &group)
        .task(&task, |_, number: u64| writeln!(io::stdout(), "ran task {number}"))
        .start()?;

    let client = Client::builder(&url, &group).connect()?;
    for line in io::stdin().lines() {
        task.dispatch(&client, &line?.parse::<u64>()?)?;
    }
    Ok(runner.stop(CAP)?)
}
