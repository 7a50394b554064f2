//! A worker that was cut off for the reclaim delay calls the callbacks for failed tasks only if the task is still its own.
//! While it waits to hear that, the other queues go on.

use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::{CAP, Gate, Proxy, Reply, Server, cluster, eventually, wait_until};
use taskrunner::runner::{Builder, Context, ErrorKind, Queue, Retry, Task, TaskResult, TaskRunner};

use super::{CALL_LIMIT, QueueFixture, RECLAIM, Remaining, hosted, noting, runner_at};

fn job() -> Task<()> {
    Task::new("job").retries(0)
}

/// Its task fails after the gate. Both callbacks send their names.
fn start_failing(builder: Builder, gate: &Gate) -> (TaskRunner, Receiver<&'static str>) {
    let (called, calls) = unbounded();
    let (gate, on_failed_task) = (gate.clone(), called.clone());
    let runner = builder
        .task(job(), move |_: &Context, ()| gate.pass().and(Err(Retry::never("no luck").into())))
        .on_failed_task(move |_| {
            on_failed_task.send("on_failed_task").ok();
            Err("not handled")
        })
        .failed_task_tries(1)
        .on_dead_letter(move |_| _ = called.send("on_dead_letter"));
    (runner.start().expect("it starts"), calls)
}

fn behind(proxy: &Proxy, fixture: &QueueFixture) -> Builder {
    let queue = fixture.queue().reclaim_delay(RECLAIM);
    TaskRunner::builder(proxy.url(), fixture.group.as_str()).queue(queue).call_limit(CAP)
}

fn cut_off(proxy: &Proxy) {
    proxy.refuse(true);
    proxy.reset_all();
}

fn finish_elsewhere(fixture: &QueueFixture) {
    let (succeed, _runs) = noting::<()>();
    let _other = fixture.reclaiming_builder().task(job(), succeed).start().expect("it starts");
    wait_until(|| fixture.remaining() == Remaining::NONE);
}

/// The run is in the metrics just before the worker settles it. Reading those takes a call, so Redis must not hang.
fn wait_until_the_run_has_failed(runner: &TaskRunner) {
    let counts_it = |line: &str| line.contains(r#"outcome="failed""#) && line.ends_with(" 1");
    wait_until(|| runner.metrics().lines().any(counts_it));
}

/// Another instance finishes the task during an outage, in which `meanwhile` runs too.
fn assert_no_callback_after_a_takeover(meanwhile: impl FnOnce(&Server)) -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    let proxy = Proxy::to(&fixture.server);
    let (report, reports) = unbounded();
    let builder = behind(&proxy, &fixture).on_error(move |error| _ = report.send(error.to_string()));
    let (late, calls) = start_failing(builder, &gate);
    job().dispatch(&fixture.client().connect()?, &())?;

    gate.hold(|| {
        cut_off(&proxy);
        finish_elsewhere(&fixture);
        meanwhile(&fixture.server);
    });
    wait_until_the_run_has_failed(&late);
    proxy.refuse(false);
    wait_until(|| !calls.is_empty() || reports.try_iter().any(|it| it.contains("has taken it over")));

    late.stop(CAP)?;
    assert_eq!(calls.try_iter().next(), None);
    assert!(fixture.dead_letters().is_empty());
    Ok(())
}

#[test]
fn no_callback_is_called_for_a_task_that_another_instance_has_finished() -> TaskResult {
    assert_no_callback_after_a_takeover(|_| ())
}

/// It changes the primary's replication id, as a promotion does.
#[test]
fn a_first_replica_does_not_count_as_a_failover() -> TaskResult {
    assert_no_callback_after_a_takeover(|primary| {
        primary.command(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
        let replica = Server::with(&["--replicaof", "127.0.0.1", &primary.port().to_string()]);
        wait_until(|| replica.command(&["INFO", "replication"]).text().contains("master_link_status:up"));
    })
}

/// An instance whose task fails in an outage that has outlasted the reclaim delay.
struct Outage {
    late: TaskRunner,
    calls: Receiver<&'static str>,
    proxy: Proxy,
    fixture: QueueFixture,
}

impl Outage {
    fn new(begin: fn(&Proxy), configure: impl FnOnce(Builder) -> Builder) -> Self {
        let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
        let proxy = Proxy::to(&fixture.server);
        let (late, calls) = start_failing(configure(behind(&proxy, &fixture)), &gate);
        job().dispatch(&fixture.client().connect().expect("good options"), &()).expect("it is dispatched");
        gate.hold(|| {
            begin(&proxy);
            thread::sleep(RECLAIM);
        });
        Self { late, calls, proxy, fixture }
    }

    #[track_caller]
    fn assert_one_call_of_each(&self) {
        assert_eq!(Vec::from_iter(self.calls.try_iter()), ["on_failed_task", "on_dead_letter"]);
        assert_eq!(self.late.activity().failed, 1);
    }
}

#[test]
fn a_task_that_nobody_has_taken_over_becomes_a_dead_letter_even_during_a_stop() {
    let outage = Outage::new(cut_off, |builder| builder.interrupt_after(CAP));
    wait_until_the_run_has_failed(&outage.late);
    thread::scope(|scope| {
        // It may fail to hand back entries, or to release its lease.
        scope.spawn(|| outage.late.stop(2 * CAP).ok());
        // Long enough for the worker to ask again during the stop.
        thread::sleep(RECLAIM);
        outage.proxy.refuse(false);
    });
    outage.assert_one_call_of_each();
    assert_eq!(outage.fixture.dead_letters().len(), 1);
}

#[test]
fn a_task_that_redis_has_forgotten_gets_its_callbacks() -> TaskResult {
    let outage = Outage::new(cut_off, |builder| builder);
    wait_until_the_run_has_failed(&outage.late);
    outage.fixture.server.command(&["FLUSHALL"]);
    outage.proxy.refuse(false);
    wait_until(|| outage.calls.len() == 2);
    outage.late.stop(CAP)?;
    outage.assert_one_call_of_each();
    Ok(())
}

/// It lacks the fixture's task, which looks finished there.
fn server_with_a_later_task_done(fixture: &QueueFixture) -> Server {
    let server = Server::with(&["--repl-diskless-sync-delay", "0"]);
    let (succeed, runs) = noting::<()>();
    let other = TaskRunner::builder(server.url(), fixture.group.as_str()).queue(fixture.queue());
    let other = other.task(job(), succeed).start().expect("it starts");
    job().dispatch(other.client(), &()).expect("it is dispatched");
    runs.recv_timeout(CAP).expect("it runs");
    other.stop(CAP).expect("it stops");
    server
}

#[test]
fn a_task_that_a_new_server_lacks_gets_its_callbacks_although_the_queue_is_busy() -> TaskResult {
    let outage = Outage::new(cut_off, |builder| builder);
    wait_until_the_run_has_failed(&outage.late);
    let new = server_with_a_later_task_done(&outage.fixture);

    outage.proxy.retarget(new.address());
    outage.proxy.refuse(false);
    wait_until(|| outage.calls.len() == 2);
    outage.late.stop(CAP)?;
    outage.assert_one_call_of_each();
    Ok(())
}

#[test]
fn a_task_that_is_lost_in_a_failover_and_back_gets_its_callbacks() -> TaskResult {
    let outage = Outage::new(cut_off, |builder| builder);
    wait_until_the_run_has_failed(&outage.late);
    let (old, new) = (&outage.fixture.server, server_with_a_later_task_done(&outage.fixture));
    old.command(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    wait_until(|| old.command(&["INFO", "replication"]).text().contains("master_link_status:up"));
    old.command(&["REPLICAOF", "NO", "ONE"]);

    outage.proxy.refuse(false);
    wait_until(|| outage.calls.len() == 2);
    outage.late.stop(CAP)?;
    outage.assert_one_call_of_each();
    Ok(())
}

#[test]
fn without_the_right_to_info_a_broken_connection_counts_as_a_new_server() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    fixture.server.command(&["ACL", "SETUSER", "default", "-info"]);
    let proxy = Proxy::to(&fixture.server);
    // With its only worker busy, no fetch is in flight when the connections break.
    let (late, calls) = start_failing(behind(&proxy, &fixture).workers(1), &gate);
    job().dispatch(&fixture.client().connect()?, &())?;
    gate.hold(|| {
        cut_off(&proxy);
        finish_elsewhere(&fixture);
    });
    wait_until_the_run_has_failed(&late);
    proxy.refuse(false);
    wait_until(|| calls.len() == 2);

    late.stop(CAP)?;
    assert!(fixture.dead_letters().is_empty());
    Ok(())
}

#[test]
fn a_stop_that_interrupts_its_tasks_ends_the_wait_and_calls_the_callbacks() {
    for begin in [cut_off, Proxy::hold] {
        // A call that hangs would outlast the wait below.
        let outage =
            Outage::new(begin, |builder| builder.call_limit(2 * CAP).interrupt_after(Duration::ZERO));
        thread::scope(|scope| {
            scope.spawn(|| outage.late.stop(2 * CAP).ok());
            wait_until(|| outage.calls.len() == 2);
            outage.proxy.refuse(false);
            outage.proxy.pass();
        });
        outage.assert_one_call_of_each();
    }
}

#[test]
fn a_late_worker_does_not_promise_a_retry() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    let proxy = Proxy::to(&fixture.server);
    let (report, reports) = unbounded();
    let builder = behind(&proxy, &fixture).on_error(move |error| _ = report.send(error.to_string()));
    let in_task = gate.clone();
    let fail = move |_: &Context, ()| in_task.pass().and::<()>(Err("no luck".into()));
    let _late = builder.task(job().retries(1).backoff(|_| 10 * CAP), fail).start()?;
    job().dispatch(&fixture.client().connect()?, &())?;
    gate.hold(|| {
        cut_off(&proxy);
        thread::sleep(RECLAIM);
    });

    let retry =
        eventually(CAP, || reports.try_iter().find(|it| it.contains("tried again in")).ok_or("no report"));
    assert!(retry.contains("unless another instance has taken it over"), "{retry}");
    // The stop would otherwise wait for Redis, to store the retry.
    proxy.refuse(false);
    Ok(())
}

#[test]
fn a_task_that_was_never_at_risk_gets_its_callbacks_without_a_round_trip() -> TaskResult {
    let (fixture, gate) = (QueueFixture::new("late"), Gate::new());
    let proxy = Proxy::to(&fixture.server);
    let (runner, calls) = start_failing(behind(&proxy, &fixture).queue(fixture.queue()), &gate);
    job().dispatch(&fixture.client().connect()?, &())?;
    gate.hold(|| {
        // A new connection is no risk of a takeover either.
        proxy.reset_all();
        wait_until(|| runner.stats().is_ok());
        proxy.hold();
    });

    wait_until(|| calls.len() == 2);
    proxy.pass();
    wait_until(|| fixture.dead_letters().len() == 1);
    Ok(())
}

#[test]
fn a_failure_is_reported_while_its_callbacks_wait() -> TaskResult {
    let (report, reports) = unbounded();
    let outage = Outage::new(cut_off, |builder| {
        builder.add_queue("other").on_error(move |error| _ = report.send(error.clone()))
    });
    let report = eventually(CAP, || {
        reports.try_iter().find(|error| error.to_string().contains("no luck")).ok_or("no report")
    });
    // A program that counts failures must not see this one twice.
    assert_eq!(report.kind(), ErrorKind::Transient);
    assert!(outage.calls.is_empty());
    // On a single server, no other queue could use the worker's place.
    assert_eq!(outage.late.activity().busy, 1);

    outage.proxy.refuse(false);
    wait_until(|| outage.fixture.dead_letters().len() == 1);
    outage.late.stop(CAP)?;
    outage.assert_one_call_of_each();
    Ok(())
}

/// An outage of a cluster. The instance has two queues, and its only worker is replaced.
struct ReplacedWorker {
    late: TaskRunner,
    calls: Receiver<&'static str>,
    proxy: Proxy,
    node: Server,
}

impl ReplacedWorker {
    fn new(interrupt_after: Duration) -> Self {
        let ([node], gate) = (hosted::nodes(), Gate::new());
        let proxy = Proxy::to(&node);
        let builder =
            Self::builder(proxy.port()).workers(1).add_queue("other").interrupt_after(interrupt_after);
        let (late, calls) = start_failing(builder, &gate);
        job().dispatch(late.client(), &()).expect("it is dispatched");
        gate.hold(|| {
            cut_off(&proxy);
            thread::sleep(RECLAIM);
        });
        wait_until(|| late.activity().busy == 0);
        Self { late, calls, proxy, node }
    }

    fn builder(port: u16) -> Builder {
        runner_at(&format!("redis-cluster://127.0.0.1:{port}?ephemeral=true"))
            .queue(Queue::default().reclaim_delay(RECLAIM))
    }
}

#[test]
#[ignore = "slow"]
fn a_replaced_worker_calls_no_callback_for_a_task_that_was_taken_over() -> TaskResult {
    let outage = ReplacedWorker::new(Duration::ZERO);
    let (succeed, _runs) = noting::<()>();
    let other = ReplacedWorker::builder(outage.node.port()).task(job(), succeed).start()?;
    wait_until(|| outage.node.command(&["XLEN", "g:queue"]).int() == 0);
    other.stop(CAP)?;

    outage.proxy.refuse(false);
    wait_until(|| outage.late.activity().failed == 1);
    outage.late.stop(CAP)?;
    assert_eq!(outage.calls.try_iter().next(), None);
    assert_eq!(outage.late.activity().dead_letters, 0);
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_stop_waits_for_a_replaced_worker() {
    let outage = ReplacedWorker::new(CAP);
    thread::scope(|scope| {
        // It may fail to hand back entries, or to release its lease.
        scope.spawn(|| outage.late.stop(2 * CAP).ok());
        // Long enough for the worker to ask again during the stop.
        thread::sleep(RECLAIM);
        outage.proxy.refuse(false);
    });
    assert_eq!(Vec::from_iter(outage.calls.try_iter()), ["on_failed_task", "on_dead_letter"]);
    assert_eq!(outage.late.activity().dead_letters, 1);
}

#[test]
#[ignore = "slow"]
fn the_other_queues_go_on_while_all_workers_wait_for_one_node() -> TaskResult {
    const WORKERS: usize = 3;
    let options = ["--cluster-enabled", "yes", "--cluster-require-full-coverage", "no"];
    let nodes = [(); 3].map(|()| Server::with(&options));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    let serves = |node: &Server, queue: &str| {
        matches!(node.command(&["EXISTS", &format!("shop:{queue}")]), Reply::Int(_))
    };
    let queue_on = |node| (0..).map(|number| format!("q{number}")).find(|queue| serves(node, queue));
    let [healthy, silent] = [&nodes[0], &nodes[1]].map(|node| queue_on(node).expect("each node has slots"));

    let ((succeed, runs), gate) = (noting::<()>(), Gate::new());
    let note = Task::<()>::new("note").queue(healthy.as_str());
    let builder = TaskRunner::builder(nodes[0].cluster_url(), "shop")
        .queue(Queue::named(silent).reclaim_delay(RECLAIM))
        .add_queue(healthy.as_str())
        .workers(WORKERS as u32)
        .call_limit(CALL_LIMIT)
        .task(note.clone(), succeed);
    let (runner, calls) = start_failing(builder, &gate);
    // The first dispatch also registers the queue, perhaps on the node that falls silent.
    eventually(CAP, || note.dispatch(runner.client(), &()));
    runs.recv_timeout(CAP)?;

    assert!(job().dispatch_many(runner.client(), [(); WORKERS]).iter().all(Result::is_ok));
    // One level for each worker, so that all tasks run when the node falls silent.
    gate.hold(|| {
        gate.hold(|| {
            gate.hold(|| {
                nodes[1].freeze();
                thread::sleep(RECLAIM);
            });
        });
    });
    eventually(CAP, || note.dispatch(runner.client(), &()));
    runs.recv_timeout(CAP)?;
    assert!(calls.is_empty());

    nodes[1].thaw();
    wait_until(|| runner.activity().dead_letters == WORKERS as u64);
    // Each task has had both callbacks.
    assert_eq!(calls.len(), 2 * WORKERS);
    Ok(())
}
