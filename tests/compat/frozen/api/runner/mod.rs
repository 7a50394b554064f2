//! The signatures of `taskrunner::runner`.

mod client;
mod dead_letters;
mod dispatch;
mod handlers;
mod inspector;
mod problems;
mod stats;
mod task_runner;
mod tasks;
mod test_client;

use std::collections::BTreeMap;

type Headers = BTreeMap<String, String>;
