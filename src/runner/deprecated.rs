//! Former names, kept so that programs written for an earlier release still compile.
//!
//! The fields `Stats::dead` and `Activity::dead` belong here too, but have to be declared in their structs.

// The constants stand in for enum variants.
#![allow(non_upper_case_globals)]

use crossbeam_channel::Receiver;

use super::builder::Builder;
use super::client::Client;
use super::client::Context;
use super::error::{Error, ErrorKind};
use super::model::{DeadLetter, DeadLetterFilter, DelayedTaskInfo};

#[doc(hidden)]
#[deprecated = "use `DeadLetter`"]
pub type DeadEntry = DeadLetter;

#[doc(hidden)]
#[deprecated = "use `DelayedTaskInfo`"]
pub type DelayedEntry = DelayedTaskInfo;

#[doc(hidden)]
impl Builder {
    #[deprecated = "use `max_workers`"]
    pub fn most_workers(self, workers: u32) -> Self {
        self.max_workers(workers)
    }
}

#[doc(hidden)]
impl Client {
    #[deprecated = "use `dead_letters(&DeadLetterFilter::all(), limit)`"]
    pub fn dead(&self, limit: u32) -> Result<Vec<DeadLetter>, Error> {
        self.dead_letters(&DeadLetterFilter::all(), limit)
    }
}

#[doc(hidden)]
impl Context {
    #[deprecated = "use `cancelled`, which also fires on a timeout or a cancellation"]
    pub fn stopping(&self) -> &Receiver<()> {
        self.scope.stopping.receiver()
    }
}

#[doc(hidden)]
impl Error {
    #[deprecated = "use `to_string`"]
    pub fn to_chain(&self) -> String {
        self.to_string()
    }
}

#[doc(hidden)]
impl ErrorKind {
    #[deprecated = "use `Transient`"]
    pub const Passing: Self = Self::Transient;

    #[deprecated = "use `Permanent`"]
    pub const Configuration: Self = Self::Permanent;
}
