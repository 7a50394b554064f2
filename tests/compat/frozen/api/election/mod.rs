//! The signatures of `taskrunner::election`.

mod elector;
mod jobs;
mod leadership;
mod records;
mod shards;
mod stores;
