//! Batches, progress and results on the command line.

use harness::{CAP, eventually};
use serde_json::json;
use taskrunner::runner::{Context, Task, TaskResult};

use super::{HOUR, Shop, assert_has, column};

#[test]
fn show_has_a_tasks_batch_progress_and_result_and_cancel_takes_a_batch() -> TaskResult {
    let (shop, sleep) = (Shop::new(), Task::<u32>::new("sleep").returning::<[u32; 1]>(HOUR));
    let run = |context: &Context, hours| {
        context.save_checkpoint("page 2").and(context.report_progress(1, 4))?;
        context.sleep(HOUR * hours).map(|()| [hours])
    };
    let runner = shop.instance().task_with_result(&sleep, run).start()?;
    let mut batch = runner.client().batch(&sleep, &0)?;
    let member = batch.add(&sleep, &1)?;
    batch.seal()?;
    let (id, show) = (batch.id(), |id: &str| shop.json(&format!("show {id}")).remove(0));
    let task = eventually(CAP, || {
        Some(show(&member)).filter(|task| task["progress"]["total"] == 4).ok_or("no progress")
    });
    assert_eq!(
        json!([task["batch"], task["progress"]["done"], task["checkpoint"]]),
        json!([id, 1, "page 2"])
    );
    assert_has(&shop.text(&format!("show {member}")), &[id, "1 of 4 (25%)", "checkpoint   \"page 2\""]);
    assert_eq!(show(id)["state"], "sealed");
    shop.dispatch("outsider 1");
    assert_has(&shop.text("batches"), &[id, "0 of 1 tasks ended"]);
    assert_has(&shop.text(&format!("show {id}")), &["waits for    1 more"]);
    assert_eq!(column(&shop.json(&format!("list --batch {id}")), "id"), json!([member]));

    assert_eq!(shop.json(&format!("cancel {id}"))[0]["outcome"], "requested");
    let last =
        runner.client().wait_for_batch(id, CAP)?.and_then(|batch| batch.final_task_id).expect("it finishes");
    sleep.wait(runner.client(), &last, CAP)?;
    assert_has(&shop.text(&format!("show {id}")), &["finished, cancelled", "cancelled    1", &last]);
    assert_eq!(json!([show(&member)["state"], show(&last)["result"]]), json!(["cancelled", [0]]));
    assert!(shop.json("batches").is_empty());
    Ok(())
}
