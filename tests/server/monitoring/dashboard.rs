//! The dashboard over plain HTTP: its guards, and what counts as a problem. tests/browser covers pages and actions.

mod guards;
mod jobs;
mod on_call;
mod problems;
mod standbys;
