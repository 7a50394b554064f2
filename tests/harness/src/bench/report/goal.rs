//! Goals for a benchmark's figures. A miss is marked where the figure is printed, and fails the run only with `--check`.
//!
//! A busy machine can miss any goal. Work that was wrong or lost is different: assert that, so that it always fails.

use std::fmt::{self, Display};
use std::process::ExitCode;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::{number, options};

static MISSES: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy)]
pub enum Goal {
    AtLeast(f64),
    AtMost(f64),
}

impl Goal {
    /// The figure, followed by its mark.
    pub fn cell(self, figure: f64) -> String {
        number(figure) + &self.mark(figure)
    }

    /// The text to print after the figure, as by [`mark`].
    pub fn mark(self, figure: f64) -> String {
        let is_met = match self {
            Self::AtLeast(least) => figure >= least,
            Self::AtMost(most) => figure <= most,
        };
        mark(is_met, self)
    }
}

impl Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (words, bound) = match self {
            Self::AtLeast(least) => ("at least", least),
            Self::AtMost(most) => ("at most", most),
        };
        write!(f, "{words} {}", (bound * 100.0).round() / 100.0)
    }
}

/// The text to print after a figure: nothing if its goal is met. A miss is counted for [`verdict`].
#[must_use]
pub fn mark(is_met: bool, goal: impl Display) -> String {
    if is_met {
        return String::new();
    }
    MISSES.fetch_add(1, Ordering::Relaxed);
    format!(" **(missed goal: {goal})**")
}

/// Prints how many goals were missed. Every benchmark's `main` ends with it.
pub fn verdict() -> ExitCode {
    let misses = MISSES.load(Ordering::Relaxed);
    println!("\nMissed goals: {misses}.");
    if misses > 0 && options::is_check() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
