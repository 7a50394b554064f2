//! What Linux reports about a process.

use std::collections::HashMap;
use std::ffi::OsString;
use std::time::Duration;
use std::{fs, process};

use super::eventually;

/// The names of the process's threads, sorted. The kernel keeps the first 15 bytes of each, and lists a thread
/// for a moment after it was joined.
pub fn thread_names(pid: u32) -> Vec<String> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).expect("the process lives");
    let mut names: Vec<_> = tasks
        .flatten()
        // A thread may end between the listing and this.
        .filter_map(|task| fs::read_to_string(task.path().join("comm")).ok())
        .map(|name| name.trim_end().to_owned())
        .collect();
    names.sort();
    names
}

/// The threads of this process that the crate started.
pub fn our_threads() -> Vec<String> {
    thread_names(process::id()).into_iter().filter(|name| name.starts_with("tr-")).collect()
}

/// Waits until no thread of the crate is listed in this process. All of them must have been joined.
#[track_caller]
pub fn expect_no_threads_of_ours() {
    /// How long the kernel may take to forget a thread that was joined.
    const FORGOTTEN: Duration = Duration::from_secs(1);
    eventually(FORGOTTEN, || match our_threads() {
        threads if threads.is_empty() => Ok(()),
        threads => Err(threads),
    });
}

/// The number of open file descriptors of a process. For the own process this includes the one that lists them.
pub fn fd_count(pid: u32) -> usize {
    fs::read_dir(format!("/proc/{pid}/fd")).expect("the process lives").count()
}

/// The memory that the process has allocated, in kB. `VmRSS` would include the pages of the binary that the kernel
/// happens to map, and comes from counters that may be some hundred kB behind.
pub fn memory_kb(pid: u32) -> u64 {
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).expect("the process lives");
    let line =
        rollup.lines().find_map(|line| line.strip_prefix("Anonymous:")).expect("a live process has memory");
    line.trim().trim_end_matches(" kB").parse().expect("Anonymous is a number of kB")
}

/// For how long each thread of some processes was ready to run but had no core, in nanoseconds. Excludes the threads
/// that watch the cores, and those that only sample who leads.
#[derive(Debug, Clone)]
pub struct Waits(HashMap<(u32, OsString), u64>);

impl Waits {
    /// Reads the current totals. They are 0 on kernels that do not count them.
    pub fn of(pids: impl IntoIterator<Item = u32>) -> Self {
        let mut all = HashMap::new();
        for pid in pids {
            // A process or a thread that has ended no longer waits.
            for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
                let name = fs::read_to_string(task.path().join("comm")).unwrap_or_default();
                if [super::stalls::THREAD, "tr-sample"].contains(&name.trim_end()) {
                    continue;
                }
                // The time it ran, the time it waited, and how often it was run.
                let stats = fs::read_to_string(task.path().join("schedstat")).unwrap_or_default();
                let waited = stats.split_whitespace().nth(1).and_then(|waited| waited.parse().ok());
                all.insert((pid, task.file_name()), waited.unwrap_or(0));
            }
        }
        Self(all)
    }

    /// How long the threads of these processes have waited since then, in total, in microseconds.
    pub fn since(&self, pids: impl IntoIterator<Item = u32>) -> u64 {
        let now = Self::of(pids).0;
        let waited =
            |(thread, waited): (&_, &u64)| waited.saturating_sub(self.0.get(thread).copied().unwrap_or(0));
        now.iter().map(waited).sum::<u64>() / 1000
    }
}
