//! The programs of "Jobs that block".

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};

use crossbeam_channel::{Sender, unbounded};
use harness::electors::{MS, builder, expect_listeners, leads, long_lease};
use harness::server::free_port;
use harness::{CAP, Process, Reply, Server, eventually, wait_until};
use rustix::process::Signal;
use taskrunner::election::{Builder, Elector, WorkResult};
use taskrunner::runner::{Context, ErrorKind, TaskResult, TaskRunner};

use super::examples::programs::{consumer, echo};
use super::examples::{command_of, output_of, run_until};

const HANDOVERS: usize = 5;

fn free_address() -> SocketAddr {
    ([127, 0, 0, 1], free_port()).into()
}

/// A connection that the server has answered.
fn served(address: SocketAddr) -> TcpStream {
    eventually(CAP, || {
        let mut client = TcpStream::connect(address)?;
        client.set_read_timeout(Some(CAP))?;
        client.write_all(b"x")?;
        client.read_exact(&mut [0])?;
        io::Result::Ok(client)
    })
}

fn start_server(builder: Builder, address: SocketAddr) -> Elector {
    builder.lead(move |leadership| echo::serve(address, &leadership)).start().expect("valid options")
}

/// Its job fails if another one holds `running`.
fn start_consumer(
    builder: Builder,
    url: String,
    handled: Sender<String>,
    running: Arc<Mutex<()>>,
) -> Elector {
    let builder = builder.lead(move |leadership| {
        let _running = running.try_lock().map_err(|_| "two consumers overlap")?;
        consumer::consume(&url, &leadership, |order| _ = handled.send(order))
    });
    builder.start().expect("valid options")
}

#[track_caller]
fn stop_cleanly(elector: &Elector) {
    elector.stop().expect("a clean stop");
    let errors = Vec::from_iter(elector.on_error().try_iter());
    assert!(errors.is_empty(), "{errors:?}");
}

fn wait_until_blocked(server: &Server) {
    wait_until(|| server.command(&["INFO", "clients"]).text().contains("blocked_clients:1"));
}

/// All instances share a port, so an overlap would fail the successor's `bind`.
#[test]
fn the_server_hands_over_its_port_and_closes_its_connections() {
    // Another test's fork would hold the port open for a moment.
    harness::in_own_process(|| {
        let server = Server::start();
        let address = free_address();
        let start = || start_server(long_lease(&server.url(), "echo").grace_period(CAP), address);
        let mut leader = start();
        for _ in 0..HANDOVERS {
            let clients = [served(address), served(address)];
            let successor = start();
            expect_listeners(&mut server.admin(), successor.key(), 2);
            stop_cleanly(&leader);
            for mut client in clients {
                assert_eq!(client.read(&mut [0]).expect("the connection is closed"), 0);
            }
            leader = successor;
        }
        served(address);
        stop_cleanly(&leader);
    });
}

#[test]
fn the_consumer_handles_each_message_once_and_in_order_through_handovers() {
    let server = Server::start();
    let mut admin = server.admin();
    let (handle, handled) = unbounded();
    let running = Arc::default();
    let start = || {
        let builder = long_lease(&server.url(), "orders").grace_period(CAP);
        start_consumer(builder, server.url(), handle.clone(), Arc::clone(&running))
    };
    let mut leader = start();
    for _ in 0..HANDOVERS {
        wait_until_blocked(&server);
        let successor = start();
        expect_listeners(&mut admin, successor.key(), 2);

        // The term ends while the leader works through these.
        let orders = Vec::from_iter((0..20).map(|order| order.to_string()));
        admin.command(&Vec::from_iter(
            ["RPUSH", "orders"].into_iter().chain(orders.iter().map(String::as_str)),
        ));
        stop_cleanly(&leader);
        for order in orders {
            assert_eq!(handled.recv_timeout(CAP), Ok(order));
        }
        leader = successor;
    }
    stop_cleanly(&leader);
    assert!(handled.is_empty());
}

#[test]
fn a_stop_unblocks_an_idle_consumer() {
    let server = Server::start();
    // `MONITOR` hides this command, but the slow log has it.
    server.command(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    // Several, because one `BLPOP` can time out just before the stop.
    let were_unblocked = [(); 3].map(|()| {
        let leader =
            start_consumer(long_lease(&server.url(), "orders"), server.url(), unbounded().0, Arc::default());
        let id = eventually(CAP, || {
            let clients = server.command(&["CLIENT", "LIST"]).text().to_owned();
            let blocked = clients.lines().find(|line| line.contains(" flags=b "));
            blocked.and_then(|line| line.split(['=', ' ']).nth(1)).map(str::to_owned).ok_or("nobody waits")
        });
        stop_cleanly(&leader);
        let unblock = ["CLIENT", "UNBLOCK", &id].map(|word| Reply::Text(word.to_owned()));
        server
            .command(&["SLOWLOG", "GET", "100"])
            .list()
            .iter()
            .any(|entry| entry.list()[3].list() == unblock)
    });
    assert!(were_unblocked.contains(&true));
}

#[test]
fn the_consumer_handles_a_message_that_is_in_flight_when_its_term_ends() {
    let server = Server::start();
    let (handle, handled) = unbounded();
    let leader = start_consumer(long_lease(&server.url(), "orders"), server.url(), handle, Arc::default());
    // Without the interrupt, `BLPOP` still waits after the term.
    server.command(&["ACL", "SETUSER", "default", "-client", "+client|id"]);
    wait_until_blocked(&server);
    leads(&leader).step_down();
    server.command(&["RPUSH", "orders", "last"]);
    stop_cleanly(&leader);

    // On a busy machine, `BLPOP` may have timed out first.
    let left = usize::try_from(server.command(&["LLEN", "orders"]).int()).expect("a length");
    assert_eq!(handled.len() + left, 1);
}

#[test]
#[ignore = "slow"]
fn the_server_and_the_consumer_still_have_a_leader_after_ten_restarts_of_redis() {
    let mut server = Server::start();
    let url = server.url();
    let instance = |group| builder(&url, group).wait(100 * MS).grace_period(CAP);
    let address = free_address();
    let (handle, handled) = unbounded();
    let servers = [(); 2].map(|()| start_server(instance("echo"), address));
    let consumers =
        [(); 2].map(|()| start_consumer(instance("orders"), url.clone(), handle.clone(), Arc::default()));

    for restart in 0..10 {
        wait_until_blocked(&server);
        server.restart();
        wait_until(|| server.command(&["EXISTS", servers[0].key()]).int() == 1);
        served(address);
        server.command(&["RPUSH", "orders", &restart.to_string()]);
        assert_eq!(handled.recv_timeout(CAP), Ok(restart.to_string()));
    }

    for group in [servers, consumers] {
        wait_until(|| group.iter().filter(|elector| elector.is_leader()).count() == 1);
        for elector in group {
            elector.health().expect("it still contends");
            elector.stop().expect("no job is left behind");
        }
    }
}

#[test]
fn the_three_programs_run_and_stop_on_a_signal() {
    let server = Server::start();
    let address = free_address();
    let program = Process::capture(command_of("echo", &server.url()).env("ADDRESS", address.to_string()));
    let _client = served(address);
    program.signal(Signal::TERM);
    output_of(program);

    server.command(&["RPUSH", "orders", "a book"]);
    run_until("consumer", &server.url(), &["shipping a book"]);
    let printed = run_until("probe", &server.url(), &["within its timeout (1s)"]);
    assert!(!printed.contains("still runs"), "{printed}");
}

#[test]
fn a_cancellation_and_a_stop_interrupt_a_task() -> WorkResult {
    let server = Server::start();
    let (begin, began) = unbounded();
    let (end, ended) = unbounded();
    let block = move |context: &Context, (): ()| -> TaskResult {
        let (wake, woken) = unbounded();
        let call = || {
            begin.send(()).expect("the test listens");
            woken.recv_timeout(CAP).expect("an interrupt");
            Err::<(), _>("interrupted")
        };
        let error = context.interruptible(call, || _ = wake.send(())).expect_err("the task should end");
        end.send(error.kind())?;
        Err(error.into())
    };
    let runner = TaskRunner::builder(server.url(), "shop")
        .call_limit(CAP)
        .interrupt_after(std::time::Duration::ZERO)
        .task("block", block)
        .start()?;

    let id = runner.client().dispatch("block", &())?;
    began.recv_timeout(CAP)?;
    runner.client().cancel(&id)?;
    assert_eq!(ended.recv_timeout(CAP)?, ErrorKind::Cancelled);

    runner.client().dispatch("block", &())?;
    began.recv_timeout(CAP)?;
    runner.stop(CAP)?;
    assert_eq!(ended.try_recv()?, ErrorKind::Stopped);
    Ok(())
}
