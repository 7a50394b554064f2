//! What an inspector asks for and returns.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::SystemTime;

use super::error_pattern::error_pattern;
use super::limit::LimitInfo;
use super::stats::Stats;
use super::workflow::Progress;
use crate::runner::error::Error;

/// The state of a stored task. One that has succeeded or was cancelled has a [`FinalState`](super::FinalState) instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TaskState {
    /// In the queue, waiting for a worker.
    Waiting,
    /// Fetched by an instance, which is running it or is about to. If that instance has died, the task stays in this
    /// state until another one reclaims it.
    Running,
    /// Set aside because no instance that fetched it has a handler for its name.
    Unhandled,
    /// Dispatched with a delay, and not in the queue yet.
    Delayed,
    /// Waiting for its next attempt after a failure, or because it has postponed itself.
    Failing,
    /// A dead letter.
    Dead,
    /// Held back by a [rate or concurrency limit](crate::guide::rate_limits).
    Limited,
}

impl TaskState {
    /// Every state.
    pub const ALL: &[Self] = &[
        Self::Waiting,
        Self::Running,
        Self::Limited,
        Self::Unhandled,
        Self::Delayed,
        Self::Failing,
        Self::Dead,
    ];
    /// The states of tasks that have yet to run: all except `Running` and `Dead`.
    pub const QUEUED: &[Self] =
        &[Self::Waiting, Self::Limited, Self::Unhandled, Self::Delayed, Self::Failing];

    /// The name in lower case, which [`str::parse`] accepts.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Unhandled => "unhandled",
            Self::Delayed => "delayed",
            Self::Failing => "failing",
            Self::Dead => "dead",
            Self::Limited => "limited",
        }
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for TaskState {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self, Error> {
        Self::ALL.iter().copied().find(|state| state.as_str() == name).ok_or_else(|| {
            let names = Vec::from_iter(Self::ALL.iter().map(|state| state.as_str())).join(", ");
            Error::options(format!("{name:?} is not a task state; use one of {names}"))
        })
    }
}

/// A task as an [`Inspector`](crate::runner::Inspector) sees it. Times are by the server's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskInfo {
    /// The name of its queue.
    pub queue: String,
    /// The id that it got when it was dispatched. Empty for a delayed or failing task that cannot be read.
    pub id: String,
    /// Its state.
    pub state: TaskState,
    /// Its name, if its message can be read.
    pub task: Option<String>,
    /// Its payload as JSON, if its message can be read. Lists omit it for messages over 1 MiB.
    pub payload: Option<String>,
    /// The headers that it was dispatched with.
    pub headers: BTreeMap<String, String>,
    /// Its [idempotency key](crate::runner::Dispatch::idempotency_key).
    pub idempotency_key: Option<String>,
    /// By when it has to [start](crate::runner::Dispatch::expires_at). `None` once it has.
    pub expires_at: Option<SystemTime>,
    /// The number of attempts so far, including a running one.
    pub attempts: u32,
    /// Why a failing or dead task failed.
    pub error: Option<String>,
    /// When it last entered the queue, or became a dead letter. `None` for a delayed or failing task.
    pub since: Option<SystemTime>,
    /// When a delayed or failing task will enter the queue, or the postponement of a limited task's key ends.
    pub due: Option<SystemTime>,
    /// The [host](InstanceInfo::host) that has fetched a running task.
    pub host: Option<String>,
    /// When a running task began. It is known once the run has lasted a few seconds, and never for Go instances.
    pub started: Option<SystemTime>,
    /// A dead letter's [own id](super::DeadLetter::id).
    pub dead_letter_id: Option<String>,
    /// The limit that holds a limited task back.
    pub limit: Option<LimitInfo>,
    /// Its key under that limit, if the limit is per key. Beyond 100 characters, a hash stands for the rest.
    pub limit_key: Option<String>,
    /// Under a concurrency limit of 1, the id of the task whose turn it is.
    pub waits_for: Option<String>,
    /// The id of the [batch](crate::runner::Batch) that it is a member or the final task of.
    pub batch: Option<String>,
    /// The progress that it has reported. Lists omit it.
    pub progress: Option<Progress>,
    /// Its [checkpoint](crate::runner::Context::save_checkpoint) as JSON. Lists omit it.
    pub checkpoint: Option<String>,
    pub(crate) crashes: u32,
    /// The hosts of its latest crashes, oldest first. They are recorded once it is a suspect, and lists omit them.
    pub(crate) crashed_on: Vec<String>,
}

impl TaskInfo {
    /// How often its instance has died or lost Redis while it held the task, and where.
    pub(crate) fn describe_crashes(&self) -> Option<String> {
        let count = match self.crashes {
            0 => return None,
            1 => "1 crash".to_owned(),
            count => format!("{count} crashes"),
        };
        if self.crashed_on.is_empty() {
            return Some(count);
        }
        Some(format!("{count}, the latest on {}", self.crashed_on.join(" and then ")))
    }

    /// Its error as a [pattern](super::DeadLetterCause::pattern), which tasks with the same cause share.
    #[must_use]
    pub fn error_pattern(&self) -> Option<String> {
        self.error.as_deref().map(error_pattern)
    }
}

/// The result of [`Inspector::task_within`](crate::runner::Inspector::task_within).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TaskLookup {
    /// The task is stored.
    Found(Box<TaskInfo>),
    /// The task has ended or never existed.
    NotFound,
    /// The time ran out during a scan. Most stored tasks are found without one, so this one has probably ended.
    Unfinished,
}

/// Selects a page of tasks for [`Inspector::list`](crate::runner::Inspector::list).
#[derive(Clone, Debug)]
#[must_use]
pub struct TaskQuery {
    pub(crate) state: TaskState,
    pub(crate) task: Option<String>,
    pub(crate) limit: u32,
    pub(crate) cursor: Option<String>,
}

impl TaskQuery {
    /// The first page of the tasks in this state.
    pub fn new(state: TaskState) -> Self {
        Self { state, task: None, limit: 100, cursor: None }
    }

    /// Only the tasks with this name. Defaults to all names.
    pub fn task(mut self, name: impl Into<String>) -> Self {
        self.task = Some(name.into());
        self
    }

    /// The most tasks on a page, clamped to between 1 and 1,000. Defaults to 100.
    pub fn limit(mut self, limit: u32) -> Self {
        self.limit = limit.clamp(1, 1000);
        self
    }

    /// Continues from the [cursor](TaskPage::next) of an earlier page of the same queue and state.
    pub fn after(mut self, cursor: impl Into<String>) -> Self {
        self.cursor = Some(cursor.into());
        self
    }
}

/// One page of a list of tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TaskPage {
    /// The tasks. A page can be short or empty without being the last.
    pub tasks: Vec<TaskInfo>,
    /// The cursor for [`TaskQuery::after`], or `None` on the last page. It has only letters and digits.
    pub next: Option<String>,
}

/// One of a group's queues.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct QueueInfo {
    /// Its name, as [`Queue::named`](crate::runner::Queue::named) takes it.
    pub name: String,
    /// Its statistics, including whether it is paused.
    pub stats: Stats,
}

/// A live instance of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct InstanceInfo {
    /// Its instance id.
    pub id: String,
    /// Its [host](crate::runner::Builder::host).
    pub host: String,
    /// Its number of workers.
    pub workers: u32,
    /// Whether it leads the group.
    pub is_leader: bool,
    /// The names of the queues that it serves.
    pub queues: Vec<String>,
    /// The tasks that it has [fetched](TaskState::Running), which can be more than it has workers.
    pub running: Vec<TaskInfo>,
}
