//! What a task is, how it is encoded, and what happens to it next. Start at [`lifecycle`].
//!
//! Nothing here does I/O, reads a clock or starts a thread.

// Rustdoc lists methods in the order of their modules, and `Task::new` should come first.
mod task;

mod autoscale;
mod counts;
mod ending;
mod entry;
mod error_pattern;
mod fields;
mod finished;
mod follow_up_ids;
mod history;
mod idempotency;
mod inspection;
mod json;
mod lanes;
mod lifecycle;
mod limit;
mod listing;
mod locations;
mod message;
mod retention;
mod retry;
mod schedule;
mod snapshot;
mod stats;
mod streak;
mod summary;
mod suspicion;
mod time;
mod turns;
mod wait;
mod workflow;

pub use finished::{FinalState, FinishedTask};
pub use history::{HistoryPoint, HistorySpan, QueueHistory, TaskHistory};
pub use inspection::{InstanceInfo, QueueInfo, TaskInfo, TaskLookup, TaskPage, TaskQuery, TaskState};
pub use lifecycle::Cancellation;
pub use limit::LimitInfo;
pub(crate) use listing::Cutoff;
pub use listing::{DeadLetter, DeadLetterFilter, DelayedTaskInfo, FailingTask, Requeued};
pub(crate) use locations::{Location, Locations, Sought, is_task_id};
pub use retention::Retention;
pub use retry::Retry;
pub use schedule::ScheduleInfo;
pub use snapshot::QueueSnapshot;
pub use stats::{Load, Measurement, Stats, TaskTiming};
pub use summary::{DeadLetterCause, DeadLetterSummary};
pub use task::{AnyTask, FailedTask, Task};
pub use workflow::{BatchInfo, Completion, Progress};

pub(crate) use autoscale::{Autoscale, Autoscaler, Observation, Scaling};
pub(crate) use counts::{COUNTS_FIELD, Counts, MAX_ERROR_CHARS, stored_error};
pub(crate) use ending::Ending;
pub(crate) use entry::{Entry, ReturnedEntry};
pub(crate) use error_pattern::error_pattern;
pub(crate) use fields::{Field, Fields};
pub(crate) use follow_up_ids::FollowUpIds;
pub(crate) use history::{DEFAULT_HUNG_AFTER, LongRun, RunReport};
pub(crate) use idempotency::{Fingerprint, IdempotencyKey};
pub(crate) use json::read_json;
pub(crate) use lanes::LaneList;
pub(crate) use lifecycle::{
    FailureKind, LONGEST_OFFER_MS, MIN_CRASHES, NextInstance, RetryLimits, Transition, UNKNOWN_TASK_WAIT,
    belongs_to_other_group,
};
pub(crate) use limit::{declarations, lane_of_lock};
pub(crate) use message::{
    DUE_FIELD, DelayedDraft, DelayedMessage, FIELD, PreparedTask, RETRY_FIELD, Retried, TaskMessage,
    UniqueLock,
};
pub(crate) use retry::{NextAttempt, TextError};
pub(crate) use schedule::{DeclaredSchedule, ScheduleRecord};
pub(crate) use snapshot::{
    CRASHES, ErrorCounts, Holder, IdleBatch, Line, NAMED_SUSPECTS, NEW_DEAD_LETTER, NewDeadLetters, Outage,
    QueueDetails, QueueSnapshots, REPORT_DELAY, StoredSchedules, Wait, WaitReason, WaitingSet, relate_queues,
};
pub(crate) use streak::{ErrorTally, OutcomeReport, Streak, TaskStreaks, commonest_error};
pub(crate) use summary::{CauseKey, LetterTally};
pub(crate) use suspicion::{CrashRecord, SUSPECT_ROUND, first_gap};
pub(crate) use task::ignored::list_setters;
pub(crate) use task::stored::StoredTask;
pub(crate) use task::{
    FailedTaskCallback, LONGEST_TIMEOUT, TasksByName, by_name, check_name_length, default_backoff,
};
pub(crate) use time::{dispatched_at, due_time};
pub(crate) use turns::{FetchDemand, Startable, Turn, Turns};
pub(crate) use wait::{QueueLoad, WorkerShare, predict_together};
pub(crate) use workflow::{Effects, FollowUp, FollowUpMark, SavedRun, Tag, batch_id, queue_of_batch};
