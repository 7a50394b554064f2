//! One address leads to several Sentinels, as a Kubernetes Service does.

use std::io::{ErrorKind, Read};
use std::net::TcpListener;
use std::time::{Duration, Instant};

use harness::electors::{leads, side_by_side};
use harness::sentinels::MASTER;
use harness::{CAP, Proxy, Server, eventually, wait_until};
use taskrunner::election::{Elector, RedisStore};
use taskrunner::runner::Client;

use super::stale_sentinels::sentinel_of;

fn store_at(service: &Proxy) -> RedisStore {
    RedisStore::open(&format!("redis-sentinel://{}/{MASTER}?ephemeral=true", service.address()))
        .expect("a good URL")
}

fn client_of(store: RedisStore) -> Client {
    // With a short limit, a call on a busy machine would open further connections to the Sentinels.
    Client::builder(store, "tasks").task("note").call_limit(CAP).connect().expect("good options")
}

#[test]
fn a_process_leaves_a_sentinel_that_names_a_dead_placeholder() {
    // Before the first failover, and after it.
    side_by_side([0, 1], |epoch| {
        let (primary, mut placeholder) = (Server::start(), Server::start());
        placeholder.kill();
        let (good, new) = (sentinel_of(&primary, epoch), sentinel_of(&placeholder, 0));
        let service = Proxy::to(&good);
        let store = store_at(&service);
        let client = client_of(store.clone());
        client.dispatch("note", &0).expect("it is dispatched");

        service.retarget(new.address());
        service.reset_all();
        wait_until(|| primary.admin().our_clients().is_empty());
        let elector = Elector::builder(store, "job").wait(Duration::from_secs(1)).start();
        let elector = elector.expect("good options");
        client.dispatch("note", &1).expect_err("the placeholder is dead");

        // The open connection still leads to the new Sentinel.
        service.retarget(good.address());
        leads(&elector);
        eventually(CAP, || client.dispatch("note", &2));
    });
}

#[test]
#[ignore = "slow"]
fn an_outage_leads_to_no_stale_sentinel_and_to_few_connections() {
    // The stale Sentinel has epoch 0, so it is older or ranks the same.
    side_by_side([1, 0], |epoch| {
        let (mut primary, stale) = (Server::start(), Server::start());
        let (good, outdated) = (sentinel_of(&primary, epoch), sentinel_of(&stale, 0));
        let service = Proxy::to(&good);
        let client = client_of(store_at(&service));
        client.dispatch("note", &0).expect("it is dispatched");

        service.retarget(outdated.address());
        let (before, began) = (service.traffic().connections, Instant::now());
        primary.kill();
        // The second connection shows that the answer over the first has been judged.
        wait_until(|| {
            client.dispatch("note", &1).expect_err("the primary is away");
            service.traffic().connections >= before + 2
        });
        // The guide allows one every 2 s.
        assert!(began.elapsed() >= 2 * Duration::from_secs(2), "two within {:?}", began.elapsed());

        primary.restart();
        eventually(CAP, || client.dispatch("note", &2));
        assert_eq!(stale.command(&["KEYS", "*"]).list(), []);
    });
}

#[test]
#[ignore = "slow"]
fn an_outage_leads_to_no_old_sentinel_with_a_higher_epoch_and_a_dead_server() {
    let (mut primary, mut gone) = (Server::start(), Server::start());
    gone.kill();
    let (rebuilt, old) = (sentinel_of(&primary, 0), sentinel_of(&gone, 7));
    let service = Proxy::to(&rebuilt);
    let client = client_of(store_at(&service));
    client.dispatch("note", &0).expect("it is dispatched");

    service.retarget(old.address());
    let before = service.traffic().connections;
    primary.kill();
    // The second connection shows that the answer over the first has been judged.
    wait_until(|| {
        client.dispatch("note", &1).expect_err("the primary is away");
        service.traffic().connections >= before + 2
    });

    primary.restart();
    eventually(CAP, || client.dispatch("note", &2));
}

#[test]
#[ignore = "slow"]
fn polls_go_on_while_a_new_connection_gets_no_answer() {
    let mut primary = Server::start();
    let good = sentinel_of(&primary, 0);
    let service = Proxy::to(&good);
    let client = client_of(store_at(&service));
    client.dispatch("note", &0).expect("it is dispatched");

    let silent = TcpListener::bind("127.0.0.1:0").expect("a free port");
    silent.set_nonblocking(true).expect("a socket");
    service.retarget(silent.local_addr().expect("it is bound"));
    primary.kill();
    let (mut unanswered, _) = eventually(CAP, || {
        client.dispatch("note", &1).expect_err("the primary is away");
        silent.accept()
    });

    // This call waits for a poll before it fails.
    client.dispatch("note", &2).expect_err("the primary is away");
    unanswered.set_nonblocking(true).expect("a socket");
    let end = unanswered.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_eq!(end, Err(ErrorKind::WouldBlock), "the poll has waited until the new connection was given up");
}
