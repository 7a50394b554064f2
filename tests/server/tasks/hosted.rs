//! The queue on hosted and sharded servers.
