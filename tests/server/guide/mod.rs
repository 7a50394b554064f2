//! The guide's programs and commands.

pub(crate) mod examples;
mod repair;
