//! The command, `queue stats`, the metrics and the guide agree.

use harness::command_line::{nowhere, refused, taskrunner};
use harness::wait_until;
use serde_json::Value;
use taskrunner::election::RedisStore;
use taskrunner::runner::{Context, Monitor, Queue, Retry};

use super::Shop;
use crate::tasks::metrics::promtool;

const GUIDE: &str = include_str!("../../../../src/guide/problems.md");

#[test]
fn every_output_has_the_same_problem_and_the_exit_status_tells_of_it() {
    let shop = Shop::new();
    let runner = shop.instance().start().expect("it starts");
    shop.wait_until(|stats| stats.leader.is_some());
    assert_eq!(shop.shell("taskrunner problems"), (0, "no problems in 1 group\n".to_owned(), String::new()));
    shop.client.inspector().pause("queue").expect("it pauses");

    let stats: Value =
        serde_json::from_str(&shop.shell("taskrunner queue stats --group shop --format json").1)
            .expect("JSON");
    assert_eq!(stats["problems"], Value::from(shop.problems("")));
    for (line, status) in [("problems", 3), ("problems --group shop", 3), ("queue stats --group shop", 0)] {
        let (found, out, _) = shop.shell(&format!("taskrunner {line}"));
        assert!(
            found == status && out.contains("warning: Queue shop / queue is paused (for "),
            "{line}: {out}"
        );
    }
    assert!(shop.problems("--critical").is_empty());
    let monitor = Monitor::new(RedisStore::open(&shop.server.url()).expect("a URL"));
    for page in [runner.metrics(), monitor.metrics().expect("a page")] {
        let series = r#"taskrunner_problems{name="shop",queue="queue",kind="paused",severity="warning"} 1"#;
        assert!(page.contains(series), "{page}");
        promtool(&["check", "metrics"], &[("stdin", &page)]);
    }
    assert_eq!(shop.shell("taskrunner problems --redis redis://127.0.0.1:1").0, 1);
    assert_eq!(shop.shell("taskrunner problems --group ''").0, 2);
}

#[test]
fn a_user_who_may_only_use_one_queue_gets_no_complaints_about_others() {
    let shop = Shop::new();
    let _runner = shop.instance().queue(Queue::named("p:q")).start().expect("it starts");
    shop.client.prepare("mail").queue("p:q").send(&1).expect("it is sent");
    let commands = "+eval +get +pttl +hmget +time +xlen +xrange +xrevrange +xpending +xinfo +zrange +zscore +zcard +hget +hgetall +exists";
    let rules = Vec::from_iter(
        ["-@all", "~taskrunner:*", "~{taskrunner:*", "~p:q*"].into_iter().chain(commands.split(' ')),
    );
    crate::connections::logins::set_user(&shop.server, "one", &rules);
    for command in ["stats --prefix p --queue q", "list --prefix p --queue q", "list"] {
        let url = format!("redis://one:one@{}?ephemeral=true", shop.server.address());
        let (status, out, err) =
            shop.shell(&format!("taskrunner queue {command} --group shop --redis {url}"));
        assert!(
            status == 0 && err.is_empty() && out.contains("p:q") && !out.contains("cannot"),
            "{command}: {out}{err}"
        );
    }
}

#[test]
fn the_guide_lists_every_kind() {
    let source = include_str!("../../../../src/runner/diagnosis/problem.rs")
        .split_once("impl ProblemKind")
        .expect("it exists")
        .1;
    let kinds =
        Vec::from_iter(source.lines().filter_map(|line| line.split_once("=> \"")?.1.strip_suffix("\",")));
    assert!(
        kinds.len() > 20 && kinds.iter().all(|kind| GUIDE.contains(&format!("\n| `{kind}` |"))),
        "{kinds:?}"
    );

    let options = String::from_iter(kinds.iter().map(|kind| format!(" --ignore-warning {kind}")));
    assert_eq!(Shop::new().problems(&options).first(), None, "the command line knows them too");
}

#[test]
fn promtool_finds_that_the_guides_alert_fires_for_a_problem_and_for_missing_data() {
    let rules = GUIDE.split("```").find_map(|block| block.strip_prefix("yaml\n")).expect("the rule");
    promtool(
        &["test", "rules", "tests.yml"],
        &[("problems.yml", rules), ("tests.yml", include_str!("alert.yml"))],
    );
}

#[test]
fn a_queue_that_has_a_problem_is_not_listed_as_ok() {
    let shop = Shop::new();
    let fail = |_: &Context, _: u32| Err(Retry::never("down"));
    let _runner = shop.instance().task("mail", fail).start().expect("it starts");
    let has_status = |status: &str| {
        let (_, text, _) = shop.shell("taskrunner queue stats --group shop");
        text.lines().any(|line| line.split_whitespace().take(2).eq(["queue", status]))
    };
    wait_until(|| has_status("ok"));

    shop.client.dispatch("mail", &1).expect("an id");
    shop.reports("dead_letters", &["warning"]);
    assert!(has_status("warning"));
    let (_, json, _) = shop.shell("taskrunner queue stats --group shop --format json");
    assert!(json.contains(r#""status":"ok""#), "{json}");
}

#[test]
fn an_ignored_warning_hides_no_other_kind_and_nothing_critical() {
    let shop = Shop::new();
    let _runner = shop.instance().start().expect("it starts");
    shop.wait_until(|stats| stats.leader.is_some());
    shop.client.inspector().pause("queue").expect("it pauses");
    shop.server.command(&["CONFIG", "SET", "appendonly", "no"]);
    let kinds = |options| Vec::from_iter(shop.problems(options).iter().map(|it| it["kind"].clone()));
    assert_eq!(kinds(""), ["server", "paused"]);
    assert_eq!(kinds("--ignore-warning server"), ["paused"]);

    let both = "--ignore-warning server --ignore-warning paused";
    let (status, out, _) = shop.shell(&format!("taskrunner problems {both}"));
    assert_eq!((status, &*out), (0, "no problems in 1 group (2 warnings ignored)\n"));
    assert_eq!(shop.shell("taskrunner problems --ignore-warning sever").0, 2);

    shop.server.command(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    assert!(kinds(both).contains(&"server".into()));
}

#[test]
fn the_warning_about_one_setting_can_be_ignored_alone() {
    let shop = Shop::new();
    for (name, value) in [("appendonly", "no"), ("maxmemory", "1gb"), ("maxmemory-policy", "allkeys-lru")] {
        shop.server.command(&["CONFIG", "SET", name, value]);
    }

    for (ignored, left) in [("persistence", "eviction"), ("eviction", "persistence")] {
        let problems = shop.problems(&format!("--ignore-warning server:{ignored}"));
        let summaries = Vec::from_iter(problems.iter().map(|it| it["summary"].clone()));
        assert_eq!(summaries, [format!("Redis has an unsafe {left} setting")]);
    }
    assert_eq!(shop.problems("--ignore-warning server:replicas").len(), 2);
    assert_eq!(shop.shell("taskrunner problems --ignore-warning server:memory").0, 2);
}

#[test]
#[cfg(target_os = "linux")]
fn a_terminal_of_80_columns_gets_shorter_lines_than_a_pipe_and_whole_commands() {
    let shop = Shop::new();
    let error = "the disk is full, ".repeat(8) + "really";
    shop.shell(&format!("taskrunner run --group backup --capture -- sh -c 'echo {error}; exit 3'"));
    let fail = move |_: &Context, _: u32| Err(Retry::never(error.clone()));
    let _runner = shop.instance().host("web-1").task("mail", fail).start().expect("it starts");
    shop.client.dispatch("mail", &1).expect("an id");
    shop.reports("dead_letters", &[]);

    // The captured output of a run is shown as it was written.
    let is_long = |line: &&str| line.len() > 80 && !line.starts_with("  the disk");
    let is_whole_command =
        |line: &str| line.starts_with("     taskrunner ") && line.ends_with("--queue queue");
    for command in ["problems", "status --group backup", "history --group backup", "queue stats --group shop"]
    {
        let (_, piped, _) = shop.shell(&format!("taskrunner {command}"));
        assert!(!piped.lines().filter(is_long).all(is_whole_command), "{piped}");

        let shown = shop.in_80_columns(command);
        assert!(shown.lines().filter(is_long).all(is_whole_command), "{shown}");
        assert_eq!(shown.matches("disk").count(), piped.matches("disk").count(), "{shown}");
        assert_eq!(shown.lines().any(is_whole_command), piped.lines().any(is_whole_command), "{shown}");
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_mistyped_setting_gets_no_tip_to_ignore_the_whole_server() {
    let error = refused(taskrunner(&["problems", "--ignore-warning", "server:aof", "--redis", &nowhere()]));
    assert!(error.contains("server:persistence") && !error.contains("tip"), "{error}");
}
