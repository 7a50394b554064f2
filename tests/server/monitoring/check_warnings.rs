//! `check` warns of set-ups that can lead an instance to the wrong server, and keeps its exit status.

use harness::command_line::taskrunner;
use harness::{Replicas, Server, cluster, run};
use taskrunner::election::RedisStore;

/// The texts of the findings about this subject. None may count as a problem.
fn warnings(url: &str, subject: &str) -> Vec<String> {
    let mut findings = RedisStore::open(url).expect("a good url").check("example").expect("it answers");
    findings.retain(|finding| finding.subject == subject);
    assert!(findings.iter().all(|finding| finding.advice.is_none()), "{findings:?}");
    findings.into_iter().map(|finding| finding.text).collect()
}

#[track_caller]
fn passes_and_prints(url: &str, mode: &str, text: &str) {
    let output = run(&mut taskrunner(&["check", "--redis", url, mode]));
    assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(text), "{output:?}");
}

fn node() -> Server {
    Server::with(&["--cluster-enabled", "yes", "--appendonly", "yes"])
}

fn join(nodes: &[Server]) {
    cluster::join(&Vec::from_iter(nodes.iter().map(|node| (node, node.port()))));
}

fn url_of(seeds: &[Server]) -> String {
    let addresses = Vec::from_iter(seeds.iter().map(|seed| seed.address().to_string()));
    format!("redis-cluster://{}?ephemeral=true", addresses.join(","))
}

#[test]
fn a_primary_that_would_stay_writable_as_a_replica_is_found() {
    let servers = Replicas::start(1);
    let url = servers.master.url();
    for name in ["replica-read-only", "slave-read-only"] {
        servers.master.command(&["CONFIG", "SET", name, "yes"]);
        servers.master.command(&["CONFIG", "SET", name, "no"]);
        let found = warnings(&url, "read_only");
        assert!(matches!(&found[..], [text] if text.contains("replica-read-only")), "{found:?}");
    }
    passes_and_prints(&url, "--tasks", "replica-read-only");
}

#[test]
fn a_setting_that_is_safe_hidden_or_without_effect_gets_no_warning() {
    let servers = Replicas::start(1);
    assert_eq!(warnings(&servers.master.url(), "read_only"), [""; 0]);

    servers.master.command(&["CONFIG", "SET", "replica-read-only", "no"]);
    servers.master.command(&["ACL", "SETUSER", "default", "-config"]);
    assert_eq!(warnings(&servers.master.url(), "read_only"), [""; 0]);

    let alone = Server::with(&["--replica-read-only", "no"]);
    assert_eq!(warnings(&alone.url(), "read_only"), [""; 0]);
}

#[test]
fn seeds_of_different_clusters_are_named_if_the_user_may_ask() {
    let seeds = [node(), node(), node()];
    join(&seeds[..2]);
    join(&seeds[2..]);
    let [first, second, foreign] = seeds.each_ref().map(Server::address);
    let url = url_of(&seeds);
    passes_and_prints(&url, "--group=example", &format!("({first}, {second}) and ({foreign})"));

    seeds[2].command(&["ACL", "SETUSER", "default", "-cluster"]);
    assert_eq!(warnings(&url, "seeds"), [""; 0]);
}

#[test]
fn seeds_that_are_dead_silent_joining_or_removed_get_no_warning() {
    let mut seeds = [(); 5].map(|()| node());
    join(&seeds[..2]);
    seeds[3].kill();
    seeds[4].freeze();
    let url = url_of(&seeds);
    let changing = &seeds[2];
    assert_eq!(warnings(&url, "seeds"), [""; 0]);

    changing.command(&["CLUSTER", "MEET", "127.0.0.1", &seeds[0].port().to_string()]);
    assert_eq!(warnings(&url, "seeds"), [""; 0]);
    changing.command(&["CLUSTER", "RESET", "HARD"]);
    assert_eq!(warnings(&url, "seeds"), [""; 0]);
}
