//! Following the leader, and draining an instance.
