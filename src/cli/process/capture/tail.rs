//! Keeps the end of a command's two streams, and merges them into the text that is stored.
//!
//! Two pipes have no common order, and two threads read them. So each piece of standard error notes how much standard output had
//! been written when it was read. An error then never comes before the steps that were printed ahead of it.

use std::collections::VecDeque;
use std::io::{self, PipeReader, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::{Arc, Mutex, Weak};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::ioctl_fionread;

use crate::base::{locked, without_secrets};

const STORED_BYTES: usize = 4096;
/// Of each stream. It is more than is stored, since a secret must be whole to be recognized.
const KEPT_BYTES: usize = 4 * STORED_BYTES;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

#[derive(Default)]
pub(super) struct Tail {
    stdout: StreamEnd,
    stderr: StreamEnd,
    /// One for each piece of standard error that is kept, the oldest first.
    marks: VecDeque<Mark>,
    stdout_pipe: Weak<PipeReader>,
}

/// A pipe that adds what is read from it to a [`Tail`].
pub(super) struct KeptPipe {
    pipe: Arc<PipeReader>,
    stream: Stream,
    tail: Arc<Mutex<Tail>>,
}

#[derive(Default)]
struct StreamEnd {
    bytes: VecDeque<u8>,
    /// How many bytes came before those.
    dropped: u64,
}

/// How long both streams were at one moment.
struct Mark {
    stdout: u64,
    stderr: u64,
}

impl KeptPipe {
    pub(super) fn new(pipe: PipeReader, stream: Stream, tail: Arc<Mutex<Tail>>) -> Self {
        let pipe = Arc::new(pipe);
        if stream == Stream::Stdout {
            locked(&tail).stdout_pipe = Arc::downgrade(&pipe);
        }
        Self { pipe, stream, tail }
    }
}

impl Read for KeptPipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // After this, the read cannot block. It needs the lock, so that a mark finds each byte either in the pipe or in the tail.
        poll(&mut [PollFd::new(&self.pipe, PollFlags::IN)], None)?;
        let mut tail = locked(&self.tail);
        let length = (&*self.pipe).read(buffer)?;
        tail.keep(self.stream, &buffer[..length]);
        Ok(length)
    }
}

impl AsFd for KeptPipe {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pipe.as_fd()
    }
}

impl Tail {
    /// The last lines of both streams, without secrets. `variables` are those that the command has besides ours.
    pub(super) fn into_text(mut self, variables: &[(&str, &str)]) -> String {
        let mut merged = Vec::new();
        let mut stdout = self.stdout.lines().peekable();
        for (start, line) in self.stderr.lines() {
            let mark = self.marks.partition_point(|mark| mark.stderr < start + line.len() as u64);
            let written = self.marks.get(mark).map_or(u64::MAX, |mark| mark.stdout);
            while let Some((_, earlier)) = stdout.next_if(|(start, _)| *start < written) {
                merged.extend_from_slice(earlier);
            }
            merged.extend_from_slice(line);
        }
        merged.extend(stdout.flat_map(|(_, line)| line));

        let text = without_secrets(&String::from_utf8_lossy(&merged), variables);
        text[text.ceil_char_boundary(text.len().saturating_sub(STORED_BYTES))..].to_owned()
    }

    fn keep(&mut self, stream: Stream, piece: &[u8]) {
        if stream == Stream::Stdout {
            return self.stdout.extend(piece);
        }

        self.stderr.extend(piece);
        let unread = self.stdout_pipe.upgrade().and_then(|pipe| ioctl_fionread(&pipe).ok()).unwrap_or(0);
        self.marks.push_back(Mark { stdout: self.stdout.total() + unread, stderr: self.stderr.total() });
        let outdated = self.marks.partition_point(|mark| mark.stderr <= self.stderr.dropped);
        self.marks.drain(..outdated);
    }
}

impl StreamEnd {
    fn total(&self) -> u64 {
        self.dropped + self.bytes.len() as u64
    }

    fn extend(&mut self, piece: &[u8]) {
        self.bytes.extend(piece);
        self.drop_first(self.bytes.len().saturating_sub(KEPT_BYTES));
    }

    fn drop_first(&mut self, count: usize) {
        self.bytes.drain(..count);
        self.dropped += count as u64;
    }

    /// Each line, after its position in the stream.
    fn lines(&mut self) -> impl Iterator<Item = (u64, &[u8])> {
        if self.dropped > 0 {
            // The line that was cut may begin with the rest of a secret.
            let first_end = self.bytes.iter().take(KEPT_BYTES / 2).position(|byte| *byte == b'\n');
            self.drop_first(first_end.map_or(0, |end| end + 1));
        }

        let mut position = self.dropped;
        self.bytes.make_contiguous().split_inclusive(|byte| *byte == b'\n').map(move |line| {
            let start = position;
            position += line.len() as u64;
            (start, line)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn an_error_follows_the_steps_before_it_even_if_it_is_read_first() {
        let tail = Arc::<Mutex<Tail>>::default();
        let [(mut stdout, mut steps), (mut stderr, mut errors)] =
            [Stream::Stdout, Stream::Stderr].map(|stream| {
                let (reader, writer) = io::pipe().expect("a pipe");
                (KeptPipe::new(reader, stream, Arc::clone(&tail)), writer)
            });

        steps.write_all(b"one\ntw").expect("it has room");
        errors.write_all(b"disk full\n").expect("it has room");
        stderr.read_exact(&mut [0; 10]).expect("it was written");
        steps.write_all(b"o\nlater\n").expect("it has room");
        stdout.read_exact(&mut [0; 14]).expect("it was written");

        assert_eq!(std::mem::take(&mut *locked(&tail)).into_text(&[]), "one\ntwo\ndisk full\nlater\n");
    }

    #[test]
    fn no_cut_leaves_the_rest_of_a_secret() {
        let line = format!("postgres://app:{}@db\n", "x".repeat(100));
        for padding in 0..line.len() {
            let mut tail = Tail::default();
            tail.keep(Stream::Stdout, (line.repeat(200) + &".".repeat(padding)).as_bytes());
            assert!(!tail.into_text(&[]).contains('x'), "with {padding} further bytes");
        }
    }
}
