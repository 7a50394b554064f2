//! Round trips do not multiply with the queues. Each row of [`TABLE`] runs with one queue and with ten, on a server and on a cluster.
//!
//! The proxy counts the round trips that follow each other, which is what a distant Redis makes slow. Run a test with
//! `--show-output` to see the counts.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::UNIX_EPOCH;

use harness::{BULK_CAP, Proxy};
use taskrunner::runner::Task;

use super::*;

const HOUR: Duration = Duration::from_secs(3600);
/// Half a round trip: long enough for the calls of different threads to overlap.
const DELAY: Duration = Duration::from_millis(5);
/// A thread that the machine stalls misses its round trip, which can only raise a count. So the lowest of these tries counts.
const TRIES: usize = 4;

/// One kind of work, which is dispatched while the runner is idle.
struct Row {
    name: &'static str,
    dispatch: fn(&Group, u32) -> TaskResult,
    /// The row is done after this many runs of `job`, or of a task like it.
    tasks: u32,
    /// Each other queue gets a task in each round trip meanwhile.
    has_trickles: bool,
    /// The most round trips for each task.
    bound: f64,
    /// How many more each further queue may add on a cluster. A fetch reads one queue there, and needs a few to grow from one entry.
    cluster_extra: u32,
}

const ROW: Row =
    Row { name: "", dispatch: |_, _| Ok(()), tasks: 300, has_trickles: false, bound: 0.1, cluster_extra: 6 };

const TABLE: &[Row] = &[
    Row {
        name: "a backlog beside trickles",
        dispatch: |group, count| group.send(&Task::new("job"), 0, 0..count),
        tasks: 1000,
        has_trickles: true,
        bound: 0.06,
        // A trickle stays with its watcher only once the tasks have proved to be short.
        cluster_extra: 12,
    },
    Row {
        name: "the same after a lost connection",
        dispatch: |group, count| {
            group.proxy.reset_all();
            group.send(&Task::new("job"), 9, 0..count)
        },
        tasks: 1000,
        has_trickles: true,
        // After an error, each queue is read alone once.
        bound: 0.15,
        cluster_extra: 12,
    },
    Row {
        name: "a few tasks in each queue",
        dispatch: |group, count| group.spread(&Task::new("job"), count),
        ..ROW
    },
    Row {
        name: "follow-ups into each queue",
        dispatch: |group, count| group.send(&Task::new("follow"), 0, 0..count),
        bound: 0.25,
        ..ROW
    },
    Row {
        name: "a batch whose members, follow-ups and final task are in three queues",
        dispatch: |group, count| {
            let mut batch = group.client.batch(Task::<u32>::new("job").queue(group.queue(2)), &0)?;
            // A member's payload is the queue of its follow-up.
            batch.add_many(Task::new("follow").queue(group.queue(0)), (1..count).map(|_| 1_u32))?;
            Ok(batch.seal()?)
        },
        // Each fetch of a batch's members also reads the cancellations, and the follow-ups wait for the batch's counts.
        bound: 0.35,
        ..ROW
    },
    Row {
        name: "a batch with members in each queue",
        dispatch: |group, count| {
            let mut batch = group.client.batch(Task::<u32>::new("job"), &0)?;
            for queue in 0..group.queues {
                let members = (1..count).filter(|number| number % group.queues == queue);
                batch.add_many(Task::new("job").queue(group.queue(queue)), members)?;
            }
            Ok(batch.seal()?)
        },
        // On a cluster, four queues forward their counts at a time.
        bound: 0.35,
        ..ROW
    },
    Row {
        name: "delayed tasks, each with its own limit",
        dispatch: |group, count| {
            let sent = limited().prepare(&group.client).at(UNIX_EPOCH).send_many(0..count);
            Ok(sent.into_iter().try_for_each(|sent| sent.map(drop))?)
        },
        tasks: 1000,
        bound: 0.1,
        ..ROW
    },
    Row {
        name: "delayed tasks, each with its own lock",
        dispatch: |group, count| {
            let sent = unique().prepare(&group.client).at(UNIX_EPOCH).send_many(0..count);
            Ok(sent.into_iter().try_for_each(|sent| sent.map(drop))?)
        },
        bound: 0.2,
        ..ROW
    },
    Row {
        name: "delayed tasks in each queue",
        dispatch: |group, count| group.spread_delayed(&Task::new("job"), count),
        bound: 0.2,
        ..ROW
    },
    Row {
        name: "retries in each queue",
        dispatch: |group, count| group.spread(&Task::new("retry"), count),
        bound: 0.2,
        ..ROW
    },
    Row {
        name: "a task behind another queue's backlog",
        dispatch: |group, _| {
            // With one queue, the task would have to wait its turn.
            if group.queues > 1 {
                group.send(&Task::new("filler"), 0, 0..2000)?;
            }
            group.send(&Task::new("job"), 1, 0..1)
        },
        tasks: 1,
        bound: 6.0,
        cluster_extra: 0,
        ..ROW
    },
    Row {
        name: "a follow-up behind another queue's full outbox",
        dispatch: |group, _| {
            if group.queues > 1 {
                group.send(&Task::new("flood"), 0, 0..1)?;
            }
            group.send(&Task::new("follow"), 1, 2..3)
        },
        tasks: 1,
        bound: 40.0,
        ..ROW
    },
];

/// The most round trips until a new runner has run a task of each queue.
const START: u64 = 40;
/// The most round trips of an idle runner's stop.
const STOP: u64 = 35;

fn limited() -> Task<u32> {
    Task::new("limited").concurrency_by(1, u32::to_string)
}

fn unique() -> Task<u32> {
    Task::new("unique").unique_by(HOUR, u32::to_string)
}

/// A group whose runner is behind a proxy, and whose client is not.
struct Group {
    name: String,
    queues: u32,
    client: Client,
    proxy: Proxy,
    url: String,
    runs: Arc<AtomicU32>,
}

impl Group {
    fn new(server: &Server, url: &str, queues: u32) -> Self {
        let name = unique_group("distance");
        let client = Client::builder(url, &*name).call_limit(CAP).connect().expect("valid options");
        let proxy = Proxy::to(server);
        proxy.delay(DELAY);
        Self { name, queues, client, url: url_at(url, proxy.port()), proxy, runs: Arc::default() }
    }

    fn queue(&self, number: u32) -> String {
        queue_name(number % self.queues)
    }

    fn send(&self, task: &Task<u32>, queue: u32, payloads: impl Iterator<Item = u32>) -> TaskResult {
        let sent = task.prepare(&self.client).queue(self.queue(queue)).send_many(payloads);
        Ok(sent.into_iter().try_for_each(|sent| sent.map(drop))?)
    }

    fn spread(&self, task: &Task<u32>, count: u32) -> TaskResult {
        (0..self.queues).try_for_each(|queue| self.send(task, queue, 0..count / self.queues))
    }

    fn spread_delayed(&self, task: &Task<u32>, count: u32) -> TaskResult {
        for queue in 0..self.queues {
            let dispatch = task.prepare(&self.client).queue(self.queue(queue)).at(UNIX_EPOCH);
            Result::<Vec<_>, _>::from_iter(dispatch.send_many(0..count / self.queues))?;
        }
        Ok(())
    }

    fn start(&self) -> TaskRunner {
        let queues = self.queues;
        let runs = Arc::clone(&self.runs);
        let count = move |_: &Context, _: u32| {
            runs.fetch_add(1, Ordering::SeqCst);
            TaskResult::Ok(())
        };
        let count_second_attempt = {
            let count = count.clone();
            move |context: &Context, number: u32| match context.attempt() {
                1 => Err("not yet".into()),
                _ => count(context, number),
            }
        };
        let follow = move |context: &Context, number: u32| {
            context.then(Task::<u32>::new("job").queue(queue_name(number % queues)), &number)
        };
        // No runner serves these queues.
        let flood = |context: &Context, _: u32| {
            (0..2000).try_for_each(|number| {
                context.then(Task::<u32>::new("filler").queue(format!("sink{}", number % 10)), &number)
            })
        };

        let builder = TaskRunner::builder(&self.url, &*self.name).call_limit(CAP);
        let builder = (1..queues).fold(builder, |builder, number| builder.add_queue(&*queue_name(number)));
        // With few workers, the size of a fetch would depend on how fast the machine is.
        builder
            .workers(100)
            .election(|elector| elector.ttl(HOUR))
            .task("job", count.clone())
            .task(unique(), count.clone())
            .task(limited(), count)
            .task(Task::new("retry").retries(1).backoff(|_| Duration::ZERO), count_second_attempt)
            .task("follow", follow)
            .task("flood", flood)
            .task("filler", |_: &Context, _: u32| TaskResult::Ok(()))
            .start()
            .expect("it starts")
    }

    /// Starts a runner, and waits until it leads and has run a task of each queue.
    fn start_and_warm_up(&self) -> TaskRunner {
        self.spread(&Task::new("job"), self.queues).expect("they are dispatched");
        let runner = self.start();
        runner.elector().wait_for_leadership(CAP).expect("it leads");
        self.wait_for_runs(self.queues);
        runner
    }

    fn wait_for_runs(&self, count: u32) {
        eventually(BULK_CAP, || match self.runs.load(Ordering::SeqCst) {
            runs if runs >= count => Ok(()),
            runs => Err(runs),
        });
        self.runs.store(0, Ordering::SeqCst);
    }

    /// Waits until the runner has been silent for a few round trips.
    fn wait_until_idle(&self) {
        wait_until(|| self.proxy.traffic().last_client_byte.is_some_and(|at| at.elapsed() > 8 * DELAY));
    }

    fn round_trips(&self) -> u64 {
        self.proxy.traffic().round_trips
    }

    fn trickle(&self, is_done: &AtomicBool) {
        let mut last = 0;
        while !is_done.load(Ordering::SeqCst) {
            if std::mem::replace(&mut last, self.round_trips()) != last {
                for queue in 1..self.queues {
                    self.send(&Task::new("filler"), queue, 0..1).expect("it is dispatched");
                }
            }
            thread::sleep(DELAY);
        }
    }

    /// The round trips from a row's dispatch to its last run.
    fn count(&self, row: &Row) -> u64 {
        let _runner = self.start_and_warm_up();
        self.wait_until_idle();
        self.proxy.hold();
        (row.dispatch)(self, row.tasks).expect("they are dispatched");

        let before = self.round_trips();
        let is_done = AtomicBool::new(!row.has_trickles);
        thread::scope(|scope| {
            scope.spawn(|| self.trickle(&is_done));
            self.proxy.delay(DELAY);
            let waited = scope.spawn(|| self.wait_for_runs(row.tasks)).join();
            is_done.store(true, Ordering::SeqCst);
            waited.expect("all tasks run");
        });
        let count = self.round_trips() - before;
        // This speeds up the stop.
        self.proxy.pass();
        count
    }
}

fn queue_name(number: u32) -> String {
    if number == 0 { "queue".to_owned() } else { format!("q{number}") }
}

/// Describes the count if each try exceeds `most`.
#[allow(clippy::print_stdout, reason = "the counts show how far a row is from its bound")]
fn excess(name: &str, most: u64, count: impl Fn() -> u64) -> Option<String> {
    let mut counts = Vec::new();
    let is_met = (0..TRIES).any(|_| {
        counts.push(count());
        counts.last() <= Some(&most)
    });
    let line = format!("{name}: {counts:?} round trips, and at most {most}");
    println!("{line}");
    (!is_met).then_some(line)
}

fn check_table(server: &Server, url: &str, queues: u32) {
    let group = || Group::new(server, url, queues);
    let mut excesses = Vec::from_iter(TABLE.iter().map(|row| {
        let extra = if url.contains("cluster") { row.cluster_extra * (queues - 1) } else { 0 };
        let most = (row.bound * f64::from(row.tasks)) as u64 + u64::from(extra);
        excess(row.name, most, || group().count(row))
    }));
    excesses.push(excess("a start", START, || {
        let group = group();
        let _runner = group.start_and_warm_up();
        group.round_trips()
    }));
    excesses.push(excess("a stop", STOP, || {
        let group = group();
        let runner = group.start_and_warm_up();
        group.wait_until_idle();
        let before = group.round_trips();
        runner.stop(CAP).expect("it stops");
        group.round_trips() - before
    }));
    assert_eq!(Vec::from_iter(excesses.into_iter().flatten()), [""; 0]);
}

fn check_on_a_server(queues: u32) {
    let server = Server::start();
    check_table(&server, &server.url(), queues);
}

fn check_on_a_cluster(queues: u32) {
    let [node] = hosted::nodes();
    check_table(&node, &format!("redis+cluster://127.0.0.1:{}?ephemeral=true", node.port()), queues);
}

#[test]
#[ignore = "slow"]
fn one_queue_on_a_server_needs_few_round_trips() {
    check_on_a_server(1);
}

#[test]
#[ignore = "slow"]
fn ten_queues_on_a_server_need_few_round_trips() {
    check_on_a_server(10);
}

#[test]
#[ignore = "slow"]
fn one_queue_on_a_cluster_needs_few_round_trips() {
    check_on_a_cluster(1);
}

#[test]
#[ignore = "slow"]
fn ten_queues_on_a_cluster_need_few_round_trips() {
    check_on_a_cluster(10);
}

#[test]
fn a_queues_figures_take_no_more_round_trips_on_a_cluster() -> TaskResult {
    let (server, [node]) = (Server::start(), hosted::nodes());
    let round_trips = |server: &Server, url: &str| -> Result<u64, Box<dyn std::error::Error + Send + Sync>> {
        let proxy = Proxy::to(server);
        let client = Client::builder(url_at(url, proxy.port()), "g").call_limit(CAP).connect()?;
        // The first call also connects.
        client.stats()?;
        proxy.delay(DELAY);

        let mut lowest = u64::MAX;
        for _ in 0..TRIES {
            let before = proxy.traffic().round_trips;
            client.stats()?;
            lowest = lowest.min(proxy.traffic().round_trips - before);
        }
        Ok(lowest)
    };
    let cluster_url = format!("redis+cluster://127.0.0.1:{}?ephemeral=true", node.port());
    let (on_cluster, on_server) = (round_trips(&node, &cluster_url)?, round_trips(&server, &server.url())?);
    assert!(on_cluster <= on_server, "{on_cluster} against {on_server}");
    Ok(())
}

#[test]
#[ignore = "slow"]
fn a_distant_runner_with_100_queues_stops_cleanly() -> TaskResult {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let builder =
        (1..100).fold(runner_at(&proxy.url()), |builder, number| builder.add_queue(&*queue_name(number)));
    let runner = builder.task("job", noting::<u32>().0).start()?;
    wait_until(|| {
        server.command(&["EXISTS", "g:q99"]).int() == 1
            && server.command(&["HLEN", "taskrunner:g:instances"]).int() == 1
    });

    proxy.delay(2 * DELAY);
    let before = proxy.traffic().round_trips;
    runner.stop(CAP)?;
    let round_trips = proxy.traffic().round_trips - before;
    // From 20 ms away, the default call limit allows that many.
    assert!(round_trips <= 100, "{round_trips}");
    assert_eq!(server.command(&["HLEN", "taskrunner:g:instances"]).int(), 0);
    Ok(())
}
