//! Passes a command's output on, and keeps its end.

mod line_buffer;

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, PipeReader, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use self::line_buffer::LineBuffer;
use crate::base::{Instant, locked};

const KEPT_BYTES: usize = 4096;
/// A longer line is printed in pieces.
const LONGEST_LINE: u64 = 16 << 10;
/// How long the rest of the output may take once the command has ended. It only waits for whoever reads ours.
const DRAIN_LIMIT: Duration = Duration::from_secs(5);

static STDOUT: LineBuffer = LineBuffer::new();
static STDERR: LineBuffer = LineBuffer::new();

type Tail = Arc<Mutex<Captured>>;

#[derive(Default)]
pub(crate) struct Captured {
    end: VecDeque<u8>,
    pub(crate) dropped_lines: usize,
}

pub(crate) struct Capture {
    tail: Tail,
    /// Disconnects when both pipes are closed and empty.
    ended: Receiver<()>,
}

impl Capture {
    /// Replaces the command's standard output and error with pipes. With a prefix, whole lines are passed on, or dropped
    /// if nobody reads them. Without one the output may be data, so the command waits for its reader.
    pub(crate) fn start(command: &mut Command, prefix: &str) -> io::Result<Self> {
        let tail = Tail::default();
        let (running, ended) = bounded(0);

        let pipe_to = |target: BorrowedFd<'_>, buffer: &'static LineBuffer| {
            let mut direct = match prefix {
                "" => Some(File::from(target.try_clone_to_owned()?)),
                _ => buffer.start(target).map(|()| None)?,
            };
            let (reader, writer) = io::pipe()?;

            let tail = Arc::clone(&tail);
            let prefix = prefix.to_owned();
            let running = Sender::clone(&running);
            thread::Builder::new().name("tr-output".to_owned()).spawn(move || {
                copy(reader, &prefix, &tail, |piece| match &mut direct {
                    // A closed log must not fail the job.
                    Some(target) => _ = target.write_all(&piece),
                    None if buffer.push(piece) => {}
                    None => locked(&tail).dropped_lines += 1,
                });
                buffer.flush();
                drop(running);
            })?;
            Ok::<_, io::Error>(writer)
        };

        command
            .stdout(pipe_to(io::stdout().as_fd(), &STDOUT)?)
            .stderr(pipe_to(io::stderr().as_fd(), &STDERR)?);
        Ok(Self { tail, ended })
    }

    /// Call it when the command has ended.
    pub(crate) fn finish(self) -> Captured {
        self.ended.recv_timeout(DRAIN_LIMIT).ok();
        std::mem::take(&mut locked(&self.tail))
    }
}

impl Captured {
    /// The end of both streams, in the order in which it was read.
    pub(crate) fn into_text(self) -> String {
        let bytes = Vec::from(self.end);
        // A replacement character is longer than the byte that it stands for.
        let text = String::from_utf8_lossy(&bytes);
        let start = (text.len().saturating_sub(KEPT_BYTES)..).find(|at| text.is_char_boundary(*at));
        text[start.unwrap_or(0)..].to_owned()
    }
}

/// Gives a slow reader a last chance before the exit. Returns how many lines it has missed.
pub(crate) fn flush_output() -> usize {
    let until = Instant::now() + DRAIN_LIMIT;
    STDOUT.flush_within(DRAIN_LIMIT) + STDERR.flush_within(until.time_left())
}

fn copy(reader: PipeReader, prefix: &str, tail: &Tail, mut pass_on: impl FnMut(Vec<u8>)) {
    let mut reader = BufReader::new(reader);
    loop {
        let mut piece = prefix.as_bytes().to_vec();
        let read = match prefix {
            "" => reader
                .fill_buf()
                .map(<[u8]>::len)
                .and_then(|all| reader.by_ref().take(all as u64).read_to_end(&mut piece)),
            _ => reader.by_ref().take(LONGEST_LINE).read_until(b'\n', &mut piece),
        };
        match read {
            Ok(1..) => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            _ => return,
        }
        let mut kept = locked(tail);
        kept.end.extend(&piece[prefix.len()..]);
        let excess = kept.end.len().saturating_sub(KEPT_BYTES);
        kept.end.drain(..excess);
        drop(kept);
        if !prefix.is_empty() && !piece.ends_with(b"\n") {
            piece.push(b'\n');
        }
        pass_on(piece);
    }
}
