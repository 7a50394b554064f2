//! The user guide. Pick your use, and read its first pages in order.
//!
//! | To | Start here | Then, as you need them |
//! |---|---|---|
//! | elect a leader | [Leader election] | [Guarantees], [Fenced writes], [Shards], [Strict mode][strict mode], [Testing] |
//! | run commands | [Command line], [A crontab on many machines] | |
//! | queue tasks | [Tasks], [Task lifecycle] | [Workers], [Dispatching], [Avoiding repeated work], [Periodic tasks], [Rate and concurrency limits], [Workflows], [Inspecting tasks] |
//! | be on call | [Problems and alerts], [Dashboard] | [Redis], [Monitoring], [Failover], [Upgrading] |
//! | look something up | [Glossary] | [Runner options], [Redis keys], [Performance], [Design] |
//!
#![doc = include_str!("guide/links.md")]

// Each page defines its links as file paths, which work in the repository. `links.md` defines the same names as module
// paths, and takes precedence in rustdoc because it is included first.

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/command_line.md")]
pub mod command_line {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/crontab.md")]
pub mod crontab {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/dashboard.md")]
pub mod dashboard {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/design.md")]
pub mod design {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/dispatching.md")]
pub mod dispatching {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/election.md")]
pub mod election {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/failover.md")]
pub mod failover {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/fenced_writes.md")]
pub mod fenced_writes {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/guarantees.md")]
pub mod guarantees {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/inspecting.md")]
pub mod inspecting {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/keys.md")]
pub mod keys {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/lifecycle.md")]
pub mod lifecycle {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/monitoring.md")]
pub mod monitoring {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/options.md")]
pub mod options {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/performance.md")]
pub mod performance {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/periodic.md")]
pub mod periodic {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/problems.md")]
pub mod problems {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/rate_limits.md")]
pub mod rate_limits {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/redis.md")]
pub mod redis {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/shards.md")]
pub mod shards {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/tasks.md")]
pub mod tasks {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/testing.md")]
pub mod testing {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/unique.md")]
pub mod unique {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/upgrading.md")]
pub mod upgrading {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/workers.md")]
pub mod workers {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/workflows.md")]
pub mod workflows {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/strict.md")]
pub mod strict {}

#[doc = include_str!("guide/links.md")]
#[doc = include_str!("guide/glossary.md")]
pub mod glossary {}

// Released paths whose pages are sections of others.

/// Part of [`election`](crate::guide::election#following-the-leader).
pub mod following {}

/// Part of [`command_line`](crate::guide::command_line#scheduled-commands).
pub mod scheduled_commands {}

/// Part of [`tasks`](crate::guide::tasks#a-complete-application).
pub mod application {}

/// Part of [`lifecycle`](crate::guide::lifecycle#retries-and-dead-letters).
pub mod retries {}

/// Part of [`lifecycle`](crate::guide::lifecycle#timeouts-and-cancellation).
pub mod cancellation {}

/// Part of [`workers`](crate::guide::workers#middleware).
pub mod middleware {}

/// Part of [`dispatching`](crate::guide::dispatching#enqueuing-with-a-commit).
pub mod transactions {}

/// Part of [`dispatching`](crate::guide::dispatching#dispatching-from-other-languages).
pub mod other_languages {}

/// Part of [`problems`](crate::guide::problems#troubleshooting).
pub mod troubleshooting {}

/// Part of [`upgrading`](crate::guide::upgrading#coming-from-the-go-version).
pub mod from_go {}

/// Part of [`options`](crate::guide::options#bounds-and-caveats).
pub mod limits {}
