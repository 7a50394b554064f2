//! Checks that many electors leave no threads, descriptors or memory behind.

use std::process;
use std::time::Instant;

use taskrunner::election::Builder;

use super::electors::{MS, expiring};
use super::procfs::{expect_no_threads_of_ours, fd_count, memory_kb, thread_names};
use super::{CAP, eventually, rounds};

/// How much the memory of a process may grow in a thousand cycles, in kB. A buffer, channel or thread record of 1 kB
/// that leaks in each cycle would be twice as much. When threads end in another order than before, the allocator
/// keeps a few more pages.
pub const GROWTH_BOUND_KB: u64 = 512;

/// The numbers of descriptors and of threads of this process.
pub fn counts() -> (usize, usize) {
    (fd_count(process::id()), thread_names(process::id()).len())
}

/// Waits until there are as many descriptors and threads as before.
#[track_caller]
pub fn expect_counts(what: &str, before: (usize, usize)) {
    // The kernel lists a thread for a moment after it was joined.
    eventually(CAP, || match counts() {
        now if now == before => Ok(()),
        now => Err(format!("{what}: {now:?} descriptors and threads, {before:?} before")),
    });
}

pub fn short_lease(url: &str, group: &str) -> Builder {
    expiring(url, group, 100 * MS)
}

/// Checks how much the memory has grown, but only in the full soak run: a few cycles leak less than the allocator keeps.
#[track_caller]
pub fn expect_growth_below(what: &str, grown_kb: u64, bound_kb: u64) {
    assert!(grown_kb < rounds(bound_kb, u64::MAX), "{what}: memory has grown by {grown_kb} kB");
}

/// Runs the cycle many times, and checks that it leaves no thread, no descriptor and no memory.
pub fn expect_flat(what: &str, cycles: usize, mut cycle: impl FnMut()) {
    // The first cycles create what the process keeps: a thread-local generator, the allocator's arenas.
    (0..cycles / 5).for_each(|_| cycle());
    let count = || (thread_names(process::id()).len(), fd_count(process::id()));
    expect_no_threads_of_ours();
    let (before, memory, from) = (count(), memory_kb(process::id()), Instant::now());
    (0..cycles).for_each(|_| cycle());
    let took = from.elapsed();
    let after = eventually(CAP, || match count() {
        // Something of the first cycles may still have been ending.
        now if now.0 <= before.0 && now.1 <= before.1 => Ok(now),
        now => Err(format!("{what}: {now:?} threads and descriptors, {before:?} before")),
    });
    let grown = memory_kb(process::id()).saturating_sub(memory);
    eprintln!(
        "{what}: {cycles} cycles in {took:?}; {after:?} threads and descriptors; {memory} kB + {grown} kB"
    );
    expect_growth_below(what, grown, GROWTH_BOUND_KB);
}
