//! Commands that are too large for their server.
//!
//! Beyond `proto-max-bulk-len`, a server sends an error and closes the connection, often while we are still writing. Beyond
//! `client-query-buffer-limit` it only closes, which looks like a crash. Few users may read these settings, so a harmless
//! command with the same arguments tells a refusal from a lost connection.

use std::io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};

use redis::{ServerError, Value};

use crate::redis::deadline::Deadline;
use crate::redis::error_code::ErrorCode;
use crate::redis::wire::stream::Stream;

/// Neither setting can be lower than this many bytes.
pub(in crate::redis) const LOWEST_LIMIT: usize = 1 << 20;

/// Whether this reply refuses a command for its size.
pub(in crate::redis) fn is_refusal(error: &ServerError) -> bool {
    ErrorCode::of(error) == ErrorCode::TooLarge
}

/// Whether the server answers a short PING, but refuses one that has this packed command as its arguments. If it can read
/// them, it only replies that there are too many.
pub(in crate::redis) fn refuses(mut stream: Stream, command: &[u8], deadline: &Deadline) -> bool {
    let Some(long_ping) = as_arguments_of_ping(command) else { return false };
    let mut call = |bytes: &[u8]| {
        stream.send(bytes, deadline).map_err(|(_, error)| error).and_then(|()| stream.receive(deadline))
    };
    call(b"*1\r\n$4\r\nPING\r\n").is_ok()
        && match call(&long_ping) {
            Ok(reply) => matches!(reply, Value::ServerError(error) if is_refusal(&error)),
            Err(error) => matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof),
        }
}

fn as_arguments_of_ping(command: &[u8]) -> Option<Vec<u8>> {
    let (header, words) = command.split_at(command.iter().position(|byte| *byte == b'\r')?);
    let count: usize = std::str::from_utf8(header).ok()?.strip_prefix('*')?.parse().ok()?;
    Some([format!("*{}\r\n$4\r\nPING", count + 1).as_bytes(), words].concat())
}
