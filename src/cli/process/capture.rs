//! Passes a command's output on, and keeps its end.

mod line_buffer;
mod passage;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeReader, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use self::line_buffer::LineBuffer;
use self::passage::Passage;
use crate::base::{Instant, locked, named_thread};

const KEPT_BYTES: usize = 4096;
/// A longer line is printed in pieces.
const LONGEST_LINE: u64 = 16 << 10;
/// How long the rest of a log may take once the command has ended. It only waits for whoever reads ours.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);

static STDOUT: LineBuffer = LineBuffer::new();
static STDERR: LineBuffer = LineBuffer::new();

type Tail = Arc<Mutex<Captured>>;

#[derive(Default)]
pub(crate) struct Captured {
    end: VecDeque<u8>,
    pub(crate) dropped_lines: usize,
    /// Why some of a stream without a prefix was not passed on.
    pub(crate) stdout_loss: Option<String>,
    pub(crate) stderr_loss: Option<String>,
}

pub(crate) struct Capture {
    tail: Tail,
    /// Lines with a prefix bypass these two.
    stdout: Arc<Passage>,
    stderr: Arc<Passage>,
    /// Disconnects when both pipes are closed and empty.
    ended: Receiver<()>,
}

impl Capture {
    /// Replaces the command's standard output and error with pipes. With a prefix, whole lines are passed on, or dropped
    /// if nobody reads them. Without one, the command waits for its reader.
    pub(crate) fn start(command: &mut Command, prefix: &str, is_stdout_data: bool) -> io::Result<Self> {
        let tail = Tail::default();
        let (running, ended) = bounded(0);
        let stdout = Arc::new(Passage::new(is_stdout_data));
        let stderr = Arc::new(Passage::new(false));

        let pipe_to = |target: BorrowedFd<'_>, buffer: &'static LineBuffer, passage: &Arc<Passage>| {
            let direct = match prefix {
                "" => Some(File::from(target.try_clone_to_owned()?)),
                _ => buffer.start(target).map(|()| None)?,
            };
            let (reader, writer) = io::pipe()?;

            let tail = Arc::clone(&tail);
            let passage = Arc::clone(passage);
            let prefix = prefix.to_owned();
            let running = Sender::clone(&running);
            named_thread("tr-output").spawn(move || {
                match direct {
                    Some(target) => passage.copy(reader, &target, |piece| locked(&tail).keep(piece)),
                    None => copy_lines(reader, &prefix, &tail, buffer),
                }
                drop(running);
            })?;
            Ok::<_, io::Error>(writer)
        };

        command.stdout(pipe_to(io::stdout().as_fd(), &STDOUT, &stdout)?).stderr(pipe_to(
            io::stderr().as_fd(),
            &STDERR,
            &stderr,
        )?);
        Ok(Self { tail, stdout, stderr, ended })
    }

    /// Waits a few seconds for the rest of the output. Call it when the command has ended.
    pub(crate) fn drain(&self) {
        self.ended.recv_timeout(DRAIN_LIMIT).ok();
    }

    /// Whether standard output is waiting for its reader.
    pub(crate) fn is_behind(&self) -> bool {
        self.stdout.is_behind()
    }

    /// Drops what the readers have not taken. Otherwise it is passed on for as long as this process runs.
    pub(crate) fn drop_unread(&self) {
        self.stdout.drop_unread();
        self.stderr.drop_unread();
    }

    pub(crate) fn finish(self) -> Captured {
        let captured = std::mem::take(&mut *locked(&self.tail));
        Captured { stdout_loss: self.stdout.loss(), stderr_loss: self.stderr.loss(), ..captured }
    }
}

impl Captured {
    /// The end of both streams, in the order in which it was read.
    pub(crate) fn into_text(self) -> String {
        let bytes = Vec::from(self.end);
        // A replacement character is longer than the byte that it stands for.
        let text = String::from_utf8_lossy(&bytes);
        text[text.ceil_char_boundary(text.len().saturating_sub(KEPT_BYTES))..].to_owned()
    }

    fn keep(&mut self, piece: &[u8]) {
        self.end.extend(piece);
        let excess = self.end.len().saturating_sub(KEPT_BYTES);
        self.end.drain(..excess);
    }
}

/// Gives a slow reader a last chance before the exit. Returns how many lines it has missed.
pub(crate) fn flush_output() -> usize {
    let until = Instant::now() + DRAIN_LIMIT;
    STDOUT.flush_within(DRAIN_LIMIT) + STDERR.flush_within(until.time_left())
}

fn copy_lines(reader: PipeReader, prefix: &str, tail: &Tail, buffer: &LineBuffer) {
    let mut reader = BufReader::new(reader);
    loop {
        let mut line = prefix.as_bytes().to_vec();
        // `read_until` repeats an interrupted read itself.
        if !matches!(reader.by_ref().take(LONGEST_LINE).read_until(b'\n', &mut line), Ok(1..)) {
            return buffer.flush();
        }
        locked(tail).keep(&line[prefix.len()..]);
        if !line.ends_with(b"\n") {
            line.push(b'\n');
        }
        if !buffer.push(line) {
            locked(tail).dropped_lines += 1;
        }
    }
}
