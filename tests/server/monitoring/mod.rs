//! What an operator sees.

mod check;
mod dashboard;
mod http;
mod problems;
