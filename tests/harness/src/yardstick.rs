//! Measures how long this machine needs, now, to wake up and to ask a server once.
//!
//! A process that has slept for long finds its caches cold and its core asleep, and on a virtual machine the host's
//! as well. The first thing that it does takes some milliseconds on one machine and a tenth of one on another. So a
//! takeover is compared with a thread of the same run that does nothing else.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::{Admin, Server, eventually, median};

/// How long the thread sleeps before each measurement: about as long as a candidate does.
const SLEEP: Duration = Duration::from_millis(500);

/// The least number of measurements for a median.
const LEAST: usize = 5;

/// A takeover may take this many times as long as a measurement: after the wake-up and the request, the new leader's
/// threads wake each other, and the one that prints.
const TIMES: u64 = 4;

/// Measures until it is dropped.
#[derive(Debug)]
pub struct Yardstick {
    over: Arc<AtomicBool>,
    took_us: Arc<Mutex<Vec<u64>>>,
    thread: Option<JoinHandle<()>>,
}

impl Yardstick {
    /// Starts to measure with this server.
    pub fn at(server: &Server) -> Self {
        let (over, took_us) = (Arc::<AtomicBool>::default(), Arc::<Mutex<Vec<u64>>>::default());
        let mut admin = Admin::tcp(server.port(), SLEEP * 20).expect("the server listens");
        let thread = thread::spawn({
            let (over, took_us) = (Arc::clone(&over), Arc::clone(&took_us));
            move || {
                while !over.load(Ordering::Relaxed) {
                    let from = Instant::now();
                    thread::sleep(SLEEP);
                    admin.command(&["PING"]);
                    let took = from.elapsed().saturating_sub(SLEEP);
                    let took_us_now = took.as_micros().try_into().expect("a short time");
                    took_us.lock().unwrap_or_else(PoisonError::into_inner).push(took_us_now);
                }
            }
        });
        Self { over, took_us, thread: Some(thread) }
    }

    /// How much longer than promised a takeover may take on this machine, in µs. Compare it with a typical takeover.
    #[track_caller]
    pub fn takeover_us(&self) -> u64 {
        let took_us = eventually(SLEEP * 60, || {
            let took_us = self.took_us.lock().unwrap_or_else(PoisonError::into_inner);
            if took_us.len() >= LEAST { Ok(took_us.clone()) } else { Err(took_us.len()) }
        });
        median(&took_us) * TIMES
    }
}

impl Drop for Yardstick {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        // Its panic has been printed.
        self.thread.take().map(JoinHandle::join);
    }
}
