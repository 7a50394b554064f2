//! Shards under kills, stops and cuts.
