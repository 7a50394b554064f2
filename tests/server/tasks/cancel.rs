//! Tasks that somebody has cancelled, wherever they were.

use std::io;
use std::time::Duration;

use crossbeam_channel::{bounded, unbounded};
use harness::{CAP, Reply, Server, eventually, wait_until};
use taskrunner::runner::{
    AnyTask, Cancellation, Client, Completion, Context, DeadLetterFilter, ErrorKind, Retry, Task, TaskResult,
};

use super::{
    QueueFixture, Remaining, STREAM, abandon_all_entries, client_at, noting, on_server_and_cluster, runner_at,
};

const MS: fn(u64) -> Duration = Duration::from_millis;
const MINUTE: Duration = Duration::from_secs(60);

fn unique(name: &str) -> Task<u32> {
    Task::new(name).unique(MINUTE).backoff(|_| MINUTE)
}

fn client(fixture: &QueueFixture, task: impl Into<AnyTask>) -> Client {
    let client = fixture.client().task(task);
    client.connect().expect("good options")
}

impl QueueFixture {
    /// Waits until nothing is left of any task, and no cancelled one is remembered.
    #[track_caller]
    fn wait_until_forgotten(&self) {
        self.wait_until_empty();
        assert!(self.dead_letters().is_empty(), "{:?}", self.dead_letters());
        let cancelled = format!("{STREAM}:cancelled:{}", self.group);
        eventually(CAP, || match self.server.command(&["ZRANGE", &cancelled, "0", "-1"]) {
            Reply::List(left) if left.is_empty() => Ok(()),
            left => Err(left),
        });
    }
}

#[test]
fn a_task_that_is_cancelled_in_the_queue_or_while_it_is_delayed_never_starts_and_frees_its_lock() {
    let fixture = QueueFixture::new("cancel-waiting");
    let client = client(&fixture, unique("note"));
    let first = client.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(client.dispatch("note", &2).expect_err("the lock is held").kind(), ErrorKind::Duplicate);
    assert_eq!(client.cancel(&first).expect("an answer"), Cancellation::Removed);
    assert_eq!(client.cancel(&first).expect("an answer"), Cancellation::NotFound);
    client.dispatch("note", &3).expect("the lock is free");
    let delayed = client.dispatch_after("note", &4, MINUTE).expect("it is dispatched");
    assert_eq!(client.cancel(delayed.id()).expect("an answer"), Cancellation::Removed);

    let (work, runs) = noting::<u32>();
    let _runner = fixture.builder().task(unique("note"), work).start().expect("it starts");
    assert_eq!(runs.recv_timeout(CAP), Ok((3, 1)));
    fixture.wait_until_forgotten();
    assert_eq!((runs.len(), client.stats().expect("an answer").delayed), (0, 0));
}

#[test]
fn a_failed_task_that_is_cancelled_is_not_tried_again_whether_it_waits_or_is_back_in_the_queue() {
    let fixture = QueueFixture::new("cancel-failed");
    let (run, runs) = unbounded();
    let fails = move |context: &Context, (): ()| {
        run.send(context.id().to_owned()).ok();
        Err("no luck")
    };
    let task = || Task::new("fails").unique(MINUTE).backoff(|_| MINUTE);
    let client = client(&fixture, task());
    let start = || fixture.builder().task(task(), fails.clone()).start().expect("it starts");
    let fail_one = || {
        let id = client.dispatch("fails", &()).expect("the lock is free");
        assert_eq!(runs.recv_timeout(CAP).as_ref(), Ok(&id));
        wait_until(|| fixture.retry_count() == 1);
        id
    };
    let runner = start();
    assert_eq!(client.cancel(&fail_one()).expect("an answer"), Cancellation::Removed);
    assert_eq!(fixture.retry_count(), 0);

    let is_back = fail_one();
    runner.stop(CAP).expect("it stops");
    // This leader moves the task back, but fetches only from another queue.
    let leader =
        fixture.builder().queue(fixture.queue().weight(0)).add_queue("other").start().expect("it starts");
    assert_eq!(client.retry_now(None).expect("an answer"), 1);
    wait_until(|| (fixture.retry_count(), fixture.remaining()) == (0, Remaining { entries: 1, pending: 0 }));
    assert_eq!(client.cancel(&is_back).expect("an answer"), Cancellation::Removed);
    leader.stop(CAP).expect("it stops");
    fixture.wait_until_forgotten();
    let _runner = start();
    fail_one();
}

#[test]
fn a_running_task_that_is_cancelled_ends_early_and_is_neither_tried_again_nor_a_dead_letter() {
    let fixture = QueueFixture::new("cancel-running");
    let (run, runs) = unbounded();
    let work = move |context: &Context, fails: bool| {
        if fails && context.attempt() == 1 {
            return Err("no luck".into());
        }
        run.send((context.id().to_owned(), context.attempt())).ok();
        Ok::<(), Box<dyn std::error::Error + Send + Sync>>(context.sleep(CAP)?)
    };
    let task = || Task::new("waits").retries(1).unique(MINUTE).backoff(|_| MS(20));
    let _runner = fixture.builder().task(task(), work).start().expect("it starts");
    let client = client(&fixture, task());
    // At its first attempt, at its second one, and after a delay.
    for (attempt, fails, delay) in [(1, false, None), (2, true, None), (1, false, Some(MS(20)))] {
        let id = match delay {
            None => client.dispatch("waits", &fails),
            Some(delay) => client.dispatch_after("waits", &fails, delay).map(|task| task.id().to_owned()),
        };
        let id = id.expect("the lock is free");
        assert_eq!(runs.recv_timeout(CAP), Ok((id.clone(), attempt)));
        assert_eq!(client.cancel(&id).expect("an answer"), Cancellation::Requested);
        fixture.wait_until_forgotten();
        assert_eq!(client.cancel(&id).expect("an answer"), Cancellation::NotFound);
    }
    assert!(runs.is_empty());
}

#[test]
fn a_task_that_is_cancelled_after_its_process_has_died_is_not_run_by_another() {
    let fixture = QueueFixture::new("cancel-orphan");
    let client = client(&fixture, unique("note"));
    let id = client.dispatch("note", &1).expect("it is dispatched");
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    abandon_all_entries(&fixture);
    assert_eq!(client.cancel(&id).expect("an answer"), Cancellation::Requested);
    let (work, runs) = noting::<u32>();
    let _runner = fixture.builder().task(unique("note"), work).start().expect("it starts");
    fixture.wait_until_forgotten();
    client.dispatch("note", &2).expect("the lock is free");
    assert_eq!(runs.recv_timeout(CAP), Ok((2, 1)));
}

/// The message is lost, and the task fails before the next heartbeat.
#[test]
fn a_cancelled_task_is_neither_tried_again_nor_a_dead_letter_if_its_instance_has_not_heard_of_it() {
    for retries in [0, 1] {
        let fixture = QueueFixture::new("cancel-unheard");
        let ((run, runs), (go, of_go)) = (unbounded(), bounded::<()>(0));
        let work = move |_: &Context, (): ()| {
            run.send(()).ok();
            of_go.recv_timeout(CAP).ok();
            Err(io::Error::other("no luck"))
        };
        let task = Task::new("fails").retries(retries).unique(MINUTE).backoff(|_| MS(20));
        let runner = fixture.builder().task(task, work).start().expect("it starts");
        let id = runner.dispatch("fails", &()).expect("it is dispatched");
        runs.recv_timeout(CAP).expect("it runs");
        // What `cancel` does, without the message.
        let cancelled = format!("{STREAM}:cancelled:{}", fixture.group);
        fixture.server.command(&["ZADD", &cancelled, "1e15", &id]);
        drop(go);
        fixture.wait_until_forgotten();
        assert!(runs.is_empty(), "with {retries} retries");
        eventually(CAP, || runner.dispatch("fails", &()));
    }
}

#[test]
fn on_a_cluster_a_cancelled_task_is_no_dead_letter_if_its_instance_has_not_heard_of_it() -> TaskResult {
    let (server, task) = (Server::start(), Task::<()>::new("fails").retries(0));
    let ((started, starts), (go, may_go)) = (unbounded(), bounded::<()>(0));
    let work = move |_: &Context, ()| -> TaskResult {
        started.send(())?;
        Ok(may_go.recv_timeout(CAP)?)
    };
    let runner = runner_at(&server.cluster_url()).task(&task, work).start()?;
    let id = task.dispatch(runner.client(), &())?;
    starts.recv_timeout(CAP)?;
    server.command(&["ZADD", "{g:queue}:cancelled:g", "1e15", &id]);
    drop(go);
    wait_until(|| server.command(&["XLEN", "g:queue"]).int() == 0);
    assert_eq!(runner.client().stats()?.dead_letters, 0);
    Ok(())
}

#[test]
fn what_has_ended_is_a_dead_letter_or_never_was_is_not_found() {
    let fixture = QueueFixture::new("cancel-nothing");
    let work = |_: &Context, fails: bool| if fails { Err(Retry::never("no luck")) } else { Ok(()) };
    let runner = fixture.builder().task("ends", work).start().expect("it starts");
    let ids = [false, true].map(|fails| runner.dispatch("ends", &fails).expect("it is dispatched"));
    fixture.wait_until_empty();
    eventually(CAP, || if fixture.dead_letters().len() == 1 { Ok(()) } else { Err("no dead letter") });
    let others = ["", "0-0", "17", "no id", "*", "8c9d7a36-4f5b-4a0e-9d5e-0d7c2f9e1a11"].map(str::to_owned);
    for id in ids.iter().chain(&others) {
        assert_eq!(runner.cancel(id).expect("an answer"), Cancellation::NotFound, "{id:?}");
    }
    // A requeued one keeps its id, and runs.
    let all = DeadLetterFilter::all();
    assert_eq!(runner.client().requeue(&all).expect("an answer").tasks, 1);
    eventually(CAP, || match fixture.dead_letters().pop() {
        Some(fields) if fields.iter().any(|(name, value)| name == "id" && *value == ids[1]) => Ok(()),
        other => Err(other),
    });
}

#[test]
fn a_task_is_found_behind_thousands_of_others() {
    const OTHERS: u32 = 3000;
    let fixture = QueueFixture::new("cancel-behind");
    let client = client(&fixture, "note");
    let delayed = [(); 2].map(|()| client.dispatch_after("note", &0, MINUTE).expect("it is dispatched"));
    fixture.fill(OTHERS);
    // As the leader moves a delayed task, and as an instance keeps a failed one.
    let script = "redis.call('ZADD', KEYS[1], 1e15, cmsgpack.pack(ARGV[1], {'payload', '{}', 'retry', ARGV[1] .. ' 1 g'})) \
                  for i = 1, 3000 do redis.call('ZADD', KEYS[1], 1e15, cmsgpack.pack(i .. '-0', {'payload', '{}'})) end \
                  return redis.call('XADD', KEYS[2], '*', 'payload', '{}', 'retry', ARGV[2] .. ' 0 ')";
    let retries = fixture.retries_key();
    fixture.server.command(&["EVAL", script, "2", &retries, STREAM, "99999-0", "some-id"]);
    fixture.fill(OTHERS);
    for id in ["99999-0", "some-id", delayed[0].id()] {
        assert_eq!(client.cancel(id).expect("an answer"), Cancellation::Removed, "{id}");
        assert_eq!(client.cancel(id).expect("an answer"), Cancellation::NotFound, "{id}");
    }
    assert_eq!((fixture.remaining().entries, fixture.retry_count()), (i64::from(2 * OTHERS), 3000));
    assert!(client.cancel_delayed(&delayed[1]).expect("an answer"));
}

#[test]
fn a_delayed_task_whose_id_does_not_tell_its_time_is_found() -> TaskResult {
    let fixture = QueueFixture::new("cancel-foreign");
    let (client, set) = (client(&fixture, "note"), format!("taskrunner:{}:delayed_tasks", fixture.group));
    for id in ["a", "b"] {
        let member = format!(r#"{{"id":"{id}","task":"note","time":1,"payload":2}}"#);
        fixture.server.command(&["ZADD", &set, "1", &member]);
    }
    assert_eq!(client.cancel("b")?, Cancellation::Removed);
    assert_eq!(client.cancel("b")?, Cancellation::NotFound);
    assert_eq!(client.cancel("a")?, Cancellation::Removed);
    Ok(())
}

#[test]
fn a_delayed_task_stays_if_its_cancellation_cannot_be_recorded() -> TaskResult {
    let (fixture, task) =
        (QueueFixture::new("cancel-unrecorded"), Task::<u32>::new("sum").returning::<u32>(MINUTE));
    let client = client(&fixture, &task);
    let delayed = task.dispatch_after(&client, &1, MINUTE)?;
    fixture.server.command(&["ACL", "SETUSER", "default", "-@scripting"]);
    assert!(client.cancel_delayed(&delayed).is_err());

    fixture.server.command(&["ACL", "SETUSER", "default", "+@all"]);
    assert!(client.cancel_delayed(&delayed)?);
    assert_eq!(task.wait(&client, delayed.id(), CAP)?, Some(Completion::Cancelled));
    Ok(())
}

#[test]
fn a_runner_cancels_in_all_its_queues_unless_the_id_is_ambiguous() {
    on_server_and_cluster(|server, url| {
        for queue in ["queue", "bulk"] {
            client_at(url).inspector().pause(queue)?;
            server.command(&["XADD", &format!("g:{queue}"), "1-1", "payload", "{}"]);
        }
        let (mail, report) =
            (Task::<u32>::new("mail").queue("bulk"), Task::<u32>::new("report").queue("slow"));
        let runner = runner_at(url).add_queue("bulk").declare(&report).start()?;
        let client = runner.client();
        let later = mail.dispatch_after(client, &2, 9 * CAP)?;
        for id in [&mail.dispatch(client, &1)?, later.id(), &report.dispatch(client, &3)?] {
            assert_eq!(client.for_queue("queue")?.cancel(id)?, Cancellation::NotFound);
            assert_eq!(
                [client.cancel(id)?, client.cancel(id)?],
                [Cancellation::Removed, Cancellation::NotFound]
            );
        }
        let error = client.cancel("1-1").expect_err("two queues have it").to_string();
        assert!(error.contains(r#"["queue", "bulk"]"#), "{error}");
        assert_eq!([mail.cancel(client, "1-1")?, client.cancel("1-1")?], [Cancellation::Removed; 2]);
        Ok(())
    });
}
