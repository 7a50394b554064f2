//! A worker that has only a task's name overrides no option that the producer has set.

use std::time::Duration;

use harness::{CAP, Gate, eventually, wait_until};
use taskrunner::runner::{Context, Task, TaskResult};

use super::{QueueFixture, field, noting};

fn fails(_: &Context, (): ()) -> TaskResult {
    Err("no luck".into())
}

#[test]
fn it_applies_the_producers_retries_and_timeout_also_after_a_delay() -> TaskResult {
    let fixture = QueueFixture::new("retries");
    let _runner = fixture.builder().task("job", |context: &Context, ()| context.sleep(2 * CAP)).start()?;
    let task = Task::<()>::new("job").retries(0).timeout(Duration::from_millis(10));
    let client = fixture.client().connect()?;
    task.dispatch(&client, &())?;
    task.prepare(&client).delay(Duration::from_millis(1)).send(&())?;

    wait_until(|| fixture.dead_letters().len() == 2);
    for letter in fixture.dead_letters() {
        assert_eq!(field(&letter, "attempts"), "1");
        assert!(field(&letter, "error").contains("timeout"), "{letter:?}");
    }
    Ok(())
}

#[test]
fn a_worker_with_any_option_applies_its_own_retries() -> TaskResult {
    let fixture = QueueFixture::new("own");
    let _runner = fixture.builder().task(Task::new("job").retries(10), fails).start()?;
    Task::<()>::new("job").retries(0).dispatch(&fixture.client().connect()?, &())?;
    wait_until(|| fixture.retry_count() == 1);
    assert!(fixture.dead_letters().is_empty());
    Ok(())
}

#[test]
fn it_leaves_the_producers_limit_in_force() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("limit"), Gate::new());
    let client = fixture.client().connect()?;
    for _ in 0..3 {
        Task::<()>::new("job").concurrency(1).dispatch(&client, &())?;
    }
    let declared_at = || client.stats().expect("it answers").limits.first().map(|limit| limit.declared_at);
    let held = gate.clone();
    let _runner = fixture.builder().task("job", move |_: &Context, ()| held.pass()).start()?;
    gate.hold(|| {
        // A limit that a worker lacks would lapse at its third declaration.
        for _ in 0..4 {
            let before = declared_at();
            wait_until(|| declared_at() != before);
        }
        assert_eq!(client.stats().expect("it answers").limited, 2);
    });
    Ok(())
}

#[test]
fn the_latest_dispatch_sets_the_numbers_of_such_a_limit() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("numbers"), Gate::new());
    let (client, held) = (fixture.client().connect()?, gate.clone());
    let _runner = fixture.builder().task("job", move |_: &Context, ()| held.pass()).start()?;
    let dispatch =
        |count| Task::<()>::new("job").concurrency(count).dispatch(&client, &()).expect("it is added");
    dispatch(5);
    gate.hold(|| {
        dispatch(1);
        let stats = client.stats().expect("it answers");
        assert_eq!((stats.limits[0].count, stats.limited), (1, 1));
    });
    gate.hold(|| ());
    Ok(())
}

#[test]
fn a_retry_waits_for_the_producers_limit_again() -> TaskResult {
    let fixture = QueueFixture::new("retry");
    let (client, (work, runs)) = (fixture.client().connect()?, noting::<()>());
    let work = move |context: &Context, ()| work(context, ()).ok().map_or(Ok(()), |()| fails(context, ()));
    let _runner = fixture.builder().task("job", work).start()?;
    let id = Task::<()>::new("job").rate_limit(1, Duration::from_secs(3600)).dispatch(&client, &())?;
    wait_until(|| fixture.retry_count() == 1);

    client.retry_task(&id)?;
    eventually(CAP, || client.stats().ok().filter(|stats| stats.limited == 1).ok_or(runs.len()));
    assert_eq!(runs.len(), 1);
    Ok(())
}
