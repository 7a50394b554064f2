//! A blocking Redis client in which every wait has a deadline.
//!
//! It reaches one server, the primary that Sentinels name, or the nodes of a cluster, with or without TLS. It knows
//! commands and replies, but no lease and no task: nothing in this folder imports from `election` or `runner`.
//!
//! - [`endpoint`] knows the servers: URLs, a cluster's slots, and the primary that Sentinels name.
//! - [`connect`] looks a server up, connects and logs in.
//! - [`info`] reads what a server says about itself, and [`identity`] decides since when it has been unchanged.
//! - [`wire`] sends and receives bytes until the deadline, and turns them into values.
//! - [`call`] sends requests, shortens their scripts to digests, decides what is sent again, and waits for replicas.
//!
//! URLs, commands and values come from the `redis` crate. Its connections are not used: they limit each read instead of
//! the whole call, send a command again whose outcome is unknown, and never recover from the loss of a cluster node.

mod call;
mod connect;
mod deadline;
mod endpoint;
mod error;
mod error_code;
mod identity;
mod info;
mod server_error;
mod subscription;
#[cfg(test)]
pub(crate) mod tests;
mod wire;

pub(crate) use call::attempt::Reply;
#[cfg(feature = "runner")]
pub(crate) use call::changes::{Generation, ServerChanges};
#[cfg(feature = "runner")]
pub(crate) use call::confirm::{CONFIRMATION_LIMIT, Demand, Written};
pub(crate) use call::connection::Connection;
#[cfg(feature = "runner")]
pub(crate) use call::repeat::{Repeat, Round, repeat_until_confirmed};
pub(crate) use call::request::Request;
pub(crate) use call::wait::{Acknowledgements, Wait};
pub(crate) use call::{CallRoute, Response};
pub(crate) use connect::identify::ServerQuestion;
pub(crate) use connect::lookup::{Lookups, Resolver};
pub(crate) use deadline::{Deadline, Waker};
pub(crate) use endpoint::Endpoint;
pub(crate) use endpoint::cluster::slot;
pub(crate) use endpoint::primary::proof::SentinelProof;
pub use endpoint::server::Credentials;
pub(crate) use error::{CallError, ErrorClass, Outcome};
pub(crate) use error_code::ErrorCode;
pub(crate) use identity::{ClaimedAges, Losses, ServerChange, ServerClaim, ServerFacts, ServerId};
#[cfg(test)]
pub(crate) use identity::{SharedRecord, Sighting};
pub(crate) use info::{Info, evicts_only_expiring_keys};
pub(crate) use server_error::{Usage, acl_pattern, shortened};
pub(crate) use subscription::{PubSubEvent, Subscription};
#[cfg(feature = "tls")]
pub(crate) use wire::tls::{Pem, TlsSettings};
