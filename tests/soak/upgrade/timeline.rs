//! When the tasks with limits and workflows ran, and the checks on that. Times are monotonic nanoseconds.

use std::collections::BTreeMap;
use std::time::Duration;

use super::instance::coalescing::{self, QUIET};
use super::instance::limits::{CONCURRENCY, key};
use super::instance::period_start;
use super::ledger::{Build, InstanceId, TaskId};

#[derive(Default)]
pub(super) struct Timeline {
    tasks: BTreeMap<TaskId, TaskTimes>,
    /// The coalescing tasks that have finished, by key.
    versions: BTreeMap<Duration, Vec<TaskId>>,
    /// For each import by time: the checkpoints that it has read or saved.
    pages: BTreeMap<String, BTreeMap<u64, (u64, Build)>>,
}

#[derive(Debug, Default)]
struct TaskTimes {
    /// When its dispatch returned.
    dispatched: Option<u64>,
    runs: Vec<Run>,
    finished: Vec<u64>,
}

#[derive(Debug)]
struct Run {
    by: InstanceId,
    began: u64,
    /// `None` if its instance was killed.
    ended: Option<u64>,
}

impl Timeline {
    pub(super) fn record(&mut self, by: InstanceId, event: &str, task: &TaskId, at: u64) {
        if event == "finished" && coalescing::KINDS.contains(&&*task.0) {
            self.versions.entry(coalescing_key(&task.1)).or_default().push(task.clone());
        }
        let times = self.tasks.entry(task.clone()).or_default();
        match event {
            "dispatched" => times.dispatched = Some(at),
            "began" => times.runs.push(Run { by, began: at, ended: None }),
            _ => {
                times.finished.extend((event == "finished").then_some(at));
                if let Some(run) = times.runs.iter_mut().rfind(|run| run.by == by) {
                    run.ended = Some(at);
                }
            }
        }
    }

    pub(super) fn record_page(&mut self, by: InstanceId, import: &str, page: u64, at: u64) {
        self.pages.entry(import.to_owned()).or_default().insert(at, (page, by.build));
    }

    pub(super) fn is_running(&self, kind: &str, instance: InstanceId) -> bool {
        self.runs(kind).iter().any(|(_, _, run)| run.by == instance && run.ended.is_none())
    }

    /// Whether this build has read a checkpoint that the other one saved.
    pub(super) fn has_resumed(&self, build: Build) -> bool {
        let mut steps = self.pages.values().flat_map(|pages| pages.values().zip(pages.values().skip(1)));
        steps.any(|(saved, read)| saved.0 > 0 && saved.0 == read.0 && saved.1 != build && read.1 == build)
    }

    /// Whether a task with the same coalescing key has finished that was not dispatched before this one.
    pub(super) fn is_superseded(&self, (kind, id): &TaskId) -> bool {
        let is_newer = |other: &TaskId| {
            other.0 == *kind && self.tasks[other].dispatched.is_none_or(|at| at > sent_at(id))
        };
        coalescing::KINDS.contains(&&**kind)
            && self.versions.get(&coalescing_key(id)).is_some_and(|all| all.iter().any(is_newer))
    }

    /// Some tasks were replaced, and the others of a key ran one at a time, none after a newer one. Returns a summary.
    pub(super) fn check_coalescing(&self, kind: &str) -> String {
        let (runs, mut last_runs) = (self.runs(kind), BTreeMap::new());
        for &(id, times, run) in &runs {
            let key = coalescing_key(id);
            // The margin is for the server's clock, which is not the monotonic one.
            let is_early = kind == "debounced" && Duration::from_nanos(run.began) < key + QUIET / 2;
            assert!(!is_early, "{id} had no quiet time: {times:?}");
            if let Some((last_id, last_run)) = last_runs.insert(key, (id, run)) {
                let both = || format!("{kind} {id} {times:?} after {last_id} {last_run:?}");
                assert!(last_run.ended < Some(run.began), "two ran at once: {}", both());
                assert!(times.dispatched.is_none_or(|at| at > sent_at(last_id)), "out of order: {}", both());
            }
        }
        let unstarted = self.tasks.iter().filter(|(task, times)| task.0 == kind && times.runs.is_empty());
        let replaced = unstarted.filter(|(task, _)| self.is_superseded(task)).count();
        assert!(replaced > 0, "no {kind} task was replaced");
        format!("{} {kind} runs, and {replaced} tasks replaced", runs.len())
    }

    /// Checks the limits and workflows, and returns a summary. Every instance must have ended, so that its log is complete.
    pub(super) fn check(&self) -> String {
        self.check_order();
        self.check_concurrency();
        self.check_final_tasks();
        for (import, pages) in &self.pages {
            assert!(
                pages.values().map(|(page, _)| page).is_sorted(),
                "{import} lost a checkpoint: {pages:?}"
            );
        }
        let [ordered, capped, finals] = ["ordered", "capped", "final"].map(|kind| self.runs(kind).len());
        let killed =
            self.tasks.values().flat_map(|times| &times.runs).filter(|run| run.ended.is_none()).count();
        format!("{ordered} ordered, {capped} capped and {finals} final runs; kills interrupted {killed}")
    }

    /// The tasks of a key ran one at a time, and none began before all that were dispatched earlier had finished.
    fn check_order(&self) {
        // For each key: its last run, and the latest start of a dispatch among the tasks that have run.
        let mut keys = BTreeMap::<_, (&str, &TaskTimes, &Run, u64)>::new();
        for (id, times, run) in self.runs("ordered") {
            let sent = sent_at(id);
            let (key, mut latest_sent) = (key(Duration::from_nanos(sent)), sent);
            if let Some(&(last_id, last_times, last_run, last_sent)) = keys.get(&key) {
                let both = || format!("{id} {times:?} after {last_id} {last_times:?}");
                assert!(last_run.ended < Some(run.began), "two ran at once: {}", both());
                let is_done = last_run.ended.is_some_and(|at| last_times.finished.contains(&at));
                assert!(id == last_id || is_done, "a task lost its turn: {}", both());
                assert!(times.dispatched.is_none_or(|at| at > last_sent), "out of order: {}", both());
                latest_sent = sent.max(last_sent);
            }
            keys.insert(key, (id, times, run, latest_sent));
        }
    }

    /// The limit was reached and never exceeded.
    fn check_concurrency(&self) {
        let (mut ends, mut most) = (Vec::new(), 0);
        for (_, _, run) in self.runs("capped") {
            ends.retain(|end| *end > Some(run.began));
            ends.push(run.ended);
            most = most.max(ends.len());
        }
        assert_eq!(most, CONCURRENCY as usize, "the most capped tasks that ran at once");
    }

    /// Each final task began after the last run of every task in its batch.
    fn check_final_tasks(&self) {
        for (id, _, run) in self.runs("final") {
            for kind in ["member", "follow-up", "import"] {
                let times = self.tasks.get(&(kind.to_owned(), id.to_owned()));
                let last = times.and_then(|times| times.finished.iter().max());
                assert!(
                    last.is_some_and(|at| *at < run.began),
                    "{id}: {run:?} is before its {kind} {times:?}"
                );
            }
        }
    }

    /// The runs of one kind with their tasks, in the order in which they began.
    fn runs(&self, kind: &str) -> Vec<(&str, &TaskTimes, &Run)> {
        let tasks =
            self.tasks.range((kind.to_owned(), String::new())..).take_while(|((of, _), _)| of == kind);
        let runs =
            tasks.flat_map(|((_, id), times)| times.runs.iter().map(move |run| (id.as_str(), times, run)));
        let mut runs = Vec::from_iter(runs);
        runs.sort_by_key(|(_, _, run)| run.began);
        runs
    }
}

/// When the dispatch of this payload began.
fn sent_at(id: &str) -> u64 {
    id.split_once('-').and_then(|(_, at)| at.parse().ok()).expect("a payload has a process and a time")
}

fn coalescing_key(id: &str) -> Duration {
    period_start(Duration::from_nanos(sent_at(id)))
}
