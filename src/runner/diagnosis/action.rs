//! Every command that a problem can suggest, and its command line.
//!
//! People paste these without reading the text. So a command touches only what its problem describes, and loses work only
//! if a fact condemns that work. Where the cause is a guess, the command shows the evidence, and the text offers the choice.
//! They may also paste it much later, so it names a time and never an age.

use std::time::SystemTime;

use jiff::Timestamp;

use crate::base::text::{shell_option, shell_word};
use crate::runner::text::queue_options;

/// What to do about a group.
#[derive(Clone, Copy)]
pub(crate) enum GroupAction {
    // These lose nothing.
    ShowStatus,
    ShowHistory,
    ResumeJob,
    Resign,
    HandOver,

    /// Deletes the alarm, the history, the pauses and the record of which runs are due, so only the text offers it.
    Forget,
    /// Can give two leaders, so only the text offers it.
    EndParking,
}

/// What to do about one of a group's queues.
#[derive(Clone, Copy)]
pub(crate) enum QueueAction<'a> {
    // These only show the evidence.
    /// A task or a batch.
    Show {
        id: &'a str,
    },
    ListWorkers,
    ListDeadLetters,
    ListFailing {
        task: &'a str,
    },
    ListLimited {
        task: &'a str,
    },

    // These let work go on.
    Resume,
    ResumeSchedule {
        name: &'a str,
    },
    Retry {
        id: &'a str,
    },
    RetryAll {
        task: &'a str,
    },
    Requeue {
        task: &'a str,
        newer_than: SystemTime,
    },

    // This gives up the limits, so only the text offers it.
    AdmitAll,

    // These lose work, each for the reason that it states.
    /// The task has outlasted a `hung_after` that the user has set, is slower than its earlier runs, and makes no progress.
    CancelHungTask {
        id: &'a str,
    },
    /// The batch is sealed, and no queue has any of its members. Its final task still runs.
    CancelLostBatch {
        id: &'a str,
    },
    /// No instance has their handler. Like every purge, it shows what it would delete, and asks for the queue's name.
    PurgeUnhandled,
    /// The user has asked to forget the group.
    PurgeQueued,
    /// The user has asked to forget the group.
    PurgeDeadLetters,
    /// The user has asked to forget the group. It refuses until the user adds `--yes`.
    RemoveStoredSchedules,
}

impl GroupAction {
    pub(crate) fn command(self, group: &str) -> String {
        let words = match self {
            Self::ShowStatus => "status",
            Self::ShowHistory => "history",
            Self::ResumeJob => "job resume",
            Self::Resign => "resign",
            Self::HandOver => "queue hand-over",
            Self::Forget => "forget",
            Self::EndParking => "resign --end-parking",
        };
        format!("taskrunner {words} {}", shell_option("group", group))
    }
}

impl QueueAction<'_> {
    pub(crate) fn command(self, group: &str, queue: &str) -> String {
        let line = match self {
            Self::Show { id } => QueueCommand::new("show").argument(id),
            Self::ListWorkers => QueueCommand::new("workers"),
            Self::ListDeadLetters => QueueCommand::new("dead list"),
            Self::ListFailing { task } => QueueCommand::new("list --state failing").option("task", task),
            Self::ListLimited { task } => QueueCommand::new("list --state limited").option("task", task),
            Self::Resume => QueueCommand::new("resume"),
            Self::ResumeSchedule { name } => QueueCommand::new("schedules resume").argument(name),
            Self::Retry { id } => QueueCommand::new("retry").argument(id),
            Self::RetryAll { task } => QueueCommand::new("retry").option("task", task),
            Self::Requeue { task, newer_than } => QueueCommand::new("dead requeue")
                .option("newer-than", &timestamp(newer_than))
                .option("task", task),
            Self::CancelHungTask { id } | Self::CancelLostBatch { id } => {
                QueueCommand::new("cancel").argument(id)
            }
            Self::AdmitAll => QueueCommand::new("admit --all"),
            Self::PurgeUnhandled => QueueCommand::new("purge --state unhandled"),
            Self::PurgeQueued => QueueCommand::new("purge"),
            Self::PurgeDeadLetters => QueueCommand::new("purge --state dead"),
            Self::RemoveStoredSchedules => QueueCommand::new("schedules remove --all"),
        };
        line.for_queue(group, queue)
    }
}

/// A `taskrunner queue` command. It quotes all text that comes from users.
struct QueueCommand<'a> {
    words: String,
    argument: Option<&'a str>,
}

impl<'a> QueueCommand<'a> {
    fn new(words: &'static str) -> Self {
        Self { words: format!("taskrunner queue {words}"), argument: None }
    }

    fn option(self, name: &'static str, value: &str) -> Self {
        Self { words: format!("{} {}", self.words, shell_option(name, value)), ..self }
    }

    fn argument(self, argument: &'a str) -> Self {
        Self { argument: Some(argument), ..self }
    }

    fn for_queue(self, group: &str, queue: &str) -> String {
        let Self { words, argument } = self;
        let target = format!("{} {}", shell_option("group", group), queue_options(queue));
        match argument {
            // It would pass for an option.
            Some(word) if word.starts_with('-') => format!("{words} {target} -- {}", shell_word(word)),
            Some(word) => format!("{words} {} {target}", shell_word(word)),
            None => format!("{words} {target}"),
        }
    }
}

/// In RFC 3339. A time beyond the year 9999 becomes the last one that can be written.
pub(super) fn timestamp(time: SystemTime) -> String {
    Timestamp::try_from(time).unwrap_or(Timestamp::MAX).to_string()
}
