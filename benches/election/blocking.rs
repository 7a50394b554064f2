//! How fast the guide's blocking jobs hand over, and what one use of `interruptible` costs.

#[path = "../../src/guide/examples/consumer.rs"]
#[allow(dead_code, reason = "only its job runs")]
mod consumer;
#[path = "../../src/guide/examples/echo.rs"]
#[allow(dead_code, reason = "only its job runs")]
mod echo;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use harness::bench::report::{self, Goal, median, number, percentile};
use harness::electors::{expect_listeners, follows};
use harness::server::free_port;
use harness::{CAP, Server};
use taskrunner::election::{Elector, Leadership, WorkResult};

const HANDOVER_MS: Goal = Goal::AtMost(10.0);
/// Lets the leader's job block, and the follower come to rest.
const REST: Duration = Duration::from_millis(30);

pub(crate) fn measure(quick: bool) {
    let rounds = if quick { 5 } else { 200 };
    let server = Server::start();
    report::header(&["job", "median, ms", "p99, ms"]);

    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let serve = move |leadership| echo::serve(address, &leadership);
    print_row("server, with an open connection", &handovers(&server, rounds, serve, || served(address)));

    let url = server.url();
    let mut admin = server.admin();
    let (handle, handled) = mpsc::channel();
    let consume = move |leadership| consumer::consume(&url, &leadership, |order| _ = handle.send(order));
    let send_order = || {
        admin.command(&["RPUSH", "orders", "a book"]);
        handled.recv_timeout(CAP).expect("the leader handles it")
    };
    print_row("consumer of `BLPOP`", &handovers(&server, rounds, consume, send_order));

    println!("\nOne use of `interruptible` costs {} µs.", number(cost(50 * rounds)));
}

fn print_row(job: &str, times: &[f64]) {
    report::row(job, [HANDOVER_MS.cell(median(times)), number(percentile(times, 99))]);
}

/// The milliseconds from each `stop()` until the successor has answered `request`.
fn handovers<T>(
    server: &Server,
    rounds: usize,
    job: impl Fn(Leadership) -> WorkResult + Clone + Send + Sync + 'static,
    mut request: impl FnMut() -> T,
) -> Vec<f64> {
    let start = || Elector::builder(server.url(), "bench").lead(job.clone()).start().expect("it starts");
    let mut leader = start();
    let mut times = Vec::new();
    for _ in 0..rounds {
        let _open_connection = request();
        let successor = start();
        follows(&successor);
        expect_listeners(&mut server.admin(), successor.key(), 2);
        thread::sleep(REST);

        let began = Instant::now();
        leader.stop().expect("a clean stop");
        request();
        times.push(began.elapsed().as_secs_f64() * 1e3);
        assert_eq!(leader.status().counters.errors, 0);
        leader = successor;
    }
    times
}

/// A connection that the server has answered.
fn served(address: SocketAddr) -> TcpStream {
    let began = Instant::now();
    loop {
        if let Ok(mut client) = TcpStream::connect(address) {
            client.set_read_timeout(Some(CAP)).expect("a valid timeout");
            client.write_all(b"x").and_then(|()| client.read_exact(&mut [0])).expect("an echo");
            return client;
        }
        assert!(began.elapsed() < CAP, "nobody listens");
        thread::sleep(Duration::from_micros(100));
    }
}

/// The median microseconds around a call that returns at once.
fn cost(calls: usize) -> f64 {
    let leadership = Leadership::for_test(1);
    let time_one = |_| {
        let began = Instant::now();
        leadership.interruptible(|| WorkResult::Ok(()), || ()).expect("it leads").expect("a success");
        began.elapsed().as_secs_f64() * 1e6
    };
    median(&Vec::from_iter((0..calls).map(time_one)))
}
