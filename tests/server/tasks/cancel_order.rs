//! `queue cancel` has the outcome of taking its arguments in order, although they share calls.

use harness::command_line::taskrunner;
use harness::run;
use serde_json::Value;
use taskrunner::runner::Task;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);

/// Seals a batch whose final task has this payload. Returns its id, and those of a waiting, a held-back and a delayed member.
fn seal_batch(client: &Client, payload: u32) -> Result<[String; 4], Error> {
    let member = Task::<String>::new("member").concurrency_by(1, String::clone);
    let mut batch = client.batch(Task::<u32>::new("final"), &payload)?;
    // A large task is stored apart from its place in the line.
    let key = batch.id().repeat(30);
    let waiting = batch.add(&member, &key)?;
    let held_back = batch.add(&member, &key)?;
    let delayed = batch.add_after(&member, &key, HOUR)?;
    batch.seal()?;
    Ok([batch.id().to_owned(), waiting, held_back, delayed])
}

/// Returns the outcomes, with spaces between them.
fn cancel(url: &str, ids: &[&String]) -> String {
    let output =
        run(taskrunner(&["queue", "cancel", "--group=g", "--format=json", "--redis", url]).args(ids));
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.success(), !text.contains("not_found"), "{output:?}");
    let lines = Vec::from_iter(text.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")));
    Vec::from_iter(lines.iter().filter_map(|line| line["outcome"].as_str())).join(" ")
}

#[test]
fn a_batch_is_cancelled_unless_all_its_members_come_before_it() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    // The numbers are positions in the result of `seal_batch`, so 0 is the batch.
    let cases: [(&[usize], &str); 6] = [
        (&[0, 1, 2, 3], "requested removed removed removed"),
        (&[3, 2, 0, 1], "removed removed requested removed"),
        (&[3, 1, 0, 2], "removed removed requested removed"),
        (&[1, 2, 0, 3], "removed removed requested removed"),
        (&[3, 1, 1, 0, 2, 1, 0], "removed removed not_found requested removed not_found not_found"),
        (&[1, 2, 3, 0], "removed removed removed not_found"),
    ];
    for (order, outcomes) in cases {
        let ids = seal_batch(&client, 0)?;
        let arguments = Vec::from_iter(order.iter().map(|at| &ids[*at]));
        assert_eq!(cancel(&server.url(), &arguments), outcomes, "{order:?}");

        let batch = client.batch_info(&ids[0])?.expect("a batch");
        assert!(batch.is_finished && batch.cancelled == 3, "{order:?}: {batch:?}");
        assert_eq!(batch.is_cancelled, outcomes.contains("requested"), "{order:?}");
    }
    Ok(())
}

#[test]
fn batches_finish_in_the_order_of_their_last_members() -> TaskResult {
    let server = Server::start();
    let client = client_at(&server.url());
    let batches = (0..6).map(|number| seal_batch(&client, number)).collect::<Result<Vec<_>, _>>()?;
    let members = batches.iter().rev().flat_map(|ids| &ids[1..]);
    cancel(&server.url(), &Vec::from_iter(members));
    assert_eq!(payloads(&client, TaskState::Waiting), ["5", "4", "3", "2", "1", "0"]);
    Ok(())
}
