//! Bytes on one socket: sending and receiving by a deadline, TLS, and reading replies. It never chooses a server.

pub(super) mod resp;
pub(super) mod stream;
#[cfg(feature = "tls")]
pub(super) mod tls;
