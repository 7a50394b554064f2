//! The time limit of one operation. Every wait in this client ends by it, and another thread can shorten it.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::base::{Instant, millis};

/// The longest single poll: some systems refuse more than `i32::MAX` milliseconds. It is repeated.
const LONGEST_POLL: Duration = Duration::from_secs(24 * 60 * 60);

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
    pub(super) fn share(&self, parts: usize) -> Self {
        let parts = u32::try_from(parts).unwrap_or(u32::MAX).max(1);
        self.at_most(self.remaining().unwrap_or_default() / parts)
    }

    /// The deadline of a step that gets this much time, or what is left.
    pub(super) fn at_most(&self, limit: Duration) -> Self {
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
        self.wait(Some((fd.as_fd(), PollFlags::IN)))
    }

    /// Waits until something can be written to the descriptor.
    pub(super) fn wait_writable(&self, fd: impl AsFd) -> io::Result<()> {
        self.wait(Some((fd.as_fd(), PollFlags::OUT)))
    }

    /// Waits for this long. The error is that the deadline came first.
    pub(crate) fn pause(&self, pause: Duration) -> io::Result<()> {
        self.at_most(pause).wait(None).ok();
        self.remaining().map(drop).ok_or_else(|| io::ErrorKind::TimedOut.into())
    }

    fn wait(&self, awaited: Option<(BorrowedFd<'_>, PollFlags)>) -> io::Result<()> {
        loop {
            let left = self.remaining().ok_or(io::ErrorKind::TimedOut)?;
            let part = (left / POLL_PART).clamp(SHORTEST_POLL, LONGEST_POLL).min(left);
            let woken = self.waker.0.as_ref().map(|ends| (ends.woken.as_fd(), PollFlags::IN));
            // The descriptor comes first, if there is one.
            let mut fds: Vec<_> = [awaited, woken]
                .into_iter()
                .flatten()
                .map(|(fd, flags)| PollFd::from_borrowed_fd(fd, flags))
                .collect();
            match poll(&mut fds, Some(&timespec(part))) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(errno) => return Err(errno.into()),
            }
            let is_ready = awaited.is_some() && !fds[0].revents().is_empty();
            if fds.last().is_some_and(|fd| !fd.revents().is_empty()) {
                self.waker.reset();
            }
            if is_ready {
                return Ok(());
            }
        }
    }
}

/// Wakes one thread from its wait. Clones wake the same thread; the default wakes nobody.
#[derive(Clone, Debug, Default)]
pub struct Waker(Option<Arc<Ends>>);

#[derive(Debug)]
struct Ends {
    waking: UnixStream,
    /// Readable until [`Waker::reset`].
    woken: UnixStream,
}

impl Waker {
    /// Fails if the system refuses a descriptor.
    pub(crate) fn new() -> io::Result<Self> {
        let (waking, woken) = UnixStream::pair()?;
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
        poll(&mut [PollFd::new(&ends.woken, PollFlags::IN)], Some(&timespec(limit.min(LONGEST_POLL)))).ok();
        self.reset();
    }

    fn reset(&self) {
        let Some(ends) = &self.0 else { return };
        let mut bytes = [0; 64];
        while matches!((&ends.woken).read(&mut bytes), Ok(count) if count > 0) {}
    }
}

fn timespec(duration: Duration) -> Timespec {
    Timespec::try_from(duration).expect("a day fits into a timespec")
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
        (0..crate::rounds::rounds(1_000_000, 20_000)).for_each(|_| waker.wake());
        waker.reset();
        assert!(!is_woken(&waker));
    }
}
