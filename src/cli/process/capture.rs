//! Passes a command's output on, and keeps its end.

mod line_buffer;
mod passage;
mod tail;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use self::line_buffer::LineBuffer;
pub(super) use self::line_buffer::READER_LIMIT;
use self::passage::{Passage, WatchedPipe};
use self::tail::{KeptPipe, Stream, Tail};
use super::invocation::Invocation;
use super::signals::{STOP_SIGNALS, Signals};
use crate::base::text::counted;
use crate::base::{Instant, locked, named_thread};
use crate::cli::output::report;

/// A longer line is printed in pieces.
const LONGEST_LINE: u64 = 16 << 10;
/// How long a run waits for the rest of a log once the command has ended. What is left is passed on later.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);
/// How often the exit checks whether a slow reader has taken the rest.
const FLUSH_CHECK: Duration = Duration::from_millis(10);
/// How long the exit waits for a slow reader after a forced stop.
const FORCED_FLUSH_LIMIT: Duration = Duration::from_secs(2);

static STDOUT: LineBuffer = LineBuffer::new("standard output");
static STDERR: LineBuffer = LineBuffer::new("standard error");
/// The streams that are still being copied, which may outlast their runs.
static PASSAGES: Mutex<Vec<Weak<Passage>>> = Mutex::new(Vec::new());

#[derive(Default)]
pub(crate) struct Captured {
    tail: Tail,
    pub(crate) dropped_lines: usize,
    /// Why some of a stream was not passed on.
    pub(crate) stdout_loss: Option<String>,
    pub(crate) stderr_loss: Option<String>,
}

pub(crate) struct Capture {
    tail: Arc<Mutex<Tail>>,
    dropped_lines: Arc<AtomicUsize>,
    stdout: Arc<Passage>,
    stderr: Arc<Passage>,
    /// Whether the lines go through the buffer that all jobs share.
    is_buffered: bool,
    /// Disconnects when both pipes are closed and empty.
    ended: Receiver<()>,
}

/// Measures how long a run's lines have waited for room in the shared buffer.
#[derive(Default)]
pub(crate) struct LogWaits(Vec<Arc<Passage>>);

impl LogWaits {
    pub(crate) fn total(&self) -> Duration {
        self.0.iter().map(|passage| passage.waited()).max().unwrap_or_default()
    }
}

impl Capture {
    /// Replaces the command's standard output and error with pipes. With a prefix, whole lines are passed on through a
    /// buffer that all jobs share. Without one, the bytes are passed on as they come.
    pub(crate) fn start(command: &mut Command, prefix: &str, invocation: &Invocation) -> io::Result<Self> {
        // The waits do not count towards the timeout, so they need a limit of their own.
        let max_wait = invocation.timeout.map(|timeout| timeout.max(READER_LIMIT));
        let tail = Arc::<Mutex<Tail>>::default();
        let dropped_lines = Arc::<AtomicUsize>::default();
        let (running, ended) = bounded(0);
        let stdout = Arc::new(Passage::new(invocation.is_stdout_data, max_wait));
        let stderr = Arc::new(Passage::new(false, max_wait));

        let pipe_to =
            |stream, target: BorrowedFd<'_>, buffer: &'static LineBuffer, passage: &Arc<Passage>| {
                let direct = match prefix {
                    "" => Some(File::from(target.try_clone_to_owned()?)),
                    _ => buffer.start(target).map(|()| None)?,
                };
                let (reader, writer) = io::pipe()?;

                let mut passages = locked(&PASSAGES);
                passages.retain(|earlier| earlier.strong_count() > 0);
                passages.push(Arc::downgrade(passage));
                drop(passages);

                let reader = KeptPipe::new(reader, stream, Arc::clone(&tail));
                let dropped_lines = Arc::clone(&dropped_lines);
                let passage = Arc::clone(passage);
                let prefix = Arc::<str>::from(prefix);
                let running = Sender::clone(&running);
                named_thread("tr-output").spawn(move || {
                    match direct {
                        Some(target) => passage.copy(reader, &target),
                        None => copy_lines(reader, &prefix, &dropped_lines, buffer, &passage),
                    }
                    drop(running);
                })?;
                Ok::<_, io::Error>(writer)
            };

        command.stdout(pipe_to(Stream::Stdout, io::stdout().as_fd(), &STDOUT, &stdout)?);
        command.stderr(pipe_to(Stream::Stderr, io::stderr().as_fd(), &STDERR, &stderr)?);
        Ok(Self { tail, dropped_lines, stdout, stderr, is_buffered: !prefix.is_empty(), ended })
    }

    pub(crate) fn log_waits(&self) -> LogWaits {
        LogWaits(vec![Arc::clone(&self.stdout), Arc::clone(&self.stderr)])
    }

    /// Waits a few seconds for the rest of the output. Call it when the command has ended.
    pub(crate) fn drain(&self) {
        for (passage, buffer) in [(&self.stdout, &STDOUT), (&self.stderr, &STDERR)] {
            passage.note_command_end();
            buffer.wake();
        }
        self.ended.recv_timeout(DRAIN_LIMIT).ok();
    }

    /// Whether lines are waiting for room in the shared buffer.
    pub(crate) fn is_waiting_for_room(&self) -> bool {
        self.is_buffered && (self.stdout.is_behind() || self.stderr.is_behind())
    }

    /// From now on, a line that finds no room is dropped. So no thread waits for room after its run.
    pub(crate) fn stop_waiting_for_room(&self) {
        let was_waiting = self.is_waiting_for_room();
        for (passage, buffer) in [(&self.stdout, &STDOUT), (&self.stderr, &STDERR)] {
            passage.note_run_end();
            buffer.wake();
        }
        if was_waiting {
            // The result has to count the dropped lines.
            self.ended.recv_timeout(DRAIN_LIMIT).ok();
        }
    }

    /// Whether standard output is waiting for its reader.
    pub(crate) fn is_behind(&self) -> bool {
        self.stdout.is_behind()
    }

    /// Drops the standard output that its reader has not taken. Otherwise it is passed on for as long as this process runs.
    pub(crate) fn drop_unread(&self) {
        self.stdout.drop_unread();
    }

    pub(crate) fn finish(self) -> Captured {
        Captured {
            tail: std::mem::take(&mut *locked(&self.tail)),
            dropped_lines: self.dropped_lines.load(Ordering::SeqCst),
            stdout_loss: self.stdout.loss(),
            stderr_loss: self.stderr.loss(),
        }
    }
}

impl Captured {
    /// The end of both streams, without secrets. `variables` are those that the command has besides ours.
    pub(crate) fn into_text(self, variables: &[(&str, &str)]) -> String {
        self.tail.into_text(variables)
    }
}

/// Lets slow readers take the rest before the exit, and reports what they miss. A stop signal ends the wait,
/// and after a forced stop it is short.
pub(crate) fn flush_output(signals: &Signals) {
    let give_up_at = Instant::now() + READER_LIMIT;
    let end = if signals.is_stop_forced() { Instant::now() + FORCED_FLUSH_LIMIT } else { Instant::NEVER };
    let is_behind = || locked(&PASSAGES).iter().filter_map(Weak::upgrade).any(|passage| passage.is_behind());
    while STDOUT.is_draining() || STDERR.is_draining() || is_behind() && Instant::now() < give_up_at {
        let signal = signals.incoming.recv_timeout(FLUSH_CHECK);
        if signal.is_ok_and(|signal| STOP_SIGNALS.contains(&signal)) || Instant::now() >= end {
            break;
        }
    }

    let unread_lines = STDOUT.len() + STDERR.len();
    if unread_lines > 0 {
        report(&describe_dropped(unread_lines));
    }
    if is_behind() {
        report("dropped the rest of the command's output, which nobody read in time");
    }
}

pub(super) fn describe_dropped(lines: usize) -> String {
    format!("dropped {} of output that nobody read in time", counted(lines, "line"))
}

fn copy_lines(
    pipe: KeptPipe,
    prefix: &Arc<str>,
    dropped_lines: &AtomicUsize,
    buffer: &LineBuffer,
    passage: &Arc<Passage>,
) {
    let mut reader = BufReader::new(WatchedPipe { pipe, passage });
    loop {
        let mut line = prefix.as_bytes().to_vec();
        // `read_until` repeats an interrupted read itself.
        if !matches!(reader.by_ref().take(LONGEST_LINE).read_until(b'\n', &mut line), Ok(1..)) {
            passage.set_pending(false);
            return buffer.flush();
        }
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }

        if !buffer.push(line, prefix, passage) {
            dropped_lines.fetch_add(1, Ordering::SeqCst);
        }
    }
}
