//! `taskrunner demo --dashboard`: the dashboard over a sample system on a private server.

use std::error::Error;
use std::thread;

use super::server::PrivateServer;
use super::{charts, jobs, shop};
use crate::cli::output::{CliError, print};
use crate::election::RedisStore;

const INTRODUCTION: &str = "\
A sample shop is running on a private Redis server, and a few things are wrong
with it. Change whatever you like. The charts start with generated data.
Ctrl-C stops the server and deletes everything.

The command line works too:";

/// Runs until a signal ends the process.
pub(super) fn run(listen: &str) -> Result<(), CliError> {
    let server = PrivateServer::start()?;
    let url = server.url();
    let store = RedisStore::open(&server.ephemeral_url())?;
    let dashboard = crate::cli::dashboard::start(store.clone(), listen)?;
    let failed =
        |error: Box<dyn Error>| CliError::Runtime(format!("cannot start the sample system: {error}"));
    charts::fill(&url).map_err(failed)?;
    let shop = shop::Shop::open(&store).map_err(failed)?;
    let _jobs = jobs::start(&server, &store).map_err(failed)?;
    print(format!("Open {}\n\n{INTRODUCTION}\n  taskrunner groups --redis {url}", dashboard.url()))?;
    let mut has_backup = false;
    loop {
        server.check()?;
        has_backup = has_backup || jobs::request_backup(&store);
        // The dashboard shows an outage, and the shop carries on after it.
        shop.tick().ok();
        thread::sleep(shop::TICK);
    }
}
