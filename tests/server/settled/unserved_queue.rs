//! An instance starts after a time in which none served the queue. Another still holds a task, and may be dead or only cut off.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use harness::warnings::warnings;
use harness::{CAP, Proxy, Server, eventually, in_own_process, wait_until};
use taskrunner::runner::{Context, Queue, Task, TaskRunner};

const GRACE: Duration = Duration::from_secs(6);
const MESSAGE: &str = "may have been an outage of Redis; the tasks of silent instances wait 6s";

/// An instance whose tasks run one at a time, and go on until `finish` is dropped.
struct Exporter {
    finish: Option<Sender<()>>,
    started: Receiver<u32>,
    runner: TaskRunner,
}

impl Exporter {
    fn start(url: &str) -> Self {
        let (finish, finished) = unbounded();
        let (start, started) = unbounded();
        let export = move |_: &Context, number: u32| {
            start.send(number).inspect(|()| _ = finished.recv_timeout(4 * CAP))
        };
        let builder = TaskRunner::builder(url, "shop").queue(Queue::default().reclaim_delay(GRACE));
        let builder = builder.call_limit(CAP).task(Task::new("export").concurrency(1), export);
        Self { finish: Some(finish), started, runner: builder.start().expect("it starts") }
    }

    /// One that has been silent for the reclaim delay. It holds task 1, and task 2 waits for its permit.
    fn silenced(server: &Server, proxy: &Proxy) -> Self {
        let exporter = Self::start(&proxy.url());
        for number in [1, 2] {
            exporter.runner.dispatch("export", &number).expect("an id");
        }
        assert_eq!(exporter.started.recv_timeout(CAP), Ok(1));
        wait_until(|| server.command(&["EXISTS", "shop:queue:last:reclaim:shop"]).int() == 1);

        proxy.hold();
        wait_until(|| idle_time(server) > GRACE);
        exporter
    }
}

/// For how long the only pending task has had no heartbeat.
fn idle_time(server: &Server) -> Duration {
    let pending = server.command(&["XPENDING", "shop:queue", "shop", "-", "+", "1"]);
    Duration::from_millis(pending.list()[0].list()[2].int().unsigned_abs())
}

#[test]
#[ignore = "slow"]
fn the_task_of_a_dead_instance_and_those_behind_its_permit_wait_and_the_log_says_so_once() {
    in_own_process(|| {
        let warnings = warnings();
        let server = Server::start();
        let proxy = Proxy::to(&server);
        let _dead = Exporter::silenced(&server, &proxy);

        let began = Instant::now();
        let mut new = Exporter::start(&server.url());
        new.finish = None;
        assert_eq!(new.started.recv_timeout(CAP), Ok(1));
        assert!(began.elapsed() >= GRACE);
        assert_eq!(new.started.recv_timeout(CAP), Ok(2));
        assert_eq!(warnings.with(MESSAGE).len(), 1);
        proxy.pass();
    });
}

#[test]
#[ignore = "slow"]
fn an_instance_that_was_only_cut_off_keeps_its_task() {
    in_own_process(|| {
        let warnings = warnings();
        // A busy machine can take longer than the grace to deliver the heartbeat.
        eventually(CAP, || {
            let server = Server::start();
            let proxy = Proxy::to(&server);
            let mut cut_off = Exporter::silenced(&server, &proxy);
            let logged = warnings.with(MESSAGE).len();
            let mut new = Exporter::start(&server.url());
            wait_until(|| warnings.with(MESSAGE).len() > logged);

            proxy.pass();
            wait_until(|| idle_time(&server) < GRACE);
            cut_off.finish = None;
            new.finish = None;
            let next = eventually(CAP, || new.started.try_recv().or_else(|_| cut_off.started.try_recv()));
            if next == 2 { Ok(()) } else { Err("task 1 has run twice") }
        });
    });
}
