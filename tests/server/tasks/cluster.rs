//! The task engine on a cluster, where the keys are on different nodes.

#![allow(clippy::print_stderr, reason = "problems on the way are printed beside the test's output")]

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use harness::cluster::join;
use harness::electors::side_by_side;
use harness::{CAP, Cluster, Flow, Gate, Proxy, Reply, Server, eventually, unique_group, wait_until};
use sha1::Digest;
use taskrunner::runner::{
    Builder, Cancellation, Client, Context, DeadLetterFilter, ErrorKind, Queue, Schedule, Task, TaskRunner,
};

use super::hosted::nodes;
use super::{RECLAIM, noting};

const STREAM: &str = "cluster:queue";
/// The payload of the unique task that waits at the gate.
const GATED: u32 = 300;
const BACKOFF: Duration = Duration::from_millis(100);

/// Three nodes without replicas, and their URL.
fn three_nodes() -> ([Server; 3], String) {
    let nodes = nodes();
    let url = nodes[0].cluster_url();
    (nodes, url)
}

fn node_of<'a>(nodes: &'a [Server; 3], key: &str) -> &'a Server {
    nodes.iter().find(|node| matches!(node.command(&["EXISTS", key]), Reply::Int(_))).expect("one serves it")
}

fn queue() -> Queue {
    Queue::new("cluster", "queue")
}

fn unique() -> Task<u32> {
    Task::new("one").unique_by(Duration::from_secs(60), |key: &u32| key.to_string())
}

/// An instance whose tasks send what they are given, some of them at their second attempt.
fn builder(url: &str, group: &str, note: &Sender<u32>, gate: &Gate) -> Builder {
    let (noting, uniquely, gate) = (note.clone(), note.clone(), gate.clone());
    TaskRunner::builder(url, group)
        .queue(queue().reclaim_delay(RECLAIM))
        .decide_every(Duration::from_millis(50))
        .max_workers(20)
        .task(Task::new("note").backoff(|_| BACKOFF), move |context: &Context, number: u32| {
            match number % 5 == 1 && context.attempt() == 1 {
                true => Err(BoxedError::from("no luck")),
                false => noting.send(number).map_err(BoxedError::from),
            }
        })
        .task(unique(), move |_: &Context, number: u32| -> Result<(), BoxedError> {
            if number == GATED {
                gate.pass()?;
            }
            Ok(uniquely.send(number)?)
        })
        .task(Task::new("fails").retries(1).backoff(|_| BACKOFF), |_: &Context, (): ()| {
            Err(io::Error::other("no luck"))
        })
        .on_error(|error| {
            if error.kind() != ErrorKind::Failed {
                eprintln!("{error}");
            }
        })
}

fn client(url: &str, group: &str) -> Client {
    let client = Client::builder(url, group).queue(queue()).task("note").task("fails").task(unique());
    client.connect().expect("a good description")
}

#[test]
fn on_a_cluster_a_task_is_cancelled_wherever_it_is_and_its_lock_on_another_node_is_free() {
    let ((_nodes, url), group, (run, runs)) = (three_nodes(), unique_group("cancel"), unbounded());
    let task = || Task::new("waits").unique(CAP).backoff(|_| CAP);
    let client = Client::builder(&url, group.as_str()).call_limit(CAP).queue(queue()).task(task());
    let client = client.connect().expect("a good description");
    let cancels = |id: &str, expected| assert_eq!(client.cancel(id).expect("an answer"), expected);
    // Nobody runs it.
    cancels(&client.dispatch("waits", &false).expect("it is dispatched"), Cancellation::Removed);
    let delayed = client.dispatch_after("waits", &false, CAP).expect("it is dispatched");
    cancels(delayed.id(), Cancellation::Removed);
    let work = move |context: &Context, fails: bool| -> Result<(), BoxedError> {
        run.send(context.attempt())?;
        if fails { Err("no luck".into()) } else { Ok(context.sleep(CAP)?) }
    };
    let runner = TaskRunner::builder(&url, group.as_str()).call_limit(CAP).queue(queue()).task(task(), work);
    let runner = runner.interrupt_after(Duration::ZERO).start().expect("it starts");
    let failed = client.dispatch("waits", &true).expect("the lock is free");
    assert_eq!(runs.recv_timeout(CAP), Ok(1));
    eventually(CAP, || match client.stats().expect("an answer").failing {
        1 => Ok(()),
        failing => Err(failing),
    });
    cancels(&failed, Cancellation::Removed);
    let running = client.dispatch("waits", &false).expect("the lock is free");
    assert_eq!(runs.recv_timeout(CAP), Ok(1));
    cancels(&running, Cancellation::Requested);
    eventually(CAP, || client.dispatch("waits", &false).map_err(|error| error.to_string()));
    assert_eq!(runs.recv_timeout(CAP), Ok(1));
    runner.stop(CAP).expect("it stops");
}

/// When an instance learns that the server has lost its task.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Noticed {
    WhileItRuns,
    AtItsDeadLetter,
}

/// Imitates a failover to a node whose stream is empty, and whose last delivery had this id.
fn lose_stream(node: &Server, delivered: &str) {
    let mut primary = node.admin();
    for command in [
        &["MULTI"][..],
        &["DEL", STREAM],
        &["XGROUP", "CREATE", STREAM, "g", delivered, "MKSTREAM"],
        &["CLIENT", "KILL", "TYPE", "normal"],
        &["EXEC"],
    ] {
        primary.command(command);
    }
}

/// Lets the stream's node lose a running unique task, which then fails for good. Returns once its lock is free.
///
/// On a busy queue, the new primary has delivered later tasks by the time the instance asks.
fn lose_a_unique_task(noticed: Noticed, is_busy: bool) {
    let ((nodes, url), gate) = (three_nodes(), Gate::new());
    let task = Task::<()>::new("one").unique(4 * CAP).retries(0);
    let (in_task, in_callback) = (gate.clone(), gate.clone());
    let work = move |context: &Context, (): ()| -> Result<(), BoxedError> {
        if noticed == Noticed::WhileItRuns {
            in_task.pass()?;
            context.sleep(CAP)?;
        }
        Err("no luck".into())
    };
    let runner = TaskRunner::builder(&url, "g").call_limit(CAP).queue(queue().reclaim_delay(4 * CAP));
    let runner = runner.task(&task, work).on_dead_letter(move |_| _ = in_callback.pass());
    let runner = runner.start().expect("it starts");
    task.dispatch(runner.client(), &()).expect("it is dispatched");

    let lock = "taskrunner:unique:one";
    let is_locked = || node_of(&nodes, lock).command(&["EXISTS", lock]).int() == 1;
    gate.hold(|| {
        assert!(is_locked());
        lose_stream(node_of(&nodes, STREAM), if is_busy { "9999999999999-0" } else { "0-0" });
    });
    eventually(CAP, || if is_locked() { Err((noticed, is_busy)) } else { Ok(()) });
}

#[test]
#[ignore = "slow"]
fn a_unique_task_that_a_failover_has_lost_frees_its_lock_when_it_fails_for_good() {
    for noticed in [Noticed::WhileItRuns, Noticed::AtItsDeadLetter] {
        side_by_side([false, true], |is_busy| lose_a_unique_task(noticed, is_busy));
    }
}

/// The new primary may still have the task among its retries.
#[test]
#[ignore = "slow"]
fn a_unique_task_that_a_failover_has_lost_keeps_its_lock_if_it_has_attempts_left() {
    let ((nodes, url), gate) = (three_nodes(), Gate::new());
    let task = Task::<()>::new("one").unique(4 * CAP).retries(1);
    let in_task = gate.clone();
    let work = move |context: &Context, (): ()| -> Result<(), BoxedError> {
        in_task.pass()?;
        // The sleep ends when the instance learns that the task is lost.
        context.sleep(CAP).ok();
        Err("no luck".into())
    };
    let (report, errors) = unbounded();
    let runner = TaskRunner::builder(&url, "g").call_limit(CAP).queue(queue().reclaim_delay(4 * CAP));
    let runner = runner.task(&task, work).on_error(move |error| _ = report.send(error.to_string()));
    let runner = runner.start().expect("it starts");
    task.dispatch(runner.client(), &()).expect("it is dispatched");

    gate.hold(|| lose_stream(node_of(&nodes, STREAM), "0-0"));
    wait_until(|| errors.try_iter().any(|error| error.contains("the server has lost its delivery")));
    runner.stop(CAP).expect("it stops");
    let lock = "taskrunner:unique:one";
    assert_eq!(node_of(&nodes, lock).command(&["EXISTS", lock]).int(), 1);
}

#[test]
fn a_unique_task_that_was_taken_over_keeps_its_lock_when_its_first_run_fails_for_good() {
    let ((nodes, url), gate) = (three_nodes(), Gate::new());
    let task = Task::<()>::new("one").unique(4 * CAP).retries(0);
    let in_callback = gate.clone();
    let runner = TaskRunner::builder(&url, "g").call_limit(CAP).queue(queue().reclaim_delay(RECLAIM));
    let runner = runner.task(&task, |_: &Context, (): ()| Err(io::Error::other("no luck")));
    let runner = runner.on_dead_letter(move |_| _ = in_callback.pass()).start().expect("it starts");
    let id = task.dispatch(runner.client(), &()).expect("it is dispatched");

    // The instance is silent for the reclaim delay. Another one takes the task, which then waits for a retry.
    gate.hold(|| {
        let mut primary = node_of(&nodes, STREAM).admin();
        let silence = (2 * RECLAIM).as_millis().to_string();
        primary.command(&["CLIENT", "PAUSE", &silence, "ALL"]);
        primary.command(&["XACK", STREAM, "g", &id]);
        primary.command(&["XDEL", STREAM, &id]);
    });
    runner.stop(CAP).expect("it stops");
    let lock = "taskrunner:unique:one";
    assert_eq!(node_of(&nodes, lock).command(&["EXISTS", lock]).int(), 1);
}

type BoxedError = Box<dyn std::error::Error + Send + Sync>;

/// Receives until each of the numbers has come, some perhaps more than once.
#[track_caller]
fn all_come(noted: &Receiver<u32>, numbers: impl IntoIterator<Item = u32>) {
    let mut missing: HashSet<u32> = numbers.into_iter().collect();
    let until = Instant::now() + CAP;
    while !missing.is_empty() {
        let number = noted.recv_deadline(until);
        missing.remove(&number.unwrap_or_else(|_| panic!("{} did not come: {missing:?}", missing.len())));
    }
}

#[test]
fn on_a_cluster_tasks_are_done_now_later_once_and_by_others_and_end_with_the_dead() {
    let ((nodes, url), group, (note, noted)) = (three_nodes(), unique_group("cluster"), unbounded());
    let gate = Gate::new();
    let builder = || builder(&url, &group, &note, &gate).queue(queue()).call_limit(CAP);
    let first = builder().capacity(|_| 7).start().expect("it starts");
    eventually(CAP, || first.is_leader().then_some(()).ok_or("it does not lead"));
    let often = Schedule::every(Duration::from_millis(200));
    let second = builder().capacity(|_| 9).periodic("one", &700, often);
    let second = second.start().expect("it starts");
    let client = client(&url, &group);
    // A periodic task, and unique, so that its lock is on another node.
    (0..2).for_each(|_| all_come(&noted, [700]));
    client.pause_schedule("one").expect("it is there");

    for number in 0..200 {
        client.dispatch("note", &number).expect("it is dispatched");
    }
    all_come(&noted, 0..200);
    eventually(CAP, || match [&first, &second].map(|runner| runner.activity().workers) {
        [7, 7] => Ok(()),
        workers => Err(workers),
    });

    for _ in 0..2 {
        // The lock goes right after the acknowledgement.
        eventually(CAP, || client.dispatch("one", &GATED));
        gate.hold(|| {
            assert_eq!(client.dispatch("one", &GATED).expect_err("it runs").kind(), ErrorKind::Duplicate);
        });
        all_come(&noted, [GATED]);
    }

    let soon = Duration::from_millis(100);
    client.dispatch_after("note", &400, soon).expect("it is dispatched");
    client.dispatch_after("one", &401, soon).expect("it is dispatched");
    let never = client.dispatch_after("note", &402, CAP).expect("it is dispatched");
    assert!(client.cancel_delayed(&never).expect("it is answered"));
    all_come(&noted, [400, 401]);

    client.dispatch("fails", &()).expect("it is dispatched");
    let dead = eventually(CAP, || {
        client
            .dead_letters(&DeadLetterFilter::all(), 10)
            .expect("it is answered")
            .pop()
            .ok_or("there is no dead letter")
    });
    assert_eq!((dead.task.as_deref(), dead.attempts), (Some("fails"), Some(2)));

    // What a consumer had that is gone.
    wait_until(|| client.stats().is_ok_and(|found| found.length == 0));
    let stream = node_of(&nodes, STREAM);
    stream.command(&["XGROUP", "CREATE", STREAM, &group, "0-0"]);
    let message = r#"{"task_name":"note","payload":500}"#;
    let script = "local id = redis.call('XADD', KEYS[1], '*', 'payload', ARGV[2]) \
         redis.call('XREADGROUP', 'GROUP', ARGV[1], 'gone', 'STREAMS', KEYS[1], '>') \
         return redis.call('XCLAIM', KEYS[1], ARGV[1], 'gone', 0, id, 'IDLE', 60000, 'JUSTID')";
    let taken = stream.command(&["EVAL", script, "1", STREAM, &group, message]);
    assert!(matches!(taken, Reply::List(_)), "{taken:?}");
    all_come(&noted, [500]);

    // The other one goes on with what only the leader does.
    client.dispatch_after("note", &600, Duration::from_secs(1)).expect("it is dispatched");
    first.stop(CAP).expect("it stops");
    all_come(&noted, [600]);
    eventually(CAP, || match second.activity().workers {
        9 => Ok(()),
        workers => Err(workers),
    });
    let found = eventually(CAP, || match client.stats().expect("it is answered") {
        found if found.length == 0 && found.instances == 1 => Ok((found.delayed, found.dead_letters)),
        found => Err(format!("{found:?}")),
    });
    assert_eq!(found, (0, 1));
    second.stop(CAP).expect("it stops");
    let consumers = stream.command(&["XINFO", "CONSUMERS", STREAM, &group]);
    let left: Vec<_> = consumers.list().iter().map(|one| one.list()[1].text()).collect();
    assert!(left.iter().all(|name| *name == "gone"), "{left:?}");
}

#[test]
#[ignore = "slow"]
fn while_slots_move_and_connections_break_no_task_is_lost() {
    let (cluster, group, (note, noted)) = (Cluster::start(), unique_group("moves"), unbounded());
    let runners =
        [(); 2].map(|()| builder(&cluster.url(), &group, &note, &Gate::new()).start().expect("it starts"));
    let client = client(&cluster.url(), &group);
    let delayed = format!("taskrunner:{group}:delayed_tasks");
    // What was not dispatched for sure is dispatched again, as a program would.
    let surely = |dispatch: &dyn Fn() -> Result<(), taskrunner::runner::Error>| {
        eventually(CAP, || dispatch().map_err(|error| error.to_string()));
    };
    let flows = || {
        let before = noted.len();
        wait_until(|| noted.len() > before + 50);
    };
    let (migrating, is_over) = bounded::<()>(0);
    let count = thread::scope(|scope| {
        let dispatching = scope.spawn(|| {
            let mut number = 0_u32;
            while is_over.recv_timeout(Duration::from_millis(1)).is_err_and(|error| error.is_timeout()) {
                if number.is_multiple_of(3) {
                    let delay = Duration::from_millis(u64::from(number % 200));
                    surely(&|| client.dispatch_after("note", &number, delay).map(drop));
                } else {
                    surely(&|| client.dispatch("note", &number).map(drop));
                }
                number += 1;
            }
            number
        });
        for key in [STREAM, &delayed] {
            // Tasks flow before, during and after each move.
            flows();
            let slot = cluster.slot(key);
            let from = cluster.master_of(slot);
            cluster.migrate(slot, from, (from + 1) % 3, Duration::from_millis(20));
            for node in 0..3 {
                cluster.node(node).command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
            }
        }
        flows();
        drop(migrating);
        dispatching.join().expect("all are dispatched")
    });
    all_come(&noted, 0..count);
    for runner in &runners {
        runner.stop(CAP).expect("it stops");
    }
}

/// Two nodes without replicas, of which the second has the stream of the dead letters and perhaps locks, and the first all else.
struct Apart {
    nodes: [Server; 2],
    group: String,
    queue: Queue,
    delayed: String,
    dead: String,
}

impl Apart {
    fn new(test: &str) -> Self {
        let nodes = [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes"]));
        join(&[(&nodes[0], nodes[0].port()), (&nodes[1], nodes[1].port())]);
        let slot = |key: &str| nodes[0].command(&["CLUSTER", "KEYSLOT", key]).int();
        let is_on_the_first = |key: &str| slot(key) < 8192;
        let groups = (0..).map(|number| format!("{}-{{{number}}}", unique_group(test)));
        let lease = |group: &String| {
            let digest = sha1::Sha1::digest(group.as_bytes());
            format!(
                "taskrunner:leader:{}",
                base32::encode(base32::Alphabet::Rfc4648 { padding: false }, &digest)
            )
        };
        let delayed = |group: &String| format!("taskrunner:{group}:delayed_tasks");
        let mut groups =
            groups.filter(|group| is_on_the_first(&delayed(group)) && is_on_the_first(&lease(group)));
        let group = groups.next().expect("there is no end of them");
        let mut names = (0..).map(|number: u32| number.to_string()).filter(|name| {
            is_on_the_first(&format!("cluster:{name}")) && !is_on_the_first(&format!("cluster:{name}:dead"))
        });
        let name = names.next().expect("there is no end of them");
        let (delayed, dead) = (delayed(&group), format!("cluster:{name}:dead"));
        Self { nodes, group, queue: Queue::new("cluster", name), delayed, dead }
    }

    fn url(&self) -> String {
        format!("redis-cluster://{},{}?ephemeral=true", self.nodes[0].address(), self.nodes[1].address())
    }

    /// Unlike the runners, it has no call that must time out.
    fn client(&self) -> Client {
        let client =
            Client::builder(self.url(), self.group.as_str()).queue(self.queue.clone()).call_limit(CAP);
        client.task("note").task(unique()).connect().expect("valid options")
    }

    /// Keys of unique tasks whose locks are on the second node.
    fn locks_apart(&self) -> impl Iterator<Item = u32> {
        (0..).filter(|key| {
            let lock = format!("taskrunner:unique:one:{key}");
            self.nodes[0].command(&["CLUSTER", "KEYSLOT", &lock]).int() >= 8192
        })
    }
}

/// Each turn added all that was due again, as long as one of them could not be read and its stream refused it.
#[test]
#[ignore = "slow"]
fn while_the_stream_of_the_dead_refuses_or_hangs_each_delayed_task_is_done_once() {
    let it = Apart::new("refuses");
    let (note, noted) = unbounded::<u32>();
    let (tell, told) = unbounded();
    let client = it.client();
    let runner = TaskRunner::builder(it.url(), it.group.as_str())
        .queue(it.queue.clone())
        .call_limit(Duration::from_secs(1))
        // Otherwise the first pruning can meet the fault too, and add its own errors.
        .dead_letter_retention(taskrunner::runner::Retention::unlimited())
        .task("note", move |_: &Context, number: u32| note.send(number))
        .on_error(move |error| tell.send((error.kind(), error.to_string())).unwrap_or_default())
        .start()
        .expect("it starts");
    let of_dead = &it.nodes[1];
    let mut times = BTreeMap::<u32, u32>::new();
    let faults: [(&[&str], &[&str], ErrorKind); 2] = [
        (&["SET", &it.dead, "no stream"], &["DEL", &it.dead], ErrorKind::Permanent),
        (&["CLIENT", "PAUSE", "100000", "WRITE"], &["CLIENT", "UNPAUSE"], ErrorKind::Unknown),
    ];
    for (round, (fault, mend, kind)) in (1_u32..).zip(faults) {
        let is_it = |(of, chain): &(ErrorKind, String)| *of == kind && chain.contains(&it.dead);
        of_dead.command(fault);
        it.nodes[0].command(&["ZADD", &it.delayed, "1", &format!("poison {round}")]);
        for number in 0..50_u32 {
            let delay = Duration::from_millis(10 * u64::from(number));
            client.dispatch_after("note", &(1000 * round + number), delay).expect("it is dispatched");
        }
        let until = Instant::now() + CAP;
        while times.len() < 50 * usize::try_from(round).expect("a small number") {
            *times.entry(noted.recv_deadline(until).expect("it comes")).or_default() += 1;
        }
        let found = told.recv_deadline(until).expect("it is reported");
        assert!(is_it(&found), "{found:?}");
        // The next look at it is refused, too. After a hang, the next look is far away.
        if kind == ErrorKind::Permanent {
            let again = told.recv_deadline(until).expect("it is reported");
            assert!(is_it(&again), "{again:?}");
        }
        of_dead.command(mend);
        eventually(CAP, || match it.nodes[0].command(&["ZCARD", &it.delayed]).int() {
            0 => Ok(()),
            left => Err(left),
        });
        // Refusals may come before the report of the dead letter.
        eventually(CAP, || {
            told.try_iter().find(|(kind, _)| *kind == ErrorKind::Lost).ok_or("no dead letter")
        });
    }
    for number in noted.try_iter() {
        *times.entry(number).or_default() += 1;
    }
    times.retain(|_, times| *times > 1);
    assert!(times.is_empty(), "more than once: {times:?}");
    let dead = of_dead.command(&["XLEN", &it.dead]).int();
    // What hung may be there twice.
    assert!((2..10).contains(&dead), "{dead}");
    runner.stop(CAP).expect("it stops");
}

/// Of the locks of unique tasks some are on a node that hangs.
#[test]
#[ignore = "slow"]
fn while_the_node_of_a_lock_hangs_all_other_delayed_tasks_are_done_and_its_own_after_that() {
    let it = Apart::new("hangs");
    let keys: Vec<u32> = it.locks_apart().take(3).collect();
    let (note, noted) = unbounded::<u32>();
    let (noting, uniquely) = (note.clone(), note);
    let client = it.client();
    let runner = TaskRunner::builder(it.url(), it.group.as_str())
        .queue(it.queue.clone())
        .call_limit(Duration::from_secs(1))
        .task("note", move |_: &Context, number: u32| noting.send(number))
        .task(unique(), move |_: &Context, number: u32| uniquely.send(number))
        .start()
        .expect("it starts");
    it.nodes[1].command(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    for key in &keys {
        client.dispatch_after("one", key, Duration::ZERO).expect("it is dispatched");
    }
    for number in 1000..1050 {
        client.dispatch_after("note", &number, Duration::from_millis(20)).expect("it is dispatched");
    }
    all_come(&noted, 1000..1050);
    it.nodes[1].command(&["CLIENT", "UNPAUSE"]);
    all_come(&noted, keys);
    runner.stop(CAP).expect("it stops");
}

#[test]
#[ignore = "slow"]
fn dead_letters_on_another_node_come_back_and_none_is_lost_if_one_of_the_nodes_fails_meanwhile() {
    let it = Apart::new("requeue");
    let [queued, dead] = &it.nodes;
    let (key, stream) =
        (it.locks_apart().next().expect("there is no end of them"), it.dead.replace(":dead", ""));
    let (lock, locked) = (
        format!("taskrunner:unique:one:{key}"),
        format!(r#""unique":true,"unique_for":60,"unique_key":"one:{key}","unique_lock_value":"v""#),
    );
    let bury = |message: &str| dead.command(&["XADD", &it.dead, "*", "payload", message, "trace", "7"]);
    (0..10).for_each(|number| _ = bury(&format!(r#"{{"task_name":"note","payload":{number}}}"#)));
    bury(&format!(r#"{{{locked},"task_name":"one","payload":{key}}}"#));
    let entry = r#"{"id":"a","task":"note","time":1,"payload":100}"#;
    dead.command(&["XADD", &it.dead, "*", "delayed", entry, "error", "too large"]);
    let client = Client::builder(it.url(), it.group.as_str())
        .queue(it.queue.clone())
        .call_limit(Duration::from_secs(3));
    let client = client.connect().expect("a good description");

    let left = || dead.command(&["XLEN", &it.dead]).int();
    let requeue = || client.requeue(&DeadLetterFilter::all());
    // The first one is not added, and so it is not deleted.
    queued.command(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    assert_eq!(requeue().expect_err("nothing can be added").kind(), ErrorKind::Unknown);
    assert_eq!(left(), 12);
    queued.command(&["CLIENT", "UNPAUSE"]);
    // It is added and not deleted, and so it is added again.
    dead.command(&["ACL", "SETUSER", "default", "-xdel"]);
    assert_eq!(requeue().expect_err("nothing can be deleted").kind(), ErrorKind::Permanent);
    assert_eq!(left(), 12);
    dead.command(&["ACL", "SETUSER", "default", "+xdel"]);
    assert_eq!(requeue().expect("it is answered").tasks, 12);
    assert_eq!(left(), 0);
    assert_eq!(dead.command(&["GET", &lock]).text(), "v");
    assert_eq!(queued.command(&["ZCARD", &it.delayed]).int(), 1);
    let entries = queued.command(&["XRANGE", &stream, "-", "+"]);
    let messages: Vec<_> = entries.list().iter().map(|entry| entry.list()[1].list()[1].text()).collect();
    // What hung can have been added, too.
    assert!((12..=13).contains(&messages.len()), "{messages:?}");
    for number in 0..10 {
        assert!(messages.iter().any(|text| text.ends_with(&format!(":{number}}}"))), "{number} is lost");
    }
}

/// One node that is a cluster, reached through a proxy, and a client of it.
struct Lossy {
    server: Server,
    proxy: Proxy,
    client: Client,
}

const LOCK: &str = "taskrunner:unique:one:7";

impl Lossy {
    fn new(test: &str) -> Self {
        let server = Server::with(&["--cluster-enabled", "yes"]);
        join(&[(&server, server.port())]);
        let proxy = Proxy::to(&server);
        let url = format!("redis-cluster://{}?ephemeral=true", proxy.address());
        let client = Client::builder(url, unique_group(test)).queue(queue()).task(unique());
        let client = client.call_limit(Duration::from_secs(10)).connect().expect("a good description");
        // It is connected, and has asked for all there is to ask for.
        client.dispatch("one", &0).expect("it is dispatched");
        Self { server, proxy, client }
    }

    /// Dispatches a task, and loses the reply of the first one of its calls after which this is so; what is done then
    /// is done before the client knows of it.
    fn dispatch_losing(
        &self,
        is_so: impl Fn() -> bool,
        then: impl FnOnce(),
    ) -> Result<String, taskrunner::runner::Error> {
        self.proxy.set(Flow::Pass, Flow::Discard);
        thread::scope(|scope| {
            let dispatched = scope.spawn(|| self.client.dispatch("one", &7));
            eventually(CAP, || is_so().then_some(()).ok_or("not yet"));
            // Its reply left the server before this one's, and the proxy has then thrown it away.
            self.server.command(&["PING"]);
            self.proxy.traffic();
            then();
            self.proxy.pass();
            self.proxy.reset_all();
            dispatched.join().expect("no panic")
        })
    }

    fn is_locked(&self) -> bool {
        self.server.command(&["EXISTS", LOCK]).int() == 1
    }

    fn length(&self) -> i64 {
        self.server.command(&["XLEN", STREAM]).int()
    }
}

#[test]
fn on_a_cluster_a_lock_whose_reply_was_lost_is_known_for_its_own_and_the_task_is_dispatched() {
    let it = Lossy::new("own");
    it.dispatch_losing(|| it.is_locked(), || ()).expect("it is its own");
    assert_eq!((it.length(), it.is_locked()), (2, true));
    let entries = it.server.command(&["XRANGE", STREAM, "-", "+"]);
    let message = entries.list()[1].list()[1].list()[1].text().to_owned();
    let value = it.server.command(&["GET", LOCK]).text().to_owned();
    assert!(message.contains(&format!(r#""unique_lock_value":"{value}""#)), "{message}");
    assert_eq!(it.client.dispatch("one", &7).expect_err("it is not done").kind(), ErrorKind::Duplicate);
}

#[test]
fn on_a_cluster_a_dispatch_that_cannot_take_its_lock_leaves_none_behind() {
    let it = Lossy::new("none");
    let error = it
        .dispatch_losing(|| it.is_locked(), || drop(it.server.command(&["CONFIG", "SET", "maxmemory", "1"])))
        .expect_err("no memory");
    // No task was added, whatever became of the lock.
    assert_eq!(error.kind(), ErrorKind::Transient, "{error}");
    assert!(
        error.to_string().contains("take its unique lock") && error.to_string().contains("OOM"),
        "{}",
        error.to_string()
    );
    assert_eq!((it.length(), it.is_locked()), (1, false));
    it.server.command(&["CONFIG", "SET", "maxmemory", "0"]);
    it.client.dispatch("one", &7).expect("nobody holds it");
}

#[test]
fn on_a_cluster_a_lock_is_kept_where_nobody_knows_whether_its_task_was_added_and_not_where_it_was_refused() {
    let it = Apart::new("kept");
    let keys: Vec<u32> = it.locks_apart().take(2).collect();
    let client = Client::builder(it.url(), it.group.as_str()).queue(it.queue.clone()).task(unique());
    let client = client.connect().expect("a good description");
    let [of_stream, of_locks] = &it.nodes;
    let is_locked =
        |key: &u32| of_locks.command(&["EXISTS", &format!("taskrunner:unique:one:{key}")]).int() == 1;
    of_stream.command(&["CONFIG", "SET", "maxmemory", "1"]);
    assert_eq!(client.dispatch("one", &keys[0]).expect_err("no memory").kind(), ErrorKind::Transient);
    assert!(!is_locked(&keys[0]));
    of_stream.command(&["CONFIG", "SET", "maxmemory", "0"]);
    client.dispatch("one", &keys[0]).expect("nobody holds it");
    of_stream.command(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    let dispatched = thread::scope(|scope| {
        let dispatched = scope.spawn(|| client.dispatch("one", &keys[1]));
        let waits = || of_stream.command(&["CLIENT", "LIST"]).text().contains("flags=b");
        eventually(CAP, || waits().then_some(()).ok_or("it does not wait"));
        of_stream.command(&["CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"]);
        of_stream.command(&["CLIENT", "UNPAUSE"]);
        dispatched.join().expect("no panic")
    });
    assert_eq!(dispatched.expect_err("no answer").kind(), ErrorKind::Unknown);
    assert!(is_locked(&keys[1]));
}

/// On one server a script takes the lock and adds the task: a lost reply leaves both, or none.
#[test]
fn on_one_server_a_lost_reply_of_a_dispatch_leaves_no_lock_without_its_task() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    let client = Client::builder(proxy.url(), unique_group("one")).queue(queue()).task(unique());
    let client = client.connect().expect("a good description");
    client.dispatch("one", &0).expect("it is dispatched");
    let it = Lossy { server, proxy, client };
    let error = it.dispatch_losing(|| it.is_locked(), || ()).expect_err("no answer");
    assert_eq!(error.kind(), ErrorKind::Unknown, "{error}");
    assert_eq!((it.length(), it.is_locked()), (2, true));
}

#[test]
fn the_leaders_of_groups_that_share_a_stream_do_not_fence_each_other_out() {
    let (nodes, url) = three_nodes();
    let mut groups = ["owner", "guest"].map(|group| {
        let (work, runs) = noting::<String>();
        let queue = Queue::new("owner", "queue").delete_on_ack(false);
        let runner = TaskRunner::builder(&url, group)
            .call_limit(CAP)
            .queue(queue)
            .task("note", work)
            .start()
            .expect("it starts");
        eventually(CAP, || runner.is_leader().then_some(()).ok_or("it does not lead"));
        (group, runner, runs)
    });
    // The leader with the higher token writes first.
    groups.reverse();
    for (group, runner, runs) in &groups {
        runner.dispatch_after("note", group, Duration::from_millis(1)).expect("it is dispatched");
        while runs.recv_timeout(CAP).expect("its leader moves the delayed task").0 != *group {}
    }
    // The group that the stream is named after has the plain key.
    let key = "{owner:queue}:token";
    let token = groups[1].1.stats().expect("stats").leader.and_then(|leader| leader.token).expect("a token");
    assert_eq!(node_of(&nodes, key).command(&["GET", key]).text(), token.to_string());
}
