//! Reads payloads, one per line, in batches of bounded size.

use std::io::{self, BufRead, BufReader, Read};

use serde_json::value::RawValue;

use crate::cli::output::{CliError, usage};

/// The library refuses longer messages.
const MAX_LINE_BYTES: usize = 64 << 20;
/// A line that is too long is skipped. Beyond this length, it may never end.
const MAX_SKIPPED_BYTES: usize = 256 << 20;
const MAX_BATCH_LINES: usize = 1000;
const BUFFER_BYTES: usize = 256 << 10;

/// A payload, or why the line is not one.
pub(super) type Parsed = Result<Box<RawValue>, String>;

pub(super) struct JsonLines<R> {
    input: BufReader<R>,
    lines_read: u64,
    is_first: bool,
    /// The line at which the input has stopped being one payload per line.
    document_at: Option<u64>,
}

impl<R: Read> JsonLines<R> {
    pub(super) fn new(input: R) -> Self {
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            lines_read: 0,
            is_first: true,
            document_at: None,
        }
    }

    /// The next non-blank lines with their numbers; empty at the end of the input. It waits only for the first line, so
    /// a slow producer's tasks are not held back.
    pub(super) fn next_batch(&mut self) -> io::Result<Vec<(u64, Parsed)>> {
        let (mut batch, mut line) = (Vec::new(), Vec::new());
        while self.document_at.is_none()
            && (batch.is_empty() || batch.len() < MAX_BATCH_LINES && self.input.buffer().contains(&b'\n'))
        {
            line.clear();
            if self.input.by_ref().take(MAX_LINE_BYTES as u64).read_until(b'\n', &mut line)? == 0 {
                break;
            }
            self.lines_read += 1;
            // Files that `cat` has joined each keep their byte order mark.
            let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii_end();
            if line.len() == MAX_LINE_BYTES && !line.ends_with(b"\n") {
                self.skip_rest_of_line()?;
                batch.push((self.lines_read, Err(format!("longer than {} MiB", MAX_LINE_BYTES >> 20))));
            } else if !text.is_empty() {
                // Some inner lines of a pretty-printed document are valid JSON, and would become tasks.
                if opens_document(text, std::mem::take(&mut self.is_first)) {
                    self.document_at = Some(self.lines_read);
                    break;
                }
                batch.push((self.lines_read, parse(text)));
            }
        }
        match self.document_at.filter(|_| batch.is_empty()) {
            Some(line) => Err(io::Error::other(format!(
                "line {line} is incomplete JSON; write one payload per line, as `jq -c` does"
            ))),
            None => Ok(batch),
        }
    }

    /// An error loses no payload, because a line that does not fit the buffer is the first of its batch.
    fn skip_rest_of_line(&mut self) -> io::Result<()> {
        let mut rest = self.input.by_ref().take((MAX_SKIPPED_BYTES - MAX_LINE_BYTES) as u64);
        rest.skip_until(b'\n')?;
        if rest.limit() > 0 {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "line {} has not ended after {} MiB; write one payload per line",
            self.lines_read,
            MAX_SKIPPED_BYTES >> 20,
        )))
    }
}

/// Whether the line may go on in the next one. It can begin with other text, such as a log's prefix.
fn opens_document(text: &[u8], is_first: bool) -> bool {
    let is_incomplete = || serde_json::from_slice::<&RawValue>(text).is_err_and(|error| error.is_eof());
    matches!(text.last(), Some(b'[' | b'{'))
        || (is_first || matches!(text.last(), Some(b',' | b':'))) && is_incomplete()
}

/// Validates JSON without converting it, so numbers keep every digit. The error does not quote the text.
fn parse(text: &[u8]) -> Parsed {
    let text = str::from_utf8(text).map_err(|_| "invalid UTF-8")?;
    serde_json::from_str(text)
        .map_err(|error| format!("invalid JSON: {error}").replace(" line 1 column", " column"))
}

/// Reads a payload that was given on the command line.
pub(super) fn parse_argument(text: &str) -> Result<Box<RawValue>, CliError> {
    parse(text.as_bytes()).map_err(|error| {
        usage(format!(r#"the payload is {error}; quote it for the shell, as in '"text"' or '{{"id": 1}}'"#))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_inner_line_of_a_pretty_printed_document_becomes_a_payload() {
        for start in ["Fetching orders\n{", "Fetching orders\nINFO result: {", "Fetching orders\n{\"id\": 1,"]
        {
            let text = format!("{start}\n  \"tags\": [\n    \"x\",\n    \"y\"\n  ]\n}}\n");
            let mut lines = JsonLines::new(text.as_bytes());
            assert!(matches!(lines.next_batch().expect("text")[..], [(1, Err(_))]), "{start}");
            let error = lines.next_batch().expect_err("a document");
            assert!(error.to_string().starts_with("line 2 is incomplete JSON"), "{error}");
        }
    }
}
