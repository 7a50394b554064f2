//! The library's public items. The check is that these files compile.
//!
//! `election` and `runner` have a function for each type. A generic function is called from one with the same
//! bounds, so a bound may become looser but not stricter.

#![allow(dead_code, reason = "nothing here is called")]
#![allow(clippy::type_complexity, reason = "a signature is spelled out")]
#![allow(clippy::let_underscore_must_use, reason = "`let _: T` checks a type")]

mod election;
mod inference;
mod runner;

use std::panic::{RefUnwindSafe, UnwindSafe};

use crossbeam_channel::Receiver;
use taskrunner::crossbeam_channel::Receiver as ReexportedReceiver;

const _: () = assert!(cfg!(all(feature = "cli", feature = "runner", feature = "tls")));

fn channels<T>(it: ReexportedReceiver<T>) -> Receiver<T> {
    it
}

trait AutoTraits: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe {}

impl<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe> AutoTraits for T {}
