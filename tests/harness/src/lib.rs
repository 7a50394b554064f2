//! The test harness: servers, faults, candidates in processes of their own, and checks of what they printed.

#![forbid(unsafe_code)]
#![cfg_attr(clippy, deny(warnings))]
#![allow(clippy::new_without_default, reason = "no test needs a default")]

pub mod calendar;
pub mod editors;
pub mod electors;
pub mod gate;
pub mod history;
pub mod procfs;
pub mod scripts;
pub mod slow_log;
pub mod stalls;
pub mod warnings;

#[cfg(unix)]
pub mod bench;
#[cfg(unix)]
pub mod campaign;
#[cfg(unix)]
pub mod candidates;
#[cfg(unix)]
pub mod command_line;
#[cfg(unix)]
pub mod dashboard;
#[cfg(unix)]
pub mod fleet;
#[cfg(unix)]
pub mod go;
#[cfg(unix)]
pub mod http;
#[cfg(unix)]
pub mod journal;
#[cfg(unix)]
pub mod leaks;
#[cfg(unix)]
pub mod own_process;
#[cfg(unix)]
pub mod tls;
#[cfg(unix)]
pub mod tokens;
#[cfg(unix)]
pub mod tools;
#[cfg(windows)]
mod windows;
#[cfg(unix)]
pub mod yardstick;

use std::sync::atomic::{AtomicU32, Ordering};

pub use gate::Gate;
pub use history::History;
pub use servers::*;
pub use stalls::Stalls;
#[cfg(windows)]
pub use windows::in_own_process;
#[cfg(unix)]
pub use {
    campaign::{Campaign, Line},
    fleet::Fleet,
    journal::{Journal, JournalWriter},
    own_process::{in_own_process, in_own_process_within},
    yardstick::Yardstick,
};

/// A group name that no other test and no other run uses.
pub fn unique_group(test: &str) -> String {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    format!("{test}-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

/// The middle value; of an even number of values the larger of the two in the middle.
#[track_caller]
pub fn median<T: Ord + Copy>(values: &[T]) -> T {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    *sorted.get(sorted.len() / 2).expect("a median needs a value")
}
