//! The user guide. Find what you want to do, and start with the page beside it.
//!
//! | To | Start here | Then, as you need them |
//! |---|---|---|
//! | elect a leader | [Leader election] | [Replacing your lock], [Guarantees], [Fenced writes], [Shards], [Strict mode][strict mode], [Testing], [From Go to Rust] |
//! | run commands | [Command line] | [A crontab on many machines], [Command reference] |
//! | queue tasks | [Tasks] | [Task lifecycle], [Workers], [Dispatching], [Avoiding repeated work], [Rate and concurrency limits], [Workflows], [Inspecting tasks] |
//! | schedule a job | [Choosing a scheduler] | [A job on a timer], [Periodic tasks] |
//! | deploy, and be on call | [Going to production] | [Problems and alerts], [Dashboard], [Redis], [Monitoring], [Failover], [Upgrading] |
//! | look something up | [Glossary] | [Platforms, features and logging], [Election reference], [Runner options], [Bounds and caveats], [Redis keys], [Performance], [Design], [Builds before 0.1.1] |
//!
#![doc = include_str!("guide/links.md")]

// Each page defines its links as file paths, which work in the repository. `links.md` defines the same names as module
// paths, and takes precedence in rustdoc because it is included first.
macro_rules! pages {
    ($($page:ident)*) => {$(
        #[doc = include_str!("guide/links.md")]
        #[doc = include_str!(concat!("guide/", stringify!($page), ".md"))]
        pub mod $page {}
    )*};
}

pages! {
    command_line command_reference crontab dashboard design dispatching early_builds election
    election_reference every failover fenced_writes from_go glossary guarantees inspecting keys library
    lifecycle monitoring options performance periodic problems production rate_limits redis replacing_your_lock
    schedulers shards strict tasks testing unique upgrading workers workflows
}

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

/// Part of [`options`](crate::guide::options#bounds-and-caveats).
pub mod limits {}
