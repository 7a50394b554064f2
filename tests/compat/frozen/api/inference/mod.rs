//! Calls that rely on type inference or coercion, which a more generic signature can break.

mod election;
mod runner;
mod services;
