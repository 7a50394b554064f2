//! Fenced writes of a paused leader.
