//! Dead letters of coalescing tasks, which one build writes and the other supersedes.

use harness::{CAP, Server};
use taskrunner::runner::{Client, DeadLetterFilter, TaskResult, TaskState};

use super::fleet::MixedGroup;
use super::instance::coalescing::correction;
use super::ledger::Build;
use super::{GROUP, create_users};

#[test]
fn a_success_on_one_build_supersedes_a_dead_letter_of_the_other() -> TaskResult {
    for (failing, succeeding) in [(Build::Released, Build::Current), (Build::Current, Build::Released)] {
        let server = Server::start();
        create_users(&server, "");
        let client = Client::builder(server.url(), GROUP).call_limit(CAP).connect()?;
        let mut fleet = MixedGroup::new(&server.url());

        for (build, succeeds, end) in [(failing, false, Some(TaskState::Dead)), (succeeding, true, None)] {
            fleet.add(build);
            let id = correction().dispatch(&client, &("price".to_owned(), succeeds))?;
            fleet.wait(|_| match client.inspector().task("queue", &id).map(|task| task.map(|it| it.state)) {
                Ok(state) if state == end => Ok(()),
                other => Err(other),
            });
            fleet.stop_oldest();
        }

        let requeued = client.requeue(&DeadLetterFilter::all().task("correction"))?;
        assert_eq!((requeued.tasks, requeued.superseded.len()), (0, 1), "the {failing:?} build has failed");
    }
    Ok(())
}
