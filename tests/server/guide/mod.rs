//! The guide's programs and commands.

mod blocking;
pub(crate) mod examples;
mod repair;
