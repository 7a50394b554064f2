//! What only benchmarks need.

pub mod proxy;
pub mod release;
pub mod report;
