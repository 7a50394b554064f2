//! A task that has passed through an instance which cannot read its payload ends like one that has only waited.

use taskrunner::runner::{Context, Error, TaskRunner};

use super::{Case, Detour, State, cases, feature_sets, run_all};
use crate::support::{CAP, Server};
use crate::tasks::hosted::nodes;

/// Starts an instance that takes numbers, where the subjects have texts.
pub(super) fn start_outdated(url: &str, case: &Case) -> Result<TaskRunner, Error> {
    let mut builder = TaskRunner::builder(url, &case.group).call_limit(CAP).add_queue("second");
    for &features in &case.features {
        builder = builder.task(case.task::<u32>(features), |_: &Context, _| Err("no payload is a number"));
    }
    builder.start()
}

/// Each case of a waiting task, after each detour.
fn cases_with_detours() -> Vec<Case> {
    let mut all = Vec::new();
    for case in cases(&feature_sets()).into_iter().filter(|case| case.state == State::Waiting) {
        for detour in [Detour::Worker, Detour::LeaderAndWorker] {
            all.push(Case { group: format!("g{}x", all.len()), detour: Some(detour), ..case.clone() });
        }
    }
    all
}

#[test]
fn on_a_server() {
    let server = Server::start();
    run_all(&server, "redis", server.port(), cases_with_detours());
}

#[test]
fn on_a_cluster() {
    let [node] = nodes();
    run_all(&node, "redis+cluster", node.port(), cases_with_detours());
}
