//! The connections to Redis, and the reads that are too costly to repeat for every page.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::error::PageError;
use super::link::Link;
use super::recent::Recent;
use super::text;
use crate::base::locked;
use crate::election::RedisStore;
use crate::records::{GroupStatus, group_status};
use crate::runner::{
    Client, DeadLetter, DeadLetterCause, DeadLetterFilter, DeadLetterSummary, Error, Monitor, Stats,
    TaskInfo, TaskLookup, TaskPage, TaskQuery, TaskState,
};

/// How long one request spends grouping dead letters. The next request continues from there.
const SUMMARY_LIMIT: Duration = Duration::from_secs(2);

pub(crate) struct Source {
    pub(crate) monitor: Monitor,
    pub(crate) hides_payloads: bool,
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
    pub(crate) fn new(store: RedisStore, hides_payloads: bool) -> Self {
        Self {
            monitor: Monitor::new(store),
            hides_payloads,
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

    /// Fails if Redis is unavailable. On a cluster, that means the node of this group, or else all nodes.
    pub(crate) fn ping(&self, group: Option<&str>) -> Result<(), PageError> {
        let mut answer =
            group_status(self.store(), group.unwrap_or("taskrunner")).map(drop).map_err(PageError::from);
        if answer.as_ref().is_err_and(PageError::is_outage) && group.is_none() {
            answer = self.monitor.groups().map(drop).map_err(PageError::from);
        }
        match answer {
            Err(error) if error.is_outage() => Err(error),
            // A refusal is an answer too.
            _ => Ok(()),
        }
    }

    /// Reads the queue that a link names.
    pub(crate) fn queue(&self, link: &Link) -> Result<OpenQueue, PageError> {
        let (group, queue) = (link.require("group")?, link.require("queue")?);
        let client = self.client(group, queue)?;
        let status = group_status(self.store(), group)?;
        let missing =
            || PageError::missing("No such queue", format!("Group “{group}” has no queue “{queue}”."));
        let stats = self.monitor.queues(&status)?.remove(queue).ok_or_else(missing)??;
        Ok(OpenQueue { group: group.to_owned(), status, stats, client })
    }

    /// A page of the client's queue.
    pub(crate) fn list(&self, client: &Client, query: &TaskQuery) -> Result<TaskPage, PageError> {
        let mut page = client.inspector().list(client.queue_name(), query)?;
        page.tasks.iter_mut().for_each(|task| self.hide_payload(task));
        Ok(page)
    }

    pub(crate) fn letters(
        &self,
        queue: &OpenQueue,
        filter: &DeadLetterFilter,
        limit: u32,
    ) -> Result<Vec<DeadLetter>, PageError> {
        let mut letters = queue.client.dead_letters(filter, limit)?;
        for letter in letters.iter_mut().filter(|_| self.hides_payloads) {
            (letter.payload, letter.message) = (None, None);
            self.hide_quoted_payload(letter.error.as_mut());
        }
        Ok(letters)
    }

    /// Does nothing unless payloads are to be hidden. A limit's key is part of the payload.
    pub(crate) fn hide_payload(&self, task: &mut TaskInfo) {
        if self.hides_payloads {
            (task.payload, task.checkpoint, task.limit_key) = (None, None, None);
            task.idempotency_key = None;
            task.headers.clear();
            self.hide_quoted_payload(task.error.as_mut());
        }
    }

    pub(crate) fn hide_quoted_payload(&self, error: Option<&mut String>) {
        error.filter(|_| self.hides_payloads).into_iter().for_each(text::remove_payload);
    }

    pub(crate) fn dead_letters(&self, queue: &OpenQueue) -> Result<DeadLetters, PageError> {
        let summary =
            self.summaries.get_or_read(&queue.link().to_string(), || Ok::<_, PageError>(Arc::default()))?;
        // Concurrent requests wait here instead of each reading every dead letter.
        let mut summary = locked(&summary);
        queue.client.summarize_dead_letters(&mut summary, SUMMARY_LIMIT)?;
        let is_hidden = |cause: &DeadLetterCause| self.hides_payloads && text::quotes_payload(&cause.pattern);
        let (hidden, causes): (Vec<_>, _) = summary.causes().into_iter().partition(is_hidden);
        Ok(DeadLetters {
            causes,
            total: summary.total(),
            others: summary.others() + hidden.iter().map(|cause| cause.count).sum::<u64>(),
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
        count(&self.stats, state)
    }
}

/// Whether the client's queue has this task or anything that is left of it. It scans for at most `limit`.
pub(crate) fn knows_task(client: &Client, id: &str, limit: Duration) -> Result<bool, Error> {
    let (inspector, queue) = (client.inspector(), client.queue_name());
    Ok(matches!(inspector.task_within(queue, id, limit)?, TaskLookup::Found(_))
        || inspector.finished(queue, id)?.is_some()
        || client.result_json(id)?.is_some())
}

pub(crate) fn count(stats: &Stats, state: TaskState) -> u64 {
    match state {
        TaskState::Waiting => stats.waiting,
        TaskState::Running => stats.running,
        TaskState::Unhandled => stats.unhandled,
        TaskState::Delayed => stats.delayed,
        TaskState::Failing => stats.failing,
        TaskState::Limited => stats.limited,
        TaskState::Dead => stats.dead_letters,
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
