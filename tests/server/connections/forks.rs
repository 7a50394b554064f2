//! After a fork, a handle that only makes calls works in both processes, and the child cannot harm the parent.
//!
//! Each test has a process of its own, since a child would inherit the sockets and locks of other tests.

use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, process, thread};

use fork::Fork;
use harness::cluster::join;
use harness::electors::{LONG, MS, leads};
use harness::procfs::our_threads;
use harness::sentinels::MASTER;
use harness::tls::{Authority, ONLY_TLS, TlsServer, is_here};
use harness::tokens::{TOPOLOGIES, TokenServers, Topology, token};
use harness::{CAP, Gate, Server, in_own_process, wait_until};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use taskrunner::election::{Credentials, RedisStore, RunLog, Tls, inspect};
use taskrunner::runner::{Client, Completion, Context, Monitor, Task, TaskRunner, TaskWithResult};

use super::stale_sentinels::sentinel_of;

/// A forked process. Dropping it kills it.
struct Child(Option<Pid>);

impl Child {
    /// Runs `body` in a forked process.
    fn fork(body: impl FnOnce()) -> Self {
        match fork::fork().expect("the system allows a fork") {
            Fork::Parent(pid) => Self(Pid::from_raw(pid)),
            // It must not return to the test, whose destructors would kill the servers.
            Fork::Child => process::exit(catch_unwind(AssertUnwindSafe(body)).is_err().into()),
        }
    }

    #[track_caller]
    fn succeeds(mut self) {
        let (_, status) = harness::eventually(CAP, || {
            waitpid(self.0, WaitOptions::NOHANG).expect("it is our child").ok_or("the child hangs")
        });
        self.0 = None;
        assert_eq!(status.exit_status(), Some(0), "the child has failed: {status:?}");
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if let Some(pid) = self.0 {
            kill_process(pid, Signal::KILL).and_then(|()| waitpid(self.0, WaitOptions::empty())).ok();
        }
    }
}

/// Waits until no thread of ours is starting or ending. The standard library holds a lock meanwhile.
fn wait_for_short_threads() {
    let short = ["tr-credentials", "tr-tls-files", "tr-lookup"];
    wait_until(|| !our_threads().iter().any(|name| short.contains(&name.as_str())));
}

fn echo() -> TaskWithResult<u32, u32> {
    Task::new("echo").returning(LONG)
}

fn client_of(store: &RedisStore) -> Client {
    Client::builder(store.clone(), "tasks").call_limit(CAP).connect().expect("good options")
}

/// Each kind of handle that keeps connections.
struct Handles {
    client: Client,
    monitor: Monitor,
    log: RunLog,
}

impl Handles {
    fn used(store: &RedisStore) -> Self {
        let log = RunLog::open(store, "job").expect("a good name");
        let handles = Self { client: client_of(store), monitor: Monitor::new(store.clone()), log };
        handles.call();
        wait_for_short_threads();
        handles
    }

    fn call(&self) {
        let id = echo().dispatch(&self.client, &process::id()).expect("it is dispatched");
        self.client.cancel(&id).expect("it is cancelled");
        let result = echo().wait(&self.client, &id, Duration::ZERO).expect("it is read");
        assert_eq!(result, Some(Completion::Cancelled));
        assert!(inspect(self.monitor.store(), "job").expect("it is read").leader.is_none());
        self.log.status().expect("it is read");
    }
}

/// The id of each of our connections.
fn connections(servers: &[&Server]) -> Vec<(u16, String)> {
    let of_server = |server: &&Server| {
        let port = server.port();
        let lines = server.admin().our_clients().into_iter();
        lines.map(move |line| (port, line.split(' ').next().unwrap_or_default().to_owned()))
    };
    servers.iter().flat_map(of_server).collect()
}

/// Counts only ours, since a Sentinel subscribes too.
fn subscribers(servers: &[&Server]) -> usize {
    let clients = servers.iter().flat_map(|server| server.admin().our_clients());
    clients.filter(|line| line.contains(" flags=P ")).count()
}

/// Runs a scenario on each topology: with a function for credentials, and with TLS.
fn on_every_topology(scenario: impl Fn(&RedisStore, &[&Server])) {
    for topology in TOPOLOGIES {
        let servers = TokenServers::start(topology);
        scenario(&servers.store().with_credentials(|| Ok(token(0))), &Vec::from_iter(&servers.primaries));
    }
    if !is_here() {
        return;
    }

    let authority = Authority::new();
    let with_tls = |url: String, server: &TlsServer| {
        let tls = Tls::default().with_ca_file(authority.file()).expect("a good certificate");
        scenario(&RedisStore::open(&url).expect("a good URL").with_tls(tls), &[&server.server]);
    };
    let server = TlsServer::start(&authority, &ONLY_TLS);
    with_tls(server.url(), &server);

    let primary = TlsServer::start(&authority, &ONLY_TLS);
    let lines = format!("sentinel monitor m 127.0.0.1 {} 1\n", primary.tls_port);
    let sentinel = TlsServer::sentinel(&authority, &lines);
    with_tls(format!("rediss-sentinel://127.0.0.1:{}/m?ephemeral=true", sentinel.tls_port), &primary);

    let args = [&ONLY_TLS[..], &["--cluster-enabled", "yes", "--tls-cluster", "yes"]].concat();
    let node = TlsServer::start(&authority, &args);
    join(&[(&node.server, node.tls_port)]);
    with_tls(format!("rediss-cluster://127.0.0.1:{}?ephemeral=true", node.tls_port), &node);
}

fn call_side_by_side(store: &RedisStore, servers: &[&Server]) {
    let handles = Handles::used(store);
    let of_parent = connections(servers);
    let child = Child::fork(|| {
        (0..10).for_each(|_| handles.call());
        let new = connections(servers).iter().filter(|it| !of_parent.contains(it)).count();
        assert!(new >= 3, "the three handles have opened {new} connections");
        // A daemon forks twice.
        wait_for_short_threads();
        Child::fork(|| handles.call()).succeeds();
    });
    (0..10).for_each(|_| handles.call());
    child.succeeds();
}

#[test]
fn parent_and_child_call_side_by_side() {
    in_own_process(|| {
        let server = Server::start();
        call_side_by_side(&RedisStore::open(&server.url()).expect("a good URL"), &[&server]);
    });
}

#[test]
#[ignore = "slow"]
fn parent_and_child_call_side_by_side_on_every_topology() {
    in_own_process(|| on_every_topology(call_side_by_side));
}

#[test]
#[ignore = "slow"]
fn a_child_connects_after_redis_has_closed_the_idle_connections() {
    in_own_process(|| {
        on_every_topology(|store, servers| {
            let handles = Handles::used(store);
            let child = Child::fork(|| {
                for server in servers {
                    server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
                }
                handles.call();
            });
            child.succeeds();
            handles.call();
        });
    });
}

#[test]
#[ignore = "slow"]
fn a_child_that_drops_its_handles_leaves_the_parents_connections_open() {
    in_own_process(|| {
        on_every_topology(|store, servers| {
            let mut handles = Some(Handles::used(store));
            let before = connections(servers);
            Child::fork(|| drop(handles.take())).succeeds();
            Child::fork(|| handles.take().expect("the child's copy").call()).succeeds();

            let handles = handles.expect("the parent's copy");
            handles.call();
            wait_until(|| connections(servers).iter().all(|it| before.contains(it)));
        });
    });
}

#[test]
#[ignore = "slow"]
fn a_child_that_waits_for_a_result_listens_by_itself() {
    in_own_process(|| {
        on_every_topology(|store, servers| {
            let client = client_of(store);
            let id = echo().dispatch(&client, &0).expect("it is dispatched");
            assert_eq!(echo().wait(&client, &id, MS).expect("it is read"), None);
            wait_until(|| subscribers(servers) == 1);
            wait_for_short_threads();

            let child = Child::fork(|| {
                assert_eq!(echo().wait(&client, &id, CAP).expect("it is read"), Some(Completion::Cancelled));
            });
            wait_until(|| subscribers(servers) == 2);
            client.cancel(&id).expect("it is cancelled");
            child.succeeds();

            // This listener must not be ending at the next fork.
            drop(client);
            for server in servers {
                server.command(&["CLIENT", "KILL", "TYPE", "pubsub"]);
            }
            wait_until(|| our_threads().is_empty());
        });
    });
}

#[test]
fn a_child_follows_the_sentinels_with_its_own_threads() {
    in_own_process(|| {
        let (old, new) = (Server::start(), Server::start());
        let lines = format!("sentinel monitor m 127.0.0.1 {} 1\n", old.port());
        let sentinel = Server::configured(&lines, &["--sentinel"]);
        let client = client_of(&RedisStore::sentinel([sentinel.url()], "m").expect("a good URL"));
        echo().dispatch(&client, &0).expect("it is dispatched");

        let child = Child::fork(|| {
            echo().dispatch(&client, &1).expect("it is dispatched");
            sentinel.command(&["SENTINEL", "REMOVE", "m"]);
            sentinel.command(&["SENTINEL", "MONITOR", "m", "127.0.0.1", &new.port().to_string(), "1"]);
            wait_until(|| connections(&[&old]).is_empty());
            echo().dispatch(&client, &2).expect("it is dispatched");
        });
        child.succeeds();
        assert_eq!([old, new].map(|server| server.command(&["XLEN", "tasks:queue"]).int()), [2, 1]);
    });
}

#[test]
fn a_child_keeps_the_votes_of_sentinels_that_are_away() {
    in_own_process(|| {
        let servers = [(); 2].map(|()| Server::start());
        let [mut good, stale] = [(0, 1), (1, 0)].map(|(server, epoch)| sentinel_of(&servers[server], epoch));
        let store = RedisStore::sentinel([good.url(), stale.url()], MASTER).expect("a good URL");
        // This client ends with its threads, so nobody is recording a vote at the fork.
        echo().dispatch(&client_of(&store), &0).expect("it is dispatched");
        good.kill();
        Child::fork(|| _ = echo().dispatch(&client_of(&store), &1).expect("it is dispatched")).succeeds();
        assert_eq!(servers.map(|server| server.command(&["XLEN", "tasks:queue"]).int()), [2, 0]);
    });
}

#[test]
fn a_child_that_cannot_get_credentials_uses_the_last_ones() {
    in_own_process(|| {
        let (servers, parent) = (TokenServers::start(Topology::Server), process::id());
        let store = servers.store().with_credentials(move || match process::id() == parent {
            true => Ok::<Credentials, _>(token(0)),
            false => Err(io::Error::other("the child has dropped its privileges")),
        });
        let handles = Handles::used(&store);
        Child::fork(|| handles.call()).succeeds();
    });
}

#[test]
fn a_fork_during_a_look_up_holds_up_neither_process() {
    static IS_FIRST: AtomicBool = AtomicBool::new(true);
    in_own_process(|| {
        let (server, gate) = (Server::start(), Gate::new());
        let (address, in_resolver) = (server.address(), gate.clone());
        let store = RedisStore::open("redis://redis.test?ephemeral=true").expect("a good URL").with_resolver(
            move |_, _| {
                if IS_FIRST.swap(false, Ordering::SeqCst) {
                    in_resolver.pass().ok();
                }
                Ok(vec![address])
            },
        );
        let client = client_of(&store);
        thread::scope(|scope| {
            let dispatch = scope.spawn(|| echo().dispatch(&client, &0));
            let mut child = None;
            gate.hold(|| {
                child = Some(Child::fork(|| {
                    echo().dispatch(&client, &1).expect("it is dispatched");
                    // It keeps the inherited descriptors open for longer than the parent's call limit.
                    thread::sleep(2 * CAP);
                }));
            });
            dispatch.join().expect("no panic").expect("it is dispatched");
            wait_until(|| server.command(&["XLEN", "tasks:queue"]).int() == 2);
        });
    });
}

#[test]
fn two_children_draw_different_ids() {
    in_own_process(|| {
        let server = Server::start();
        let handles = Handles::used(&RedisStore::open(&server.url()).expect("a good URL"));
        for _ in 0..2 {
            let child = Child::fork(|| {
                // The last six digits are random, unless the stream already has an id of this millisecond.
                let random_digits = [(); 3].map(|()| {
                    thread::sleep(5 * MS);
                    let id = echo().dispatch(&handles.client, &0).expect("it is dispatched");
                    id[id.len() - 6..].to_owned()
                });
                assert_eq!(server.command(&["SADD", "digits", &random_digits.concat()]).int(), 1);
            });
            child.succeeds();
        }
    });
}

#[test]
fn a_child_cancels_an_inherited_batch_only_if_it_has_added_to_it() {
    in_own_process(|| {
        let server = Server::start();
        let client = client_of(&RedisStore::open(&server.url()).expect("a good URL"));
        let task = Task::<u32>::new("note");
        let mut batch = Some(client.batch(task.clone(), &0).expect("it is opened"));
        let id = batch.as_ref().expect("a batch").id().to_owned();
        let is_abandoned = || client.batch_info(&id).expect("it is read").expect("a batch").is_abandoned;

        Child::fork(|| drop(batch.take())).succeeds();
        assert!(!is_abandoned());
        Child::fork(|| _ = batch.take().expect("a batch").add(task, &1).expect("it is added")).succeeds();
        assert!(is_abandoned());
    });
}

#[test]
fn a_child_cannot_stop_the_parents_runner_but_can_use_its_client() {
    in_own_process(|| {
        let (server, gate) = (Server::start(), Gate::new());
        let in_task = gate.clone();
        let work = move |context: &Context, number: u32| {
            if number == 0 {
                in_task.pass().ok();
            }
            Ok::<_, Infallible>(context.attempt())
        };
        let builder = TaskRunner::builder(server.url(), "tasks").task_with_result(echo(), work);
        let runner = builder.election(|election| election.ttl(LONG)).start().expect("good options");
        let (term, client) = (leads(runner.elector()), runner.client().clone());
        let id = echo().dispatch(&client, &0).expect("it is dispatched");

        let mut runner = Some(runner);
        gate.hold(|| {
            // The runner's threads then wait for Redis, so none of them holds a lock at the fork.
            server.freeze();
            thread::sleep(200 * MS);
            let child = Child::fork(|| {
                let runner = runner.take().expect("the child's copy");
                assert!(!runner.is_leader() && !term.is_valid(), "only the parent leads");
                let error = runner.stop(Duration::ZERO).expect_err("it has no threads here");
                assert!(error.to_string().contains("forked"), "{error}");
                drop(runner);
                echo().dispatch(&client, &1).expect("it is dispatched");
            });
            server.thaw();
            child.succeeds();
        });
        assert_eq!(echo().wait(&client, &id, CAP).expect("it is read"), Some(Completion::Succeeded(1)));
        assert!(term.is_valid());
    });
}
