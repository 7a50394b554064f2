//! The part of `taskrunner queue stats` that lists every queue and explains why its tasks are not running.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use taskrunner::runner::{Error, Stats, TaskQuery, TaskState};

use super::console::Console;
use super::limits::stranded;
use super::target::{Target, options_for};
use super::text::{UNREADABLE, short};
use crate::lines::one_line;
use crate::record::table;
use crate::status::whole_ms;

pub(super) struct Summary {
    stats: Stats,
    /// The most fundamental comes first.
    problems: Vec<Problem>,
}

struct Problem {
    status: &'static str,
    /// Completes a sentence that starts with the queue.
    text: String,
    advice: String,
}

pub(super) fn read(
    target: &Target<'_>,
    stuck_after: Duration,
    console: &Console<'_>,
) -> Result<Vec<Summary>, Error> {
    let summarize = |stats: Stats| {
        let page = target.inspector.list(&stats.queue, &TaskQuery::new(TaskState::Unhandled).limit(1))?;
        let unhandled = page.tasks.first().map(|found| found.task.as_deref().unwrap_or(UNREADABLE));
        Ok(Summary { problems: problems(&stats, unhandled, stuck_after), stats })
    };
    let summaries = target.all_queues()?.into_iter().map(|stats| stats.and_then(summarize));
    Ok(summaries
        .flat_map(|summary| summary.inspect_err(|error| console.note(&format!("skipping a queue: {error}"))))
        .collect())
}

pub(super) fn text(queues: &[Summary]) -> Vec<String> {
    if queues.is_empty() {
        return Vec::new();
    }
    let header = [
        "QUEUE", "STATUS", "WAITING", "RUNNING", "LIMITED", "DELAYED", "FAILING", "DEAD", "WORKERS", "WAITED",
    ];
    let mut lines = vec![String::new()];
    lines.extend(table(header, queues.iter().map(Summary::row)));
    for Summary { stats, problems } in queues {
        for Problem { text, advice, .. } in problems {
            lines.extend([
                String::new(),
                format!("Queue {:?} {text}.", stats.queue),
                one_line(&format!("  -> {advice}")),
            ]);
        }
    }
    lines
}

impl Summary {
    pub(super) fn json(&self) -> Value {
        let stats = &self.stats;
        json!({
            "queue": stats.queue,
            "status": self.status(),
            "paused": stats.is_paused,
            "waiting": stats.waiting,
            "running": stats.running,
            "limited": stats.limited,
            "unhandled": stats.unhandled,
            "delayed": stats.delayed,
            "failing": stats.failing,
            "outbox": stats.outbox,
            "dead": stats.dead_letters,
            "workers": stats.queue_workers,
            "longest_wait_ms": stats.longest_wait.map(whole_ms),
            "predicted_wait_ms": stats.is_served().then(|| whole_ms(stats.predicted_wait)),
        })
    }

    fn row(&self) -> [String; 10] {
        let Stats { queue, waiting, running, limited, delayed, failing, dead_letters, queue_workers, .. } =
            &self.stats;
        let waited = self.stats.longest_wait.map_or_else(|| "-".to_owned(), short);
        let cells: [&dyn ToString; 10] = [
            queue,
            &self.status(),
            waiting,
            running,
            limited,
            delayed,
            failing,
            dead_letters,
            queue_workers,
            &waited,
        ];
        cells.map(ToString::to_string)
    }

    fn status(&self) -> &'static str {
        self.problems.first().map_or("ok", |problem| problem.status)
    }
}

fn problems(stats: &Stats, unhandled: Option<&str>, stuck_after: Duration) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut add = |status, text: &str, advice: &str| {
        problems.push(Problem { status, text: text.to_owned(), advice: advice.to_owned() });
    };
    let too_long =
        |wait: Option<Duration>| wait.filter(|wait| stats.is_served() && *wait >= stuck_after).map(short);
    if stats.is_paused {
        add("paused", "is paused", &format!("resume it with `queue resume {}`", options_for(&stats.queue)));
    }
    if stats.queue_workers == 0 {
        add("unserved", "has no workers", "start an instance that serves it (Go instances are not counted)");
    }
    if stats.instances == 0 && stats.outbox > 0 {
        let text = format!(
            "has {} follow-ups or batch counts in its outbox, and no instance to forward them",
            stats.outbox
        );
        add("unserved", &text, "start an instance that serves it");
    }
    if let Some(wait) = too_long(stats.longest_wait) {
        let text = format!("is stuck or overloaded: a task has been waiting for {wait}");
        add("stuck", &text, "see what the workers are running with `queue workers`");
    } else if let Some(time) = stats.stalled.filter(|_| stats.is_stalled()).map(short) {
        let text = format!("may be stuck: every worker has been on the same task for at least {time}");
        add("stalled", &text, "see what the workers are running with `queue workers`");
    }
    if let Some(late) = too_long(stats.next_due.and_then(|due| due.elapsed().ok())) {
        let text = format!("is stuck: a delayed task was due {late} ago");
        add("stuck", &text, "check that the group has a leader, and read its log");
    }
    if let Some(limit) = stranded(stats, SystemTime::now()) {
        let text = format!("is stuck: its workers cannot see the held-back tasks of {:?}", limit.task);
        let admit = format!("`queue admit --all {}`", options_for(&stats.queue));
        add("stuck", &text, &format!("upgrade a worker, or run {admit}"));
    }
    if let Some(task) = unhandled {
        let text = format!("has tasks that no instance can run, such as {task:?}");
        add("unhandled", &text, "deploy a handler; `queue list --state unhandled` lists them");
    }
    problems
}
