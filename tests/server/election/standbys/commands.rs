//! Standbys in `status` and in the metrics.

use std::process::Stdio;

use harness::command_line::{refused, taskrunner};
use harness::http::get;
use harness::server::free_port;
use harness::{Process, Server, run, wait_until};
use serde_json::{Value, json};
use taskrunner::election::group_status;
use taskrunner::runner::{Monitor, TaskRunner};

use super::{GROUP, ODD, follower, instance, leader, names, open};
use crate::tasks::metrics::promtool;

/// The exit status, standard output and standard error of `taskrunner status`.
fn status(server: &Server, options: &str) -> (i32, String, String) {
    let mut command = taskrunner(&["status", "--group", GROUP, "--redis", &server.url()]);
    let output = run(command.args(options.split_whitespace()));
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("text");
    (output.status.code().expect("it exits"), text(output.stdout), text(output.stderr))
}

#[test]
fn the_check_fails_without_enough_standbys_and_says_which_it_cannot_count() {
    let server = Server::start();
    let leader = leader(&open(&server));
    let (code, _, said) = status(&server, "--check --min-standbys 1");
    let expected = "taskrunner: group \"api\" has too few standbys: 0 of 1; \
        Go instances cannot be counted\n";
    assert_eq!((code, &*said), (3, expected));

    let standby = follower(instance(&open(&server), "web"));
    let code = |options: &str| status(&server, &format!("--check --min-standbys {options}")).0;
    assert_eq!(["0", "1", "2", "32", "1 --max-age 1h"].map(code), [0, 0, 3, 3, 3]);
    standby.stop().expect("it holds nothing");
    leader.stop().expect("released");
    assert_eq!(code("0"), 3, "it still needs a leader");
}

#[test]
fn a_minimum_that_cannot_be_checked_is_refused() {
    let said = refused(taskrunner(&["status", "--group", GROUP, "--check", "--min-standbys", "33"]));
    assert!(said.contains("at most 32 standbys are listed"), "{said}");
    assert!(refused(taskrunner(&["status", "--group", GROUP, "--min-standbys", "1"])).contains("--check"));
}

#[test]
fn status_prints_names_and_metadata_as_text() {
    let server = Server::start();
    let _leader = leader(&open(&server));
    let standby = follower(instance(&open(&server), "web 2").metadata(ODD));
    let (_, text, _) = status(&server, "");
    let lines: Vec<&str> = text.lines().skip_while(|line| *line != "standbys   1").collect();
    let [_, line] = lines[..] else { panic!("{text}") };
    assert!(line.starts_with(&format!("standby    {} (seen ", standby.id())), "{line}");
    assert!(line.ends_with(r#" ago): a "b"\\n1 2 <script>\u{1b}[2J"#), "{line}");

    let object: Value = serde_json::from_str(&status(&server, "--format json").1).expect("JSON");
    let seen = object["standbys"][0]["last_seen_us"].as_u64().expect("a time");
    let expected = json!([{"id": standby.id(), "name": "web 2", "metadata": ODD, "last_seen_us": seen, "priority": 0, "failed": false}]);
    assert_eq!(object["standbys"], expected);
    assert!(
        (object["since_us"].as_u64().expect("a time") - 1000..=object["now_us"].as_u64().expect("a time"))
            .contains(&seen)
    );
}

#[test]
fn standbys_of_run_and_of_task_runners_count_and_run_reports_them() {
    let (server, port) = (Server::start(), free_port());
    let _leader = leader(&open(&server));
    let _runners = [(); 2].map(|()| TaskRunner::builder(server.url(), "shop").start().expect("good options"));
    wait_until(|| group_status(&open(&server), "shop").expect("readable").standbys.len() == 1);
    let mut command = taskrunner(&["run", "--group", GROUP, "--redis", &server.url(), "--name", "job"]);
    command.args(["--http", &format!("127.0.0.1:{port}"), "--", "true"]);
    let _run = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
    wait_until(|| names(&open(&server)).len() == 1);
    wait_until(|| {
        get(port, "/metrics")
            .is_ok_and(|(_, page)| page.contains("\ntaskrunner_group_standbys{name=\"api\"} "))
    });
}

#[test]
fn metrics_count_standbys_by_name_and_metadata_and_never_by_id() {
    let server = Server::start();
    let (store, monitor) = (open(&server), Monitor::new(open(&server)));
    let _leader = leader(&store);
    assert!(monitor.metrics().expect("readable").contains("\ntaskrunner_group_standbys{name=\"api\"} 0\n"));
    let builders = [instance(&store, "web"), instance(&store, "web"), instance(&store, "\"").metadata(ODD)];
    let _standbys = builders.map(follower);
    let page = monitor.metrics().expect("readable");
    let series: Vec<&str> =
        page.lines().filter_map(|it| it.strip_prefix("taskrunner_group_standby")).collect();
    let expected = [
        r#"s{name="api"} 3"#,
        r#"_instances{name="api",standby="\"",metadata="a \"b\"\\\n1 2 <script>�[2J"} 1"#,
        r#"_instances{name="api",standby="web",metadata=""} 2"#,
    ];
    assert_eq!(series, expected);
    promtool(&["check", "metrics"], &[("stdin", &page)]);
}

#[test]
fn the_alert_in_the_guide_fires_without_a_standby() {
    const TESTS: &str = r#"
rule_files: [standbys.yml]
tests:
  - interval: 1m
    input_series: [{series: 'taskrunner_group_standbys{name="worker"}', values: 1 0 1 1 0x10}]
    alert_rule_test:
      - {eval_time: 1m, alertname: NoStandby}
      - {eval_time: 10m, alertname: NoStandby, exp_alerts: [{}]}
"#;
    let guide = include_str!("../../../../src/guide/monitoring.md");
    let rules =
        guide.split("```").find_map(|block| block.strip_prefix("yaml\n# standbys.yml")).expect("the rule");
    promtool(
        &["test", "rules", "tests.yml"],
        &[("standbys.yml", &format!("#{rules}")), ("tests.yml", TESTS)],
    );
}
