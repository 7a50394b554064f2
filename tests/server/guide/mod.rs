//! The guide's programs.

pub(crate) mod examples;
