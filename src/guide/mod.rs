//! The user guide. Pick your use, and read its first pages in order.
//!
//! | To | Start here | Then, as you need them |
//! |---|---|---|
//! | elect a leader | [Leader election], [Guarantees] | [Fenced writes], [Following the leader], [Shards], [Testing] |
//! | run commands | [Command line], [A crontab on many machines] | [Scheduled commands] |
//! | queue tasks | [Tasks], [A complete application], [Task lifecycle], [Retries], [Workers] | [Dispatching], [Enqueuing with a commit], [Avoiding repeated work], [Periodic tasks], [Timeouts and cancellation], [Rate and concurrency limits], [Workflows], [Middleware], [Other languages] |
//! | operate | [Redis], [Problems and alerts], [Dashboard] | [Monitoring], [Inspecting tasks], [Failover], [Troubleshooting], [Upgrading], [Coming from the Go version] |
//! | look up | | [Runner options], [Bounds and caveats], [Redis keys], [Performance], [Design] |
//!
#![doc = include_str!("links.md")]

// Each page defines its links as file paths, which work in the repository. `links.md` defines the same names as module
// paths, and takes precedence in rustdoc because it is included first.

#[doc = include_str!("links.md")]
#[doc = include_str!("application.md")]
pub mod application {}

#[doc = include_str!("links.md")]
#[doc = include_str!("cancellation.md")]
pub mod cancellation {}

#[doc = include_str!("links.md")]
#[doc = include_str!("command_line.md")]
pub mod command_line {}

#[doc = include_str!("links.md")]
#[doc = include_str!("crontab.md")]
pub mod crontab {}

#[doc = include_str!("links.md")]
#[doc = include_str!("dashboard.md")]
pub mod dashboard {}

#[doc = include_str!("links.md")]
#[doc = include_str!("design.md")]
pub mod design {}

#[doc = include_str!("links.md")]
#[doc = include_str!("dispatching.md")]
pub mod dispatching {}

#[doc = include_str!("links.md")]
#[doc = include_str!("election.md")]
pub mod election {}

#[doc = include_str!("links.md")]
#[doc = include_str!("failover.md")]
pub mod failover {}

#[doc = include_str!("links.md")]
#[doc = include_str!("fenced_writes.md")]
pub mod fenced_writes {}

#[doc = include_str!("links.md")]
#[doc = include_str!("following.md")]
pub mod following {}

#[doc = include_str!("links.md")]
#[doc = include_str!("from_go.md")]
pub mod from_go {}

#[doc = include_str!("links.md")]
#[doc = include_str!("guarantees.md")]
pub mod guarantees {}

#[doc = include_str!("links.md")]
#[doc = include_str!("inspecting.md")]
pub mod inspecting {}

#[doc = include_str!("links.md")]
#[doc = include_str!("keys.md")]
pub mod keys {}

#[doc = include_str!("links.md")]
#[doc = include_str!("lifecycle.md")]
pub mod lifecycle {}

#[doc = include_str!("links.md")]
#[doc = include_str!("limits.md")]
pub mod limits {}

#[doc = include_str!("links.md")]
#[doc = include_str!("middleware.md")]
pub mod middleware {}

#[doc = include_str!("links.md")]
#[doc = include_str!("monitoring.md")]
pub mod monitoring {}

#[doc = include_str!("links.md")]
#[doc = include_str!("options.md")]
pub mod options {}

#[doc = include_str!("links.md")]
#[doc = include_str!("other_languages.md")]
pub mod other_languages {}

#[doc = include_str!("links.md")]
#[doc = include_str!("performance.md")]
pub mod performance {}

#[doc = include_str!("links.md")]
#[doc = include_str!("periodic.md")]
pub mod periodic {}

#[doc = include_str!("links.md")]
#[doc = include_str!("problems.md")]
pub mod problems {}

#[doc = include_str!("links.md")]
#[doc = include_str!("rate_limits.md")]
pub mod rate_limits {}

#[doc = include_str!("links.md")]
#[doc = include_str!("redis.md")]
pub mod redis {}

#[doc = include_str!("links.md")]
#[doc = include_str!("retries.md")]
pub mod retries {}

#[doc = include_str!("links.md")]
#[doc = include_str!("scheduled_commands.md")]
pub mod scheduled_commands {}

#[doc = include_str!("links.md")]
#[doc = include_str!("shards.md")]
pub mod shards {}

#[doc = include_str!("links.md")]
#[doc = include_str!("tasks.md")]
pub mod tasks {}

#[doc = include_str!("links.md")]
#[doc = include_str!("testing.md")]
pub mod testing {}

#[doc = include_str!("links.md")]
#[doc = include_str!("transactions.md")]
pub mod transactions {}

#[doc = include_str!("links.md")]
#[doc = include_str!("troubleshooting.md")]
pub mod troubleshooting {}

#[doc = include_str!("links.md")]
#[doc = include_str!("unique.md")]
pub mod unique {}

#[doc = include_str!("links.md")]
#[doc = include_str!("upgrading.md")]
pub mod upgrading {}

#[doc = include_str!("links.md")]
#[doc = include_str!("workers.md")]
pub mod workers {}

#[doc = include_str!("links.md")]
#[doc = include_str!("workflows.md")]
pub mod workflows {}
