//! Tasks that somebody has cancelled, wherever they were.

use std::io;
use std::time::Duration;

use crossbeam_channel::{bounded, unbounded};
use taskrunner::runner::{AnyTask, Cancellation, Client, Context, DeadLetterFilter, ErrorKind, Retry, Task};

use super::{Bench, QUIET, STREAM, leave_all, noting};
use crate::support::{CAP, Reply, eventually};

const MS: fn(u64) -> Duration = Duration::from_millis;
const MINUTE: Duration = Duration::from_secs(60);

fn unique(name: &str) -> Task<u32> {
    Task::new(name).unique(MINUTE).backoff(|_| MINUTE)
}

fn client(bench: &Bench, task: impl Into<AnyTask>) -> Client {
    let client = Client::builder(bench.server.url(), bench.group.as_str()).queue(bench.queue()).task(task);
    client.connect().expect("good options")
}

impl Bench {
    /// Waits until nothing is left of any task, and no cancelled one is remembered.
    #[track_caller]
    fn forgets_all(&self) {
        self.is_emptied();
        assert!(self.dead().is_empty(), "{:?}", self.dead());
        let cancelled = format!("{STREAM}:cancelled:{}", self.group);
        eventually(CAP, || match self.server.command(&["ZRANGE", &cancelled, "0", "-1"]) {
            Reply::List(left) if left.is_empty() => Ok(()),
            left => Err(left),
        });
    }
}

#[test]
fn a_task_that_is_cancelled_in_the_queue_or_while_it_is_delayed_never_starts_and_frees_its_lock() {
    let bench = Bench::new("cancel-waiting");
    let client = client(&bench, unique("note"));
    let first = client.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(client.dispatch("note", &2).expect_err("the lock is held").kind(), ErrorKind::Duplicate);
    assert_eq!(client.cancel(&first).expect("an answer"), Cancellation::Removed);
    assert_eq!(client.cancel(&first).expect("an answer"), Cancellation::NotFound);
    client.dispatch("note", &3).expect("the lock is free");
    let delayed = client.dispatch_after("note", &4, MS(200)).expect("it is dispatched");
    assert_eq!(client.cancel(delayed.id()).expect("an answer"), Cancellation::Removed);

    let (work, runs) = noting::<u32>();
    let _runner = bench.builder().task(unique("note"), work).start().expect("it starts");
    assert_eq!(runs.recv_timeout(CAP), Ok((3, 1)));
    assert!(runs.recv_timeout(MS(200) + QUIET).is_err());
    bench.forgets_all();
}

#[test]
fn a_failed_task_that_is_cancelled_is_not_tried_again_whether_it_waits_or_is_back_in_the_queue() {
    let bench = Bench::new("cancel-failed");
    let ((run, runs), (go, of_go)) = (unbounded(), bounded::<()>(0));
    let fails = move |context: &Context, delay: u32| {
        run.send(context.attempt()).ok();
        Err::<(), _>(Retry::after(MS(delay.into()), "no luck"))
    };
    let runner = bench
        .builder()
        .workers(1)
        .task(unique("fails"), fails)
        .task("blocks", move |_: &Context, (): ()| {
            of_go.recv_timeout(CAP).ok();
            Ok::<(), io::Error>(())
        })
        .start()
        .expect("it starts");
    let waits = runner.dispatch("fails", &60_000).expect("it is dispatched");
    eventually(CAP, || if bench.failing() == 1 { Ok(()) } else { Err("it has not failed") });
    assert_eq!(runner.cancel(&waits).expect("an answer"), Cancellation::Removed);
    assert_eq!(bench.failing(), 0);

    let is_back = runner.dispatch("fails", &200).expect("the lock is free");
    assert_eq!([(); 2].map(|()| runs.recv_timeout(CAP)), [Ok(1), Ok(1)]);
    runner.dispatch("blocks", &()).expect("it is dispatched");
    eventually(CAP, || match (bench.failing(), bench.left()) {
        (0, (2, 1)) => Ok(()),
        left => Err(left),
    });
    assert_eq!(runner.cancel(&is_back).expect("an answer"), Cancellation::Removed);
    drop(go);
    bench.forgets_all();
    runner.dispatch("fails", &60_000).expect("the lock is free");
    assert_eq!(runs.recv_timeout(CAP), Ok(1));
    assert!(runs.recv_timeout(QUIET).is_err());
}

#[test]
fn a_running_task_that_is_cancelled_ends_early_and_is_neither_tried_again_nor_a_dead_letter() {
    let bench = Bench::new("cancel-running");
    let (run, runs) = unbounded();
    let work = move |context: &Context, fails: bool| {
        if fails && context.attempt() == 1 {
            return Err("no luck".into());
        }
        run.send((context.id().to_owned(), context.attempt())).ok();
        Ok::<(), Box<dyn std::error::Error + Send + Sync>>(context.sleep(CAP)?)
    };
    let task = || Task::new("waits").retries(1).unique(MINUTE).backoff(|_| MS(20));
    let _runner = bench
        .builder()
        .queue(bench.queue().reclaim_delay(MINUTE))
        .task(task(), work)
        .start()
        .expect("it starts");
    let client = client(&bench, task());
    // At its first attempt, at its second one, and after a delay.
    for (attempt, fails, delay) in [(1, false, None), (2, true, None), (1, false, Some(MS(20)))] {
        let id = match delay {
            None => client.dispatch("waits", &fails),
            Some(delay) => client.dispatch_after("waits", &fails, delay).map(|task| task.id().to_owned()),
        };
        let id = id.expect("the lock is free");
        assert_eq!(runs.recv_timeout(CAP), Ok((id.clone(), attempt)));
        assert_eq!(client.cancel(&id).expect("an answer"), Cancellation::Requested);
        bench.forgets_all();
        assert_eq!(client.cancel(&id).expect("an answer"), Cancellation::NotFound);
    }
    assert!(runs.recv_timeout(QUIET).is_err());
}

#[test]
fn a_task_that_is_cancelled_after_its_process_has_died_is_not_run_by_another() {
    let bench = Bench::new("cancel-orphan");
    let client = client(&bench, unique("note"));
    let id = client.dispatch("note", &1).expect("it is dispatched");
    bench.server.command(&["XGROUP", "CREATE", STREAM, &bench.group, "0-0"]);
    leave_all(&bench);
    assert_eq!(client.cancel(&id).expect("an answer"), Cancellation::Requested);
    let (work, runs) = noting::<u32>();
    let _runner = bench.builder().task(unique("note"), work).start().expect("it starts");
    bench.forgets_all();
    client.dispatch("note", &2).expect("the lock is free");
    assert_eq!(runs.recv_timeout(CAP), Ok((2, 1)));
}

/// The message is lost, and the task fails before the next heartbeat.
#[test]
fn a_cancelled_task_is_neither_tried_again_nor_a_dead_letter_if_its_instance_has_not_heard_of_it() {
    for retries in [0, 1] {
        let bench = Bench::new("cancel-unheard");
        let ((run, runs), (go, of_go)) = (unbounded(), bounded::<()>(0));
        let work = move |_: &Context, (): ()| {
            run.send(()).ok();
            of_go.recv_timeout(CAP).ok();
            Err(io::Error::other("no luck"))
        };
        let task = Task::new("fails").retries(retries).unique(MINUTE).backoff(|_| MS(20));
        let queue = bench.queue().reclaim_delay(MINUTE);
        let runner = bench.builder().queue(queue).task(task, work).start().expect("it starts");
        let id = runner.dispatch("fails", &()).expect("it is dispatched");
        runs.recv_timeout(CAP).expect("it runs");
        // What `cancel` does, without the message.
        let cancelled = format!("{STREAM}:cancelled:{}", bench.group);
        bench.server.command(&["ZADD", &cancelled, "1", &id]);
        drop(go);
        bench.forgets_all();
        assert!(runs.recv_timeout(QUIET).is_err(), "with {retries} retries");
        eventually(CAP, || runner.dispatch("fails", &()));
    }
}

#[test]
fn what_has_ended_is_a_dead_letter_or_never_was_is_not_found() {
    let bench = Bench::new("cancel-nothing");
    let work = |_: &Context, fails: bool| if fails { Err(Retry::never("no luck")) } else { Ok(()) };
    let runner = bench.builder().task("ends", work).start().expect("it starts");
    let ids = [false, true].map(|fails| runner.dispatch("ends", &fails).expect("it is dispatched"));
    bench.is_emptied();
    eventually(CAP, || if bench.dead().len() == 1 { Ok(()) } else { Err("no dead letter") });
    let others = ["", "0-0", "17", "no id", "*", "8c9d7a36-4f5b-4a0e-9d5e-0d7c2f9e1a11"].map(str::to_owned);
    for id in ids.iter().chain(&others) {
        assert_eq!(runner.cancel(id).expect("an answer"), Cancellation::NotFound, "{id:?}");
    }
    // A requeued one keeps its id, and runs.
    let all = DeadLetterFilter::all();
    assert_eq!(runner.client().requeue(&all).expect("an answer").tasks, 1);
    eventually(CAP, || match bench.dead().pop() {
        Some(fields) if fields.iter().any(|(name, value)| name == "id" && *value == ids[1]) => Ok(()),
        other => Err(other),
    });
}

#[test]
fn a_task_is_found_behind_thousands_of_others() {
    const OTHERS: u32 = 3000;
    let bench = Bench::new("cancel-behind");
    let client = client(&bench, "note");
    let delayed = [(); 2].map(|()| client.dispatch_after("note", &0, MINUTE).expect("it is dispatched"));
    bench.pour(OTHERS);
    // As the leader moves a delayed task, and as an instance keeps a failed one.
    let script = "redis.call('ZADD', KEYS[1], 1e15, cmsgpack.pack(ARGV[1], {'payload', '{}', 'retry', ARGV[1] .. ' 1 g'})) \
                  for i = 1, 3000 do redis.call('ZADD', KEYS[1], 1e15, cmsgpack.pack(i .. '-0', {'payload', '{}'})) end \
                  return redis.call('XADD', KEYS[2], '*', 'payload', '{}', 'retry', ARGV[2] .. ' 0 ')";
    let retries = bench.retries();
    bench.server.command(&["EVAL", script, "2", &retries, STREAM, "99999-0", "some-id"]);
    bench.pour(OTHERS);
    for id in ["99999-0", "some-id", delayed[0].id()] {
        assert_eq!(client.cancel(id).expect("an answer"), Cancellation::Removed, "{id}");
        assert_eq!(client.cancel(id).expect("an answer"), Cancellation::NotFound, "{id}");
    }
    assert_eq!((bench.left().0, bench.failing()), (i64::from(2 * OTHERS), 3000));
    assert!(client.cancel_delayed(&delayed[1]).expect("an answer"));
}
