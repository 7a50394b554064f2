//! The release follows this build's `autoscale`. `tests/server/formats/scaling.rs` has the other direction.

use harness::{CAP, Server, wait_until};
use taskrunner::runner::{Client, Queue, TaskResult, TaskRunner};

use super::fleet::MixedGroup;
use super::ledger::Build;
use super::{GROUP, create_users};

/// The release's instance starts with another number.
const WORKERS: u32 = 7;

#[test]
fn the_release_takes_the_pool_size_that_this_build_decides() -> TaskResult {
    let server = Server::start();
    create_users(&server, "~shop:idle*");
    let leader = TaskRunner::builder(server.url().replace("://", "://tasks:password@"), GROUP)
        .queue(Queue::named("idle"))
        .call_limit(CAP)
        .election(|elector| elector.ttl(CAP))
        .autoscale(WORKERS..=WORKERS, CAP)
        .start()?;
    wait_until(|| leader.is_leader());

    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);
    let client = Client::builder(server.url(), GROUP).call_limit(CAP).connect()?;
    // Only the release serves the default queue.
    fleet.wait(|_| match client.stats().map(|stats| stats.queue_workers) {
        Ok(WORKERS) => Ok(()),
        workers => Err(workers),
    });
    Ok(())
}
