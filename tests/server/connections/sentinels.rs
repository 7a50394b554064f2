//! Sentinels that are distant, silent or gone.

use std::io;
use std::net::TcpListener;

use harness::command_line::{fails, taskrunner};
use harness::electors::{MS, leads};
use harness::sentinels::{MASTER, url_through};
use harness::warnings::warnings;
use harness::{CAP, Gate, Proxy, Server, eventually, in_own_process, run, wait_until};
use taskrunner::election::{Elector, RedisStore};
use taskrunner::runner::Client;

/// A primary and its Sentinel, and proxies that each count as a Sentinel in a URL.
fn watched<const N: usize>() -> ([Server; 2], [Proxy; N]) {
    let primary = Server::start();
    let lines = format!("sentinel monitor {MASTER} 127.0.0.1 {} 2\n", primary.port());
    let sentinel = Server::configured(&lines, &["--sentinel"]);
    let proxies = [(); N].map(|()| Proxy::to(&sentinel));
    ([primary, sentinel], proxies)
}

fn take_down(sentinel: &Proxy) {
    sentinel.refuse(true);
    sentinel.reset_all();
}

#[test]
fn status_works_with_five_distant_sentinels_even_if_two_are_silent() {
    let (_servers, sentinels) = watched::<5>();
    sentinels.iter().for_each(|sentinel| sentinel.delay(100 * MS));
    for silent in [0, 2] {
        sentinels[..silent].iter().for_each(Proxy::hold);
        let output = run(&mut taskrunner(&["status", "--group", "g", "--redis", &url_through(&sentinels)]));
        assert!(output.status.success(), "{silent} are silent: {output:?}");
    }
}

#[test]
fn the_error_says_that_no_sentinel_can_be_reached() {
    let (_servers, sentinels) = watched::<2>();
    for disturb in [Proxy::hold, take_down] {
        sentinels.iter().for_each(disturb);
        let error = fails(taskrunner(&["status", "--group", "g", "--redis", &url_through(&sentinels)]), 1);
        assert!(error.contains("no Sentinel can be reached") && !error.contains("Redis server"), "{error}");
    }
}

#[test]
fn check_names_each_absent_sentinel_and_keeps_its_exit_status() {
    let ([primary, _sentinel], sentinels) = watched::<5>();
    primary.command(&["CONFIG", "SET", "appendonly", "yes"]);
    let named_by = |option| {
        let output = run(&mut taskrunner(&["check", option, "--redis", &url_through(&sentinels)]));
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8_lossy(&output.stdout);
        sentinels.each_ref().map(|sentinel| text.contains(&sentinel.address().to_string()))
    };
    assert_eq!(named_by("--group=g"), [false; 5]);
    take_down(&sentinels[1]);
    assert_eq!(named_by("--tasks"), [false, true, false, false, false]);
    sentinels[3].hold();
    assert_eq!(named_by("--group=g"), [false, true, false, true, false]);
}

#[test]
fn check_waits_for_a_distant_sentinel_that_asks_for_a_password() {
    let primary = Server::with(&["--requirepass", "hunter2"]);
    let lines = format!("requirepass hunter2\nsentinel monitor {MASTER} 127.0.0.1 {} 2\n", primary.port());
    let sentinel = Server::configured(&lines, &["--sentinel"]);
    let sentinels = [(); 3].map(|()| Proxy::to(&sentinel));
    // At a distance of 200 ms, a first poll takes 600 ms: it connects, gets `NOAUTH`, and logs in. The proxy delays only
    // the last two round trips, in both directions, so 4 * 150 ms is the same.
    sentinels[2].delay(150 * MS);
    let url = url_through(&sentinels).replace("//", "//:hunter2@");
    let findings = RedisStore::open(&url).expect("a good URL").check("g").expect("the server answers");
    assert!(findings.iter().all(|finding| finding.subject != "sentinels"), "{findings:#?}");
}

#[test]
#[ignore = "slow"]
fn the_log_names_a_sentinel_that_stays_away_but_not_one_that_restarts() {
    in_own_process(|| {
        let (log, (_servers, sentinels)) = (warnings(), watched::<4>());
        let elector = Elector::builder(url_through(&sentinels), "g").start().expect("good options");
        leads(&elector);
        let [_, restarting, gone, silent] = &sentinels;
        take_down(restarting);
        // Long enough for a poll to fail.
        std::thread::sleep(500 * MS);
        restarting.refuse(false);
        take_down(gone);
        silent.hold();

        let mentions = |sentinel: &Proxy| log.with(&sentinel.address().to_string()).len();
        wait_until(|| mentions(gone) > 0 && mentions(silent) > 0);
        assert_eq!(sentinels.each_ref().map(mentions), [0, 0, 1, 1]);
    });
}

#[test]
fn the_first_call_after_a_sentinel_has_returned_succeeds() {
    let (_servers, sentinels) = watched::<1>();
    take_down(&sentinels[0]);
    let store = RedisStore::open(&url_through(&sentinels)).expect("a good URL");
    // It keeps the polling alive.
    let _elector = Elector::builder(store.clone(), "g").start().expect("good options");
    let client = Client::builder(store, "tasks").task("note").connect().expect("good options");
    client.dispatch("note", &0).expect_err("no Sentinel");
    sentinels[0].refuse(false);
    client.dispatch("note", &1).expect("it is dispatched");
}

#[test]
fn a_clone_of_a_store_reaches_the_sentinels_with_its_own_settings() {
    let ([_primary, sentinel], []) = watched();
    let address = sentinel.address();
    let store = RedisStore::sentinel(["redis://sentinel.test?ephemeral=true"], MASTER).expect("a good URL");
    let broken = store.with_resolver(|_, _| Err(io::Error::other("no such name")));
    let failing = Elector::builder(broken.clone(), "a").start().expect("good options");
    eventually(CAP, || failing.status().last_error.ok_or("no attempt"));

    let working = broken.with_resolver(move |_, _| Ok(vec![address]));
    leads(&Elector::builder(working, "b").start().expect("good options"));
}

#[test]
fn a_stop_reports_that_the_first_look_up_of_a_sentinel_hangs() {
    let gate = Gate::new();
    let store = RedisStore::sentinel(["redis://sentinel.test?ephemeral=true"], MASTER)
        .expect("a good URL")
        .with_resolver({
            let gate = gate.clone();
            move |_, _| {
                gate.pass().ok();
                Err(io::Error::other("no such name"))
            }
        });
    let elector = Elector::builder(store, "g").ttl(500 * MS).start().expect("good options");
    gate.hold(|| _ = elector.stop().expect_err("a thread is left"));
}

#[test]
fn a_call_does_not_wait_for_polls_that_are_stuck_in_an_outage_that_has_ended() {
    let ([primary, sentinel], sentinels) = watched::<3>();
    let client = Client::builder(url_through(&sentinels), "tasks").task("note");
    // Shorter than the 2 s of a poll.
    let client = client.call_limit(1500 * MS).connect().expect("good options");
    eventually(CAP, || client.dispatch("note", &0));

    // Connections that were opened during the outage never get an answer, as if their packets were lost.
    let black_hole = TcpListener::bind("127.0.0.1:0").expect("a port");
    black_hole.set_nonblocking(true).expect("a socket");
    for proxy in &sentinels {
        proxy.retarget(black_hole.local_addr().expect("an address"));
        proxy.reset_all();
    }
    let _stuck = [(); 3].map(|()| eventually(CAP, || black_hole.accept()));
    sentinels.iter().for_each(|proxy| proxy.retarget(sentinel.address()));

    primary.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    client.dispatch("note", &1).expect("it is dispatched");
}
