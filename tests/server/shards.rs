//! Shards on real servers.
