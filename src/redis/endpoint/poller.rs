//! The background threads of an endpoint under Sentinel. Each repeats one short operation until it is dropped.

use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;
use std::{fmt, io};

use crossbeam_channel::{Sender, bounded};

use super::primary::peers::Peer;
use crate::base::{Instant, defer_on_this_thread, locked, log, named_thread};
use crate::redis::connect::lookup::Lookups;
use crate::redis::deadline::{Deadline, Waker};

/// All of these threads.
pub(in crate::redis) struct Pollers {
    /// One for each Sentinel of the URL, so that a silent one delays no other.
    pub(in crate::redis) of_sentinels: Vec<SentinelPoller>,
    of_peers: Arc<PeerPollers>,
    /// Tries the servers that fallbacks have passed over. The first fallback starts it.
    prober: Mutex<Option<Poller>>,
}

/// The threads for the Sentinels that the URL lacks.
#[derive(Default)]
pub(in crate::redis) struct PeerPollers {
    /// Tries the candidates, and starts and ends the other threads. It has no `PeerPollers`, so it never joins itself.
    pub(in crate::redis) scout: Mutex<Option<Poller>>,
    pub(in crate::redis) of_members: Arc<Mutex<Vec<(Peer, Poller)>>>,
}

pub(in crate::redis) struct SentinelPoller {
    pub(in crate::redis) thread: Poller,
    /// The look-ups that its polls have started.
    pub(in crate::redis) lookups: Lookups,
    /// Polls the Sentinel once, over a new connection.
    pub(in crate::redis) extra_poll: Arc<dyn Fn(&Deadline) + Send + Sync>,
}

/// A thread that polls. Dropping this interrupts the thread and joins it.
#[derive(Debug)]
pub(in crate::redis) struct Poller {
    /// Ends every wait of the thread when it is shortened.
    end: Deadline,
    /// Ends a pause.
    wake: Sender<()>,
    /// `None` once it is joined.
    thread: Option<JoinHandle<()>>,
}

impl Pollers {
    pub(in crate::redis) fn new(of_sentinels: Vec<SentinelPoller>, of_peers: Arc<PeerPollers>) -> Self {
        Self { of_sentinels, of_peers, prober: Mutex::default() }
    }

    pub(in crate::redis) fn poll_now(&self) {
        for poller in &self.of_sentinels {
            poller.thread.poll_now();
        }
        for (_, poller) in locked(&self.of_peers.of_members).iter() {
            poller.poll_now();
        }
    }

    /// Calls `start` unless the prober runs.
    pub(in crate::redis) fn ensure_prober(
        &self,
        start: impl FnOnce() -> io::Result<Poller>,
    ) -> io::Result<()> {
        let mut prober = locked(&self.prober);
        if prober.is_none() {
            *prober = Some(start()?);
        }
        Ok(())
    }
}

impl fmt::Debug for Pollers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pollers")
    }
}

impl SentinelPoller {
    pub(in crate::redis) fn start_extra_poll(&self) -> io::Result<Poller> {
        let poll = Arc::clone(&self.extra_poll);
        Poller::start(Duration::ZERO, move |end| {
            poll(end);
            Duration::MAX
        })
    }
}

impl Poller {
    /// Calls `poll` after `pause`, and again after each pause that it returns.
    pub(in crate::redis) fn start(
        mut pause: Duration,
        mut poll: impl FnMut(&Deadline) -> Duration + Send + 'static,
    ) -> io::Result<Self> {
        let end = Deadline::new(Instant::NEVER, &Waker::new()?);
        let deadline = end.clone();
        let (wake, woken) = bounded(1);
        let thread = named_thread("tr-sentinel").spawn(move || {
            let _defers = defer_on_this_thread();
            loop {
                // A timeout and a message both end the pause.
                woken.recv_timeout(pause).ok();
                if deadline.is_operation_over() {
                    break;
                }
                pause = poll(&deadline);
            }
        })?;
        Ok(Self { end, wake, thread: Some(thread) })
    }

    /// Ends the present pause, or skips the next one.
    pub(in crate::redis) fn poll_now(&self) {
        // A full channel means that somebody else has asked already.
        self.wake.try_send(()).ok();
    }
}

impl Drop for Poller {
    fn drop(&mut self) {
        self.end.shorten(Instant::now());
        self.poll_now();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            log::error!("a thread that polls a Sentinel has panicked");
        }
    }
}
