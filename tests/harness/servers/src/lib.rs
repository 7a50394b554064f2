//! Redis servers for tests, the proxies in front of them, and how tests wait and repeat.
//!
//! It must not depend on taskrunner, because the unit tests and programs that are built against a release use it. All other tests get it
//! through `harness`.

#![forbid(unsafe_code)]
#![cfg_attr(clippy, deny(warnings))]

pub mod cases;
pub mod loads;
pub mod prefix;
pub mod rounds;
mod uninterrupted;
pub mod wait;

#[cfg(unix)]
pub mod cluster;
#[cfg(unix)]
pub mod command_proxy;
#[cfg(unix)]
pub mod hostile;
#[cfg(unix)]
pub mod process;
#[cfg(unix)]
pub mod proxy;
#[cfg(unix)]
pub mod relay;
#[cfg(unix)]
pub mod replicas;
#[cfg(unix)]
pub mod sentinels;
#[cfg(unix)]
pub mod server;
#[cfg(unix)]
pub mod sql;

pub use cases::cases;
pub use rounds::rounds;
pub use uninterrupted::Uninterrupted;
pub use wait::{BULK_CAP, CAP, eventually, wait_until};
#[cfg(unix)]
pub use {
    cluster::Cluster,
    process::{Process, run, test_command},
    proxy::{Flow, Proxy},
    relay::Relay,
    replicas::Replicas,
    sentinels::Sentinels,
    server::{Admin, Reply, Server, free_port},
};
