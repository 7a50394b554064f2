//! The command line. Every benchmark takes `--quick` and `--check`.

use std::{env, process};

/// `cargo bench` passes `--bench`.
const COMMON: [&str; 3] = ["--quick", "--check", "--bench"];

/// Whether to make a short run, whose figures are rough.
pub fn is_quick() -> bool {
    env::args().any(|argument| argument == "--quick")
}

/// Whether a missed goal fails the run.
pub(super) fn is_check() -> bool {
    env::args().any(|argument| argument == "--check")
}

/// The arguments without those that every benchmark takes.
pub fn own_arguments() -> Vec<String> {
    env::args().skip(1).filter(|argument| !COMMON.contains(&argument.as_str())).collect()
}

/// For a benchmark that has no arguments of its own.
pub fn refuse_own_arguments() {
    if !own_arguments().is_empty() {
        exit_with_usage("");
    }
}

/// Exits on a wrong argument, rather than starting a run that takes minutes. `own` shows the benchmark's own arguments.
pub fn exit_with_usage(own: &str) -> ! {
    eprintln!("invalid arguments {:?}; expected [--quick] [--check] {own}", own_arguments());
    process::exit(2);
}
