//! The dashboard. A page is only searched for the names and ids that it was given.

mod actions;
mod pages;
mod server;

use crate::harness::{Browser, Redis, http_address};

const MAIN: &str = "group=example&queue=queue";

/// Returns a visitor of a new dashboard, and its process.
fn serve(redis: &Redis, options: &str) -> (Browser, impl Sized + use<>) {
    let address = http_address();
    (Browser::new(&address), redis.cli(format!("dashboard --no-auth --listen {address} {options}")).spawn())
}
