//! A runner's health and metrics.

use std::fs;
use std::process::{Command, Stdio};
use std::time::Duration;

use crossbeam_channel::bounded;
use harness::{CAP, Reply, eventually, run, tools};
use taskrunner::election::{Elector, MemoryStore, join_metrics};
use taskrunner::runner::{Context, ErrorKind, Queue, Task, TaskRunner};

use super::hosted::nodes;
use super::middleware::{act, instance};
use super::{QueueFixture, STREAM};

const GUIDE: &str = include_str!("../../../src/guide/monitoring.md");
const MOMENT: Duration = Duration::from_millis(20);
const HOUR: Duration = Duration::from_secs(3600);

/// The value of a series, given as its name without the prefix, followed by some label values.
fn value(page: &str, series: &str) -> Option<f64> {
    let (name, labels) = series.split_once(' ').unwrap_or((series, ""));
    let has_labels =
        |line: &&str| labels.split_whitespace().all(|label| line.contains(&format!("={label:?}")));
    let line =
        page.lines().filter(|line| line.starts_with(&format!("taskrunner_{name}{{"))).find(has_labels)?;
    line.rsplit(' ').next()?.parse().ok()
}

/// Waits for a page with these values.
#[track_caller]
fn shows(runner: &TaskRunner, expected: &[(&str, f64)]) -> String {
    eventually(CAP, || {
        let page = runner.metrics();
        match expected.iter().find(|(series, number)| value(&page, series) != Some(*number)) {
            Some((series, _)) => Err((series, value(&page, series))),
            None => Ok(page),
        }
    })
}

#[test]
fn runs_are_counted_by_queue_task_and_outcome() {
    let fixture = QueueFixture::new("metrics");
    let builder = instance(&fixture).add_queue("other:queue").task(Task::new("act").backoff(|_| HOUR), act);
    let runner = builder.task(Task::new("slow").timeout(MOMENT).retries(0), act).start().expect("it starts");
    shows(&runner, &[("task_runs_total act failed", 0.)]);
    let message = r#"{"task_name":"act","payload":""}"#;
    fixture.server.command(&["XADD", "other:queue", "1-0", "payload", message]);
    let ids = ["sleep", "sleep", "succeed", "succeed", "fail", "panic"]
        .map(|what| runner.dispatch("act", what).expect("an id"));
    runner.dispatch("slow", "sleep").expect("it is dispatched");
    runner.dispatch_after("act", "", HOUR).expect("it is dispatched");
    runner
        .client()
        .prepare("act")
        .queue("other:queue")
        .delay(HOUR)
        .send_many(["", ""])
        .into_iter()
        .for_each(|sent| _ = sent.expect("it is dispatched"));
    let page = shows(
        &runner,
        &[
            ("task_runs_total tests:queue act succeeded", 2.),
            ("task_runs_total other:queue act succeeded", 1.),
            ("task_runs_total tests:queue act failed", 1.),
            ("task_runs_total tests:queue act panicked", 1.),
            ("task_runs_total slow timed_out", 1.),
            ("task_duration_seconds_bucket slow 0.005", 0.),
            ("task_duration_seconds_bucket slow 60", 1.),
            ("task_wait_seconds_bucket tests:queue act 60", 4.),
            ("task_wait_seconds_bucket other:queue 3600", 0.),
            ("task_wait_seconds_count other:queue", 1.),
            ("queue_tasks tests:queue running", 2.),
            ("queue_tasks tests:queue failing", 2.),
            ("queue_tasks tests:queue delayed", 1.),
            ("queue_tasks other:queue delayed", 2.),
            ("queue_tasks tests:queue dead", 1.),
            ("dead_letters_total tests:queue", 1.),
            ("dead_letters_total other:queue", 0.),
            ("workers_busy", 2.),
        ],
    );
    assert!(value(&page, "task_duration_seconds_sum slow") >= Some(MOMENT.as_secs_f64()));
    for name in page.lines().filter_map(|line| line.strip_prefix("# TYPE taskrunner_")?.split(' ').next()) {
        assert!(GUIDE.contains(&format!("`taskrunner_{name}`")), "{name} is not in the guide");
    }

    runner.cancel(&ids[0]).expect("it is cancelled");
    fixture.add_entry("payload", r#"{"task_name":"stranger","payload":1}"#);
    let later = shows(
        &runner,
        &[
            ("task_runs_total tests:queue act cancelled", 1.),
            ("queue_tasks tests:queue unhandled", 1.),
            ("queue_tasks tests:queue running", 1.),
            ("rejected_deliveries_total tests:queue", 1.),
        ],
    );
    assert_eq!(later.lines().count(), page.lines().count(), "an unknown task adds no series");
    runner.stop(CAP).expect("it stops");
    shows(&runner, &[("task_runs_total tests:queue act interrupted", 1.), ("queue_up", 0.)]);
    assert_eq!(runner.activity().done, 3);
}

#[test]
fn a_paused_or_unserved_queue_has_an_infinite_wait_and_an_outage_is_not_unhealthy() {
    let mut fixture = QueueFixture::new("metrics-stuck");
    fixture.server.command(&["SET", &format!("{STREAM}:paused:{}", fixture.group), "0"]);
    fixture.fill(3);
    let builder = instance(&fixture).add_queue("served").add_queue(Queue::named("elsewhere").weight(0));
    let runner = builder.declare(Task::<()>::new("lost").queue("typo")).start().expect("it starts");
    runner.client().prepare("lost").queue("urgnet").send(&()).expect("it is dispatched");
    shows(
        &runner,
        &[
            ("queue_tasks urgnet waiting", 1.),
            ("queue_paused tests:queue", 1.),
            ("queue_tasks tests:queue waiting", 3.),
            ("queue_workers tests:queue", 10.),
            ("queue_predicted_wait_seconds tests:queue", f64::INFINITY),
            ("queue_predicted_wait_seconds elsewhere", f64::INFINITY),
            ("queue_predicted_wait_seconds typo", f64::INFINITY),
            ("queue_predicted_wait_seconds served", 0.),
        ],
    );
    fixture.server.kill();
    let page = shows(&runner, &[("queue_up served", 0.), ("workers", 10.)]);
    assert_eq!(value(&page, "queue_tasks"), None);
    runner.health().expect("a restart would not help");
}

#[test]
fn a_runner_is_unhealthy_only_while_every_worker_hangs() {
    // A task with a timeout gets a substitute, so one worker is enough for two.
    for (task, workers, culprit) in
        [("plain", 2, "task \"plain\" ("), ("timed", 1, "task \"timed\" ("), ("dies", 2, "on_dead_letter")]
    {
        let (fixture, (release, released)) = (QueueFixture::new("health"), bounded::<()>(0));
        let in_callback = released.clone();
        let hang = move |_: &Context, _: String| released.recv();
        let runner = instance(&fixture)
            .workers(workers)
            .hung_after(MOMENT)
            .task("plain", hang.clone())
            .task(Task::new("timed").timeout(MOMENT), hang)
            .task("dies", act)
            .on_dead_letter(move |_| _ = in_callback.recv())
            .start()
            .expect("it starts");
        for hung in [1., 2.] {
            eventually(CAP, || runner.health());
            runner.dispatch(task, "give up").expect("it is dispatched");
            shows(&runner, &[("workers_hung", hung)]);
        }
        let error = runner.health().expect_err("no worker is free");
        assert!(error.kind() == ErrorKind::Overrun && error.to_string().contains(culprit), "{error}");
        drop(release);
        eventually(CAP, || runner.health());
    }
}

#[test]
fn a_task_within_its_timeout_is_not_hung() {
    let (fixture, (began, has_begun)) = (QueueFixture::new("health-long"), bounded(1));
    let builder =
        instance(&fixture).workers(1).hung_after(Duration::ZERO).task(Task::new("long").timeout(HOUR), act);
    let runner =
        builder.middleware(move |_, next| began.send(()).map(|()| next.run())?).start().expect("it starts");
    runner.dispatch("long", "sleep").expect("it is dispatched");
    has_begun.recv_timeout(CAP).expect("it begins");
    runner.health().expect("it has time left");
}

#[test]
fn a_stop_leaves_the_queues_of_healthy_nodes_while_another_node_hangs() {
    let nodes = nodes::<2>();
    let on = |node: usize| {
        let is_there = |name: &String| matches!(nodes[node].command(&["XLEN", name]), Reply::Int(_));
        (0..100).map(|number| format!("shop:{number}")).find(is_there).expect("each node has slots")
    };
    let (hung, healthy) = (on(0), on(1));
    nodes[1].command(&["XADD", &healthy, "*", "payload", r#"{"task_name":"hang","payload":null}"#]);
    let (_release, released) = bounded::<()>(0);
    let runner = TaskRunner::builder(nodes[1].cluster_url(), "shop")
        .queue(Queue::named(hung))
        .add_queue(&*healthy)
        .call_limit(Duration::from_secs(1))
        .task("hang", move |_: &Context, (): ()| released.recv())
        .start()
        .expect("it starts");
    shows(&runner, &[("workers_busy", 1.)]);
    nodes[0].freeze();
    runner.stop(Duration::ZERO).expect_err("a task and a node hang");
    let pending = nodes[1].command(&["XPENDING", &healthy, "shop", "-", "+", "1"]);
    assert_eq!(pending.list()[0].list()[3].int(), 0, "the interrupted run uses no attempt");
    nodes[0].thaw();
}

#[track_caller]
pub(crate) fn promtool(arguments: &[&str], files: &[(&str, &str)]) {
    let Some(program) = tools::promtool() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).expect("it is written"));
    let input = fs::File::open(dir.path().join("stdin")).map_or_else(|_| Stdio::null(), Stdio::from);
    let output = run(Command::new(program).args(arguments).current_dir(&dir).stdin(input));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn promtool_accepts_a_runners_page_alone_and_joined_with_others() {
    let fixture = QueueFixture::new("metrics-promtool");
    let runners = ["shop", r#"a "b" \ ü"#].map(|name| {
        let builder = TaskRunner::builder(fixture.server.url(), name)
            .call_limit(CAP)
            .add_queue(Queue::named(name).weight(0));
        let runner = builder.task(name, act).start().expect("it starts");
        runner.dispatch(name, "succeed").expect("it is dispatched");
        runner
    });
    let [plain, odd] = runners.each_ref().map(|runner| shows(runner, &[("task_runs_total succeeded", 1.)]));
    let elector = Elector::builder(MemoryStore::new(), "billing").start().expect("it starts");
    let joined = join_metrics([&plain, &odd, &elector.metrics()]);
    assert_eq!(joined.matches("\nleader_election_master_status{").count(), 3);
    assert_eq!(joined.matches("\ntaskrunner_queue_up{").count(), 4);
    for page in [odd, joined] {
        promtool(&["check", "metrics"], &[("stdin", &page)]);
    }
}
