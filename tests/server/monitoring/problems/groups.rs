//! Elections, shards, scheduled commands and cluster nodes.

use std::time::{Duration, SystemTime};

use harness::command_line::taskrunner;
use harness::electors::{key_of, term_of};
use harness::{CAP, Process, Server, cluster, eventually};
use taskrunner::election::{Elector, RedisStore, RunLog, Shards, Strict};
use taskrunner::runner::{Monitor, ProblemKind};

use super::Shop;

#[test]
fn a_failed_job_is_reported_until_it_succeeds() {
    let shop = Shop::new();
    let job = |script| {
        shop.shell(&format!("taskrunner run --group 'a b' --name db-1 --once-per 1h -- sh -c '{script}'"))
    };
    job("exit 3");
    shop.reports("job_failed", &["Job a b failed on db-1", "exit status 3", "forget --group 'a b'"]);
    shop.keeps_reporting("job_failed");
    job("true");
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_job_that_its_leader_does_not_start_is_handed_to_another_machine() {
    let (shop, ttl) = (Shop::new(), Duration::from_secs(2));
    let stuck = Elector::builder(shop.server.url(), "backup")
        .name("db-1")
        .ttl(ttl)
        .wait(CAP)
        .start()
        .expect("it starts");
    let leadership = eventually(CAP, || stuck.leadership().ok_or("it follows"));
    let log =
        RunLog::open(&RedisStore::open(&shop.server.url()).expect("a URL"), "backup").expect("it opens");
    let ago = |seconds| Some(SystemTime::now() - Duration::from_secs(seconds));
    log.set_due(&leadership, ago(7200), ago(31)).expect("it is stored");
    let args = ["run", "--redis", &shop.server.url(), "--group", "backup", "--every", "1h", "--", "true"];
    let _standby = Process::capture(&mut taskrunner(&args));
    shop.reports("overdue", &["db-1, has not started it"]);
    shop.recovers();
}

#[test]
fn a_named_group_is_a_problem_until_it_has_a_leader() {
    let shop = Shop::new();
    assert_eq!(
        shop.problems("--group billing")[0]["cause"],
        "The server knows of no election in this group."
    );
    let elector = Elector::builder(shop.server.url(), "billing").start().expect("it starts");
    eventually(CAP, || elector.leadership().ok_or("it follows"));
    assert!(shop.problems("--group billing").is_empty());
}

#[test]
#[ignore = "slow"]
fn a_strict_group_without_its_replicas_is_critical() {
    let shop: Shop = Shop::new();
    let _elector: Elector = Elector::builder(shop.server.url(), "billing")
        .strict(Strict::replicas(1))
        .start()
        .expect("it starts");
    let problem = shop.reports("server", &["group billing", "needs 1 of 1", "Restore the missing replicas"]);
    assert_eq!(problem["severity"], "critical");
    shop.keeps_reporting("server");
}

#[test]
#[ignore = "slow"]
fn too_few_replicas_to_write_are_the_cause_of_a_missing_leader() {
    let shop = Shop::new();
    let ttl = Duration::from_secs(1);
    let elector =
        Elector::builder(shop.server.url(), "billing").ttl(ttl).wait(ttl).start().expect("it starts");
    elector.wait_for_leadership(CAP).expect("it leads");
    shop.server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);

    assert_eq!(shop.reports("server", &["min-replicas-to-write"])["severity"], "critical");
    let problem = shop.reports("no_leader", &["min-replicas-to-write", "may be alive"]).to_string();
    assert!(!problem.contains("crashed") && !problem.contains("forget"), "{problem}");
    shop.server.command(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    elector.wait_for_leadership(CAP).expect("it leads again");
    shop.has_no_problem();

    elector.stop().expect("it stops");
    shop.server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    shop.reports("no_leader", &["was stopped", "Start an instance"]);
}

#[test]
#[ignore = "slow"]
fn strict_shards_without_their_replicas_are_critical() {
    let shop = Shop::new();
    let _shards = Shards::builder(shop.server.url(), "billing", ["a"])
        .strict(Strict::replicas(1))
        .start()
        .expect("it starts");
    let monitor = Monitor::new(RedisStore::open(&shop.server.url()).expect("a good URL"));
    eventually(CAP, || {
        let problems = format!("{:?}", monitor.snapshot().expect("it answers").problems());
        problems.contains("needs 1 of 1").then_some(()).ok_or(problems)
    });
}

#[test]
#[ignore = "slow"]
fn one_command_waits_to_tell_an_unheld_shard_from_a_handover() {
    let shop = Shop::new();
    let join = || {
        Shards::builder(shop.server.url(), "feeds", ["a", "b"])
            .max_per_instance(1)
            .start()
            .expect("it starts")
    };
    let (first, _election) =
        (join(), Elector::builder(shop.server.url(), "feeds").start().expect("it starts"));
    eventually(CAP, || first.held().pop_first().ok_or("it holds none"));
    let problems = shop.problems("--group feeds");
    assert!(
        matches!(&problems[..], [only] if only["summary"] == "Group feeds has no holder for 1 of 2 shards"),
        "{problems:?}"
    );
    let _second = join();
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_cluster_node_that_is_down_hides_no_group_of_the_others() {
    let options = ["--cluster-enabled", "yes", "--cluster-require-full-coverage", "no"];
    let mut nodes = [(); 3].map(|()| Server::with(&options));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    let url = format!(
        "redis+cluster://{}?ephemeral=true",
        nodes.each_ref().map(|node| node.address().to_string()).join(",")
    );
    let join = |number| Elector::builder(&url, format!("g{number}")).ttl(4 * CAP).start().expect("it starts");
    let electors = Vec::from_iter((0..12).map(join));
    eventually(CAP, || electors.iter().all(Elector::is_leader).then_some(()).ok_or("some follow"));
    // Their records stay.
    drop(electors);
    let on_node = nodes.each_ref().map(|node| node.command(&["KEYS", "*:term"]).list().len());
    let open = || Monitor::new(RedisStore::open(&url).expect("a URL"));
    let used = open();
    assert_eq!(used.snapshot().expect("a snapshot").groups.len(), 12);
    for down in 1..=2 {
        nodes[down - 1].kill();
        for monitor in [&used, &open()] {
            let snapshot = monitor.snapshot().expect("a snapshot");
            let named = snapshot.groups.iter().filter(|group| group.status.name.is_some()).count();
            let unreadable =
                snapshot.problems().iter().filter(|it| it.kind == ProblemKind::Unreadable).count();
            assert_eq!((named, unreadable), (on_node[down..].iter().sum(), down));
            assert!(
                monitor.metrics().expect("a page").contains(r#"kind="unreadable",severity="critical"} 1"#)
            );
        }
    }
    nodes[2].kill();
    assert!(used.snapshot().is_err());
}

#[track_caller]
fn wait_for_finding(url: &str, subject: &str, is_unsafe: bool) {
    let monitor = Monitor::new(RedisStore::open(url).expect("a URL"));
    eventually(CAP, || {
        let findings = monitor.snapshot().and_then(|it| it.server).map_err(|it| it.to_string())?;
        let is_found = findings.iter().any(|it| it.subject == subject && it.advice.is_some());
        (is_found == is_unsafe).then_some(()).ok_or(format!("{findings:?}"))
    });
}

#[test]
#[ignore = "slow"]
fn the_server_check_covers_cluster_nodes_without_a_lease() {
    let cluster = cluster::Cluster::start();
    for slot in [0, 8000, 16383] {
        let node = cluster.node(cluster.master_of(slot));
        node.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
        node.command(&["CONFIG", "SET", "maxmemory", "1gb"]);
        wait_for_finding(&cluster.url(), "eviction", true);
        node.command(&["CONFIG", "SET", "maxmemory", "0"]);
    }
}

#[test]
#[ignore = "slow"]
fn strict_mode_excuses_a_server_only_if_every_group_uses_it() {
    let server = Server::with(&["--appendonly", "no"]);
    server.command(&["HSET", &term_of(&key_of("a")), "name", "a", "replicas", "0"]);
    wait_for_finding(&server.url(), "persistence", false);
    server.command(&["HSET", &term_of(&key_of("b")), "name", "b"]);
    wait_for_finding(&server.url(), "persistence", true);
}
