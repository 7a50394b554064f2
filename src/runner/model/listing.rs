//! Delayed tasks, failing tasks and dead letters as a client lists them.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use super::summary::CauseKey;

/// A delayed task in the list that [`Client::delayed`](crate::runner::Client::delayed) returns.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DelayedTaskInfo {
    /// The task's name. `None` if the entry cannot be read: then it becomes a dead letter when it is due.
    pub task: Option<String>,
    /// Its id.
    pub id: Option<String>,
    /// When it is due, by the server's clock. `None` if no clock can show that time.
    pub due: Option<SystemTime>,
    /// Its payload, as JSON.
    pub payload: Option<String>,
    /// The whole entry, which [`cancel_entry`](crate::runner::Client::cancel_entry) takes. Bytes that are not UTF-8 are
    /// replaced.
    pub entry: String,
}

/// A failed task that waits for its next attempt, from [`Client::failing`](crate::runner::Client::failing).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FailingTask {
    /// The id that it got when it was added to the queue.
    pub id: String,
    /// The task's name, if its message can be read.
    pub task: Option<String>,
    /// How many attempts it has had.
    pub attempts: u32,
    /// Why the last one failed: at most 1000 characters.
    pub error: String,
    /// When it is tried again, by the server's clock. `None` if no clock can show that time.
    pub due: Option<SystemTime>,
    /// Its payload as JSON, if its message can be read and is shorter than 1 MiB.
    pub payload: Option<String>,
}

/// A task that was given up, from [`Client::dead_letters`](crate::runner::Client::dead_letters).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// Its id among the dead letters, which begins with the Unix ms at which it was added to them.
    pub id: String,
    /// When the task was given up, by the server's clock. For a migrated dead letter this is earlier than its id.
    pub failed_at: Option<SystemTime>,
    /// The id that it had in the queue. `None` if it was a delayed task.
    pub task_id: Option<String>,
    /// The task's name, if its message can be read.
    pub task: Option<String>,
    /// How often it was delivered, see [`FailedTask::attempts`](super::FailedTask::attempts).
    pub attempts: Option<u32>,
    /// Why it was given up.
    pub error: Option<String>,
    /// Its payload as JSON, if its message can be read and is shorter than 1 MiB.
    pub payload: Option<String>,
    /// Its message, or the first MiB of it. Bytes that are not UTF-8 are replaced.
    pub message: Option<String>,
}

/// Selects dead letters: [all](Self::all) of them, or those with some [ids](Self::ids). Each further method narrows the
/// selection.
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
/// use taskrunner::runner::{Client, DeadLetterFilter};
///
/// let client = Client::builder("redis://127.0.0.1/", "shop").connect()?;
/// // The mails that were given up in the last two hours are sent again.
/// let mails = DeadLetterFilter::all().task("mail").newer_than(Duration::from_secs(2 * 60 * 60));
/// println!("{} mails are in the queue again", client.requeue(&mails)?.tasks);
/// # Ok::<(), taskrunner::runner::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct DeadLetterFilter {
    pub(crate) ids: Option<Vec<String>>,
    pub(crate) task: Option<String>,
    pub(crate) task_ids: HashSet<String>,
    pub(crate) cause: Option<CauseKey>,
    pub(crate) own_group: bool,
    pub(crate) up_to: Option<String>,
    pub(crate) newer_than: Option<Cutoff>,
    pub(crate) older_than: Option<Cutoff>,
}

/// One end of the period that a filter selects. A letter from that very millisecond is selected.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cutoff {
    /// Counts back from the server's time.
    Age(Duration),
    #[cfg(feature = "cli")]
    Time(SystemTime),
}

impl DeadLetterFilter {
    /// All dead letters of the queue.
    pub fn all() -> Self {
        Self {
            ids: None,
            task: None,
            task_ids: HashSet::new(),
            cause: None,
            own_group: false,
            up_to: None,
            newer_than: None,
            older_than: None,
        }
    }

    /// The dead letters with these [ids](DeadLetter::id), in the client's queue.
    ///
    /// The id that a task's dispatch has returned also names its letter, in any queue of the group. If that is a
    /// [plain stream id](crate::guide::dispatching#ids), use [`task_id`](Self::task_id) instead.
    pub fn ids<S: Into<String>>(ids: impl IntoIterator<Item = S>) -> Self {
        let mut seen = HashSet::new();
        let ids = ids.into_iter().map(Into::into).filter(|id: &String| seen.insert(id.clone())).collect();
        Self { ids: Some(ids), ..Self::all() }
    }

    /// Only those of the task with this name.
    pub fn task(mut self, name: impl Into<String>) -> Self {
        self.task = Some(name.into());
        self
    }

    /// Only those of the task that got this id when it was dispatched. Call it again to select several tasks.
    pub fn task_id(mut self, id: impl Into<String>) -> Self {
        self.task_ids.insert(id.into());
        self
    }

    /// Only those with the task and the pattern of a [`DeadLetterCause`](super::DeadLetterCause). Like the
    /// summary, it implies [`own_group`](Self::own_group).
    pub fn cause(mut self, task: impl Into<String>, pattern: impl Into<String>) -> Self {
        self.cause = Some((task.into(), pattern.into()));
        self.own_group()
    }

    /// Leaves out the letters of other groups that share the queue, as an [`Inspector`](crate::runner::Inspector) and a
    /// [summary](super::DeadLetterSummary) do. Letters that name no group stay selected.
    pub fn own_group(mut self) -> Self {
        self.own_group = true;
        self
    }

    /// The letters that a deletion takes: another group's only by their ids.
    pub(crate) fn for_deletion(&self) -> Self {
        Self { own_group: self.own_group || self.ids.is_none(), ..self.clone() }
    }

    /// Only those up to and including this [id](DeadLetter::id). Use it to spare letters that arrive after a count.
    pub fn up_to(mut self, id: impl Into<String>) -> Self {
        self.up_to = Some(id.into());
        self
    }

    /// Only those that became dead letters within this time, by the server's clock.
    pub fn newer_than(mut self, age: Duration) -> Self {
        self.newer_than = Some(Cutoff::Age(age));
        self
    }

    /// Only those that became dead letters longer ago than this, by the server's clock.
    pub fn older_than(mut self, age: Duration) -> Self {
        self.older_than = Some(Cutoff::Age(age));
        self
    }

    /// Whether a requeue leaves out superseded letters. One that is selected by an id is wanted.
    pub(crate) fn skips_superseded(&self) -> bool {
        self.ids.is_none() && self.task_ids.is_empty()
    }
}

/// What [`Client::requeue`](crate::runner::Client::requeue) has done.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Requeued {
    /// How many tasks are back in the queue.
    pub tasks: u64,
    /// The ids of the dead letters that stay, because another task with the same unique key has not ended.
    pub duplicates: Vec<String>,
    /// The ids of the dead letters that stay, because a newer task with the same coalescing key has succeeded.
    pub superseded: Vec<String>,
}
