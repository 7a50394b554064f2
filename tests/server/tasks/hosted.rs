//! The queue on hosted and sharded servers.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::{BULK_CAP, CAP, Relay, Server, cluster, eventually, relay};
use taskrunner::runner::{Client, Context, ErrorKind, Queue, Schedule, Task, TaskRunner};

use super::{QueueFixture, Remaining, STREAM, noting};

const HOUR: Duration = Duration::from_secs(3600);

/// A cluster without replicas.
pub(super) fn nodes<const N: usize>() -> [Server; N] {
    let nodes = [(); N].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    nodes
}

/// A proxy that calls a cluster node standalone.
fn sharded_proxy(node: &Server) -> Relay {
    Relay::start(node, |mut client, mut server| {
        relay::pass(&client, &server)?;
        let mut hello = [0; 4096];
        let length = server.read(&mut hello)?;
        let hello = String::from_utf8_lossy(&hello[..length]).replace("$7\r\ncluster", "$10\r\nstandalone");
        client.write_all(hello.as_bytes())?;
        io::copy(&mut server, &mut client).map(drop)
    })
}

#[test]
fn a_sharded_proxy_works_through_the_url_that_its_error_names() {
    let [node] = nodes();
    let proxy = sharded_proxy(&node);
    let port = proxy.address.port();
    let task = Task::<u32>::new("note").unique(HOUR).backoff(|_| Duration::ZERO);
    let client = Client::builder(format!("redis://127.0.0.1:{port}?ephemeral=true"), "shop")
        .connect()
        .expect("valid options");
    let error = task.dispatch(&client, &1).expect_err("the keys are in two slots").to_string();
    assert!(error.contains("CROSSSLOT") && error.contains("redis-cluster://"), "{error}");
    let (ran, attempts) = unbounded();
    let runner = TaskRunner::builder(format!("redis-cluster://127.0.0.1:{port}?ephemeral=true"), "shop")
        .task(&task, move |context, _| {
            ran.send(context.attempt()).ok();
            if context.attempt() == 1 { Err("no luck") } else { Ok(()) }
        });
    let runner = runner.start().expect("it starts");
    task.dispatch_after(runner.client(), &1, Duration::ZERO).expect("it is dispatched");
    assert_eq!([(); 2].map(|()| attempts.recv_timeout(CAP)), [Ok(1), Ok(2)]);
}

#[test]
#[ignore = "slow"]
fn no_command_has_3000_arguments_however_many_tasks_there_are_or_fail() {
    let logs_all = ["--slowlog-log-slower-than", "0", "--slowlog-max-len", "100000"];
    let fixture = QueueFixture::on(Server::with(&logs_all), "arguments");
    fixture.fill(4000);
    let fails = |_: &Context, _: u32| Err("no luck");
    let builder = (0..3100)
        .fold(fixture.builder(), |builder, number| builder.task(Task::new(format!("t{number}")), fails));
    let together = Barrier::new(1000);
    let builder = builder.queue(fixture.queue().reclaim_delay(HOUR)).task(
        Task::new("note").backoff(|_| HOUR),
        move |context, number| {
            together.wait();
            fails(context, number)
        },
    );
    let _runner = builder.workers(1000).batch(1000).start().expect("it starts");
    eventually(BULK_CAP, || (fixture.retry_count() == 4000).then_some(()).ok_or(fixture.retry_count()));
    // The log has 31 arguments, and then "... (N more arguments)".
    let log = fixture.server.command(&["SLOWLOG", "GET", "100000"]);
    let more = log.list().iter().filter_map(|entry| {
        entry.list()[3].list().get(31)?.text().strip_prefix("... (")?.split(' ').next()?.parse::<u32>().ok()
    });
    let most = more.max().expect("some commands are long") + 31;
    assert!(most < 3000, "{most}");
}

#[test]
#[ignore = "slow"]
fn running_tasks_keep_their_heartbeats_while_their_slot_migrates() {
    let nodes = nodes::<2>();
    let url = nodes[0].cluster_url();
    let (began, attempts) = unbounded();
    let runner = TaskRunner::builder(url, "shop")
        .call_limit(CAP)
        .queue(Queue::new("tests", "queue").reclaim_delay(Duration::from_secs(3)));
    let task = Task::new("note").reservation_timeout(Duration::from_millis(50));
    let runner = runner.task(task, move |context: &Context, (): ()| {
        began.send(context.attempt()).ok();
        context.sleep(HOUR)
    });
    let runner = runner.start().expect("it starts");
    runner.dispatch("note", &()).expect("it is dispatched");
    assert_eq!(attempts.recv_timeout(CAP), Ok(1));
    let slot = nodes[0].command(&["CLUSTER", "KEYSLOT", STREAM]).int();
    let (from, to) = (&nodes[usize::from(slot >= 8192)], &nodes[usize::from(slot < 8192)]);
    // The heartbeat thread's first chores must be over. One that met the migration would retry for this test's long call limit.
    from.executes("xclaim", 2);
    for (node, state, other) in [(to, "IMPORTING", from), (from, "MIGRATING", to)] {
        let id = other.command(&["CLUSTER", "MYID"]);
        assert_eq!(node.command(&["CLUSTER", "SETSLOT", &slot.to_string(), state, id.text()]).text(), "OK");
    }
    from.executes("xclaim", 20);
    assert_eq!(runner.stats().expect("it needs no script with two keys").running, 1);
    assert!(attempts.is_empty());

    // During a migration, the runner's stop would retry its scripts for two call limits.
    for node in [from, to] {
        assert_eq!(node.command(&["CLUSTER", "SETSLOT", &slot.to_string(), "STABLE"]).text(), "OK");
    }
}

#[test]
#[ignore = "slow"]
fn three_busy_runners_fit_into_20_connections() {
    let fixture = QueueFixture::on(Server::with(&["--maxclients", "20"]), "maxclients");
    let mut admin = fixture.server.admin();
    fixture.fill(3000);
    let runners = [(); 3].map(|()| {
        let builder = fixture.builder().task("note", noting::<u32>().0);
        builder.periodic("note", &0, Schedule::every(Duration::from_millis(50))).start().expect("it starts")
    });
    eventually(CAP, || match runners.iter().map(|runner| runner.activity().done).sum::<u64>() {
        3010.. => Ok(()),
        done => Err(done),
    });
    assert!(admin.command(&["CLIENT", "LIST"]).text().matches("name=taskrunner").count() <= 3 * 6);
    runners.iter().for_each(|runner| runner.stop(CAP).expect("all is acknowledged"));
    assert!(admin.command(&["INFO", "stats"]).text().contains("rejected_connections:0"));
}

#[test]
#[ignore = "slow"]
fn an_instance_that_cannot_acknowledge_does_not_fetch() {
    let fixture = QueueFixture::new("no-xack");
    fixture.fill(1);
    fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0"]);
    fixture.server.command(&["ACL", "SETUSER", "default", "-xack"]);
    let (note, noted) = noting::<u32>();
    let _runner = fixture.builder().task("note", note).start().expect("it starts");
    fixture.wait_for_error(ErrorKind::Permanent, "xack");
    fixture.wait_for_more_errors(ErrorKind::Permanent, 2);
    assert_eq!(fixture.remaining(), Remaining { entries: 1, pending: 0 });
    fixture.server.command(&["ACL", "SETUSER", "default", "+xack"]);
    assert_eq!(noted.recv_timeout(CAP), Ok((1, 1)));
}

#[test]
#[ignore = "slow"]
fn many_threads_share_a_clients_connections_even_if_the_server_allows_fewer() {
    for maxclients in ["1000", "3"] {
        let server = Server::with(&["--maxclients", maxclients]);
        let mut admin = server.admin();
        admin.command(&["CONFIG", "RESETSTAT"]);
        let client = Client::builder(server.url(), "shop")
            .task("note")
            .call_limit(CAP)
            .connect()
            .expect("valid options");
        client.dispatch("note", &0).expect("it is dispatched");
        thread::scope(|scope| {
            for _ in 0..32 {
                scope.spawn(|| {
                    (0..50)
                        .for_each(|number| _ = client.dispatch("note", &number).expect("it is dispatched"));
                });
            }
        });
        assert!(admin.calls("hello") <= 8, "{} connections", admin.calls("hello"));
    }
}

/// A proxy that answers a fetch from a missing group as Kvrocks 2.14 does: with the stream, and no entries. Returns its URL.
fn proxy_without_nogroup(server: &Server) -> String {
    let serve = |mut client: TcpStream, mut server: TcpStream| {
        relay::pass(&client, &server)?;

        let mut replies = BufReader::new(&mut server);
        let mut line = Vec::new();
        while replies.read_until(b'\n', &mut line)? > 0 {
            let text = String::from_utf8_lossy(&line);
            if !text.starts_with('-') || !text.contains("NOGROUP") {
                client.write_all(&line)?;
            } else if text.contains("XREADGROUP") {
                write!(client, "*1\r\n*2\r\n${}\r\n{STREAM}\r\n*0\r\n", STREAM.len())?;
            } else {
                client.write_all(b"-ERR not now\r\n")?;
            }
            line.clear();
        }
        Ok(())
    };
    Relay::start(server, serve).detach()
}

#[test]
#[ignore = "slow"]
fn a_server_that_fetches_from_a_missing_group_is_reported_until_the_group_exists() {
    for waiting in [0, 1] {
        let fixture = QueueFixture::new("no-nogroup");
        fixture.fill(waiting);
        let (note, runs) = noting::<u32>();
        let (sender, errors) = unbounded();
        let builder = TaskRunner::builder(proxy_without_nogroup(&fixture.server), &*fixture.group);
        let builder = builder.queue(fixture.queue()).on_error(move |error| _ = sender.send(error.clone()));
        let _runner = builder.call_limit(CAP).task("note", note).start().expect("it starts");

        let error = eventually(CAP, || {
            errors
                .try_iter()
                .find(|error| error.to_string().contains("no task can run"))
                .ok_or("no such error")
        });
        assert_eq!(error.kind(), ErrorKind::Permanent);

        fixture.server.command(&["XGROUP", "CREATE", STREAM, &fixture.group, "0-0", "MKSTREAM"]);
        fixture.fill(1);
        assert_eq!(runs.recv_timeout(CAP).expect("it runs"), (1, 1));
    }
}
