//! Former names, kept so that programs written for an earlier release still compile.
//!
//! The field `Counters::wakes` is one too, but has to be declared in its struct.

// The constants stand in for enum variants.
#![allow(non_upper_case_globals)]

use std::time::Duration;

use super::elector::Builder;
use super::model::{Error, ErrorKind, Operation, Reason};
// A type alias could warn, but `use RenewError::Retry` does not work through one.
#[doc(hidden)]
pub use super::model::RenewErrorPolicy as RenewError;
use super::model::Role;

#[doc(hidden)]
impl Builder {
    #[deprecated = "use `grace_period`"]
    pub fn lead_grace(self, grace: Duration) -> Self {
        self.grace_period(grace)
    }

    #[deprecated = "use `safety_margin`"]
    pub fn stop_margin(self, margin: Duration) -> Self {
        self.safety_margin(margin)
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

    #[deprecated = "use `Crashed`"]
    pub const Dead: Self = Self::Crashed;
}

#[doc(hidden)]
impl Operation {
    #[deprecated = "use `Subscribe`"]
    pub const Wake: Self = Self::Subscribe;
}

#[doc(hidden)]
impl Reason {
    #[deprecated = "use `WorkFailed`"]
    pub const LeadEnded: Self = Self::WorkFailed;
}

#[doc(hidden)]
impl Role {
    #[deprecated = "use `Releasing`"]
    pub const Leaving: Self = Self::Releasing;
}
