//! Following the leader on real servers.
