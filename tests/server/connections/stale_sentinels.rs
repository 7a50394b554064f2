//! Sentinels that disagree: after a failover, the old primary has returned with a Sentinel that still names it.

use std::thread;
use std::time::{Duration, Instant};

use harness::command_line::taskrunner;
use harness::electors::{MS, leads, side_by_side};
use harness::replicas::{ARGS, ok, wait_for_replicas};
use harness::sentinels::{MASTER, url_through};
use harness::warnings::warnings;
use harness::{CAP, Proxy, Reply, Server, eventually, in_own_process, run, wait_until};
use taskrunner::election::{Elector, RedisStore, Strict};
use taskrunner::runner::{Client, Error};

/// Two primaries. The first Sentinel names the stale one in epoch 0, and the others name the real one in epoch 1.
struct Split {
    real: Server,
    stale: Server,
    /// Each counts as a Sentinel in the URL.
    proxies: Vec<Proxy>,
    /// The stale one, and the good one.
    sentinels: [Server; 2],
}

impl Split {
    fn with_good_sentinels(count: usize) -> Self {
        let real = Server::with(&[&ARGS[..], &["--appendonly", "yes", "--appendfsync", "always"]].concat());
        let stale = Server::with(&ARGS);
        let sentinels = [sentinel_of(&stale, 0), sentinel_of(&real, 1)];
        let proxies = (0..=count).map(|number| Proxy::to(&sentinels[number.min(1)])).collect();
        Self { real, stale, proxies, sentinels }
    }

    fn url(&self) -> String {
        url_through(&self.proxies)
    }

    fn client(&self) -> Client {
        Client::builder(self.url(), "tasks").task("note").connect().expect("good options")
    }

    /// Whether a message names the stale Sentinel and both servers.
    fn is_named_in(&self, message: &str) -> bool {
        let addresses = [self.proxies[0].address(), self.real.address(), self.stale.address()];
        addresses.iter().all(|address| message.contains(&address.to_string()))
    }

    #[track_caller]
    fn stale_server_is_unused(&self) {
        assert_eq!(self.stale.command(&["KEYS", "*"]).list(), []);
    }
}

/// It never starts a failover, since it lacks a quorum.
pub(super) fn sentinel_of(primary: &Server, epoch: u64) -> Server {
    sentinel_at(primary.port(), epoch)
}

fn sentinel_at(port: u16, epoch: u64) -> Server {
    let lines =
        format!("sentinel monitor {MASTER} 127.0.0.1 {port} 2\nsentinel config-epoch {MASTER} {epoch}\n");
    Server::configured(&lines, &["--sentinel"])
}

fn tasks_on(server: &Server) -> i64 {
    server.command(&["XLEN", "tasks:queue"]).int()
}

fn take_down(sentinel: &Proxy) {
    sentinel.refuse(true);
    sentinel.reset_all();
}

#[derive(Clone, Copy)]
enum Outage {
    Stall,
    Restart,
    MaxClients,
}

/// Two electors and a producer go through an outage of the real primary.
fn wait_out(outage: Outage, is_strict: bool) {
    let mut split = Split::with_good_sentinels(2);
    let replica_of = |primary: &Server| {
        let replica = Server::with(&ARGS);
        ok(&replica, &["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
        wait_for_replicas(primary, 1);
        replica
    };
    let _replicas = is_strict.then(|| [&split.real, &split.stale].map(replica_of));
    let start = || {
        let builder = Elector::builder(split.url(), "job").ttl(Duration::from_secs(4));
        if is_strict { builder.strict(Strict::replicas(1)) } else { builder }.start().expect("good options")
    };
    let first = start();
    leads(&first);
    let electors = [first, start()];
    wait_until(|| electors[1].status().leader.is_some());
    let client = split.client();
    let before = client.dispatch("note", &0).expect("it is dispatched");

    let mut admin = split.real.admin();
    match outage {
        Outage::Stall => split.real.freeze(),
        Outage::Restart => split.real.kill(),
        Outage::MaxClients => {
            admin.command(&["CONFIG", "SET", "maxclients", "1"]);
            admin.command(&["CLIENT", "KILL", "TYPE", "normal"]);
        }
    }
    eventually(CAP, || {
        let error = client.dispatch("note", &1).expect_err("the real primary is away").to_string();
        if split.is_named_in(&error) { Ok(()) } else { Err(error) }
    });
    for elector in &electors {
        // The first call may fail on the old connection. The second needs a new one.
        for _ in 0..2 {
            elector.current_leader().expect_err("the real primary is away");
        }
    }
    match outage {
        Outage::Stall => split.real.thaw(),
        Outage::Restart => split.real.restart(),
        Outage::MaxClients => _ = admin.command(&["CONFIG", "SET", "maxclients", "100"]),
    }

    let after = eventually(CAP, || client.dispatch("note", &2));
    for id in [before, after] {
        assert_eq!(split.real.command(&["XRANGE", "tasks:queue", &id, &id]).list().len(), 1);
    }
    wait_until(|| electors.iter().filter(|elector| elector.is_leader()).count() == 1);
    split.stale_server_is_unused();
}

#[test]
fn everybody_waits_for_a_primary_that_is_at_maxclients() {
    wait_out(Outage::MaxClients, false);
}

#[test]
#[ignore = "slow"]
fn everybody_waits_for_a_primary_that_stalls_or_restarts() {
    side_by_side([Outage::Stall, Outage::Restart], |outage| wait_out(outage, false));
}

#[test]
#[ignore = "slow"]
fn strict_electors_wait_although_the_stale_server_has_a_replica() {
    wait_out(Outage::Stall, true);
}

#[test]
fn the_votes_of_sentinels_that_restart_still_count() {
    let split = Split::with_good_sentinels(2);
    let client = split.client();
    client.dispatch("note", &0).expect("it is dispatched");
    split.proxies[1..].iter().for_each(take_down);
    split.real.command(&["CLIENT", "KILL", "TYPE", "normal"]);
    client.dispatch("note", &1).expect("it is dispatched");
    split.stale_server_is_unused();
}

#[test]
fn a_new_producer_hears_the_distant_sentinels_before_it_writes() {
    let split = Split::with_good_sentinels(2);
    split.proxies[1..].iter().for_each(Proxy::hold);
    // The usual wait is a quarter of this. The producer then connects to the only server that it has heard of.
    let client = Client::builder(split.url(), "tasks").task("note").call_limit(Duration::from_secs(10));
    let client = client.connect().expect("good options");
    thread::scope(|scope| {
        scope.spawn(|| client.dispatch("note", &0).expect("it is dispatched"));
        wait_until(|| split.stale.admin().calls("hello") > 0);
        thread::sleep(100 * MS);
        split.proxies[1..].iter().for_each(Proxy::pass);
    });
    split.stale_server_is_unused();
    assert_eq!(tasks_on(&split.real), 1);
}

#[test]
fn a_fallback_is_logged_and_ends_when_the_better_server_works() {
    in_own_process(|| {
        let (log, mut split) = (warnings(), Split::with_good_sentinels(1));
        split.real.kill();
        let client = split.client();
        for _ in 0..2 {
            split.stale.command(&["CLIENT", "KILL", "TYPE", "normal"]);
            client.dispatch("note", &0).expect("it is dispatched");
        }
        assert_eq!(tasks_on(&split.stale), 2);
        let warned = log.with("falling back");
        assert!(warned.len() == 1 && split.is_named_in(&warned[0]), "{warned:?}");

        split.real.restart();
        wait_until(|| split.stale.admin().our_clients().is_empty());
        client.dispatch("note", &1).expect("it is dispatched");
        assert_eq!(tasks_on(&split.real), 1);
    });
}

#[test]
fn a_client_follows_sentinels_that_are_all_rebuilt_at_epoch_0() {
    let split = Split::with_good_sentinels(2);
    let client = split.client();
    client.dispatch("note", &0).expect("it is dispatched");
    for proxy in &split.proxies {
        proxy.retarget(split.sentinels[0].address());
        proxy.reset_all();
    }
    wait_until(|| split.real.admin().our_clients().is_empty());
    client.dispatch("note", &1).expect("it is dispatched");
    assert_eq!(tasks_on(&split.stale), 1);
}

/// The real primary dies with both good Sentinels, so only the old server and its Sentinel are left.
fn leave_the_old_server_alone(split: &mut Split) {
    split.proxies[1..].iter().for_each(take_down);
    split.real.kill();
}

#[test]
fn the_error_says_when_the_wait_for_a_lone_old_server_ends_and_that_a_restart_ends_it() {
    let began = Instant::now();
    let mut split = Split::with_good_sentinels(2);
    let client = split.client();
    client.dispatch("note", &0).expect("it is dispatched");
    leave_the_old_server_alone(&mut split);

    let wait = format!("{} stays outvoted for another ", split.stale.address());
    let rest = eventually(CAP, || {
        let error = client.dispatch("note", &1).expect_err("the old server is outvoted").to_string();
        error.split_once(&wait).map(|(_, rest)| rest.to_owned()).ok_or(error)
    });
    let (seconds, risk) = rest.split_once("s, or until this process restarts").expect(&rest);
    // A partition from the real primary looks the same.
    assert!(risk.contains("may be stale"), "{rest}");
    // A vote lasts for 180 s, and these were cast since the test began.
    let possible = 179 - began.elapsed().as_secs()..=180;
    assert!(possible.contains(&seconds.parse().expect("a number")), "{rest}");
    split.stale_server_is_unused();
    split.client().dispatch("note", &2).expect("a new process has no earlier votes");
}

#[test]
fn check_says_that_running_processes_may_wait_if_most_sentinels_are_gone() {
    let mut split = Split::with_good_sentinels(2);
    leave_the_old_server_alone(&mut split);
    let store = RedisStore::open(&split.url()).expect("a good URL");
    let findings = store.check("g").expect("a new process uses the old server");
    let warning = findings.iter().find(|finding| finding.text.contains("running processes"));
    let warning = warning.unwrap_or_else(|| panic!("{findings:#?}"));
    assert!(warning.text.contains(&split.stale.address().to_string()), "{warning}");
    assert_eq!((warning.subject, &warning.advice), ("sentinels", &None));
}

#[test]
#[ignore = "slow"]
fn the_log_does_not_advise_shutting_down_the_only_live_sentinel() {
    in_own_process(|| {
        let (log, mut split) = (warnings(), Split::with_good_sentinels(2));
        let client = split.client();
        client.dispatch("note", &0).expect("it is dispatched");
        leave_the_old_server_alone(&mut split);

        let warning = eventually(CAP, || log.with("the Sentinels disagree").pop().ok_or("no warning"));
        assert!(!warning.contains("shut") && warning.contains("restore"), "{warning}");
    });
}

/// Sentinels with two addresses of one primary. Two of them name an address that is down, and one names the alias.
struct TwoAddresses {
    primary: Server,
    alias: Proxy,
    proxies: [Proxy; 3],
    _down: Proxy,
    _sentinels: [Server; 2],
}

impl TwoAddresses {
    fn new() -> Self {
        let primary = Server::with(&ARGS);
        let [alias, down] = [Proxy::to(&primary), Proxy::to(&primary)];
        let sentinels = [&alias, &down].map(|address| sentinel_at(address.port(), 0));
        for sentinel in &sentinels {
            let is_run_id = |value: &Reply| value.text().len() == 40;
            wait_until(|| sentinel.command(&["SENTINEL", "MASTER", MASTER]).list().iter().any(is_run_id));
        }
        take_down(&down);
        let proxies = [0, 1, 1].map(|number| Proxy::to(&sentinels[number]));
        Self { primary, alias, proxies, _down: down, _sentinels: sentinels }
    }

    fn dispatch(&self) -> Result<(), Error> {
        let client = Client::builder(url_through(&self.proxies), "tasks").task("note").connect()?;
        client.dispatch("note", &0).map(drop)
    }
}

#[test]
fn a_client_uses_the_one_address_of_the_primary_that_it_can_reach() {
    let site = TwoAddresses::new();
    site.dispatch().expect("it is dispatched");
    ok(&site.primary, &["ACL", "SETUSER", "default", "-info"]);
    site.dispatch().expect("it needs no further permission");
    assert_eq!(tasks_on(&site.primary), 2);
}

#[test]
fn a_client_refuses_an_address_that_leads_it_to_another_server_than_its_sentinel() {
    let site = TwoAddresses::new();
    // The Sentinel keeps its open connection to the primary.
    let other = Server::with(&ARGS);
    site.alias.retarget(other.address());
    let error = site.dispatch().expect_err("it reaches only the other server").to_string();
    assert!(error.contains("they see one server at these addresses"), "{error}");
    assert_eq!(other.command(&["KEYS", "*"]).list(), []);
}

#[test]
fn check_names_a_disagreement_and_keeps_its_exit_status() {
    let split = Split::with_good_sentinels(2);
    let check = |option, proxies| {
        let output = run(&mut taskrunner(&["check", option, "--redis", &url_through(proxies)]));
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    for option in ["--group=g", "--tasks"] {
        let text = check(option, &split.proxies);
        assert!(split.is_named_in(&text), "{text}");
    }
    let text = check("--group=g", &split.proxies);
    assert!(text.contains(&format!("{} ranks highest", split.real.address())), "{text}");
    assert!(text.lines().next().is_some_and(|first| first.ends_with("but see the warning below")), "{text}");
    let text = check("--group=g", &split.proxies[1..]);
    assert!(!text.contains("disagree") && text.contains("fewer than three Sentinels"), "{text}");
}

#[test]
#[ignore = "slow"]
fn the_log_names_a_disagreement_that_lasts_but_not_one_of_a_failover() {
    in_own_process(|| {
        let log = warnings();
        let splits = [(); 2].map(|()| Split::with_good_sentinels(2));
        let clients = splits.each_ref().map(Split::client);
        let [passing, lasting] = &splits;
        clients[0].dispatch("note", &0).expect("it is dispatched");
        // The Sentinel that lagged learns of the failover.
        passing.proxies[0].retarget(passing.sentinels[1].address());
        passing.proxies[0].reset_all();
        clients[1].dispatch("note", &0).expect("it is dispatched");

        wait_until(|| !log.with("").is_empty());
        let warned = log.with("");
        assert!(warned.len() == 1 && lasting.is_named_in(&warned[0]), "{warned:?}");
    });
}
