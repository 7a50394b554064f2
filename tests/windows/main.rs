//! The library on Windows. `tests/soak.sh windows` builds this program twice.
//!
//! The Windows build runs under Wine. It has the tests that need no server, and an instance. The Linux build starts
//! servers, and puts that instance into a group with its own.

#[cfg(windows)]
mod instance;
#[cfg(target_os = "linux")]
mod mixed_group;
#[cfg(windows)]
mod sockets;

/// For its unit tests. The library's other unit tests need a harness that is only for Unix.
#[cfg(windows)]
#[path = "../../src/base"]
#[allow(dead_code, unused_imports, reason = "the tests use only a part")]
mod base {
    pub(crate) mod os;
}

/// The election's tests, but for the files that count threads or limit memory.
#[cfg(windows)]
#[path = "../local"]
#[allow(unused, reason = "some helpers serve only the tests for Linux")]
mod local {
    mod callbacks;
    mod contract;
    mod ended;
    mod every;
    mod failing_jobs;
    mod fence_tokens;
    mod following;
    mod handover;
    mod leader_work;
    mod logging;
    mod one_leader;
    mod services;
    mod shard_starts;
    mod shards;
    mod slow_callbacks;
    mod status;
    mod takeover;
}
