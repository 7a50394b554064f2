//! `taskrunner check --tasks` passes where the queue works, and names the cause where it does not.

use std::thread;
use std::time::Duration;

use harness::command_line::{fails, nowhere, refused, taskrunner};
use harness::electors::{leads, long_lease};
use harness::{BULK_CAP, Process, Proxy, Sentinels, Server, cluster, command_proxy, eventually, wait_until};
use rustix::process::Signal;
use serde_json::Value;
use taskrunner::election::{RedisStore, inspect};
use taskrunner::runner::{Client, Task};

use crate::connections::logins::set_user;
use crate::tasks::endings::lua_54;

const GUIDE: &str = include_str!("../../../src/guide/redis.md");

fn start(url: &str, options: &[&str]) -> Process {
    Process::capture(taskrunner(&["check", "--tasks", "--redis", url]).args(options))
}

/// Returns what the command has printed.
#[track_caller]
fn exits(mut check: Process, status: i32) -> String {
    assert_eq!(check.wait_within(BULK_CAP).code(), Some(status), "{}", check.printed());
    check.stdout()
}

#[track_caller]
fn assert_failed(output: &str, subject: &str, cause: &str) {
    let start = format!("  {subject:<11}  FAILED");
    assert!(output.lines().any(|line| line.starts_with(&start) && line.contains(cause)), "{output}");
}

fn keys(server: &Server) -> Vec<String> {
    let mut keys =
        Vec::from_iter(server.command(&["KEYS", "*"]).list().iter().map(|key| key.text().to_owned()));
    keys.sort();
    keys
}

/// The URL of a user with the guide's permissions for a task runner, and these changes.
fn runner_login(server: &Server, changes: &[&str]) -> String {
    let (_, rest) = GUIDE.split_once("ACL SETUSER tasks on >password").expect("the guide has the user");
    let rights = rest.split_whitespace().take_while(|word| *word != "```");
    set_user(server, "svc", &Vec::from_iter(rights.chain(changes.iter().copied())));
    server.url().replace("//", "//svc:svc@")
}

type Words = Vec<Vec<u8>>;

/// Starts a proxy that may change each command, and returns its URL.
fn rewriting(server: &Server, rewrite: impl Fn(&mut Words) + Send + Sync + 'static) -> String {
    command_proxy::start(server, rewrite).detach()
}

/// A proxy that runs this Lua instead of each script whose arguments contain the text. It can call `script()`.
fn wrapping_scripts(server: &Server, text: &'static str, lua: &'static str) -> String {
    assert_eq!(server.command(&["ACL", "SETUSER", "default", "-evalsha"]).text(), "OK");
    rewriting(server, move |words| {
        if words[0] == b"EVAL" && words[2..].iter().any(|word| String::from_utf8_lossy(word).contains(text)) {
            words[1] = [b"local function script() ", &words[1][..], b"\nend ", lua.as_bytes()].concat();
        }
    })
}

/// A proxy that answers HELLO with this error, and lacks ROLE as older versions of Envoy do.
fn refusing_hello(server: &Server, error: &'static str) -> String {
    rewriting(server, move |words| {
        let error = match &words[0][..] {
            b"HELLO" => error,
            b"ROLE" => "unsupported command 'ROLE'",
            _ => return,
        };
        *words = ["EVAL", "return {err = ARGV[1]}", "0", error].map(Vec::from).into();
    })
}

#[test]
fn it_passes_with_a_runners_permissions_and_leaves_other_groups_alone() {
    let server = Server::with(&["--appendonly", "yes"]);
    let client = Client::builder(server.url(), "shop").connect().expect("good options");
    Task::<String>::new("check").dispatch(&client, "plain").expect("it is dispatched");
    let before = keys(&server);

    let output = exits(start(&runner_login(&server, &["+info"]), &["--group", "shop"]), 0);
    let (lease, trial) = output.split_once("tried the task queue").expect(&output);
    assert!(lease.starts_with("found no problem for the lease of group shop"), "{output}");
    let (_, lines) = trial.split_once('\n').expect(&output);
    assert!(lines.lines().count() == 12 && GUIDE.contains(lines), "the guide shows this: {output}");
    assert_eq!(keys(&server), before);
    let denials = format!("{:?}", server.command(&["ACL", "LOG", "100"]));
    assert!(!denials.contains(r#"Text("key")"#), "{denials}");
    assert_eq!(client.stats().expect("it answers").length, 1);
}

#[test]
#[ignore = "slow"]
fn it_passes_with_sentinel_and_prints_json() {
    let sentinels = Sentinels::start();
    let output = exits(start(&sentinels.url(), &["--format", "json"]), 0);
    let lines = Vec::from_iter(output.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")));
    assert_eq!((lines.len(), lines[2]["subject"].as_str()), (12, Some("plain")));
    assert!(lines.iter().all(|line| line["advice"].is_null()), "{output}");
    assert_eq!(keys(sentinels.server(sentinels.master())), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn it_passes_on_a_cluster() {
    let nodes = [(); 2].map(|()| Server::with(&["--cluster-enabled", "yes"]));
    cluster::join(&nodes.each_ref().map(|node| (node, node.port())));
    exits(start(&nodes[0].cluster_url(), &[]), 0);
    assert_eq!(nodes.each_ref().map(keys).concat(), [""; 0]);
}

#[test]
fn it_passes_behind_a_proxy_that_wants_auth_instead_of_hello() {
    let server = Server::start();
    set_user(&server, "svc", &["~*", "&*", "+@all"]);
    assert_eq!(server.command(&["ACL", "SETUSER", "default", "resetkeys"]).text(), "OK");
    let errors = [
        "NOAUTH Authentication required.",
        "ERR HELLO options like AUTH and SETNAME are not supported",
        "unsupported command 'HELLO'",
    ];
    let urls = errors.map(|error| refusing_hello(&server, error));
    for url in &urls {
        let look = |login| inspect(&RedisStore::open(&url.replace("//", login)).expect("a good URL"), "shop");
        look("//svc:svc@").expect("it logs in");
        let error = look("//svc:hunter2@").expect_err("a wrong password").to_string();
        assert!(error.contains("refused AUTH: WRONGPASS"), "{error}");
    }
    exits(start(&urls[0].replace("//", "//svc:svc@"), &[]), 0);
}

#[test]
#[ignore = "slow"]
fn it_passes_with_the_numbers_of_lua_54() {
    let server = Server::start();
    let proxy = lua_54::strict_proxy(&server);
    exits(start(&proxy.url(), &[]), 0);
    assert_eq!(lua_54::differences(&server), [""; 0]);
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn a_user_who_may_not_wait_for_replicas_is_told_what_that_risks() {
    let servers = harness::Replicas::start(1);
    let output = exits(start(&runner_login(&servers.master, &["-wait"]), &["--group", "shop"]), 3);
    assert!(output.contains("refuses WAIT, so a failover can lose the latest tasks"), "{output}");
}

#[test]
#[ignore = "slow"]
fn it_passes_without_an_append_only_file_and_names_that_for_a_group() {
    let server = Server::with(&["--appendonly", "no"]);
    let output = exits(start(&server.url(), &["--group", "shop"]), 3);
    assert!(output.starts_with("found 1 problem") && output.contains("append-only file is off"), "{output}");
    assert!(output.contains("can lose tasks") && !output.contains("strict mode"), "{output}");
    assert!(output.contains("dead_letter  ok") && !output.contains("FAILED"), "{output}");
}

#[test]
#[ignore = "slow"]
fn a_slow_server_that_misses_one_call_limit_is_not_called_broken() {
    let server = Server::start();
    // This dispatch never gets an answer.
    let url = rewriting(&server, |words| {
        if words.iter().any(|word| String::from_utf8_lossy(word).contains(r#""payload":"plain""#)) {
            *words = ["BLPOP", "nothing", "0"].map(Vec::from).into();
        }
    });
    let output = exits(start(&url, &[]), 3);
    assert!(output.contains("-> the check ran out of time"), "{output}");
}

#[test]
#[ignore = "slow"]
fn a_slow_server_that_is_far_away_is_tried_and_not_called_broken() {
    let server = Server::start();
    let proxy = Proxy::to(&server);
    proxy.delay_replies(Duration::from_millis(600));
    let output = exits(start(&proxy.url(), &[]), 3);
    assert!(output.contains("election     ok"), "{output}");
    assert!(output.contains("-> the check ran out of time"), "{output}");
}

#[test]
#[ignore = "slow"]
fn a_refused_time_fails_the_election() {
    let server = Server::configured("rename-command TIME \"\"\n", &[]);
    let output = exits(start(&server.url(), &[]), 3);
    assert_failed(&output, "election", "command called from");
    assert_failed(&output, "rights", "refuses TIME inside scripts");
    assert!(output.contains("plain        -       not tried"), "{output}");
    assert!(output.contains("-> fix the cause"), "{output}");
    assert!(!output.contains("give ") && !output.contains("ACL LOG"), "no permission is missing: {output}");
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn a_refused_command_is_quoted_beside_the_tasks_that_did_not_run() {
    let server = Server::configured("rename-command XREADGROUP \"\"\n", &[]);
    let output = exits(start(&server.url(), &[]), 3);
    assert!(output.contains("handover     ok"), "{output}");
    assert_failed(&output, "plain", "did not run; the first error was: ");
    assert_failed(&output, "plain", "nknown");
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn a_script_that_fails_after_its_effect_is_quoted() {
    let server = Server::start();
    let url = wrapping_scripts(&server, "follow-up", "script() error('number expected, got string')");
    let output = exits(start(&url, &[]), 3);
    assert_failed(&output, "error", "number expected, got string");
    assert!(output.contains("clean_up     ok"), "{output}");
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
fn a_task_that_runs_twice_fails_even_without_an_error() {
    let server = Server::start();
    let url = wrapping_scripts(&server, r#""payload":"plain""#, "script() return script()");
    let output = exits(start(&url, &[]), 3);
    assert_failed(&output, "plain", "ran 2 times instead of 1");
    assert_eq!(output.matches("FAILED").count(), 1, "{output}");
}

#[test]
#[ignore = "slow"]
fn a_slow_server_is_not_called_broken() {
    let server = Server::start();
    let url = rewriting(&server, |words| {
        if words.iter().any(|word| String::from_utf8_lossy(word).contains(r#""payload":""#)) {
            thread::sleep(Duration::from_secs(2));
        }
    });
    let output = exits(start(&url, &[]), 3);
    assert!(!output.contains("has been stopped"), "{output}");
    assert!(output.contains("-> the check ran out of time"), "{output}");
}

#[test]
fn an_acl_that_forbids_the_scratch_keys_gets_their_patterns() {
    let server = Server::start();
    let own_keys =
        ["resetkeys", "~taskrunner:leader:*", "~{taskrunner:leader:*", "~taskrunner:shop:*", "~shop:*"];
    let output = exits(start(&runner_login(&server, &own_keys), &[]), 3);
    assert_failed(&output, "plain", "NOPERM");
    assert!(output.contains("-> run ACL LOG"), "{output}");
    assert!(output.contains("~taskrunner:* ~{taskrunner:* &taskrunner:* for the scratch group"), "{output}");
    assert!(output.contains("clean_up     ok"), "{output}");
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn keys_that_cannot_be_deleted_are_named() {
    let server = Server::start();
    let output = exits(start(&runner_login(&server, &["-del"]), &[]), 3);
    let left = keys(&server);
    assert!(!left.is_empty());
    for key in left {
        assert_failed(&output, "clean_up", &key);
    }
}

#[test]
fn a_signal_ends_it_after_the_clean_up() {
    // No task runs here, so the signal finds them all waiting.
    let server = Server::configured("rename-command XREADGROUP \"\"\n", &[]);
    let mut check = start(&server.url(), &[]);
    wait_until(|| keys(&server).iter().any(|key| key.contains(":limits:")));
    check.signal(Signal::TERM);
    assert_eq!((check.exit_code(), check.printed().as_str()), (143, ""));
    assert_eq!(keys(&server), [""; 0]);
}

#[test]
fn a_scratch_group_that_is_left_behind_is_a_problem_only_if_it_is_asked_for() {
    let server = Server::with(&["--appendonly", "yes"]);
    // Even if the kill comes late, the clean-up has deleted nothing.
    let url = rewriting(&server, |words| {
        if words[0] == b"DEL" {
            words[0] = b"EXISTS".into();
        }
    });
    let mut check = start(&url, &[]);
    let dead_letters = || keys(&server).into_iter().find(|key| key.ends_with(":tasks:dead"));
    let key = eventually(BULK_CAP, || dead_letters().ok_or_else(|| check.printed()));
    check.kill();

    let problems = |options: &[&str]| {
        Process::capture(taskrunner(&["problems", "--redis", &server.url()]).args(options))
    };
    exits(problems(&["--group", key.trim_end_matches(":tasks:dead")]), 3);
    let elector = long_lease(&server.url(), "taskrunner:check-mail").start().expect("good options");
    leads(&elector);
    assert_eq!(exits(problems(&[]), 0), "no problems in 1 group\n");
}

#[test]
fn it_fails_in_one_line_without_a_server_or_anything_to_check() {
    assert!(fails(taskrunner(&["check", "--tasks", "--redis", &nowhere()]), 1).contains("refused"));
    assert!(refused(taskrunner(&["check", "--redis", &nowhere()])).contains("--group"));
}
