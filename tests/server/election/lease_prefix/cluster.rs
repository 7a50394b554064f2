//! A cluster whose ACL allows a group's keys, but not all keys under its prefix.

use harness::electors::leads;
use harness::{Server, cluster};
use taskrunner::election::groups;
use taskrunner::runner::{Monitor, ProblemKind};

use super::{instance, names, open, set_user, start};

#[test]
#[ignore = "slow"]
fn every_node_is_read_wherever_the_key_is_split() {
    let settings = ["--appendonly", "yes", "--cluster-require-full-coverage", "no"];
    let [first, second] = [(); 2].map(|()| Server::configured("cluster-enabled yes\n", &settings));
    cluster::join(&[(&first, first.port()), (&second, second.port())]);
    for node in [&first, &second] {
        set_user(node, "app", &["resetchannels", "~app:*", "&app:*", "~{a}:app:*", "&{a}:app:*", "+@all"]);
    }
    let url = format!("redis-cluster://app:app@{}?ephemeral=true", first.address());

    for (prefix, rest) in [("", "app:"), ("ap", "p:")] {
        let store = open(&url, prefix);
        let all = ["a", "b", "c", "d"].map(|name| format!("{rest}{name}"));
        for name in &all {
            leads(&start(instance(&store, name)));
        }
        assert_eq!(names(&open(&url, prefix)), all);

        let monitor = Monitor::new(open(&url, prefix));
        for node in [&first, &second] {
            assert!(node.command(&["DBSIZE"]).int() > 0, "each node has a group");
            node.command(&["CONFIG", "SET", "maxmemory", "1gb"]);
            node.command(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
            let problems = monitor.snapshot().expect("it answers").problems();
            assert!(problems.iter().any(|it| it.kind == ProblemKind::Server), "{problems:?}");
            node.command(&["CONFIG", "SET", "maxmemory", "0"]);
        }
        for name in &all {
            assert_eq!(monitor.forget(name).expect("it is unused"), ["its history"]);
        }
    }

    // This hash tag belongs to the second node.
    leads(&start(instance(&open(&url, "{a}:"), "app:leader")));
    assert_eq!(names(&open(&url, "{a}:")), ["app:leader"]);

    drop(second);
    groups(&open(&url, "")).expect_err("no other node may answer for one that is down");
}
