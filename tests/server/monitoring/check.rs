//! What `RedisStore::check` and `taskrunner check` find on a server.

use std::collections::BTreeSet;

use harness::command_line::{fails, nowhere, taskrunner};
use harness::electors::{MS, builder, expiring, follows, key_of, leads, long_lease, term_of};
use harness::warnings::warnings;
use harness::{CAP, Replicas, Reply, Server, eventually, in_own_process, rounds, run, unique_group};
use serde_json::Value;
use taskrunner::election::{Finding, RedisStore, Strict};
use taskrunner::runner::TaskRunner;

use crate::connections::logins::{rights, set_user};

/// A server that keeps leases in a restart.
const SAFE: [&str; 2] = ["--appendonly", "yes"];

fn check(url: &str, group: &str) -> Vec<Finding> {
    let store = RedisStore::open(url).expect("a good url");
    store.check(group).unwrap_or_else(|error| panic!("{error}"))
}

/// The problems, each as a line.
fn problems(url: &str, group: &str) -> Vec<String> {
    let findings = check(url, group).into_iter();
    findings.filter(|finding| finding.advice.is_some()).map(|problem| problem.to_string()).collect()
}

/// Checks that there is a single problem, with these parts.
#[track_caller]
fn one_problem(url: &str, group: &str, parts: &[&str]) {
    let found = problems(url, group);
    assert!(found.len() == 1 && parts.iter().all(|part| found[0].contains(part)), "{parts:?}: {found:?}");
}

#[test]
fn a_safe_server_has_no_problem_and_neither_it_nor_the_election_notices_the_check() {
    let server = Server::with(&SAFE);
    let group = unique_group("safe");
    assert_eq!(problems(&server.url(), &group), [""; 0]);
    assert_eq!(server.command(&["DBSIZE"]), Reply::Int(0));
    let elector = long_lease(&server.url(), &group).start().expect("good options");
    let leadership = leads(&elector);
    let term = || {
        let fields = server.command(&["HGETALL", &term_of(elector.key())]);
        fields.list().chunks(2).map(|field| format!("{field:?}")).collect::<BTreeSet<_>>()
    };
    let before = term();
    for _ in 0..rounds(100, 5) {
        assert_eq!(problems(&server.url(), &group), [""; 0]);
    }
    assert_eq!((term(), server.command(&["DBSIZE"])), (before, Reply::Int(2)));
    assert!(leadership.is_valid() && elector.on_error().is_empty());
    assert_eq!(elector.status().counters.notifications, 0);
}

#[test]
fn each_setting_that_endangers_a_lease_is_found_with_what_to_do() {
    let limit = ["--maxmemory", "100mb", "--maxmemory-policy"];
    let cases: [(&[&str], &[&str]); 4] = [
        (&["--appendonly", "no"], &["persistence: ", "appendonly to yes"]),
        (&["--appendonly", "no", "--save", "60 1"], &["persistence: "]),
        (
            &[&SAFE[..], &limit, &["volatile-ttl"]].concat(),
            &["eviction: volatile-ttl", "noeviction", "cache"],
        ),
        (&[&SAFE[..], &["--min-replicas-to-write", "1"]].concat(), &["writes: ", "NOREPLICAS"]),
    ];
    for (args, parts) in cases {
        one_problem(&Server::with(args).url(), "example", parts);
    }
    for args in [&limit[..2], &["--maxmemory-policy", "allkeys-lru"]] {
        let server = Server::with(&[&SAFE, args].concat());
        assert_eq!(problems(&server.url(), "example"), [""; 0], "{args:?} evicts nothing");
    }
    // Elections go on without free memory, although some versions then refuse subscriptions.
    let server = Server::with(&[&SAFE[..], &["--maxmemory", "1"]].concat());
    match server.admin().command(&["SUBSCRIBE", "channel"]) {
        Reply::Error(_) => one_problem(&server.url(), "example", &["memory: ", "refuses SUBSCRIBE"]),
        _ => assert_eq!(problems(&server.url(), "example"), [""; 0]),
    }
    leads(&builder(&server.url(), "example").start().expect("good options"));
}

#[test]
fn a_lease_that_somebody_wrote_without_an_expiry_is_found() {
    let server = Server::with(&SAFE);
    let key = "taskrunner:leader:YNEZYJZJOMFH7AD67ODHNKJNZNXYUP4P";
    server.command(&["SET", key, "by hand"]);
    one_problem(&server.url(), "example", &["lease: ", "no expiry", key]);
}

#[test]
fn replicas_and_missing_persistence_are_no_problem_once_the_group_is_strict() {
    let servers = Replicas::start(1);
    let (url, group) = (servers.master.url(), unique_group("strict"));
    let found = problems(&url, &group);
    assert!(found.len() == 2 && found[1].contains("--strict 1"), "{found:?}");
    let strict = Strict::replicas(1).longest_ttl(600 * MS);
    let elector = expiring(&url, &group, 600 * MS).strict(strict).start();
    let elector = elector.expect("good options");
    // Strict mode parks the lease first.
    eventually(CAP, || match problems(&url, &group) {
        found if found.is_empty() => Ok(()),
        found => Err(found),
    });
    leads(&elector);
    assert_eq!(problems(&url, &group), [""; 0]);
    elector.stop().expect("the server answers");
    assert_eq!(problems(&url, &group), [""; 0], "nobody leads, but the next leader is strict, too");
}

#[test]
fn each_right_that_an_election_lacks_is_found_and_the_attempt_leaves_nothing() {
    let server = Server::with(&SAFE);
    let url = server.url().replace("redis://", "redis://svc:svc@");
    set_user(&server, "svc", &rights());
    one_problem(&url, "example", &["info: ", "+info"]);
    let rights = [&rights()[..], &["+info"]].concat();
    set_user(&server, "svc", &rights);
    assert_eq!(problems(&url, "example"), [""; 0]);
    for right in rights.iter().filter(|right| !["resetchannels", "-@all", "+info"].contains(*right)) {
        let held: Vec<_> = rights.iter().copied().filter(|other| other != right).collect();
        set_user(&server, "svc", &held);
        let name = right.trim_start_matches('+');
        one_problem(&url, "example", &["rights: ", name]);
        // Without DEL, a key expires a millisecond later.
        eventually(CAP, || match server.command(&["KEYS", "*"]) {
            Reply::List(keys) if keys.is_empty() => Ok(()),
            keys => Err((right, keys)),
        });
    }
    set_user(&server, "svc", &[&rights[..], &["-pexpire", "-hset", "-publish"]].concat());
    let found = problems(&url, "example");
    assert!(found.len() == 2 && found[0].ends_with("give it +pexpire +hset"), "{found:?}");
}

#[test]
fn a_command_that_the_server_lacks_is_not_taken_for_a_missing_right() {
    for command in ["TIME", "PUBLISH", "SUBSCRIBE", "EVAL"] {
        let server = Server::configured(&format!("rename-command {command} \"\"\n"), &SAFE);
        one_problem(
            &server.url(),
            "example",
            &["rights: ", command, "nknown", "what your server or proxy supports"],
        );
    }
}

#[test]
fn a_user_of_one_groups_keys_is_not_said_to_lack_rights() {
    let (server, group) = (Server::with(&SAFE), unique_group("own-keys"));
    let url = server.url().replace("redis://", "redis://svc:svc@");
    let keys = [format!("~{}", key_of(&group)), format!("~{}", term_of(&key_of(&group)))];
    let others = rights().into_iter().filter(|right| !right.starts_with('~'));
    set_user(&server, "svc", &others.chain(keys.iter().map(String::as_str)).collect::<Vec<_>>());
    leads(&builder(&url, &group).start().expect("good options"));
    one_problem(&url, &group, &["rights: ", "only some keys"]);
    one_problem(&url, "another group", &["rights: ", "can't lead"]);
}

#[test]
fn the_command_shows_the_problems_first_and_exits_with_3() {
    let server = Server::with(&SAFE);
    let run = |format: &str| {
        let args = ["check", "--group", "example", "--redis", &server.url(), "--format", format];
        let output = run(&mut taskrunner(&args));
        assert!(output.stderr.is_empty(), "{output:?}");
        (output.status.code(), String::from_utf8(output.stdout).expect("text"))
    };
    let safe = "\
found no problem for the lease of group example
  rights       this user has all that an election needs
  eviction     Redis deletes no lease to free memory
  persistence  the append-only file keeps the lease in a restart
  replicas     there are none that a failover could promote
";
    assert_eq!(run("text"), (Some(0), safe.to_owned()));
    server.command(&["CONFIG", "SET", "appendonly", "no"]);
    let endangered = "\
found 1 problem for the lease of group example
  persistence  a restart can lose the group's record, such as its last run, and a checkpoint that no running instance knows: the append-only file is off
               -> on each running server, run `CONFIG SET appendonly yes`; wait until `INFO persistence` shows \
aof_enabled:1, aof_rewrite_in_progress:0, aof_rewrite_scheduled:0 and aof_last_bgrewrite_status:ok; only then set \
appendonly to yes in its configuration (if you do that first, Redis restarts without its data)
also looked at
  rights       this user has all that an election needs
  eviction     Redis deletes no lease to free memory
  replicas     there are none that a failover could promote
";
    assert_eq!(run("text"), (Some(3), endangered.to_owned()));
    let (status, lines) = run("json");
    let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert_eq!((status, lines.len()), (Some(3), 4));
    assert_eq!((&lines[0]["group"], &lines[0]["subject"]), (&"example".into(), &"persistence".into()));
    assert!(lines[0]["advice"].is_string() && lines[1]["advice"].is_null(), "{lines:?}");
}

#[test]
fn the_command_fails_in_one_line_where_redis_does_not_answer() {
    let server = Server::start();
    let ask = |url: &str, status| fails(taskrunner(&["check", "--group", "example", "--redis", url]), status);
    assert!(ask(&nowhere(), 1).contains("refused"));
    assert!(ask("http://host", 2).contains("scheme"));
    server.freeze();
    assert!(ask(&server.url(), 1).contains("took longer"));
    server.thaw();
    server.command(&["REPLICAOF", "127.0.0.1", "1"]);
    assert!(ask(&server.url(), 1).contains("primary"));
}

#[test]
fn a_sharded_server_that_does_not_say_so_is_found() {
    // Without HELLO, a cluster node with all slots looks like a sharded proxy.
    let server = Server::configured("cluster-enabled yes\nrename-command HELLO \"\"\n", &SAFE);
    let slots: Vec<_> = (0..16384).map(|slot| slot.to_string()).collect();
    let add: Vec<_> = ["CLUSTER", "ADDSLOTS"].into_iter().chain(slots.iter().map(String::as_str)).collect();
    assert_eq!(server.command(&add).text(), "OK");
    eventually(CAP, || {
        server.command(&["CLUSTER", "INFO"]).text().find("cluster_state:ok").ok_or("it is down")
    });
    one_problem(&server.url(), "proxy", &["sharding: ", "CROSSSLOT", "redis-cluster://"]);
    assert_eq!(problems(&server.url().replace("redis:", "redis-cluster:"), "proxy"), [""; 0]);
}

#[test]
fn a_process_warns_once_for_each_server_that_evicts() {
    in_own_process(|| {
        let logged = warnings();
        let new_warnings = || std::mem::take(&mut *logged.lock().expect("no panic"));
        let with = |limit, policy| Server::with(&["--maxmemory", limit, "--maxmemory-policy", policy]);
        let elect = |url: &str| {
            let leader = long_lease(url, "evict").start().expect("good options");
            leads(&leader);
            follows(&long_lease(url, "evict").start().expect("good options"));
            new_warnings()
        };
        assert_eq!(elect(&with("0", "allkeys-lru").url()), [""; 0]);
        assert_eq!(elect(&with("100mb", "noeviction").url()), [""; 0]);

        let volatile = with("100mb", "volatile-lru");
        set_user(&volatile, "svc", &rights());
        assert_eq!(elect(&volatile.url().replace("//", "//svc:svc@")), [""; 0], "this user may not ask");
        let found = elect(&volatile.url());
        assert!(
            matches!(&found[..], [it] if ["volatile-lru", "batches", "noeviction", "cache"].iter().all(|word| it.contains(word))),
            "{found:?}"
        );

        let cache = with("100mb", "allkeys-lru");
        let _runner = TaskRunner::builder(cache.url(), "shop").start().expect("good options");
        let found = eventually(CAP, || {
            new_warnings().into_iter().find(|it| it.contains("allkeys-lru")).ok_or("none")
        });
        assert!(found.contains("delayed tasks"), "{found}");
        assert_eq!(elect(&cache.url()), [""; 0]);
    });
}
