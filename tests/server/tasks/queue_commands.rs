//! The `queue` commands.
