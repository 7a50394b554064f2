//! Reads that a signal does not end.

use std::io::{self, Read};
use std::net::TcpStream;

/// Repeats interrupted reads. Linux never restarts a read that has a timeout, and the `SIGCHLD` of another test's process
/// can interrupt one.
pub struct Uninterrupted<'a>(pub &'a TcpStream);

impl Uninterrupted<'_> {
    pub fn peek(&self, buffer: &mut [u8]) -> io::Result<usize> {
        retry(|| self.0.peek(buffer))
    }
}

impl Read for Uninterrupted<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        retry(|| self.0.read(buffer))
    }
}

fn retry(mut read: impl FnMut() -> io::Result<usize>) -> io::Result<usize> {
    loop {
        match read() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
