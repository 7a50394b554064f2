//! Records when the machine stalled, so that no test blames the crate for it.
//!
//! On each core a thread sleeps for a millisecond, again and again, and records when it was woken late. A test allows
//! the promised time plus the time for which the machine was stalled.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::{CAP, eventually};

/// The name of the watching threads.
pub(super) const THREAD: &str = "stalls";

/// How long the threads sleep at a time.
const TICK: Duration = Duration::from_millis(1);

/// How much later than asked for a thread is woken on a machine that is not stalled.
const LATE: Duration = Duration::from_millis(1);

/// Watches the cores until it is dropped.
#[derive(Debug)]
pub struct Stalls(Arc<Watches>);

/// The watching threads. All users share them, because more threads would slow the machine down.
#[derive(Debug)]
struct Watches {
    over: Arc<AtomicBool>,
    threads: Vec<(Arc<Noted>, JoinHandle<()>)>,
}

/// What one thread has recorded.
#[derive(Debug, Default)]
struct Noted(Mutex<Notes>);

#[derive(Debug, Default)]
struct Notes {
    /// For each stall, the last wake-up before it and the late one, as Unix microseconds; in order.
    stalls: Vec<(u64, u64)>,
    /// The last wake-up.
    woken_us: u64,
}

impl Stalls {
    /// Begins to watch.
    pub fn watch() -> Self {
        static SHARED: Mutex<Weak<Watches>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        let stalls = Self(shared.upgrade().unwrap_or_else(|| Arc::new(Watches::start())));
        *shared = Arc::downgrade(&stalls.0);
        drop(shared);
        // From here on no stall is missed.
        stalls.wait_for_wake_up(0);
        stalls
    }

    /// For how long between these times, in Unix microseconds, at least one core was stalled: it did not run a thread
    /// that was ready. This errs towards too long, by up to a millisecond for each stall.
    #[track_caller]
    pub fn within(&self, from_us: u64, to_us: u64) -> u64 {
        self.wait_for_wake_up(to_us);
        let mut stalls = Vec::new();
        for (noted, _) in &self.0.threads {
            let notes = noted.lock();
            let first = notes.stalls.partition_point(|(_, end_us)| *end_us <= from_us);
            let within = notes.stalls[first..].iter().take_while(|(begin_us, _)| *begin_us < to_us);
            stalls.extend(within.map(|(begin_us, end_us)| (*begin_us.max(&from_us), *end_us.min(&to_us))));
        }
        union(stalls)
    }

    /// For how long the machine was stalled from then until now.
    #[track_caller]
    pub fn since(&self, from_us: u64) -> Duration {
        Duration::from_micros(self.within(from_us, now_us()))
    }

    /// The time from one moment to the other, without the stalls of the machine.
    #[track_caller]
    pub fn time_without(&self, from_us: u64, to_us: u64) -> Duration {
        Duration::from_micros(to_us.saturating_sub(from_us + self.within(from_us, to_us)))
    }

    /// Asserts that this span, in Unix microseconds, has at most the promised `count` waits of `wait` each. Returns
    /// its length without the stalls of the machine.
    ///
    /// One wait too many would make it a whole `wait` longer. Half a `wait` is left for everything else.
    #[track_caller]
    pub fn expect_waits(&self, what: &str, span: Range<u64>, count: u32, wait: Duration) -> Duration {
        let took = self.time_without(span.start, span.end);
        assert!(
            took < wait * count + wait / 2,
            "{what} took {took:?} without the machine's stalls: more than {count} waits of {wait:?}"
        );
        took
    }

    /// Waits until every core has run its thread after this time. Before that, a stall may be going on that is not
    /// recorded.
    #[track_caller]
    fn wait_for_wake_up(&self, after_us: u64) {
        for (noted, _) in &self.0.threads {
            eventually(CAP, || match noted.lock().woken_us {
                woken_us if woken_us > after_us => Ok(()),
                woken_us => Err(woken_us),
            });
        }
    }
}

impl Watches {
    fn start() -> Self {
        let over = Arc::new(AtomicBool::new(false));
        let watch = |core: Option<usize>| {
            let (noted, over) = (Arc::new(Noted::default()), Arc::clone(&over));
            let notes = Arc::clone(&noted);
            let thread = thread::Builder::new().name(THREAD.to_owned()).spawn(move || {
                if let Some(core) = core {
                    stay_on(core);
                }
                notes.note(&over);
            });
            (noted, thread.expect("a thread can be spawned"))
        };
        let threads = cores().into_iter().map(watch).collect();
        Self { over, threads }
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        for (_, thread) in self.threads.drain(..) {
            thread.join().ok(); // Its panic has been printed.
        }
    }
}

impl Noted {
    fn note(&self, over: &AtomicBool) {
        let most_us = us(TICK + LATE);
        let mut last_us = now_us();
        while !over.load(Ordering::Relaxed) {
            thread::sleep(TICK);
            let woken_us = now_us();
            let mut notes = self.lock();
            if woken_us.saturating_sub(last_us) > most_us {
                notes.stalls.push((last_us, woken_us));
            }
            notes.woken_us = woken_us;
            last_us = woken_us;
        }
    }

    fn lock(&self) -> MutexGuard<'_, Notes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The total length of these periods, which may overlap.
fn union(mut times: Vec<(u64, u64)>) -> u64 {
    times.sort_unstable();
    let (mut sum, mut until) = (0, 0);
    for (begin, end) in times {
        sum += end.saturating_sub(begin.max(until));
        until = until.max(end);
    }
    sum
}

/// The cores that this process may use; `None` for each one where threads cannot be bound to a core.
#[cfg(target_os = "linux")]
fn cores() -> Vec<Option<usize>> {
    use rustix::thread::{CpuSet, sched_getaffinity};

    let set = sched_getaffinity(None).expect("a thread knows its cores");
    (0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).map(Some).collect()
}

#[cfg(target_os = "linux")]
fn stay_on(core: usize) {
    use rustix::thread::{CpuSet, sched_setaffinity};

    let mut set = CpuSet::new();
    set.set(core);
    // If the core was taken away meanwhile, the thread runs on another one.
    sched_setaffinity(None, &set).ok();
}

#[cfg(not(target_os = "linux"))]
fn cores() -> Vec<Option<usize>> {
    vec![None; thread::available_parallelism().map_or(1, Into::into)]
}

#[cfg(not(target_os = "linux"))]
fn stay_on(_: usize) {}

/// The wall clock, in Unix microseconds.
pub fn now_us() -> u64 {
    us(SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is past 1970"))
}

pub fn us(duration: Duration) -> u64 {
    duration.as_micros().try_into().expect("a short time")
}
