//! A task's next run gets its checkpoint, and only the run that holds the task can write.

use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::{CAP, eventually};
use taskrunner::runner::{Context, ErrorKind, TaskResult, TestClient};

use super::{EXPIRIES, Gate, RECORDS, Shop, act, step};

#[test]
fn a_checkpoint_survives_a_retry_and_a_deploy_and_is_deleted_with_its_task() -> TaskResult {
    let (shop, (note, notes)) = (Shop::new(), unbounded());
    let run = move |context: &Context, _| {
        let done = context.checkpoint::<u64>()?.unwrap_or(0);
        note.send(done)?;
        let result = act(context, if done == 0 { "fail" } else { "hang" }.to_owned());
        context.save_checkpoint(&(done + 1))?;
        context.report_progress(done + 1, 9)?;
        result
    };
    let id = step().dispatch(&shop.client, "")?;
    for expected in [0..2, 2..3] {
        let runner = shop
            .instance()
            .interrupt_after(Duration::ZERO)
            .task(step().backoff(|_| Duration::ZERO), run.clone())
            .start()?;
        expected.for_each(|done| assert_eq!(notes.recv_timeout(CAP), Ok(done)));
        runner.stop(CAP)?;
    }
    let task = shop.client.inspector().task("queue", &id)?.expect("it waits");
    assert_eq!(
        (task.progress.map(|it| (it.done, it.total)), task.checkpoint.as_deref()),
        (Some((3, 9)), Some("3"))
    );
    // This version never looks at the checkpoint.
    let _runner = shop.instance().task(step(), act).start()?;
    shop.wait_for_count("XLEN", "shop:queue", 0);
    assert_eq!([RECORDS, EXPIRIES].map(|key| shop.count("EXISTS", key)), [0, 0]);
    Ok(())
}

#[test]
fn a_run_that_was_taken_over_can_write_neither_progress_nor_a_checkpoint() -> TaskResult {
    let (shop, gate, (note, notes)) = (Shop::new(), Gate::new(), unbounded());
    let own = gate.clone();
    let run = move |context: &Context, _| -> TaskResult {
        context.save_checkpoint("before")?;
        own.pass()?;
        let results = [context.save_checkpoint("after"), context.report_progress(1, 1)];
        Ok(note.send((results.map(|result| result.map_err(|error| error.kind())), context.is_cancelled()))?)
    };
    let runner = shop.instance().task(step(), run).start()?;
    let id = step().dispatch(&shop.client, "")?;
    gate.hold(|| shop.take_over(&id));
    assert_eq!(notes.recv_timeout(CAP)?, ([Err(ErrorKind::Cancelled); 2], true));
    runner.stop(CAP)?;
    let task = shop.client.inspector().task("queue", &id)?.expect("the other consumer has it");
    assert_eq!((task.progress, task.checkpoint.as_deref()), (None, Some(r#""before""#)));
    Ok(())
}

#[test]
fn the_test_client_passes_checkpoints_on_and_an_invalid_one_replaces_nothing() -> TaskResult {
    let client = TestClient::new();
    let id = step().dispatch(&client, "")?;
    let run = |context: &Context, _| {
        let done = context.checkpoint::<u64>()?.unwrap_or(0) + 1;
        context.save_checkpoint(&done).and(context.report_progress(done, 3))?;
        let invalid =
            [context.save_checkpoint(&"x".repeat(64 << 10)), context.checkpoint::<String>().map(drop)];
        assert_eq!(invalid.map(|result| result.map_err(|error| error.kind())), [Err(ErrorKind::Payload); 2]);
        act(context, if done < 3 { "fail" } else { "ok" }.to_owned())
    };
    assert_eq!(eventually(CAP, || client.run(step(), run)), 1);
    assert_eq!(client.progress(&id).map(|progress| progress.done), Some(3));
    Ok(())
}
