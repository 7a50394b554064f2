//! One captured stream of a run. It knows whether all of it has arrived, and for `run --capture` passes it on unchanged.

use std::fs::File;
use std::io::{self, Read, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, ioctl_fionread};

use super::tail::KeptPipe;
use crate::base::{Instant, locked};
use crate::cli::output::report;

const PIECE_BYTES: usize = 8 << 10;

/// Shared by the thread that copies the stream and the one that supervises the run.
#[derive(Default)]
pub(super) struct Passage {
    /// Whether a loss is printed at once. A service's run may not end for months.
    is_data: bool,
    has_pending_bytes: AtomicBool,
    has_command_ended: AtomicBool,
    has_run_ended: AtomicBool,
    /// Why some of it was lost. [`copy`](Self::copy) writes nothing after that, since a gap is harder to notice than a missing end.
    loss: OnceLock<String>,
    /// How long its lines may wait for room in the shared buffer, in all.
    max_wait: Option<Duration>,
    waits: Mutex<Waits>,
}

#[derive(Default)]
struct Waits {
    ended: Duration,
    /// When the present one began.
    since: Option<Instant>,
}

/// A pipe whose bytes count as pending until a read finds it empty.
pub(super) struct WatchedPipe<'a> {
    pub(super) pipe: KeptPipe,
    pub(super) passage: &'a Passage,
}

impl Read for WatchedPipe<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.passage.set_pending(ioctl_fionread(&self.pipe).is_ok_and(|bytes| bytes > 0));
        let read = self.pipe.read(buffer);
        self.passage.set_pending(true);
        read
    }
}

impl Passage {
    pub(super) fn new(is_data: bool, max_wait: Option<Duration>) -> Self {
        Self { is_data, max_wait, ..Self::default() }
    }

    /// Notes that a line is waiting for room. Returns when it has to give up.
    pub(super) fn begin_wait(&self) -> Instant {
        let mut waits = locked(&self.waits);
        let left = self.max_wait.map_or(Duration::MAX, |max| max.saturating_sub(waits.ended));
        *waits.since.get_or_insert_with(Instant::now) + left
    }

    pub(super) fn end_wait(&self) {
        let mut waits = locked(&self.waits);
        if let Some(since) = waits.since.take() {
            waits.ended += since.elapsed();
        }
    }

    /// How long its lines have waited for room so far.
    pub(super) fn waited(&self) -> Duration {
        let waits = locked(&self.waits);
        waits.ended + waits.since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Returns at the end of the stream. It keeps reading after a loss, so that the command is not disturbed.
    pub(super) fn copy(&self, mut source: KeptPipe, target: &File) {
        let mut buffer = [0; PIECE_BYTES];
        loop {
            let piece = match source.read(&mut buffer) {
                Ok(0) => return,
                Ok(length) => &buffer[..length],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return self.lose(&error.to_string()),
            };
            self.has_pending_bytes.store(true, Ordering::SeqCst);
            if self.loss.get().is_none()
                && let Err(error) = write_all(target, piece)
            {
                self.lose(&error.to_string());
            }
            let has_more = ioctl_fionread(&source).is_ok_and(|bytes| bytes > 0);
            self.has_pending_bytes.store(has_more, Ordering::SeqCst);
        }
    }

    /// Whether output is waiting for its reader. An open pipe is no sign of that: a process outside the run may hold it.
    pub(super) fn is_behind(&self) -> bool {
        self.loss.get().is_none() && self.has_pending_bytes.load(Ordering::SeqCst)
    }

    pub(super) fn set_pending(&self, has_pending_bytes: bool) {
        self.has_pending_bytes.store(has_pending_bytes, Ordering::SeqCst);
    }

    pub(super) fn note_run_end(&self) {
        self.has_run_ended.store(true, Ordering::SeqCst);
    }

    pub(super) fn has_run_ended(&self) -> bool {
        self.has_run_ended.load(Ordering::SeqCst)
    }

    pub(super) fn note_command_end(&self) {
        self.has_command_ended.store(true, Ordering::SeqCst);
    }

    pub(super) fn has_command_ended(&self) -> bool {
        self.has_command_ended.load(Ordering::SeqCst)
    }

    pub(super) fn drop_unread(&self) {
        if self.is_behind() {
            self.lose("nobody read it in time");
        }
    }

    /// Why output was lost, if any was.
    pub(super) fn loss(&self) -> Option<String> {
        self.loss.get().cloned()
    }

    pub(super) fn lose(&self, reason: &str) {
        if self.loss.set(reason.to_owned()).is_ok() && self.is_data {
            report(&format!("cannot pass the command's standard output on, so it is incomplete: {reason}"));
        }
    }
}

/// Like [`Write::write_all`], but also waits for a file that another process has made non-blocking.
pub(super) fn write_all(mut target: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match target.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => bytes = &bytes[written..],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                match poll(&mut [PollFd::new(target, PollFlags::OUT)], None) {
                    Ok(_) | Err(Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
