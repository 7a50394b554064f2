//! Shards on the in-memory store.
