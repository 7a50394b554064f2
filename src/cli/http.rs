//! The HTTP server behind `--http` and the dashboard.

mod instance;
mod job_metrics;
mod message;
mod server;
mod workers;

pub(crate) use instance::BoundAddress;
pub(crate) use message::{Request, Response};
pub(crate) use server::{HttpServer, Reply};
