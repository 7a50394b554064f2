//! The time limit of one operation. Every wait in this client ends by it, and another thread can shorten it.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::base::os::{self, AsFd, BorrowedFd, Interest, PairEnd};
use crate::base::{Instant, millis};

/// A single poll lasts this part of the time that is left. When a stopped process continues (SIGSTOP, SIGCONT), Linux
/// lets a poll wait again for all the time it had left, even if the deadline has passed meanwhile.
const POLL_PART: u32 = 8;

/// The shortest single poll that ends before the deadline.
const SHORTEST_POLL: Duration = Duration::from_millis(10);

/// The end of an operation: connecting, redirects and replies together. Clones share it.
///
/// A step of the operation can have an earlier deadline of its own, see [`share`](Self::share).
#[derive(Clone, Debug)]
pub struct Deadline {
    /// Nanoseconds of our clock.
    operation: Arc<AtomicU64>,
    step: Instant,
    step_began: Instant,
    waker: Waker,
}

impl Deadline {
    /// An operation that ends at `at`. [`shorten`](Self::shorten) uses the waker of the thread that waits.
    pub(crate) fn new(at: Instant, waker: &Waker) -> Self {
        Self {
            operation: Arc::new(AtomicU64::new(at.as_nanos())),
            step: Instant::NEVER,
            step_began: Instant::now(),
            waker: waker.clone(),
        }
    }

    /// When it is over.
    pub(crate) fn at(&self) -> Instant {
        self.step.min(Instant::from_nanos(self.operation.load(Ordering::Acquire)))
    }

    /// The time that is left; `None` once it is over.
    pub(crate) fn remaining(&self) -> Option<Duration> {
        let left = self.at().time_left();
        (!left.is_zero()).then_some(left)
    }

    /// Whether the whole operation is over, and not only this step of it.
    pub(super) fn is_operation_over(&self) -> bool {
        Instant::now().as_nanos() >= self.operation.load(Ordering::Acquire)
    }

    /// Ends the operation at `at`, if that is earlier, also for the thread that waits now.
    pub(crate) fn shorten(&self, at: Instant) {
        let was_later = self.operation.fetch_min(at.as_nanos(), Ordering::AcqRel) > at.as_nanos();
        if was_later {
            self.waker.wake();
        }
    }

    /// The deadline of a step that gets one of `parts` equal parts of the time left.
    pub(crate) fn share(&self, parts: usize) -> Self {
        let parts = u32::try_from(parts).unwrap_or(u32::MAX).max(1);
        self.at_most(self.remaining().unwrap_or_default() / parts)
    }

    /// The deadline of a step that gets this much time, or what is left.
    pub(crate) fn at_most(&self, limit: Duration) -> Self {
        let now = Instant::now();
        Self { step: self.step.min(now + limit), step_began: now, ..self.clone() }
    }

    /// How much time the step had, for messages: whole milliseconds.
    pub(super) fn allowed(&self) -> Duration {
        let allowed = self.at().saturating_duration_since(self.step_began);
        Duration::from_millis(millis(allowed).max(1))
    }

    /// Waits until something can be read from the descriptor, or it is closed.
    pub(super) fn wait_readable(&self, fd: impl AsFd) -> io::Result<()> {
        self.wait(Some((fd.as_fd(), Interest::Read)))
    }

    /// Waits until this waker is woken, which must not be the deadline's own.
    pub(super) fn wait_for(&self, waker: &Waker) -> io::Result<()> {
        self.wait(waker.0.as_ref().map(|ends| (ends.woken.as_fd(), Interest::Read)))?;
        waker.reset();
        Ok(())
    }

    /// Waits for this long. The error is that the deadline came first.
    pub(crate) fn pause(&self, pause: Duration) -> io::Result<()> {
        self.at_most(pause).wait(None).ok();
        self.remaining().map(drop).ok_or_else(|| io::ErrorKind::TimedOut.into())
    }

    /// Waits until the descriptor is ready. The error is usually that the deadline came first.
    pub(super) fn wait(&self, awaited: Option<(BorrowedFd<'_>, Interest)>) -> io::Result<()> {
        while !self.poll(awaited, Duration::MAX)? {}
        Ok(())
    }

    /// Like [`wait`](Self::wait), but returns after `limit` or earlier, and says whether the descriptor is ready.
    pub(super) fn poll(
        &self,
        awaited: Option<(BorrowedFd<'_>, Interest)>,
        limit: Duration,
    ) -> io::Result<bool> {
        Ok(self.first_ready(awaited.into_iter(), limit)?.is_some())
    }

    /// The same for several descriptors. Returns the position of the first one that is ready.
    pub(super) fn first_ready<'a>(
        &'a self,
        awaited: impl ExactSizeIterator<Item = (BorrowedFd<'a>, Interest)>,
        limit: Duration,
    ) -> io::Result<Option<usize>> {
        let left = self.remaining().ok_or(io::ErrorKind::TimedOut)?;
        let part = (left / POLL_PART).max(SHORTEST_POLL).min(left);
        let woken = self.waker.0.as_ref().map(|ends| (ends.woken.as_fd(), Interest::Read));
        let waker_position = awaited.len();
        match os::poll(awaited.chain(woken), part.min(limit))? {
            Some(position) if position == waker_position => {
                self.waker.reset();
                Ok(None)
            }
            position => Ok(position),
        }
    }
}

/// Wakes one thread from its wait. Clones wake the same thread; the default wakes nobody.
#[derive(Clone, Debug, Default)]
pub struct Waker(Option<Arc<Ends>>);

#[derive(Debug)]
struct Ends {
    waking: PairEnd,
    /// Readable until [`Waker::reset`].
    woken: PairEnd,
}

impl Waker {
    /// Fails if the system refuses a descriptor.
    pub(crate) fn new() -> io::Result<Self> {
        let (waking, woken) = os::socket_pair()?;
        waking.set_nonblocking(true)?;
        woken.set_nonblocking(true)?;
        Ok(Self(Some(Arc::new(Ends { waking, woken }))))
    }

    pub(crate) fn wake(&self) {
        if let Some(ends) = &self.0 {
            // A full buffer means that it has been woken already.
            (&ends.waking).write_all(&[1]).ok();
        }
    }

    /// Waits until it is woken, for `limit` at most. It may return early.
    pub(crate) fn wait(&self, limit: Duration) {
        let Some(ends) = &self.0 else { return };
        os::poll([(ends.woken.as_fd(), Interest::Read)], limit).ok();
        self.reset();
    }

    fn reset(&self) {
        let Some(ends) = &self.0 else { return };
        let mut bytes = [0; 64];
        while matches!((&ends.woken).read(&mut bytes), Ok(count) if count > 0) {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_woken(waker: &Waker) -> bool {
        waker.0.as_ref().is_some_and(|ends| (&ends.woken).read(&mut [0]).is_ok())
    }

    #[test]
    fn a_deadline_is_only_ever_shortened() {
        let waker = Waker::new().expect("a socket pair");
        let start = Instant::now();
        let deadline = Deadline::new(start + Duration::from_secs(60), &waker);
        deadline.shorten(start + Duration::from_secs(90));
        assert_eq!(deadline.at(), start + Duration::from_secs(60));
        assert!(!is_woken(&waker), "a later deadline must wake nobody");
        let step = deadline.at_most(Duration::from_secs(30));
        deadline.shorten(start);
        assert_eq!((deadline.remaining(), step.remaining()), (None, None));
        assert!(is_woken(&waker));
    }

    #[test]
    fn a_waker_that_nobody_waits_with_never_blocks() {
        let waker = Waker::new().expect("a socket pair");
        // Far more than a socket's buffer takes.
        (0..servers::rounds(1_000_000, 20_000)).for_each(|_| waker.wake());
        waker.reset();
        assert!(!is_woken(&waker));
    }
}
