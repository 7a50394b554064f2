//! Rate and concurrency limits.

mod deploys;
mod inspect;
mod lines;
mod pairs;
mod rates;
mod strays;

use std::cell::Cell;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use harness::{CAP, eventually};
use taskrunner::runner::{
    Builder, Cancellation, Client, Context, DeadLetterFilter, ErrorKind, Next, Retry, Task, TaskResult,
    TaskRunner,
};

use super::{QueueFixture, field};

const HOUR: Duration = Duration::from_secs(3600);

/// A payload is a key followed by one digit.
fn key(payload: &str) -> String {
    payload[..payload.len() - 1].to_owned()
}

fn plain() -> Task<String> {
    Task::new("hook").retries(1).backoff(|_| Duration::from_millis(50))
}

fn per_key(count: u32) -> Task<String> {
    plain().concurrency_by(count, |payload| key(payload))
}

/// A run that lasts until the test ends it. Dropping it lets it succeed.
#[derive(Debug)]
struct Run {
    payload: String,
    id: String,
    attempt: u32,
    end: Sender<Retry>,
}

impl Run {
    fn fail(self, error: Retry) {
        self.end.send(error).expect("it runs");
    }
}

/// Runners in this process, whose runs last until the test ends them.
struct LimitFixture {
    fixture: QueueFixture,
    client: Client,
    runs: (Sender<Run>, Receiver<Run>),
}

impl LimitFixture {
    fn new() -> Self {
        let fixture = QueueFixture::new("limits");
        let client = fixture.client().connect().expect("a client");
        Self { fixture, client, runs: unbounded() }
    }

    fn start(&self, task: &Task<String>) -> TaskRunner {
        self.start_with(self.fixture.builder(), task)
    }

    fn start_with(&self, builder: Builder, task: &Task<String>) -> TaskRunner {
        let runs = self.runs.0.clone();
        thread_local!(static PAYLOAD: Cell<Option<String>> = const { Cell::new(None) });
        let handler = |_: &Context, payload| {
            PAYLOAD.set(Some(payload));
            TaskResult::Ok(())
        };
        // A handler that waits for a stop could not succeed during one, so middleware waits instead.
        let work = move |context: &Context, next: Next<'_>| -> TaskResult {
            next.run()?;
            let Some(payload) = PAYLOAD.take() else { return Ok(()) };
            let (end, ended) = bounded(1);
            runs.send(Run { payload, id: context.id().to_owned(), attempt: context.attempt(), end })?;
            // If both are ready, the result that the test has chosen wins over a stop.
            crossbeam_channel::select_biased! {
                recv(ended) -> error => error.map_or(Ok(()), |error| Err(error.into())),
                recv(context.cancelled()) -> _ => Err("asked to end".into()),
            }
        };
        builder
            .queue(self.fixture.queue())
            .workers(4)
            .middleware(work)
            .task(task, handler)
            .start()
            .expect("it starts")
    }

    fn send(&self, task: &Task<String>, payloads: &str) -> Vec<String> {
        let ids = task.dispatch_many(&self.client, payloads.split(' ').map(str::to_owned));
        ids.into_iter().map(|id| id.expect("dispatched")).collect()
    }

    #[track_caller]
    fn next(&self) -> Run {
        let run = self.runs.1.recv_timeout(CAP);
        assert!(run.is_ok(), "nothing started: {:?} {:?}", self.fixture.errors, self.client.stats());
        run.expect("checked")
    }

    /// The next runs, in any order.
    #[track_caller]
    fn starts<const N: usize>(&self, payloads: [&str; N]) -> [Run; N] {
        let mut runs = payloads.map(|_| self.next());
        runs.sort_by_key(|run| run.payload.clone());
        assert_eq!(runs.each_ref().map(|run| &*run.payload), payloads);
        runs
    }

    /// Waits until this many tasks are held back, and checks that no other has started.
    #[track_caller]
    fn holds_back(&self, count: u64) {
        eventually(CAP, || match self.client.stats().expect("stats") {
            stats if stats.limited == count => Ok(()),
            stats => Err(format!("{stats:?} {:?}", self.fixture.errors)),
        });
        self.runs.1.try_recv().expect_err("no other run");
    }

    /// Dispatches tasks of one key and runs the first, which passes its permit to the second. That one stays in the queue.
    fn hand_over_once(&self, task: &Task<String>, payloads: &str) -> Vec<String> {
        let (ids, (began, has_begun)) = (self.send(task, payloads), bounded(1));
        let builder = self.fixture.builder().workers(1).middleware(super::lasts_until_stop(|_| ()));
        let runner = builder.task(task, move |_: &Context, _| began.send(())).start().expect("it starts");
        has_begun.recv_timeout(CAP).expect("it runs");
        runner.stop(CAP).expect("stopped");
        self.holds_back(ids.len() as u64 - 2);
        ids
    }

    #[track_caller]
    fn leaves_nothing(&self) {
        self.fixture.wait_until_empty();
        eventually(CAP, || match self.fixture.server.command(&["KEYS", "tests:queue:limit*"]) {
            keys if keys.list().is_empty() => Ok(()),
            keys => Err(keys),
        });
    }
}

#[test]
fn each_key_runs_in_dispatch_order_through_retries_and_postponements_and_delays_no_other() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let _runners = [fleet.start(&task), fleet.start(&task)];
    let ids = fleet.send(&task, "a1 a2 a3 a4 b1 b2");
    let [a1, b1] = fleet.starts(["a1", "b1"]);
    fleet.holds_back(4);
    drop(b1);
    fleet.starts(["b2"]);
    a1.fail(Retry::after(Duration::from_millis(50), "no luck"));
    for delay in [0, 50, 0] {
        let [a1] = fleet.starts(["a1"]);
        assert_eq!((&a1.id, a1.attempt), (&ids[0], 2));
        a1.fail(Retry::postpone(Duration::from_millis(delay)));
    }
    fleet.starts(["a1"]);
    for (payload, id) in ["a2", "a3", "a4"].into_iter().zip(&ids[1..]) {
        let [run] = fleet.starts([payload]);
        assert_eq!((&run.id, run.attempt), (id, 1));
    }
    fleet.leaves_nothing();
    assert_eq!(fleet.fixture.errors.lock().expect("no panic").len(), 1, "a postponement is no error");
}

#[test]
fn a_dead_or_cancelled_task_lets_the_next_go_and_a_requeued_one_waits_its_turn() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let ids = fleet.send(&task, "a0 a1 a2 a3 a4 a5");
    let cancel = |index: usize| fleet.client.cancel(&ids[index]).expect("cancelled");
    assert_eq!(
        [cancel(0), cancel(4), cancel(4)],
        [Cancellation::Removed, Cancellation::Removed, Cancellation::NotFound]
    );
    fleet.holds_back(3);
    let _runner = fleet.start(&task);
    let [a1] = fleet.starts(["a1"]);
    a1.fail(Retry::never("no luck"));
    let _running = fleet.starts(["a2"]);
    fleet.client.requeue(&DeadLetterFilter::all()).expect("requeued");
    fleet.holds_back(3);
    assert_eq!(cancel(2), Cancellation::Requested);
    let [a3] = fleet.starts(["a3"]);
    a3.fail(Retry::postpone(HOUR));
    eventually(CAP, || (fleet.fixture.retry_count() == 1).then_some(()).ok_or("not postponed"));
    assert_eq!(cancel(3), Cancellation::Removed);
    fleet.starts(["a5"]);
    assert_eq!(fleet.starts(["a1"])[0].id, ids[1]);
    fleet.leaves_nothing();
}

#[test]
fn a_failing_key_keeps_its_order_but_frees_the_limit_of_the_whole_task() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).concurrency(2));
    let _runner = fleet.start(&task);
    fleet.send(&task, "a1 a2 b1 c1 d1");
    let [a1, _b1] = fleet.starts(["a1", "b1"]);
    fleet.holds_back(3);
    a1.fail(Retry::after(HOUR, "down"));
    let [c1] = fleet.starts(["c1"]);
    fleet.client.retry_now(None).expect("retried");
    fleet.holds_back(3);
    drop(c1);
    fleet.starts(["d1"]);
    assert_eq!(fleet.starts(["a1"])[0].attempt, 2);
    fleet.starts(["a2"]);
}

#[test]
fn keys_take_turns_at_a_limit_of_the_whole_task() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).concurrency(1));
    fleet.send(&task, "a1 a2 a3 b1 b2 c1");
    let _runner = fleet.start(&task);
    assert_eq!([(); 6].map(|()| fleet.next().payload), ["a1", "b1", "c1", "a2", "b2", "a3"]);
}

#[test]
fn tasks_whose_producer_knows_no_limit_and_delayed_ones_are_held_back_without_using_an_attempt() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).retries(0));
    let _runner = fleet.start(&task);
    fleet.send(&plain(), "a1");
    let first = fleet.starts(["a1"]);
    let mut ids = fleet.send(&plain(), "a2 a3");
    ids.push(
        task.dispatch_after(&fleet.client, "a4", Duration::from_millis(1)).expect("delayed").id().to_owned(),
    );
    fleet.holds_back(3);
    drop(first);
    for id in ids {
        let run = fleet.next();
        assert_eq!((run.id, run.attempt), (id, 1));
    }
    fleet.leaves_nothing();
}

#[test]
fn keys_are_independent_whatever_they_contain() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let long = "ü".repeat(5000);
    let keys =
        ["", "a", "a0", "a\"", "a\"0 x", "a\n1 0 1 hook\t3", "\0", "~", "{x}", &long, &format!("{long}!")];
    for payload in ["1", "2"].into_iter().flat_map(|digit| keys.map(|key| format!("{key}{digit}"))) {
        task.dispatch(&fleet.client, &payload).expect("dispatched");
    }
    fleet.holds_back(keys.len() as u64);
    let _runner = fleet.start(&task);
    let runs = Vec::from_iter((0..2 * keys.len()).map(|_| fleet.next().payload));
    for name in keys {
        assert!(
            runs.iter().filter(|run| key(run) == name).map(|run| &run[name.len()..]).eq(["1", "2"]),
            "{name:?}"
        );
    }
    fleet.leaves_nothing();
}

#[test]
fn a_key_function_that_panics_fails_the_dispatch_or_makes_a_dead_letter() {
    let (fleet, task) = (LimitFixture::new(), per_key(1));
    let results = task.dispatch_many(&fleet.client, ["a1", "", "b1"].map(str::to_owned));
    let kinds = Vec::from_iter(results.iter().map(|result| result.as_ref().err().map(|error| error.kind())));
    assert_eq!(kinds, [None, Some(ErrorKind::Panicked), None]);
    fleet.send(&plain(), "");
    let _runner = fleet.start(&task);
    fleet.starts(["a1", "b1"]);
    fleet.leaves_nothing();
    let dead = fleet.fixture.dead_letters();
    assert!(field(&dead[0], "error").contains(r#"the limit key of task "hook" panicked"#), "{dead:?}");
    assert!(fleet.runs.1.is_empty(), "it never ran");
}

#[test]
fn invalid_limits_are_refused_by_producers_and_workers() {
    let fleet = LimitFixture::new();
    for (task, problem) in [
        (per_key(0), "a concurrency_by of 0"),
        (plain().rate_limit(0, HOUR), "a rate_limit of 0"),
        (plain().rate_limit(1, HOUR).burst(0), "a burst of 0"),
        (plain().rate_limit(1, Duration::ZERO), "from 1ms to a year"),
        (plain().rate_limit(1, Duration::MAX), "from 1ms to a year"),
        (per_key(1).burst(2), "a burst without a rate limit"),
        (plain().rate_limit(1, HOUR).rate_limit(9, 24 * HOUR), "rate_limit() twice"),
    ] {
        let started = fleet.fixture.builder().task(&task, super::noting().0).start();
        for error in [task.dispatch(&fleet.client, "a1").expect_err(problem), started.expect_err(problem)] {
            assert!(error.to_string().contains(problem), "{error}");
        }
    }
    let error = per_key(1).prepare(&fleet.client).queue("other").send("a1").expect_err("another queue");
    assert!(error.to_string().contains("counted in its own queue"), "{error}");
    fleet.leaves_nothing();
}

#[test]
fn a_task_without_limits_beside_limited_ones_is_only_acknowledged_and_deleted() {
    let (fleet, task, (work, runs)) = (LimitFixture::new(), per_key(1), super::noting::<u8>());
    fleet.fixture.server.command(&["ACL", "SETUSER", "default", "-evalsha"]);
    let runner = fleet.start_with(fleet.fixture.builder().task("free", work), &task);
    fleet.send(&task, "a1 a2");
    let _running = fleet.starts(["a1"]);
    let lines = fleet.fixture.server.monitor(CAP);
    let id = runner.dispatch("free", &7).expect("dispatched");
    runs.recv_timeout(CAP).expect("it runs");
    // A stalled machine adds a heartbeat, whose script has XCLAIM.
    let mut about_it =
        lines.filter(|line| line.contains(&id) && !line.contains("XCLAIM") && !line.contains(" lua] "));
    for expected in ["] \"XACK\"", "] \"XDEL\""] {
        let line = about_it.next().expect("endless");
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn a_full_server_refuses_new_tasks_and_still_drains_those_held_back() {
    let (fleet, task) = (LimitFixture::new(), per_key(1).rate_limit(100, Duration::from_secs(1)));
    let _runner = fleet.start(&task);
    fleet.send(&task, "a1 a2 a3");
    let first = fleet.starts(["a1"]);
    fleet.fixture.server.command(&["CONFIG", "SET", "maxmemory", "1"]);
    task.dispatch(&fleet.client, "a4").expect_err("full");
    drop(first);
    fleet.starts(["a2"]);
    fleet.starts(["a3"]);
    fleet.leaves_nothing();
}
