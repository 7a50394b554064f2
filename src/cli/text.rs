//! Reads the text that users give us, however their editor has saved it.

use std::io::{self, Read};

use encoding_rs_io::DecodeReaderBytesBuilder;

/// Turns UTF-8, or UTF-16 with a byte order mark, into UTF-8 without a mark, in which every line ends with LF.
///
/// Bytes that are not UTF-8 pass through, so that the caller can name their line.
pub(super) fn decoded(input: impl Read) -> impl Read {
    LineFeeds { input: as_utf8(input), previous: 0 }
}

/// Like [`decoded`], but keeps the line ends.
pub(super) fn as_utf8(input: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input)
}

/// Replaces CR and CRLF with LF.
struct LineFeeds<R> {
    input: R,
    previous: u8,
}

impl<R: Read> Read for LineFeeds<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.input.read(buffer)?;
            // Most input has no CR, and searching for one is far quicker than the loop below.
            if self.previous != b'\r' && !buffer[..read].contains(&b'\r') {
                return Ok(read);
            }

            let mut kept = 0;
            for index in 0..read {
                let byte = buffer[index];
                if self.previous != b'\r' || byte != b'\n' {
                    buffer[kept] = if byte == b'\r' { b'\n' } else { byte };
                    kept += 1;
                }
                self.previous = byte;
            }

            // An empty result would mean the end of the input.
            if kept > 0 || read == 0 {
                return Ok(kept);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_end_that_arrives_in_two_reads_counts_once() {
        let input = b"one\r".chain(&b"\n"[..]).chain(&b"two\r\rthree\n\n"[..]);
        assert_eq!(io::read_to_string(decoded(input)).expect("text"), "one\ntwo\n\nthree\n\n");
    }
}
