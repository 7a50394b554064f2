//! The task queue: the instances of a group share its tasks, and the leader enqueues delayed and periodic ones.
//!
//! It needs the feature `runner`:
//!
//! ```sh
//! cargo add --path ../taskrunner --features runner
//! ```
//!
//! # Example
//!
//! Define a [`Task`], give its handler to a [`TaskRunner`], and dispatch it with a [`Client`]:
//!
//! ```no_run
//! use std::sync::mpsc;
//! use std::time::Duration;
//! use taskrunner::runner::{Client, Context, Task, TaskRunner};
//!
//! let mail = Task::<String>::new("mail").retries(5);
//! let (done, finished) = mpsc::channel();
//! let runner = TaskRunner::builder("redis://127.0.0.1/", "example")
//!     .task(&mail, move |_: &Context, to| done.send(format!("sent to {to}")))
//!     .on_error(|error| eprintln!("{error}"))
//!     .start()?;
//!
//! // From here or any other process:
//! let client = Client::builder("redis://127.0.0.1/", "example").connect()?;
//! mail.dispatch(&client, "ada")?;
//!
//! // A stop does not empty the queue, so wait for the task first.
//! assert_eq!(finished.recv_timeout(Duration::from_secs(10))?, "sent to ada");
//! runner.stop(Duration::from_secs(30))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`TaskRunner`] has a whole program, with retries, a schedule and a cancellation. For tests without a server, see
//! [`TestClient`].
//!
//! # What it promises
//!
//! - **A task runs at least once**, whenever an instance is killed. It can run again, so make handlers idempotent.
//! - **A delayed task is enqueued once**, and never early by the server's clock, even if the leader changes or two
//!   instances believe that they lead. On a cluster, it can be enqueued twice.
//! - **Each occurrence of a periodic task is enqueued once**, however many instances are running.
//! - **A task that fails permanently becomes a dead letter**, with its error.
//! - **Every wait is bounded**, including [`stop`](TaskRunner::stop).
//!
//! Tasks that Redis loses in a restart or a failover are gone.
//!
//! # Where to look
//!
//! The guide starts at [Tasks](crate::guide::tasks). Most programs need only the first row.
//!
//! | To | Types |
//! |---|---|
//! | define, dispatch and run tasks | [`Task`], [`Client`], [`TaskRunner`], [`Builder`], [`Context`], [`Retry`], [`Error`], [`TestClient`] |
//! | choose where and when | [`Queue`], [`Schedule`], [`Missed`], [`Dispatch`], [`Dispatched`], [`DelayedTask`] |
//! | build workflows | [`Batch`], [`TaskWithResult`], [`Completion`], [`Progress`] |
//! | wrap handlers, and handle failures | [`Next`], [`FailedTask`], [`DeadLetter`], [`DeadLetterFilter`], [`Retention`] |
//! | inspect and monitor | [`Stats`], [`Inspector`], [`TaskQuery`], [`TaskInfo`], [`Monitor`], [`Problem`] |

// From the bottom up, the layers are `model`, `settings`, `store`, `diagnosis`, `shared`, `client`, then `worker` and `leader`,
// and then the builder and the runner. The queue knows no record, job or crontab.
// Rustdoc lists methods in the order of their modules, and `Task::new` should come first.
pub(crate) mod model;

mod backoff;
mod builder;
mod client;
pub(crate) mod diagnosis;
mod error;
mod leader;
mod settings;
mod shared;
mod store;
mod task_runner;
pub(crate) mod text;
mod threads;
mod worker;

pub use builder::Builder;
pub use client::{
    Batch, Client, ClientBuilder, Context, DelayedTask, Dispatch, Dispatched, Inspector, Next, TaskResult,
    TaskWithResult, TestClient,
};
pub use diagnosis::{Problem, ProblemKind, Severity};
pub use error::{Error, ErrorKind};
pub use model::{
    AnyTask, BatchInfo, Cancellation, Completion, DeadLetter, DeadLetterCause, DeadLetterFilter,
    DeadLetterSummary, DelayedTaskInfo, FailedTask, FailingTask, FinalState, FinishedTask, HistoryPoint,
    HistorySpan, InstanceInfo, LimitInfo, Load, Measurement, Progress, QueueHistory, QueueInfo,
    QueueSnapshot, Requeued, Retention, Retry, ScheduleInfo, Stats, Task, TaskHistory, TaskInfo, TaskLookup,
    TaskPage, TaskQuery, TaskState, TaskTiming,
};
pub use settings::Queue;
pub use store::{LegacyQueue, Migrated};
pub use task_runner::{Activity, TaskRunner};

pub use crate::schedule::{Missed, Schedule};

// For `monitor`.
pub(crate) use client::{GroupOrphans, ServerQueues};
pub(crate) use task_runner::page::PageWriter;

// For the commands that cover several queues.
#[cfg(feature = "cli")]
pub(crate) use store::is_denied;

// For `check --tasks`, which deletes its scratch group by name.
#[cfg(feature = "cli")]
pub(crate) use store::{DelayedSet, QueueKeys, beside, replication, unique_lock};

// That folder builds on this one, and only this file may name it.
pub use crate::monitor::{GroupSnapshot, Monitor, Snapshot};
