//! How the client reaches Redis, and finds it again.

mod expiring_logins;
#[cfg(target_os = "linux")]
mod forks;
mod hosted;
pub(crate) mod imitations;
mod late_actors;
mod learned_sentinels;
pub(crate) mod logins;
mod migrating_slot;
mod moved_address;
mod old_primary;
mod one_login;
mod outages;
mod recovery;
mod removed_nodes;
mod rotation;
mod script_calls;
mod scripts;
mod sentinel_service;
mod sentinels;
mod stale_sentinels;
mod switchover;
mod tls;
pub(crate) mod topologies;
