//! The guide's relay with default options. It is also built against the last release, so it uses only what that documents.
//!
//! For each record it appends `TOKEN OFFSET SINCE AT` to the file `sent`. The term began before `SINCE`, and was valid
//! after `AT`, unless that is 0. Both are Unix µs.

#[path = "../../../src/guide/examples/relay.rs"]
#[allow(dead_code, reason = "an instance has its own output")]
#[allow(clippy::duplicate_mod, reason = "this file is also built by itself, against the last release")]
mod program;

use std::fs::File;
use std::io::{BufReader, Write};
use std::time::{Duration, UNIX_EPOCH};
use std::{env, thread};

use taskrunner::election::Elector;

pub(crate) fn unix_us() -> u64 {
    UNIX_EPOCH.elapsed().expect("it is after 1970").as_micros() as u64
}

pub(crate) fn main() {
    let url = env::var("RELAY_URL").expect("a URL");
    let elector = Elector::builder(&url, "relay").lead(|leadership| {
        let since = unix_us();
        let mut output = File::options().append(true).open("sent")?;
        program::relay(&leadership, BufReader::new(File::open("events.log")?), |offset, _| {
            let now = unix_us();
            let at = if leadership.is_valid() { now } else { 0 };
            output.write_all(format!("{} {offset} {since} {at}\n", leadership.token()).as_bytes())?;
            thread::sleep(Duration::from_millis(20));
            Ok(())
        })
    });
    let _elector = elector.start().expect("good options");
    // The test kills it long before.
    thread::sleep(Duration::from_secs(3600));
}
