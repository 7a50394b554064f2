//! All connections of a store share its last good credentials and addresses.

use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};
use harness::electors::{MS, leads, side_by_side};
use harness::tokens::{TOPOLOGIES, TokenServers, Topology, token};
use harness::warnings::warnings;
use harness::{CAP, Server, eventually, in_own_process, wait_until};
use taskrunner::election::{Credentials, Elector, RedisStore, Shards, inspect, once_per};
use taskrunner::runner::{Client, Context, Error, ErrorKind, Task, TaskRunner};

use super::logins::set_user;

/// Controls a function for credentials. It returns a cached login if there is one, and otherwise waits for the test.
struct Issuer {
    cached: Arc<Mutex<Option<Credentials>>>,
    calls: Receiver<Sender<Credentials>>,
}

impl Issuer {
    /// A store that has logged in with token 0. Further calls of its function wait for the test.
    fn after_first_login(servers: &TokenServers) -> (Self, RedisStore) {
        let cached = Arc::new(Mutex::new(Some(token(0))));
        let (called, calls) = unbounded();
        let issuer = Self { cached: Arc::clone(&cached), calls };
        let store = servers.store().with_credentials(move || {
            if let Some(credentials) = cached.lock().expect("no panic").clone() {
                return Ok(credentials);
            }
            let (answer, answered) = bounded(1);
            called.send(answer).map_err(io::Error::other)?;
            answered.recv().map_err(io::Error::other)
        });
        dispatch(&client(&store, CAP)).expect("the first token is valid");
        issuer.cache(None);
        (issuer, store)
    }

    fn cache(&self, credentials: Option<Credentials>) {
        *self.cached.lock().expect("no panic") = credentials;
    }

    /// Waits for a call, which returns what is sent to the result.
    fn next_call(&self) -> Sender<Credentials> {
        self.calls.recv_timeout(CAP).expect("the function is called")
    }
}

pub(super) fn client(store: &RedisStore, call_limit: Duration) -> Client {
    Client::builder(store.clone(), "tasks").call_limit(call_limit).connect().expect("good options")
}

pub(super) fn dispatch(client: &Client) -> Result<(), Error> {
    Task::<()>::new("note").dispatch(client, &()).map(drop)
}

/// A store whose look-ups each wait for one answer. They fail once the sender is dropped.
fn store_by_name() -> (Sender<SocketAddr>, RedisStore) {
    let (answer, answers) = unbounded();
    let store = RedisStore::open("redis://redis.test?ephemeral=true").expect("a good URL");
    (answer, store.with_resolver(move |_, _| Ok(vec![answers.recv().map_err(io::Error::other)?])))
}

/// A client of a [`store_by_name`] that has dispatched one task to this server.
fn client_at(server: &Server, answer: &Sender<SocketAddr>, store: &RedisStore) -> Client {
    answer.send(server.address()).expect("the resolver exists");
    let client = client(store, CAP / 3);
    dispatch(&client).expect("the name is found");
    client
}

/// Returns a function that succeeds only once.
fn only_once<T: Clone>(value: T) -> impl Fn() -> io::Result<T> {
    let was_called = AtomicBool::new(false);
    move || match was_called.swap(true, Ordering::SeqCst) {
        false => Ok(value.clone()),
        true => Err(io::Error::other("the service is down")),
    }
}

/// Uses the store in each way that opens connections of its own.
fn use_every_handle(store: &RedisStore) {
    eventually(CAP, || inspect(store, "timer"));
    eventually(CAP, || once_per(store, "once", CAP, |_| Ok(())));

    let (ran, runs) = unbounded();
    let timer = Elector::builder(store.clone(), "timer").every(CAP, move |_| Ok(ran.send(())?));
    let _timer = timer.start().expect("good options");
    runs.recv_timeout(CAP).expect("the job runs");
    let observer = Elector::builder(store.clone(), "timer").observe().expect("good options");
    wait_until(|| observer.leader().is_some());

    let shards = Shards::builder(store.clone(), "shards", ["a"]).start().expect("good options");
    wait_until(|| shards.leadership("a").is_some());

    let (ran, runs) = unbounded();
    let runner = TaskRunner::builder(store.clone(), "tasks");
    let runner = runner.task(Task::<()>::new("note"), move |_: &Context, ()| ran.send(()));
    let _runner = runner.start().expect("good options");
    dispatch(&client(store, CAP)).expect("the client logs in");
    runs.recv_timeout(CAP).expect("the task runs");
}

#[test]
fn every_handle_uses_the_last_credentials_when_the_function_fails() {
    side_by_side(TOPOLOGIES, |topology| {
        let servers = TokenServers::start(topology);
        use_every_handle(&servers.store().with_credentials(only_once(token(0))));
    });
}

#[test]
fn every_handle_uses_the_last_addresses_when_the_resolver_fails() {
    let server = Server::start();
    let (answer, store) = store_by_name();
    let _alive = client_at(&server, &answer, &store);
    drop(answer);
    use_every_handle(&store);
}

#[test]
fn addresses_are_forgotten_with_the_last_handle_that_used_them() {
    let server = Server::start();
    let (answer, store) = store_by_name();
    answer.send(server.address()).expect("the resolver exists");
    drop(answer);
    once_per(&store, "first", CAP, |_| Ok(())).expect("the name is found");
    let error = once_per(&store, "second", CAP, |_| Ok(())).expect_err("the name may have moved");
    assert!(error.to_string().contains("looking up the name"), "{error}");
}

#[test]
#[ignore = "slow"]
fn a_new_handle_uses_shared_addresses_only_after_its_first_look_up_has_timed_out() {
    let server = Server::start();
    let (answer, store) = store_by_name();
    let _alive = client_at(&server, &answer, &store);
    let new = client(&store, 1000 * MS);
    let error = dispatch(&new).expect_err("the name may have moved");
    assert!(error.to_string().contains("redis.test took longer"), "{error}");
    eventually(CAP, || dispatch(&new));
}

#[test]
#[ignore = "slow"]
fn a_new_term_runs_its_job_while_the_resolver_fails_or_hangs() {
    side_by_side([false, true], |hangs| {
        let server = Server::start();
        let (answer, store) = store_by_name();
        answer.send(server.address()).expect("the resolver exists");
        let _hanging = hangs.then_some(answer);
        let (ran, runs) = unbounded();
        let timer = Elector::builder(store, "timer").every(CAP, move |_| Ok(ran.send(())?));
        let _timer = timer.start().expect("good options");
        runs.recv_timeout(CAP).expect("the job runs");
    });
}

#[test]
#[ignore = "slow"]
fn a_late_look_up_is_not_used_once_it_is_overtaken_or_old() {
    side_by_side([false, true], |is_overtaken| {
        let [old, new] = [(); 2].map(|()| Server::start());
        let (answer, store) = store_by_name();
        let late = client(&store, 2000 * MS);
        dispatch(&late).expect_err("the look-up is late");
        answer.send(old.address()).expect("the resolver waits");
        wait_until(|| answer.is_empty());

        if is_overtaken {
            client_at(&new, &answer, &store);
        } else {
            // A late result is fresh for 5 s.
            thread::sleep(7000 * MS);
            answer.send(new.address()).expect("the resolver exists");
        }
        eventually(CAP, || dispatch(&late));
        assert_eq!(old.command(&["DBSIZE"]).int(), 0, "overtaken: {is_overtaken}");
    });
}

#[test]
#[ignore = "slow"]
fn a_late_look_up_serves_a_later_attempt_if_the_resolver_is_always_slow() {
    side_by_side([Duration::ZERO, 7000 * MS], |pause| {
        let server = Server::start();
        let (answer, store) = store_by_name();
        let client = client(&store, 500 * MS);
        dispatch(&client).expect_err("the look-up is late");
        answer.send(server.address()).expect("the resolver waits");
        thread::sleep(pause);
        eventually(CAP, || dispatch(&client));
    });
}

#[test]
#[ignore = "slow"]
fn a_hanging_function_stops_no_handle_while_its_last_credentials_work() {
    let servers = TokenServers::start(Topology::Server);
    let (issuer, store) = Issuer::after_first_login(&servers);
    let first = client(&store, CAP);
    dispatch(&first).expect("the last token is valid");
    let _hanging = issuer.next_call();
    use_every_handle(&store);
}

#[test]
#[ignore = "slow"]
fn a_new_handle_gets_the_new_user_while_an_earlier_call_hangs() {
    let servers = TokenServers::start(Topology::Server);
    let (issuer, store) = Issuer::after_first_login(&servers);
    let [first, second] = [(); 2].map(|()| client(&store, CAP));
    dispatch(&first).expect("the last token is valid");
    let _hanging = issuer.next_call();

    let server = &servers.primaries[0];
    set_user(server, "new", &["allkeys", "+@all"]);
    issuer.cache(Some(Credentials::new(Some("new"), "new")));
    dispatch(&second).expect("both users are valid");
    assert!(server.command(&["CLIENT", "LIST"]).text().contains("user=new"));
}

#[test]
#[ignore = "slow"]
fn a_hanging_function_is_logged_each_time_but_not_the_failure_of_an_overtaken_call() {
    in_own_process(|| {
        let warnings = warnings();
        let servers = TokenServers::start(Topology::Server);
        let (issuer, store) = Issuer::after_first_login(&servers);
        for number in 1..=2 {
            issuer.cache(None);
            let first = client(&store, CAP);
            dispatch(&first).expect("the last token is valid");
            let overtaken = issuer.next_call();

            issuer.cache(Some(token(number)));
            servers.expire_token();
            dispatch(&client(&store, CAP)).expect("it calls the function itself");
            drop(overtaken);
        }
        let counts = ["has taken over", "credentials failed"].map(|part| warnings.with(part).len());
        assert_eq!(counts, [2, 0]);
    });
}

#[test]
fn current_leader_does_not_repeat_a_look_at_a_silent_host() {
    let server = Server::start();
    let address = server.address();
    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (detour, detours) = bounded(1);
    let store = RedisStore::open("redis://redis.test?ephemeral=true").expect("a good URL");
    let store = store.with_resolver(move |_, _| Ok(vec![detours.try_recv().unwrap_or(address)]));
    let elector = Elector::builder(store, "g").candidate(false).start().expect("good options");

    // A repeat would reach the server and succeed. A routine look may take the detour first, so this can need several tries.
    wait_until(|| {
        eventually(CAP, || elector.current_leader());
        detour.try_send(silent.local_addr().expect("an address")).ok();
        server.command(&["CLIENT", "KILL", "TYPE", "normal"]);
        elector.current_leader().is_err() && detour.is_empty()
    });
}

#[test]
fn a_refused_login_waits_for_the_running_refresh() {
    side_by_side(TOPOLOGIES, |topology| {
        let servers = TokenServers::start(topology);
        let (issuer, store) = Issuer::after_first_login(&servers);
        servers.expire_token();
        let dispatched = thread::spawn(move || dispatch(&client(&store, CAP)));

        let refresh = issuer.next_call();
        wait_until(|| servers.has_refused());
        refresh.send(token(1)).expect("the function waits");
        dispatched.join().expect("no panic").expect("it logs in with the new token");
    });
}

#[test]
fn a_refused_command_waits_for_a_refresh_that_names_another_user() {
    let servers = TokenServers::start(Topology::Server);
    let (issuer, store) = Issuer::after_first_login(&servers);
    let server = &servers.primaries[0];
    set_user(server, "new", &["allkeys", "+@all"]);
    server.command(&["ACL", "SETUSER", "app", "-xadd"]);
    let dispatched = thread::spawn(move || dispatch(&client(&store, CAP)));

    let refresh = issuer.next_call();
    wait_until(|| servers.has_refused());
    refresh.send(Credentials::new(Some("new"), "new")).expect("the function waits");
    dispatched.join().expect("no panic").expect("it logs in as the new user");
}

#[test]
fn a_refresh_that_began_before_the_expiry_is_followed_by_another() {
    let servers = TokenServers::start(Topology::Server);
    let (issuer, store) = Issuer::after_first_login(&servers);
    let client = client(&store, CAP);
    dispatch(&client).expect("the last token is valid");
    let outdated = issuer.next_call();
    servers.expire_token();
    issuer.cache(Some(token(1)));
    let dispatched = thread::spawn(move || dispatch(&client));

    wait_until(|| servers.has_refused());
    outdated.send(token(0)).expect("the function waits");
    dispatched.join().expect("no panic").expect("it calls the function again");
}

#[test]
fn a_call_that_hangs_does_not_keep_new_tokens_from_other_handles() {
    let servers = TokenServers::start(Topology::Server);
    let (issuer, store) = Issuer::after_first_login(&servers);
    let elector = Elector::builder(store.clone(), "g").start().expect("good options");
    leads(&elector);
    let _hanging = issuer.next_call();

    for number in 1..=2 {
        issuer.cache(Some(token(number)));
        servers.expire_token();
        dispatch(&client(&store, CAP)).expect("it calls the function itself");
    }
}

#[test]
#[ignore = "slow"]
fn a_refusal_during_a_refresh_is_transient_at_first_and_permanent_if_it_lasts() {
    let servers = TokenServers::start(Topology::Server);
    let (_issuer, store) = Issuer::after_first_login(&servers);
    servers.expire_token();
    let client = client(&store, 500 * MS);
    let next_refusal = || {
        eventually(CAP, || match dispatch(&client) {
            Err(error) if error.to_string().contains("WRONGPASS") => Ok(error.kind()),
            other => Err(other),
        })
    };
    assert_eq!(next_refusal(), ErrorKind::Transient);
    wait_until(|| next_refusal() == ErrorKind::Permanent);
}

#[test]
fn a_wrong_token_costs_one_call_of_the_function_and_is_a_permanent_error() {
    let servers = TokenServers::start(Topology::Server);
    let calls = Arc::new(AtomicU32::new(0));
    let count = Arc::clone(&calls);
    let store = servers.store().with_credentials(move || Ok(token(1 + count.fetch_add(1, Ordering::SeqCst))));
    let error = dispatch(&client(&store, CAP)).expect_err("only token 0 is valid");
    assert_eq!((error.kind(), calls.load(Ordering::SeqCst)), (ErrorKind::Permanent, 1), "{error}");
}

#[test]
fn a_clone_with_another_function_does_not_inherit_the_last_result() {
    let servers = TokenServers::start(Topology::Server);
    let resolve = only_once(vec![servers.primaries[0].address()]);
    let store = RedisStore::open("redis://redis.test?ephemeral=true").expect("a good URL");
    let store = store.with_resolver(move |_, _| resolve()).with_credentials(only_once(token(0)));
    let alive = client(&store, CAP);
    dispatch(&alive).expect("both functions succeed");

    for clone in [
        store.clone().with_credentials(|| Err(io::Error::other("the other service"))),
        store.clone().with_resolver(|_, _| Err(io::Error::other("the other service"))),
    ] {
        let error = dispatch(&client(&clone, CAP)).expect_err("its function has never succeeded");
        assert!(error.to_string().contains("the other service"), "{error}");
    }
    dispatch(&client(&store, CAP)).expect("the original keeps its results");
}

#[test]
#[ignore = "slow"]
fn a_connection_waits_for_the_resolver_when_the_last_address_fails() {
    let [old, new] = [(); 2].map(|()| Server::start());
    let (answer, store) = store_by_name();
    let client = client_at(&old, &answer, &store);

    old.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    old.command(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]);
    let mut admin = old.admin();
    let logins = admin.calls("hello");
    // The last address is tried after half of the call limit.
    let dispatched = thread::spawn(move || dispatch(&client));
    wait_until(|| admin.calls("hello") > logins);
    answer.send(new.address()).expect("the resolver waits");
    dispatched.join().expect("no panic").expect("it reaches the new server");
}
