//! Writing a payload as JSON. It is refused as soon as it is too large, is nested too deeply for a worker to read, or
//! has a number that JSON lacks.

mod finite;

use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};
use serde_json::Serializer;
use serde_json::ser::Formatter;
use serde_json::value::RawValue;

use self::finite::Finite;
use crate::runner::error::{Error, ErrorKind};

/// The longest message that is dispatched. Redis itself takes up to 512 MiB.
const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// The deepest nesting of arrays and objects that `serde_json` reads.
const MAX_DEPTH: u32 = 127;

pub(crate) fn to_json(task: &str, payload: &(impl Serialize + ?Sized)) -> Result<Box<RawValue>, Error> {
    RawValue::from_string(write_between(task, "", payload, "")?).map_err(|error| unwritable(task, error))
}

/// Writes a task's result or checkpoint, which `what` names, as at most `limit` bytes.
pub(super) fn to_limited_json(
    what: &str,
    task: &str,
    value: &(impl Serialize + ?Sized),
    limit: usize,
) -> Result<String, Error> {
    let (mut json, failed) =
        (LimitedBuffer(Vec::new()), || format!("could not store the {what} of task {task:?}"));
    let written = Finite(value).serialize(&mut Serializer::with_formatter(&mut json, LimitedDepth(0)));
    if json.0.len() > limit {
        let why = format!("it is longer than {limit} bytes; keep the data elsewhere and store a reference");
        return Err(Error::new(ErrorKind::Payload, format!("{}: {why}", failed())));
    }
    written.map_err(|error| Error::with(ErrorKind::Payload, failed(), error))?;
    Ok(String::from_utf8(json.0).expect("JSON is text"))
}

/// Writes a payload between the two halves of its message.
pub(super) fn write_between(
    task: &str,
    before: &str,
    payload: &(impl Serialize + ?Sized),
    after: &str,
) -> Result<String, Error> {
    // Room for most payloads.
    let mut message = LimitedBuffer(Vec::with_capacity(before.len() + 256));
    message.0.extend_from_slice(before.as_bytes());
    let mut serializer = Serializer::with_formatter(&mut message, LimitedDepth(0));
    Finite(payload).serialize(&mut serializer).map_err(|error| unwritable(task, error))?;
    message.0.extend_from_slice(after.as_bytes());
    check_size(task, String::from_utf8(message.0).expect("JSON is text"))
}

pub(super) fn check_size(task: &str, message: String) -> Result<String, Error> {
    match message.len() {
        0..=MAX_MESSAGE_BYTES => Ok(message),
        _ => Err(unwritable(task, serde_json::Error::io(too_large()))),
    }
}

/// Compares JSON regardless of the order of keys. A `Value` would round integers beyond 64 bits or, with
/// serde_json's feature `arbitrary_precision`, tell `1.5` from `1.50`.
pub(super) fn is_same_json(one: &RawValue, other: &RawValue) -> bool {
    fn both<'a, T: Deserialize<'a>>(one: &'a RawValue, other: &'a RawValue) -> Option<(T, T)> {
        serde_json::from_str(one.get()).ok().zip(serde_json::from_str(other.get()).ok())
    }
    let is_integer = |json: &RawValue| json.get().bytes().all(|byte| byte == b'-' || byte.is_ascii_digit());
    if let Some((one, other)) = both::<BTreeMap<String, &RawValue>>(one, other) {
        one.keys().eq(other.keys()) && one.iter().all(|(key, value)| is_same_json(value, other[key]))
    } else if let Some((one, other)) = both::<Vec<&RawValue>>(one, other) {
        one.len() == other.len() && one.iter().zip(other).all(|(one, other)| is_same_json(one, other))
    } else if let Some((one, other)) = both::<String>(one, other) {
        one == other
    } else {
        let are_floats = !is_integer(one) && !is_integer(other);
        one.get() == other.get()
            || (are_floats && both::<f64>(one, other).is_some_and(|(one, other)| one == other))
    }
}

fn unwritable(task: &str, error: serde_json::Error) -> Error {
    Error::with(ErrorKind::Payload, format!("could not write the payload of task {task:?} as JSON"), error)
}

#[cold]
fn too_large() -> io::Error {
    io::Error::other(format!(
        "the message is longer than {MAX_MESSAGE_BYTES} bytes; store the data elsewhere and dispatch a reference to it"
    ))
}

#[cold]
fn too_deep() -> io::Error {
    io::Error::other(format!(
        "it is nested more than {MAX_DEPTH} levels deep, which workers cannot read; flatten it"
    ))
}

struct LimitedBuffer(Vec<u8>);

impl Write for LimitedBuffer {
    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.0.len() + bytes.len() > MAX_MESSAGE_BYTES {
            return Err(too_large());
        }
        self.0.write_all(bytes)
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes compact JSON and counts the open brackets. Those inside a `RawValue` do not count, because a worker can read
/// one at any depth.
struct LimitedDepth(u32);

impl LimitedDepth {
    fn open(&mut self, writer: &mut (impl Write + ?Sized), bracket: u8) -> io::Result<()> {
        self.0 += 1;
        if self.0 > MAX_DEPTH { Err(too_deep()) } else { writer.write_all(&[bracket]) }
    }

    fn close(&mut self, writer: &mut (impl Write + ?Sized), bracket: u8) -> io::Result<()> {
        self.0 -= 1;
        writer.write_all(&[bracket])
    }
}

impl Formatter for LimitedDepth {
    fn begin_array<W: Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.open(writer, b'[')
    }

    fn end_array<W: Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.close(writer, b']')
    }

    fn begin_object<W: Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.open(writer, b'{')
    }

    fn end_object<W: Write + ?Sized>(&mut self, writer: &mut W) -> io::Result<()> {
        self.close(writer, b'}')
    }
}
