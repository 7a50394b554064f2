//! Buffers the lines of a crontab's jobs, so that no job depends on whoever reads them.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::BorrowedFd;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::base::{Instant, locked, named_thread};

const MAX_BYTES: usize = 4 << 20;
/// The memory that a line takes besides its text.
const LINE_OVERHEAD: usize = 96;
/// No job waits for a reader that is further behind than this.
const MAX_LAG: Duration = Duration::from_secs(1);

pub(super) struct LineBuffer {
    state: Mutex<Buffered>,
    changed: Condvar,
}

struct Buffered {
    /// Each with the time of its arrival. A line stays until it is written.
    lines: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
    has_writer: bool,
}

impl LineBuffer {
    pub(super) const fn new() -> Self {
        let state = Mutex::new(Buffered { lines: VecDeque::new(), bytes: 0, has_writer: false });
        Self { state, changed: Condvar::new() }
    }

    /// Starts the thread that writes the lines, unless it is running.
    pub(super) fn start(&'static self, target: BorrowedFd<'_>) -> io::Result<()> {
        let mut state = locked(&self.state);
        if !state.has_writer {
            let target = File::from(target.try_clone_to_owned()?);
            named_thread("tr-lines").spawn(move || self.write_to(target))?;
            state.has_writer = true;
        }
        Ok(())
    }

    /// Returns false if the line was dropped.
    pub(super) fn push(&self, line: Vec<u8>) -> bool {
        let mut state = self.wait_while(|state| state.bytes >= MAX_BYTES);
        let has_room = state.bytes < MAX_BYTES;
        if has_room {
            state.bytes += line.capacity() + LINE_OVERHEAD;
            state.lines.push_back((Instant::now(), line));
            self.changed.notify_all();
        }
        has_room
    }

    /// Waits until the lines so far are written, or the reader is too far behind.
    pub(super) fn flush(&self) {
        let called_at = Instant::now();
        drop(self.wait_while(|state| state.lines.front().is_some_and(|(at, _)| *at <= called_at)));
    }

    /// Waits however far behind the reader is. Returns how many lines are left.
    pub(super) fn flush_within(&self, limit: Duration) -> usize {
        let waited =
            self.changed.wait_timeout_while(locked(&self.state), limit, |state| !state.lines.is_empty());
        waited.unwrap_or_else(PoisonError::into_inner).0.lines.len()
    }

    fn wait_while(&self, waits: impl Fn(&Buffered) -> bool) -> MutexGuard<'_, Buffered> {
        let mut state = locked(&self.state);
        while waits(&state)
            && let Some(left) =
                state.lines.front().and_then(|(at, _)| (*at + MAX_LAG).checked_duration_since(Instant::now()))
        {
            state = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        state
    }

    fn write_to(&self, mut target: File) {
        loop {
            let state = self.changed.wait_while(locked(&self.state), |state| state.lines.is_empty());
            let line = std::mem::take(&mut state.unwrap_or_else(PoisonError::into_inner).lines[0].1);
            // A closed log must not fail the job.
            target.write_all(&line).ok();
            let mut state = locked(&self.state);
            state.lines.pop_front();
            state.bytes -= line.capacity() + LINE_OVERHEAD;
            self.changed.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;
    use std::thread;

    use super::*;

    #[test]
    fn the_last_flush_waits_for_a_reader_that_is_far_behind() {
        static BUFFER: LineBuffer = LineBuffer::new();
        let (mut reader, writer) = io::pipe().expect("a pipe");
        BUFFER.push(vec![b'x'; 2 << 20]);
        locked(&BUFFER.state).lines[0].0 = Instant::ORIGIN;
        BUFFER.start(writer.as_fd()).expect("it starts");
        assert_eq!(BUFFER.flush_within(Duration::from_millis(1)), 1);
        thread::spawn(move || io::copy(&mut reader, &mut io::sink()));
        assert_eq!(BUFFER.flush_within(Duration::from_secs(30)), 0);
    }
}
