//! Buffers the lines of a crontab's jobs, so that a slow reader loses none and holds up only the jobs that print much.
//!
//! A reader that takes nothing for [`READER_LIMIT`] holds up no job. Lines that find no room are dropped only then, or if
//! their run has been stopped, or has used up its time for waiting.

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::passage::{Passage, write_all};
use crate::base::{Instant, locked, named_thread};
use crate::cli::output::report_repeated;

/// How long to wait for a reader that takes nothing.
pub(crate) const READER_LIMIT: Duration = Duration::from_secs(60);
const MAX_BYTES: usize = 64 << 20;
/// A job with less than this in the buffer may use all of it.
const QUIET_JOB_BYTES: usize = 1 << 20;
/// The memory that a line takes besides its text.
const LINE_OVERHEAD: usize = 96;
/// The end of a run does not wait for a reader that is further behind than this.
const MAX_LAG: Duration = Duration::from_secs(1);

pub(super) struct LineBuffer {
    /// Names the stream in a message.
    name: &'static str,
    state: Mutex<Buffered>,
    changed: Condvar,
}

struct Buffered {
    /// A line stays until it is written.
    lines: VecDeque<Line>,
    bytes: usize,
    /// Each job's part of `bytes`, over all of its runs.
    bytes_by_job: BTreeMap<Arc<str>, usize>,
    /// When the reader last took a line.
    written_at: Instant,
    has_writer: bool,
}

struct Line {
    text: Vec<u8>,
    arrived_at: Instant,
    job: Arc<str>,
    /// Its run's stream, which records a failed write.
    source: Arc<Passage>,
}

impl LineBuffer {
    pub(super) const fn new(name: &'static str) -> Self {
        let state = Buffered {
            lines: VecDeque::new(),
            bytes: 0,
            bytes_by_job: BTreeMap::new(),
            written_at: Instant::ORIGIN,
            has_writer: false,
        };
        Self { name, state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Starts the thread that writes the lines, unless it is running.
    pub(super) fn start(&'static self, target: BorrowedFd<'_>) -> io::Result<()> {
        let mut state = locked(&self.state);
        if !state.has_writer {
            let target = File::from(target.try_clone_to_owned()?);
            named_thread("tr-lines").spawn(move || self.write_to(&target))?;
            state.has_writer = true;
        }
        Ok(())
    }

    /// Waits until the line has room, unless the reader hangs or the run is over. Returns false if the line was dropped.
    pub(super) fn push(&self, text: Vec<u8>, job: &Arc<str>, source: &Arc<Passage>) -> bool {
        let mut state = self.wait(|state| {
            // The second quarter is for what a command leaves in its pipe, so that its result seldom waits.
            let loud_limit = if source.has_command_ended() { MAX_BYTES / 2 } else { MAX_BYTES / 4 };
            let hangs_at =
                state.hangs_at().filter(|_| !state.has_room(job, loud_limit) && !source.has_run_ended())?;
            Some(hangs_at.min(source.begin_wait()))
        });
        source.end_wait();

        let has_room = state.has_room(job, MAX_BYTES / 2);
        if has_room {
            let bytes = text.capacity() + LINE_OVERHEAD;
            state.bytes += bytes;
            *state.bytes_by_job.entry(Arc::clone(job)).or_default() += bytes;
            let (job, source) = (Arc::clone(job), Arc::clone(source));
            state.lines.push_back(Line { text, arrived_at: Instant::now(), job, source });
            self.changed.notify_all();
        }
        has_room
    }

    /// Makes each [`push`](Self::push) that is waiting ask for its room again.
    pub(super) fn wake(&self) {
        // With the lock, no push is between its check and its wait.
        let _state = locked(&self.state);
        self.changed.notify_all();
    }

    /// Waits until the lines so far are written, or the reader is too far behind.
    pub(super) fn flush(&self) {
        let called_at = Instant::now();
        drop(self.wait(|state| {
            let oldest = state.lines.front()?.arrived_at;
            (oldest <= called_at).then(|| oldest + MAX_LAG)
        }));
    }

    /// Whether lines are left, and their reader does not hang.
    pub(super) fn is_draining(&self) -> bool {
        locked(&self.state).hangs_at().is_some_and(|at| Instant::now() < at)
    }

    pub(super) fn len(&self) -> usize {
        locked(&self.state).lines.len()
    }

    /// Waits for as long as `until` returns a time in the future.
    fn wait(&self, until: impl Fn(&Buffered) -> Option<Instant>) -> MutexGuard<'_, Buffered> {
        let mut state = locked(&self.state);
        while let Some(left) = until(&state).and_then(|at| at.checked_duration_since(Instant::now())) {
            state = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        state
    }

    fn write_to(&self, target: &File) {
        loop {
            let state = self.changed.wait_while(locked(&self.state), |state| state.lines.is_empty());
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            let text = std::mem::take(&mut state.lines[0].text);
            let source = Arc::clone(&state.lines[0].source);
            drop(state);

            // A log must not fail the job. The run's record names the loss too, since the message may share the full disk.
            if let Err(error) = write_all(target, &text) {
                source.lose(&error.to_string());
                let message =
                    format!("cannot write the jobs' output to {}, so it is incomplete: {error}", self.name);
                report_repeated(&message, &message);
            }

            let mut state = locked(&self.state);
            state.remove_oldest(text.capacity() + LINE_OVERHEAD);
            state.written_at = Instant::now();
            self.changed.notify_all();
        }
    }
}

impl Buffered {
    /// A job that has much in the buffer may fill it only up to `loud_limit`, which leaves the rest to the others.
    fn has_room(&self, job: &str, loud_limit: usize) -> bool {
        let is_quiet = self.bytes_by_job.get(job).is_none_or(|bytes| *bytes < QUIET_JOB_BYTES);
        self.bytes < if is_quiet { MAX_BYTES } else { loud_limit }
    }

    fn remove_oldest(&mut self, bytes: usize) {
        let Some(line) = self.lines.pop_front() else { return };
        self.bytes -= bytes;
        if let Some(left) = self.bytes_by_job.get_mut(&line.job) {
            *left -= bytes;
            if *left == 0 {
                self.bytes_by_job.remove(&line.job);
            }
        }
    }

    /// When the reader counts as hanging, unless it takes a line before. `None` if it has taken all.
    fn hangs_at(&self) -> Option<Instant> {
        Some(self.lines.front()?.arrived_at.max(self.written_at) + READER_LIMIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_that_hangs_holds_up_no_job_and_loses_only_what_has_no_room() {
        let buffer = LineBuffer::new("a pipe");
        let push = |job: &str| buffer.push(vec![0; MAX_BYTES / 4], &job.into(), &Arc::default());
        assert!(push("a") && buffer.is_draining());

        locked(&buffer.state).lines[0].arrived_at = Instant::now().saturating_sub(READER_LIMIT);
        // Each line takes a quarter of the buffer, and one job gets half.
        assert_eq!(["a", "a", "b", "c", "d"].map(push), [true, false, true, true, false]);
        assert!(!buffer.is_draining());
    }

    #[test]
    fn a_run_that_has_used_up_its_time_for_waiting_drops_what_has_no_room() {
        let buffer = LineBuffer::new("a pipe");
        let source = Arc::new(Passage::new(false, Some(Duration::from_millis(1))));
        let pushed = [(); 3].map(|()| buffer.push(vec![0; MAX_BYTES / 4], &"a".into(), &source));
        assert_eq!(pushed, [true, true, false]);
        assert!(buffer.is_draining(), "the reader does not count as hanging yet");
    }
}
