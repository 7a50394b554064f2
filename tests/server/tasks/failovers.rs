//! What a failover loses and repeats. The new primary lacks everything since it was promoted, and a proxy then moves the
//! connections to it. The guide's page on failover has a row for each test in `features`.

mod deliveries;
mod features;

use std::fmt::Debug;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::replicas::acknowledge;
use harness::{CAP, Proxy, Replicas, Server, eventually};
use taskrunner::runner::{Builder, Client, Context, Queue, Task, TaskResult, TaskRunner};

const HOUR: Duration = Duration::from_secs(3600);
const STREAM: &str = "shop:queue";

struct Failover {
    servers: Replicas,
    proxy: Proxy,
    client: Client,
}

impl Failover {
    fn new() -> Self {
        let servers = Replicas::start(1);
        let proxy = Proxy::to(&servers.master);
        let client = Client::builder(proxy.url(), "shop").call_limit(CAP).connect().expect("valid options");
        Self { servers, proxy, client }
    }

    /// Nothing is reclaimed during a test, so only a recovery can take a delivery up again.
    fn instance(&self) -> Builder {
        let queue = Queue::default().reclaim_delay(HOUR);
        TaskRunner::builder(self.proxy.url(), "shop").queue(queue).call_limit(CAP)
    }

    fn old(&self) -> &Server {
        &self.servers.master
    }

    fn new_primary(&self) -> &Server {
        self.servers.replica(0)
    }

    /// From now on, both servers accept writes.
    fn promote(&self) {
        eventually(CAP, || acknowledge(self.old(), 1).then_some(()).ok_or("the replica lags"));
        self.servers.promote(0);
    }

    fn switch(&self) {
        self.proxy.retarget(self.new_primary().address());
        self.proxy.close_all();
    }
}

#[track_caller]
fn wait_for_count(server: &Server, command: &[&str], expected: i64) {
    eventually(CAP, || match server.command(command).int() {
        count if count == expected => Ok(()),
        count => Err((command, count)),
    });
}

#[track_caller]
fn expect<T: PartialEq + Debug, const N: usize>(events: &Receiver<T>, expected: [T; N]) {
    for event in expected {
        assert_eq!(events.recv_timeout(CAP), Ok(event));
    }
}

/// A handler that reports each payload when it starts. For 0 it then waits until the sender is dropped.
fn recorder() -> (impl Fn(&Context, u32) -> TaskResult + Clone, Receiver<u32>, crossbeam_channel::Sender<()>)
{
    let ((start, starts), (gate, opened)) = (unbounded(), unbounded());
    let run = move |_: &Context, number| {
        start.send(number)?;
        if number == 0 {
            opened.recv_timeout(CAP).ok();
        }
        Ok(())
    };
    (run, starts, gate)
}

fn job() -> Task<u32> {
    Task::new("job")
}
