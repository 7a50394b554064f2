//! Stored schedules go on while the release leads, whether they were set before the rollback or during it.

use std::time::Duration;

use harness::{CAP, Server, wait_until};
use taskrunner::runner::{Error, Missed, Queue, TaskResult, TaskRunner};

use super::fleet::MixedGroup;
use super::ledger::Build;
use super::{GROUP, create_users};
use crate::schedules::now;
use crate::schedules::reports::{Dispatch, PERIOD_MS, POLICIES, Reports};

/// Its schedules run before the rollback.
const EARLY_QUEUE: &str = "reports";
/// Its schedules are set during the rollback.
const LATE_QUEUE: &str = "letters";

#[test]
fn they_go_on_while_the_release_leads() -> TaskResult {
    let server = Server::start();
    create_users(&server, "~shop:reports* ~shop:letters* ~shop:idle*");
    let reports = Reports::new(&server, GROUP)?;
    reports.set_schedules(EARLY_QUEUE)?;
    let leader = start_runner(&server)?;
    reports.wait_for_each_policy(EARLY_QUEUE);

    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);
    leader.stop(CAP)?;
    reports.set_schedules(LATE_QUEUE)?;
    check_progress(&reports);

    fleet.stop_oldest();
    let _successor = start_runner(&server)?;
    check_progress(&reports);
    Ok(())
}

/// An instance of this build with the release's permissions. It serves a queue without tasks.
fn start_runner(server: &Server) -> Result<TaskRunner, Error> {
    TaskRunner::builder(server.url().replace("://", "://tasks:password@"), GROUP)
        .queue(Queue::named("idle"))
        .call_limit(CAP)
        .election(|elector| elector.ttl(CAP).wait(Duration::from_millis(200)))
        .start()
}

/// Waits for a new occurrence of each schedule. None may be repeated, and `Missed::All` may skip none.
fn check_progress(reports: &Reports<'_>) {
    let from = now();
    for queue in [EARLY_QUEUE, LATE_QUEUE] {
        for policy in POLICIES {
            wait_until(|| reports.dispatches(queue, policy).iter().any(|task| task.due > from));
            let all = reports.dispatches(queue, policy);
            let follows = |one: &Dispatch, next: &Dispatch| match policy {
                Missed::All => one.due + PERIOD_MS == next.due,
                Missed::Once | Missed::Skip => one.due < next.due,
            };
            assert!(all.is_sorted_by(follows), "{policy:?} in {queue:?}: {all:?}");
        }
    }
}
