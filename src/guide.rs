#![doc = include_str!("guide/links.md")]
#![doc = include_str!("guide/README.md")]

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
    blocking callbacks command_line command_reference crontab dashboard design dispatching election
    election_reference every failover fenced_writes from_go glossary guarantees inspecting keys library
    lifecycle monitoring options performance periodic problems production rate_limits redis replacing_your_lock
    schedule_reference schedulers sentinel_reference shards strict tasks testing unique upgrading workers
    workflows
}

/// Only the repository has this page, as `src/guide/early_builds.md`. Few users need it.
#[doc(hidden)]
pub mod early_builds {}

// Released paths whose pages are sections of others.

/// Part of [`election`](crate::guide::election#following-the-leader).
#[doc(hidden)]
pub mod following {}

/// Part of [`command_line`](crate::guide::command_line#scheduled-commands).
#[doc(hidden)]
pub mod scheduled_commands {}

/// Part of [`tasks`](crate::guide::tasks#a-complete-application).
#[doc(hidden)]
pub mod application {}

/// Part of [`lifecycle`](crate::guide::lifecycle#retries-and-dead-letters).
#[doc(hidden)]
pub mod retries {}

/// Part of [`lifecycle`](crate::guide::lifecycle#timeouts-and-cancellation).
#[doc(hidden)]
pub mod cancellation {}

/// Part of [`workers`](crate::guide::workers#middleware).
#[doc(hidden)]
pub mod middleware {}

/// Part of [`dispatching`](crate::guide::dispatching#enqueuing-with-a-commit).
#[doc(hidden)]
pub mod transactions {}

/// Part of [`dispatching`](crate::guide::dispatching#dispatching-from-other-languages).
#[doc(hidden)]
pub mod other_languages {}

/// Part of [`problems`](crate::guide::problems#troubleshooting).
#[doc(hidden)]
pub mod troubleshooting {}

/// Part of [`options`](crate::guide::options#bounds-and-caveats).
#[doc(hidden)]
pub mod limits {}
