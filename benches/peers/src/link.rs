//! The way to a server that seems to be some milliseconds away.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::Result;
use harness::bench::proxy;
use harness::{Relay, Server};

/// The proxy's one-way delay for each round trip. It is calibrated once, so that all contenders get the same.
static DELAYS: Mutex<BTreeMap<u32, Duration>> = Mutex::new(BTreeMap::new());

pub fn start_proxy(server: &Server, round_trip_ms: u32) -> Result<Relay> {
    let round_trip = Duration::from_millis(round_trip_ms.into());
    let delay = match DELAYS.lock().expect("a panic ends the benchmark").entry(round_trip_ms) {
        Entry::Occupied(known) => *known.get(),
        Entry::Vacant(unknown) => *unknown.insert(proxy::calibrate(server, round_trip)?),
    };
    Ok(proxy::start(server, delay))
}
