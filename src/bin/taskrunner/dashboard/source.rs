//! The connections to Redis, and the reads that are too costly to repeat for every page.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use taskrunner::election::{Finding, GroupStatus, RedisStore, group_status};
use taskrunner::runner::{Client, DeadLetterCause, DeadLetterSummary, Monitor, Stats, TaskState};

use super::error::PageError;
use super::link::Link;
use super::recent::Recent;

/// How long one request spends grouping dead letters. The next request continues from there.
const SUMMARY_LIMIT: Duration = Duration::from_secs(2);

pub(crate) struct Source {
    pub(crate) monitor: Monitor,
    findings: Recent<Vec<Finding>>,
    unheld_since: Recent<Instant>,
    /// Held while dead letters are counted one by one, so that this occupies only one worker.
    pub(crate) counting: Mutex<()>,
    summaries: Recent<Arc<Mutex<DeadLetterSummary>>>,
}

/// A queue that exists.
pub(crate) struct OpenQueue {
    pub(crate) group: String,
    pub(crate) status: GroupStatus,
    pub(crate) stats: Stats,
    pub(crate) client: Client,
}

/// A queue's dead letters, grouped by cause.
pub(crate) struct DeadLetters {
    pub(crate) causes: Vec<DeadLetterCause>,
    pub(crate) total: u64,
    /// How many belong to none of the listed causes.
    pub(crate) others: u64,
    pub(crate) is_complete: bool,
    pub(crate) newest_id: Option<String>,
}

impl Source {
    pub(crate) fn new(store: RedisStore) -> Self {
        Self {
            monitor: Monitor::new(store),
            findings: Recent::new(1, Duration::from_secs(3)),
            unheld_since: Recent::new(1000, Duration::from_secs(3600)),
            counting: Mutex::default(),
            summaries: Recent::new(16, Duration::MAX),
        }
    }

    pub(crate) fn store(&self) -> &RedisStore {
        self.monitor.store()
    }

    pub(crate) fn client(&self, group: &str, queue: &str) -> Result<Client, PageError> {
        self.monitor.client(group).and_then(|client| client.for_queue(queue)).map_err(PageError::invalid)
    }

    /// Reads the queue that a link names.
    pub(crate) fn queue(&self, link: &Link) -> Result<OpenQueue, PageError> {
        let (group, queue) = (link.require("group")?, link.require("queue")?);
        let client = self.client(group, queue)?;
        let status = group_status(self.store(), group)?;
        let missing =
            || PageError::not_found("No such queue", format!("Group “{group}” has no queue “{queue}”."));
        let stats = self.monitor.queues(&status)?.remove(queue).ok_or_else(missing)??;
        Ok(OpenQueue { group: group.to_owned(), status, stats, client })
    }

    /// The server's settings, as they affect this group.
    pub(crate) fn findings(&self, group: &str) -> Result<Vec<Finding>, PageError> {
        Ok(self.findings.get_or_read(group, || self.store().check_settings(group))?)
    }

    /// How long this process has seen unheld shards in a group. Redis keeps no time for that.
    pub(crate) fn unheld_for(&self, group: &str, has_unheld: bool) -> Duration {
        match self.unheld_since.get(group) {
            _ if !has_unheld => self.unheld_since.remove(group),
            Some(since) => return since.elapsed(),
            None => self.unheld_since.insert(group, Instant::now()),
        }
        Duration::ZERO
    }

    pub(crate) fn dead_letters(&self, queue: &OpenQueue) -> Result<DeadLetters, PageError> {
        let summary =
            self.summaries.get_or_read(&queue.link().to_string(), || Ok::<_, PageError>(Arc::default()))?;
        // Concurrent requests wait here instead of each reading every dead letter.
        let mut summary = summary.lock().unwrap_or_else(PoisonError::into_inner);
        queue.client.summarize_dead_letters(&mut summary, SUMMARY_LIMIT)?;
        Ok(DeadLetters {
            causes: summary.causes(),
            total: summary.total(),
            others: summary.others(),
            is_complete: summary.is_complete(),
            newest_id: summary.newest_id().map(str::to_owned),
        })
    }
}

impl OpenQueue {
    pub(crate) fn link(&self) -> Link {
        Link::queue(&self.group, &self.stats.queue)
    }

    pub(crate) fn name(&self) -> String {
        format!("{} / {}", self.group, self.stats.queue)
    }

    /// The tasks that wait for a worker or a limit.
    pub(crate) fn backlog(&self) -> u64 {
        self.stats.waiting + self.stats.limited
    }

    pub(crate) fn count(&self, state: TaskState) -> u64 {
        match state {
            TaskState::Waiting => self.stats.waiting,
            TaskState::Running => self.stats.running,
            TaskState::Unhandled => self.stats.unhandled,
            TaskState::Delayed => self.stats.delayed,
            TaskState::Failing => self.stats.failing,
            TaskState::Limited => self.stats.limited,
            TaskState::Dead => self.stats.dead_letters,
            _ => 0,
        }
    }
}

impl DeadLetters {
    /// How many match, or `None` if unlisted causes could add to that.
    pub(crate) fn count(&self, task: Option<&str>, pattern: Option<&str>) -> Option<u64> {
        let Some(task) = task else { return Some(self.total) };
        let matches =
            |cause: &&DeadLetterCause| cause.task == task && pattern.is_none_or(|it| it == cause.pattern);
        let count = self.causes.iter().filter(matches).map(|cause| cause.count).sum();
        (self.others == 0 || pattern.is_some() && count > 0).then_some(count)
    }
}
