//! A blocking Redis client in which every wait has a deadline.
//!
//! It reaches one server, the primary that Sentinels name, or the nodes of a cluster, with or without TLS. It knows
//! commands and replies, but no lease and no task: nothing in this folder imports from `election` or `runner`.
//!
//! [`Connection::call_and_wait`] finds the server for a request, connects if it has to, and follows redirects. A
//! [`stream`] sends and receives bytes until the deadline, and [`resp`] turns them into values. Callers run scripts with
//! `EVAL`, which [`digests`] shortens where it can.
//!
//! URLs, commands and values come from the `redis` crate. Its connections are not used: they limit each read instead of
//! the whole call, send a command again whose outcome is unknown, and never recover from the loss of a cluster node.

mod call;
mod changes;
mod cluster;
mod connect;
mod deadline;
mod digests;
mod endpoint;
mod error;
mod error_code;
mod handshake;
mod login;
mod lookup;
mod poller;
mod primary;
mod request;
mod resp;
mod sentinel;
mod server;
mod server_error;
mod size_limit;
mod stream;
mod subscription;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(feature = "tls")]
mod tls;
mod url;

pub(crate) use call::attempt::Reply;
pub(crate) use call::connection::Connection;
pub(crate) use call::{CallRoute, Response};
#[cfg(feature = "runner")]
pub(crate) use changes::{Generation, ServerChanges};
pub(crate) use cluster::slot;
pub(crate) use deadline::{Deadline, Waker};
pub(crate) use endpoint::Endpoint;
pub(crate) use error::{CallError, ErrorClass, Outcome};
pub(crate) use error_code::ErrorCode;
pub(crate) use lookup::{Lookups, Resolver};
pub(crate) use request::Request;
pub use server::Credentials;
pub(crate) use server_error::{Usage, shortened};
pub(crate) use subscription::{PubSubEvent, Subscription};
#[cfg(feature = "tls")]
pub(crate) use tls::{Pem, TlsSettings};
