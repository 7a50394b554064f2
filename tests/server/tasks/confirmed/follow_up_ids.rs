//! If Redis forgets that a task has ended, its follow-ups and its batch's final task come again with the same ids.

use std::collections::BTreeSet;
use std::time::SystemTime;

use taskrunner::runner::{FinalState, Queue, Retention, TaskQuery, TaskState};

use super::*;

/// The follow-ups that run. Two of them are equal.
fn kinds() -> [Task<u32>; 7] {
    [
        Task::new("child"),
        Task::new("child"),
        Task::new("elsewhere").queue("other"),
        Task::<u32>::new("unique").unique(HOUR),
        Task::<u32>::new("limited").concurrency_by(1, u32::to_string),
        Task::<u32>::new("limited elsewhere").queue("other").concurrency_by(1, u32::to_string),
        Task::new("delayed"),
    ]
}

/// Runs the stored parent, and returns the name and the id of each task that follows from it.
fn run_workflow(url: &str) -> BTreeSet<(String, String)> {
    let (seen, runs) = unbounded();
    let parent = |context: &Context, _| -> TaskResult {
        let [now @ .., delayed] = kinds();
        now.iter().try_for_each(|task| context.then(task, &1))?;
        Ok(context.then_after(delayed, &1, Duration::from_millis(1))?)
    };
    let mut builder = TaskRunner::builder(url, "g").call_limit(CAP).add_queue("other").task(plain(), parent);
    for task in kinds().into_iter().skip(1).chain([Task::new("final")]) {
        let seen = seen.clone();
        builder = builder.task(task, move |context: &Context, _| -> TaskResult {
            Ok(seen.send((context.task().to_owned(), context.id().to_owned()))?)
        });
    }
    let runner = builder.start().expect("good options");
    let ids = (0..=kinds().len()).map(|_| runs.recv_timeout(CAP).expect("each runs")).collect();
    runner.stop(CAP).expect("it stops");
    ids
}

#[test]
fn a_task_that_runs_again_after_a_loss_adds_the_same_ids() -> TaskResult {
    for url_of in [Server::url, Server::cluster_url] {
        let mut server = Server::start();
        let (url, client) = (url_of(&server), client(&url_of(&server)));
        let mut batch = client.batch(Task::<u32>::new("final"), &1)?;
        batch.add(plain(), &1)?;
        batch.seal()?;
        ok(&server, &["SAVE"]);

        let first = run_workflow(&url);
        assert_eq!(BTreeSet::from_iter(first.iter().map(|(_, id)| id)).len(), kinds().len() + 1);
        let final_id =
            client.batch_info(batch.id())?.and_then(|info| info.final_task_id).ok_or("no final task")?;
        assert!(first.contains(&("final".to_owned(), final_id)), "{first:?}");

        server.restart();
        assert_eq!(run_workflow(&url), first);
    }
    Ok(())
}

#[test]
fn another_parent_gives_other_ids() -> TaskResult {
    let server = Server::start();
    let client = client(&server.url());
    let mut ids = BTreeSet::new();
    for _ in 0..2 {
        let mut batch = client.batch(Task::<u32>::new("final"), &1)?;
        batch.add(plain(), &1)?;
        batch.seal()?;
        ids.extend(run_workflow(&server.url()));
    }
    assert_eq!(ids.len(), 2 * (kinds().len() + 1));
    Ok(())
}

#[test]
fn a_follow_up_in_a_long_queue_is_found_without_a_scan_and_its_age_starts_when_it_is_enqueued() -> TaskResult
{
    let server = Server::start();
    let queue = Queue::named("other").keep_finished(Retention::unlimited());
    let parent = |context: &Context, _| -> TaskResult {
        Ok((0..1000)
            .try_for_each(|number| context.then(Task::<u32>::new("child").queue("other"), &number))?)
    };
    let runner = TaskRunner::builder(server.url(), "g").call_limit(CAP).task(plain(), parent).start()?;
    let before = SystemTime::now() - Duration::from_millis(1);
    plain().dispatch(runner.client(), &1)?;
    wait_until(|| server.command(&["XLEN", "g:other"]).int() == 1000);
    assert!(server.command(&["ZCARD", "g:other:index:g"]).int() >= 500);

    let inspector = runner.client().inspector();
    let first = inspector.list("other", &TaskQuery::new(TaskState::Waiting).limit(1))?.tasks.remove(0);
    let succeed = |_: &Context, _: u32| TaskResult::Ok(());
    let _other = TaskRunner::builder(server.url(), "g")
        .queue(queue)
        .task(Task::<u32>::new("child"), succeed)
        .start()?;
    let finished = eventually(CAP, || inspector.finished("other", &first.id).ok().flatten().ok_or("not yet"));
    assert!(finished.dispatched_at.is_some_and(|at| (before..=finished.finished_at).contains(&at)));
    Ok(())
}

#[test]
fn a_repeat_that_finds_its_unique_lock_taken_leaves_the_first_copy_alone() -> TaskResult {
    let server = Server::start();
    let child = || Task::<u32>::new("child").unique(HOUR).queue("other");
    let parent = move |context: &Context, _| -> TaskResult { Ok(context.then(child(), &1)?) };
    let other = Queue::named("other").keep_finished(Retention::unlimited());
    let runner = TaskRunner::builder(server.url(), "g")
        .call_limit(CAP)
        .add_queue(other)
        .task(plain(), parent)
        .start()?;
    let inspector = runner.client().inspector();
    inspector.pause("other")?;

    // The same parent, stored twice.
    for _ in 0..2 {
        let message = r#"{"task_name":"plain","payload":1}"#;
        server.command(&["XADD", "g:queue", "*", "payload", message, "retry", "1-1 0 "]);
        wait_until(|| {
            server.command(&["XLEN", "g:queue"]).int() + server.command(&["EXISTS", "g:queue:outbox:g"]).int()
                == 0
        });
    }
    assert_eq!(server.command(&["XLEN", "g:other"]).int(), 1);
    let entry = server.command(&["XRANGE", "g:other", "-", "+"]);
    let retry = entry.list()[0].list()[1].list().last().ok_or("no field")?.text();
    let id = retry.split(' ').next().ok_or("no id")?;
    assert!(id.starts_with("then-") && inspector.finished("other", id)?.is_none(), "{id}");
    Ok(())
}

#[test]
fn a_delayed_follow_up_that_is_dropped_as_a_duplicate_is_recorded_as_cancelled() -> TaskResult {
    let server = Server::start();
    let child = || Task::<u32>::new("child").unique(HOUR);
    let parent = move |context: &Context, _| -> TaskResult { Ok(context.then_after(child(), &1, HOUR)?) };
    let queue = Queue::default().keep_finished(Retention::unlimited());
    let runner =
        TaskRunner::builder(server.url(), "g").call_limit(CAP).queue(queue).task(plain(), parent).start()?;
    let client = runner.client();
    child().dispatch(client, &1)?;
    plain().dispatch(client, &1)?;

    let delayed =
        eventually(CAP, || client.delayed(1).ok().and_then(|mut tasks| tasks.pop()).ok_or("none yet"));
    server.command(&["ZADD", "g:queue:workflow-delayed:g", "XX", "1", &delayed.entry]);
    server.command(&["PUBLISH", "taskrunner:g:workflow-delayed:wake", "1"]);
    let id = delayed.id.ok_or("no id")?;
    let finished =
        eventually(CAP, || client.inspector().finished("queue", &id).ok().flatten().ok_or("not yet"));
    assert_eq!(finished.state, FinalState::Cancelled);
    Ok(())
}
