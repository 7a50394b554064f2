//! A runner that reports every task that it runs, and checks of what a group holds.
//!
//! A task's *label* is its name and its payload, without the group's name. From format 3 on, the payloads of the new
//! groups end with the state in which the release left the task.

use std::collections::BTreeMap;
use std::time::SystemTime;

use crossbeam_channel::{Receiver, Sender, unbounded};
use harness::wait_until;
use taskrunner::runner::{
    BatchInfo, Builder, Client, Context, Task, TaskInfo, TaskQuery, TaskResult, TaskRunner, TaskState,
};

use super::fixture::Loaded;
use super::tasks::TRACE;
use super::{CAP, sorted};

pub(super) struct Instance {
    pub(super) runner: TaskRunner,
    group: &'static str,
    runs: Receiver<Run>,
}

#[derive(Debug)]
pub(super) struct Run {
    pub(super) label: String,
    pub(super) id: String,
    pub(super) queue: String,
    pub(super) attempt: u32,
    pub(super) due: Option<SystemTime>,
    pub(super) checkpoint: Option<String>,
    pub(super) finished_batch: Option<BatchInfo>,
    headers: BTreeMap<String, String>,
}

/// The handler of an instance's tasks.
#[derive(Clone)]
pub(super) struct Reporter {
    group: &'static str,
    started_at: SystemTime,
    runs: Sender<Run>,
}

impl Reporter {
    pub(super) fn report(&self, context: &Context, payload: &str) -> TaskResult {
        // A new hour may begin during the test. Only the run that was missed counts.
        if context.due().is_some_and(|due| due > self.started_at - CAP) {
            return Ok(());
        }
        let payload = payload.strip_prefix(self.group).unwrap_or(payload).trim_start();
        Ok(self.runs.send(Run {
            label: format!("{} {payload}", context.task()),
            id: context.id().to_owned(),
            queue: context.queue().to_owned(),
            attempt: context.attempt(),
            due: context.due(),
            checkpoint: context.checkpoint()?,
            finished_batch: context.finished_batch(),
            headers: context.headers().clone(),
        })?)
    }
}

impl Instance {
    pub(super) fn start(
        redis: &Loaded,
        group: &'static str,
        tasks: impl IntoIterator<Item = Task<String>>,
        configure: impl FnOnce(Builder, Reporter) -> Builder,
    ) -> Self {
        let (sender, runs) = unbounded();
        let reporter = Reporter { group, started_at: SystemTime::now(), runs: sender };
        let mut builder = TaskRunner::builder(redis.store(), group).call_limit(CAP);
        for task in tasks {
            let reporter = reporter.clone();
            builder = builder.task(task, move |context, payload| reporter.report(context, &payload));
        }
        Self { runner: configure(builder, reporter).start().expect("valid options"), group, runs }
    }

    /// Checks that these are the next runs, in any order, and returns them in the order in which they started.
    #[track_caller]
    pub(super) fn expect_runs(&self, labels: &[&str]) -> Vec<Run> {
        let runs: Vec<_> = labels.iter().map_while(|_| self.runs.recv_timeout(CAP).ok()).collect();
        assert_eq!(sorted(runs.iter().map(|run| run.label.as_str())), sorted(labels.iter().copied()));
        runs.iter().for_each(|run| check_headers(&run.label, &run.headers));
        runs
    }

    /// Stops the runner once the default queue is empty. Checks that no task ran twice, and returns the runs.
    #[track_caller]
    pub(super) fn drain(self, redis: &Loaded) -> Vec<Run> {
        let is_stream_empty = || redis.server.command(&["XLEN", &format!("{}:queue", self.group)]).int() == 0;
        // In the order in which tasks move: a worker can hold one back, and that one can finish a batch.
        wait_until(|| self.runner.client().stats().is_ok_and(|stats| stats.delayed + stats.failing == 0));
        wait_until(is_stream_empty);
        redis.expect_no_keys(&format!("*:limit-tasks:{}", self.group));
        wait_until(is_stream_empty);
        self.runner.stop(CAP).expect("a clean stop");
        let runs = Vec::from_iter(self.runs.try_iter());
        for (position, run) in runs.iter().enumerate() {
            assert_eq!(find(&runs, &run.label).0, position, "{run:?} is a repeat");
            check_headers(&run.label, &run.headers);
        }
        runs
    }

    /// Stops the runner, and checks that nothing else ran.
    #[track_caller]
    pub(super) fn stop(self) {
        self.runner.stop(CAP).expect("a clean stop");
        let unexpected: Vec<_> = self.runs.try_iter().collect();
        assert!(unexpected.is_empty(), "{unexpected:?}");
    }
}

/// The tasks that a group's queues hold, by label.
pub(super) struct Listing(pub(super) BTreeMap<String, TaskInfo>);

impl Listing {
    /// Checks that the group holds exactly these tasks, each in the state that its label ends with, and that each is
    /// found by its id.
    #[track_caller]
    pub(super) fn expect(client: &Client, labels: &[&str]) -> Self {
        let (inspector, mut listed) = (client.inspector(), Vec::new());
        for queue in inspector.queue_names().expect("a list") {
            for state in TaskState::ALL {
                let page = inspector.list(&queue, &TaskQuery::new(*state)).expect("a page");
                assert_eq!(page.next, None);
                listed.extend(page.tasks.into_iter().map(|task| (label(&task), task)));
            }
        }
        assert_eq!(sorted(listed.iter().map(|(label, _)| label.as_str())), sorted(labels.iter().copied()));
        for (name, task) in &mut listed {
            // These got their payloads before anybody knew whether a limit would hold them back.
            let may_be_held = name.ends_with("final waiting") || name == "sync open 2 waiting";
            let is_held = may_be_held && task.state == TaskState::Limited;
            assert!(name.ends_with(task.state.as_str()) || is_held, "{task:?}");
            check_headers(name, &task.headers);
            let found = inspector.task(&task.queue, &task.id).expect("a lookup");
            let found = found.unwrap_or_else(|| panic!("{task:?} is not found by its id"));
            assert_eq!((&label(&found), found.state), (&*name, task.state));
            *task = found;
        }
        Self(listed.into_iter().collect())
    }

    /// Checks that the listed tasks among these runs have kept their ids, queues and attempts.
    #[track_caller]
    pub(super) fn check_runs(&self, runs: &[Run]) {
        for (run, task) in runs.iter().filter_map(|run| Some((run, self.0.get(&run.label)?))) {
            assert_eq!(
                (&run.id, &run.queue, run.attempt),
                (&task.id, &task.queue, task.attempts + 1),
                "{run:?}"
            );
        }
    }
}

/// The position and the run of a label.
#[track_caller]
pub(super) fn find<'a>(runs: &'a [Run], label: &str) -> (usize, &'a Run) {
    runs.iter().enumerate().find(|(_, run)| run.label == label).expect("the task has run")
}

fn label(task: &TaskInfo) -> String {
    let payload: String = serde_json::from_str(task.payload.as_deref().expect("a payload")).expect("a text");
    format!("{} {payload}", task.task.as_deref().expect("a name"))
}

#[track_caller]
fn check_headers(label: &str, headers: &BTreeMap<String, String>) {
    let headers = Vec::from_iter(headers.iter().map(|(name, value)| (name.as_str(), value.as_str())));
    assert_eq!(headers, Vec::from_iter(label.contains("traced").then_some(TRACE)), "{label}");
}
