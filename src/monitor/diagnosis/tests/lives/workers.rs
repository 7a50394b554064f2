//! Lives of a queue whose worker is started again and again, through the real diagnosis. A model stands in for Redis.
//!
//! The judge knows only what the last workers have done.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::super::ago;
use super::super::queues::{dead_letter, idle, run, shop};
use super::job::Bug;
use super::{pick, problems_of, search, seeds};
use crate::election::Reason;
use crate::monitor::GroupSnapshot;
use crate::records::{FailedTerms, TermEnd, TermRecord};
use crate::runner::model::QueueSnapshot;
use crate::runner::text::NOT_REGISTERED;
use crate::runner::{ProblemKind, Severity};

/// What a worker does with a burst of tasks.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Worker {
    /// It does them all, and stops.
    Finishes,
    /// It does them all, and dies.
    Crashes,
    /// It stops cleanly before it has done any.
    IsStopped,
    /// It stays up, and the runs that its `max_workers` allows all hang.
    Hangs,
    /// It stays up, and gives each task up after an hour.
    LacksHandler,
}

/// Times are in seconds ago.
struct Life {
    /// Each worker with its start, the newest first.
    workers: Vec<(Worker, u64)>,
    last_run: u64,
    oldest_task: Option<u64>,
}

impl Worker {
    fn end(self) -> Option<TermEnd> {
        match self {
            Self::Finishes | Self::IsStopped => Some(TermEnd::Released(Reason::Stopped)),
            Self::Crashes => Some(TermEnd::Abandoned),
            Self::Hangs | Self::LacksHandler => None,
        }
    }
}

impl Life {
    /// A burst arrives, a worker starts a second later, and this many seconds pass in all.
    fn burst(&mut self, worker: Worker, seconds: u64) {
        for (_, start) in &mut self.workers {
            *start += seconds;
        }
        self.workers.insert(0, (worker, seconds - 1));

        if matches!(worker, Worker::Finishes | Worker::Crashes) {
            self.last_run = seconds - 2;
            self.oldest_task = None;
        } else {
            self.last_run += seconds;
            self.oldest_task = Some(self.oldest_task.unwrap_or(0) + seconds);
        }
    }

    fn queue(&self) -> QueueSnapshot {
        let mut queue = idle();
        queue.stats.oldest = self.oldest_task.map(Duration::from_secs);
        queue.details.last_runs.insert("mail".to_owned(), ago(self.last_run));
        match self.workers[0] {
            (Worker::Hangs, start) => {
                queue.details.runs = vec![run(start, Some(1)); 2];
                queue.stats.running = 2;
                queue.stats.waiting = 5;
                queue.stats.longest_wait = queue.stats.oldest;
                queue.stats.unattended = queue.stats.oldest;
            }
            (Worker::LacksHandler, _) => queue.details.dead_letters.push(dead_letter(NOT_REGISTERED)),
            _ => {}
        }
        queue
    }

    fn group(&self) -> GroupSnapshot {
        let terms = Vec::from_iter(self.workers.iter().map(|&(worker, start)| TermRecord {
            instance: "web-1/id".to_owned(),
            token: 1,
            started_at: ago(start),
            ended_at: worker.end().map(|_| ago(start - 1)),
            end: worker.end(),
        }));
        let mut group = shop(self.queue());
        // The election counts five short terms before the newest as unstable, however they have ended.
        group.status.unstable_terms = terms.get(5).map(|first| FailedTerms {
            count: 5,
            first: first.started_at,
            last: terms[0].started_at,
            lasted: Duration::from_secs(self.workers[5].1 - self.workers[0].1) / 5,
            errors: Vec::new(),
            leader_since: None,
        });
        GroupSnapshot { terms, ..group }
    }

    fn judge(&self, bug: Bug) -> Result<(), String> {
        let (worker, _) = self.workers[0];
        let in_a_row = self.workers.iter().take_while(|(earlier, _)| *earlier == worker).count();
        let expected = match worker {
            Worker::Hangs => Some((ProblemKind::Stalled, Severity::Critical)),
            Worker::LacksHandler => Some((ProblemKind::Failing, Severity::Critical)),
            _ if in_a_row <= 5 => return Ok(()),
            Worker::Crashes | Worker::IsStopped => Some((ProblemKind::Failing, Severity::Warning)),
            Worker::Finishes => None,
        };

        let mut group = self.group();
        bug(&mut group);
        match problems_of(group).first().map(|problem| (problem.kind, problem.severity)) {
            found if found == expected => Ok(()),
            found => Err(format!("a worker that {worker:?} is reported as {found:?}")),
        }
    }
}

fn live(seed: u64, bug: Bug) -> Result<(), String> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut life = Life { workers: Vec::new(), last_run: 0, oldest_task: None };
    for _ in 0..6 {
        let worker = pick(&mut random, &[Worker::Finishes, Worker::Crashes, Worker::IsStopped]);
        for _ in 0..pick(&mut random, &[1, 7, 12]) {
            life.burst(worker, pick(&mut random, &[3, 20, 55]));
            life.judge(bug)?;
        }
    }

    let lasting = [
        (Worker::Hangs, 90),
        (Worker::Hangs, 900),
        (Worker::LacksHandler, 3601),
        (Worker::LacksHandler, 21_600),
    ];
    let (worker, seconds) = pick(&mut random, &lasting);
    life.burst(worker, seconds);
    life.judge(bug)
}

#[test]
#[ignore = "slow"]
fn workers_that_crash_or_leave_tasks_undone_are_reported_and_those_that_finish_are_not() -> Result<(), String>
{
    search(seeds(), |seed| live(seed, |_| {}))
}

#[test]
#[ignore = "slow"]
fn a_worker_that_keeps_exiting_without_running_a_task_is_reported() {
    let mut life = Life { workers: Vec::new(), last_run: 0, oldest_task: None };
    for _ in 0..7 {
        life.burst(Worker::IsStopped, 3);
    }
    life.oldest_task = None;
    assert_eq!(life.judge(|_| {}), Ok(()));
}

#[test]
#[ignore = "slow"]
fn the_judge_notices_planted_bugs() {
    fn queue(group: &mut GroupSnapshot) -> &mut QueueSnapshot {
        group.queues.values_mut().flatten().next().expect("it has a queue")
    }
    fn pretend_tasks_are_done(group: &mut GroupSnapshot) {
        if group.terms[0].end.is_some() {
            queue(group).stats.oldest = None;
            queue(group).details.last_runs.insert("mail".to_owned(), ago(0));
        }
    }
    let bugs: [(Bug, &str); 5] = [
        (|group| group.terms.clear(), "Finishes"),
        (|group| group.terms.retain(|term| term.end != Some(TermEnd::Abandoned)), "Crashes"),
        (pretend_tasks_are_done, "IsStopped"),
        (|group| queue(group).details.runs.clear(), "Hangs"),
        (|group| queue(group).details.dead_letters.clear(), "LacksHandler"),
    ];
    for (number, (bug, verdict)) in bugs.into_iter().enumerate() {
        let found = search(1..1000, |seed| live(seed, bug)).expect_err("the bug is noticed");
        assert!(found.contains(verdict), "bug {number}: {found}");
    }
}
