//! Logins that expire or are lost, with and without `valid_for`.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam_channel::unbounded;
use harness::electors::{leads, patient, side_by_side};
use harness::tokens::{TOPOLOGIES, TokenServers, Topology, token};
use harness::{CAP, Gate, eventually, wait_until};
use taskrunner::election::{Credentials, Elector, RedisStore};
use taskrunner::runner::{Context, ErrorKind, Task, TaskRunner};

use super::logins::set_user;
use super::one_login::{client, dispatch};

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3600);

/// Controls a function for credentials.
#[derive(Clone)]
struct Provider(Arc<Mutex<ProviderState>>);

struct ProviderState {
    /// With `None`, the function fails.
    login: Option<Credentials>,
    calls: u32,
}

impl Provider {
    fn of(servers: &TokenServers, first: Credentials) -> (Self, RedisStore) {
        let provider = Self(Arc::new(Mutex::new(ProviderState { login: Some(first), calls: 0 })));
        let shared = provider.clone();
        let store = servers.store().with_credentials(move || {
            let mut state = shared.0.lock().expect("no panic");
            state.calls += 1;
            state.login.clone().ok_or_else(|| io::Error::other("the vault is sealed"))
        });
        (provider, store)
    }

    fn issue(&self, login: Option<Credentials>) {
        self.0.lock().expect("no panic").login = login;
    }

    fn calls(&self) -> u32 {
        self.0.lock().expect("no panic").calls
    }
}

fn new_user() -> Credentials {
    Credentials::new(Some("new"), "new").valid_for(HOUR)
}

fn create_new_user(servers: &TokenServers) {
    for server in &servers.primaries {
        set_user(server, "new", &["allkeys", "allchannels", "+@all"]);
    }
}

/// Whether a line of `CLIENT LIST` shows a connection of the new user that has these flags.
fn has_new_client(servers: &TokenServers, flags: &str) -> bool {
    let mut clients = servers.primaries.iter().flat_map(|server| server.admin().our_clients());
    clients.any(|line| line.contains(" user=new ") && line.contains(&format!(" flags={flags}")))
}

#[test]
fn an_expired_token_is_a_transient_error_while_the_function_fails() {
    for first in [token(0), token(0).valid_for(HOUR)] {
        let servers = TokenServers::start(Topology::Server);
        let (provider, store) = Provider::of(&servers, first);
        dispatch(&client(&store, CAP)).expect("the token is valid");

        provider.issue(None);
        servers.expire_token();
        let error = dispatch(&client(&store, CAP)).expect_err("there is no valid token");
        assert_eq!(error.kind(), ErrorKind::Transient, "{error}");
        assert!(error.to_string().contains("the vault is sealed"), "{error}");

        provider.issue(Some(token(1)));
        dispatch(&client(&store, CAP)).expect("the function works again");
    }
}

#[test]
fn a_login_with_a_lifetime_is_kept_until_it_is_refused() {
    let servers = TokenServers::start(Topology::Server);
    let (provider, store) = Provider::of(&servers, token(0).valid_for(HOUR));
    for number in 1..=3 {
        for _ in 0..2 {
            dispatch(&client(&store, CAP)).expect("it logs in");
        }
        assert_eq!(provider.calls(), number);
        provider.issue(Some(token(number).valid_for(HOUR)));
        servers.expire_token();
    }
}

#[test]
fn a_login_with_a_lifetime_is_replaced_when_its_user_is_reset() {
    let servers = TokenServers::start(Topology::Server);
    let (provider, store) = Provider::of(&servers, token(0).valid_for(HOUR));
    let client = client(&store, CAP);
    dispatch(&client).expect("the token is valid");

    create_new_user(&servers);
    provider.issue(Some(new_user()));
    servers.primaries[0].command(&["ACL", "SETUSER", "app", "reset"]);
    dispatch(&client).expect("it logs in as the new user");
    assert_eq!(provider.calls(), 2);
}

#[test]
fn connections_and_subscriptions_move_to_the_new_login_while_the_old_one_works() {
    side_by_side(TOPOLOGIES, |topology| {
        let servers = TokenServers::start(topology);
        create_new_user(&servers);
        // The servers never end this login, so a slow machine does no harm.
        let (provider, store) = Provider::of(&servers, token(0).valid_for(SECOND));
        let elector = patient(Elector::builder(store, "g").ttl(HOUR)).start().expect("good options");
        let term = leads(&elector);

        provider.issue(Some(new_user()));
        wait_until(|| has_new_client(&servers, "P"));
        wait_until(|| elector.current_leader().is_ok() && has_new_client(&servers, "N"));
        assert!(term.is_valid(), "{topology:?}");
    });
}

#[test]
fn a_connection_keeps_its_login_until_the_new_one_works() {
    let servers = TokenServers::start(Topology::Server);
    let (provider, store) = Provider::of(&servers, token(0).valid_for(SECOND));
    let client = client(&store, CAP);
    let dispatch_until = |is_done: &dyn Fn() -> bool| {
        wait_until(|| {
            dispatch(&client).expect("one of the logins works");
            is_done()
        });
    };
    dispatch(&client).expect("the token is valid");

    provider.issue(Some(new_user()));
    dispatch_until(&|| servers.has_refused());
    create_new_user(&servers);
    dispatch_until(&|| has_new_client(&servers, "N"));
}

#[test]
fn a_task_that_fails_while_the_login_is_refused_becomes_a_dead_letter_afterwards() {
    let servers = TokenServers::start(Topology::Server);
    let (provider, store) = Provider::of(&servers, token(0));
    // Holds the task until the token has expired.
    let gate = Gate::new();
    let of_task = gate.clone();
    let (report, errors) = unbounded();
    let _runner = TaskRunner::builder(store, "tasks")
        .call_limit(CAP)
        .on_error(move |error| drop(report.send(error.to_string())))
        .task(Task::<()>::new("note").retries(0), move |_: &Context, ()| {
            of_task.pass().and(Err::<(), _>("it fails".into()))
        })
        .start()
        .expect("good options");
    let client = client(&servers.store(), CAP);
    dispatch(&client).expect("the default user needs no token");

    gate.hold(|| servers.expire_token());
    // If the pool has opened a connection meanwhile, the delivery is confirmed first, and that call fails instead.
    let is_of_task = |error: &str| error.contains("move the entry") || error.contains("acknowledge 1 task");
    wait_until(|| errors.try_iter().any(|error| is_of_task(&error) && error.contains("WRONGPASS")));
    provider.issue(Some(token(1)));
    wait_until(|| eventually(CAP, || client.stats()).dead_letters == 1);
}

#[test]
fn a_login_that_becomes_valid_late_is_used_although_others_were_fetched_since() {
    let servers = TokenServers::start(Topology::Server);
    let (provider, store) = Provider::of(&servers, token(0).valid_for(HOUR));
    dispatch(&client(&store, CAP)).expect("the token is valid");

    servers.expire_token();
    for login in [new_user(), token(7).valid_for(HOUR)] {
        provider.issue(Some(login));
        dispatch(&client(&store, CAP)).expect_err("no login is valid yet");
    }
    let calls = provider.calls();
    create_new_user(&servers);
    dispatch(&client(&store, CAP)).expect("the earlier login has become valid");

    // The last login is still refused, so the store asks for another.
    wait_until(|| dispatch(&client(&store, CAP)).is_ok() && provider.calls() > calls);
}

#[test]
fn a_subscription_stays_if_the_new_login_may_not_subscribe() {
    let servers = TokenServers::start(Topology::Server);
    let server = &servers.primaries[0];
    set_user(server, "new", &["allkeys", "allchannels", "+@all", "-subscribe"]);
    let (provider, store) = Provider::of(&servers, token(0).valid_for(SECOND));
    let _elector = patient(Elector::builder(store, "g").ttl(HOUR)).start().expect("good options");
    let is_subscribed = || server.admin().our_clients().iter().any(|line| line.contains(" flags=P"));
    wait_until(is_subscribed);

    provider.issue(Some(new_user()));
    for _ in 0..2 {
        wait_until(|| servers.has_refused());
        server.command(&["ACL", "LOG", "RESET"]);
    }
    assert!(is_subscribed());
}

#[test]
#[ignore = "slow"]
fn electors_seldom_call_a_failing_function_after_a_refusal() {
    let servers = TokenServers::start(Topology::Server);
    let (provider, store) = Provider::of(&servers, token(0));
    let elector = patient(Elector::builder(store, "g").ttl(HOUR)).start().expect("good options");
    let term = leads(&elector);

    let began = Instant::now();
    let before = provider.calls();
    provider.issue(None);
    servers.expire_token();
    // A leader reconnects fastest once one of its calls has failed.
    elector.current_leader().expect_err("there is no valid token");
    thread::sleep(SECOND);
    term.step_down();
    thread::sleep(SECOND);
    // The allowance grows with the time, so a slow machine does no harm.
    let calls = u64::from(provider.calls() - before);
    assert!(calls <= 10 + 4 * began.elapsed().as_secs(), "{calls}");
}
