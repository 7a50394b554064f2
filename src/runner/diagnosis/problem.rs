//! One finding of the diagnosis.

use std::fmt;
use std::time::SystemTime;

use crate::base::text::excerpt;

/// How many characters of an error a problem quotes.
const QUOTED: usize = 300;

/// Something that needs attention, from [`Snapshot::problems`](crate::runner::Snapshot::problems). Branch on its kind and
/// severity; the words may change in later versions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Problem {
    /// What sort of problem it is.
    pub kind: ProblemKind,
    /// How urgent it is.
    pub severity: Severity,
    /// The group's name, or else its lease key. `None` for a problem of the server.
    pub group: Option<String>,
    /// The queue's name, for a problem of a queue.
    pub queue: Option<String>,
    /// The id of the task that causes it, if there is one.
    pub task_id: Option<String>,
    /// When it began, by the server's clock, if that is known.
    pub since: Option<SystemTime>,
    /// What is wrong, in one line.
    pub summary: String,
    /// Why, in whole sentences. It can quote a task's error.
    pub cause: String,
    /// The start of an error that belongs to the cause: a task's, a command's or the server's.
    pub error: Option<String>,
    /// What to do, in whole sentences.
    pub advice: String,
    /// The command line that the advice refers to, quoted for bash and without the Redis URL.
    pub command: Option<String>,
    /// The task name whose wait it explains.
    pub(crate) task_name: Option<String>,
}

/// How urgent a [`Problem`] is. More urgent is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Severity {
    /// It may be intended, has healed, or is being handled.
    Warning,
    /// Work is not being done, and a person must act.
    Critical,
}

/// The sort of a [`Problem`]. The guide says [when each appears](crate::guide::problems#kinds).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum ProblemKind {
    /// Nobody leads the group.
    NoLeader,
    /// The last run of a command failed, timed out or was abandoned.
    JobFailed,
    /// A run of a scheduled command holds up the later ones.
    LongRun,
    /// The machines of a scheduled command or a crontab have different schedules or commands.
    Disagreement,
    /// Nobody works on some shards.
    ///
    /// For a crontab whose machines have died, the text of `taskrunner problems` and the dashboard's list leave out its
    /// jobs' `no_leader`, `overdue` and abandoned runs. The metric and the JSON keep them.
    UnheldShards,
    /// An instance's work keeps failing on shards that run elsewhere.
    FailingInstance,
    /// The queue or the scheduled command is paused.
    ///
    /// The text says so if the command's leader does not support pausing.
    Paused,
    /// No instance serves a queue that has work.
    NoWorkers,
    /// Tasks wait, and every worker that the queue may use has been on one task for far longer than usual.
    Stalled,
    /// A task has waited too long for a worker.
    Backlog,
    /// The backlog keeps growing.
    Growing,
    /// Tasks wait for a concurrency limit whose holder does not end.
    Blocked,
    /// A task, or a leader's job, runs on although it should have ended.
    Hung,
    /// A scheduled command, a delayed or periodic task, a retry or a follow-up is late.
    Overdue,
    /// The instances that are left cannot see some tasks, as after a rollback.
    Stranded,
    /// The schedule of a periodic task is paused.
    PausedSchedule,
    /// A batch makes no progress.
    StuckBatch,
    /// No instance has a handler for some tasks, or can read their payloads.
    Unhandled,
    /// A task, one of its coalescing keys, or leader work keeps failing.
    Failing,
    /// The instances that run a task keep dying before it ends.
    Crashing,
    /// A task has become a dead letter.
    DeadLetters,
    /// A group or a queue cannot be read, or the time ran out before some groups were.
    Unreadable,
    /// Redis is full, cannot write to disk, or has an unsafe setting.
    Server,
    /// Most tasks with one name do not start in time.
    Expiring,
    /// The work on some shards keeps failing, whichever instance holds them.
    FailingShards,
    /// A job of a crontab left processes behind that had to be stopped.
    LeftoverProcesses,
}

impl Severity {
    /// `warning` or `critical`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl ProblemKind {
    #[cfg(feature = "cli")]
    pub(crate) const ALL: [Self; 26] = [
        Self::NoLeader,
        Self::JobFailed,
        Self::LongRun,
        Self::Disagreement,
        Self::UnheldShards,
        Self::FailingInstance,
        Self::Paused,
        Self::NoWorkers,
        Self::Stalled,
        Self::Backlog,
        Self::Growing,
        Self::Blocked,
        Self::Hung,
        Self::Overdue,
        Self::Stranded,
        Self::PausedSchedule,
        Self::StuckBatch,
        Self::Unhandled,
        Self::Failing,
        Self::Crashing,
        Self::DeadLetters,
        Self::Unreadable,
        Self::Server,
        Self::Expiring,
        Self::FailingShards,
        Self::LeftoverProcesses,
    ];

    /// The name in JSON and metrics, such as `no_workers`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoLeader => "no_leader",
            Self::JobFailed => "job_failed",
            Self::LongRun => "long_run",
            Self::Disagreement => "disagreement",
            Self::UnheldShards => "unheld_shards",
            Self::FailingInstance => "failing_instance",
            Self::Paused => "paused",
            Self::NoWorkers => "no_workers",
            Self::Stalled => "stalled",
            Self::Backlog => "backlog",
            Self::Growing => "growing",
            Self::Blocked => "blocked",
            Self::Hung => "hung",
            Self::Overdue => "overdue",
            Self::Stranded => "stranded",
            Self::PausedSchedule => "paused_schedule",
            Self::StuckBatch => "stuck_batch",
            Self::Unhandled => "unhandled",
            Self::Failing => "failing",
            Self::Crashing => "crashing",
            Self::DeadLetters => "dead_letters",
            Self::Unreadable => "unreadable",
            Self::Server => "server",
            Self::Expiring => "expiring",
            Self::FailingShards => "failing_shards",
            Self::LeftoverProcesses => "leftover_processes",
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Display for ProblemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl Problem {
    pub(crate) fn warning(kind: ProblemKind, summary: impl Into<String>) -> Self {
        Self {
            kind,
            severity: Severity::Warning,
            group: None,
            queue: None,
            task_id: None,
            since: None,
            summary: summary.into(),
            cause: String::new(),
            error: None,
            advice: String::new(),
            command: None,
            task_name: None,
        }
    }

    pub(crate) fn critical(kind: ProblemKind, summary: impl Into<String>) -> Self {
        Self::warning(kind, summary).critical_if(true)
    }

    pub(crate) fn critical_if(self, is_critical: bool) -> Self {
        Self { severity: if is_critical { Severity::Critical } else { self.severity }, ..self }
    }

    pub(crate) fn since(self, since: impl Into<Option<SystemTime>>) -> Self {
        Self { since: since.into(), ..self }
    }

    pub(crate) fn task(self, id: &str) -> Self {
        Self { task_id: Some(id.to_owned()), ..self }
    }

    pub(crate) fn about(self, task_name: &str) -> Self {
        Self { task_name: Some(task_name.to_owned()), ..self }
    }

    pub(crate) fn cause(self, cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), ..self }
    }

    pub(crate) fn error(self, error: &str) -> Self {
        Self { error: (!error.is_empty()).then(|| excerpt(error, QUOTED)), ..self }
    }

    pub(crate) fn advice(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }

    pub(crate) fn command(self, command: String) -> Self {
        Self { command: Some(command), ..self }
    }
}
