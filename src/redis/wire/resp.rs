//! Reads replies: bytes go in as they arrive, and complete values come out.
//!
//! The `redis` crate's parser needs a reader that blocks until the whole reply is there, and takes several times as long
//! as this one: with it, reading small tasks takes longer than doing them.

use std::str::{self, FromStr};

use redis::{PushKind, Value};

/// How much memory is kept for the next replies once all have been taken.
const KEPT_CAPACITY: usize = 1 << 20;

/// A packed list up to this size is copied, which leaves its buffer for the next one.
const LONGEST_COPIED: usize = 64 << 10;

/// A reply may have one value for this many bytes of the limit. A value takes up to a hundred bytes of memory, however
/// short it is, and our replies have few short ones.
const BYTES_PER_VALUE: usize = 32;

/// The length of `_\r\n`, the shortest value.
const SHORTEST_VALUE: usize = 3;

/// How deep values can be nested. Dropping a value recurses.
const MAX_DEPTH: usize = 100;

/// Somebody speaks TLS to us.
pub(in crate::redis) const TLS_RECORD: &str = "a TLS record, although this connection has no TLS";

/// The reply is longer than the caller accepts.
pub(in crate::redis) const TOO_LONG: &str = "a reply longer than the limit";
const LENGTH_TOO_LARGE: &str = "a length above the limit";
const MALFORMED: &str = "a malformed reply";

// The first byte of each type that has a length.
const BULK_STRING: u8 = b'$';
const BULK_ERROR: u8 = b'!';
const VERBATIM_STRING: u8 = b'=';
const ARRAY: u8 = b'*';
const SET: u8 = b'~';
const PUSH: u8 = b'>';
const MAP: u8 = b'%';
const ATTRIBUTE: u8 = b'|';

/// Turns the bytes of one connection into values. The result does not depend on how the bytes were split.
#[derive(Debug)]
pub(in crate::redis) struct ReplyReader {
    bytes: Vec<u8>,
    /// Where the value that is being read begins. What is before it has been taken.
    begin: usize,
    /// How many bytes of that value were read and then dropped. So a long list needs no long buffer.
    dropped: usize,
    /// Where the next element of that value begins.
    at: usize,
    /// Up to here, the line that begins at `at` has no end.
    searched: usize,
    /// The arrays, maps etc. that `at` is in, the outermost first.
    open: Vec<Aggregate>,
    /// How many elements those still need.
    needed: usize,
    /// The longest value that is accepted, in bytes.
    pub(in crate::redis) longest: usize,
    /// How deep the lists are that are [packed](crate::redis::Request::pack_lists_at).
    pub(in crate::redis) packed_depth: Option<usize>,
    /// The strings of the list that is being packed.
    packed: Vec<u8>,
}

/// An array, map etc. that lacks elements.
#[derive(Debug)]
struct Aggregate {
    kind: u8,
    needed: usize,
    elements: Vec<Value>,
    /// How deep its elements are.
    depth: usize,
    /// It is a packed list, or in one, and so keeps no elements.
    is_packed: bool,
}

/// The next element of a reply, if it has arrived.
enum Element {
    Value(Value),
    /// An array, map etc. begins, with this many elements.
    Aggregate(u8, usize),
    Incomplete,
}

impl ReplyReader {
    /// Accepts values of up to `longest` bytes.
    pub(in crate::redis) fn new(longest: usize) -> Self {
        Self {
            bytes: Vec::new(),
            begin: 0,
            dropped: 0,
            at: 0,
            searched: 0,
            open: Vec::new(),
            needed: 0,
            longest,
            packed_depth: None,
            packed: Vec::new(),
        }
    }

    pub(in crate::redis) fn add(&mut self, bytes: &[u8]) {
        self.bytes.drain(..self.at);
        self.dropped += self.at - self.begin;
        self.searched = self.searched.saturating_sub(self.at);
        self.begin = 0;
        self.at = 0;
        self.bytes.extend_from_slice(bytes);
    }

    /// How many bytes belong to no value that was taken.
    pub(in crate::redis) fn len(&self) -> usize {
        self.dropped + self.bytes.len() - self.begin
    }

    /// Whether there are bytes that belong to no value that was taken.
    pub(in crate::redis) fn has_bytes(&self) -> bool {
        self.len() > 0
    }

    /// Takes the next value, or `None` while it is incomplete.
    ///
    /// The error says what arrived instead of a value. Nothing after it can be understood.
    pub(in crate::redis) fn take(&mut self) -> Result<Option<Value>, &'static str> {
        loop {
            let mut complete = match self.element()? {
                Element::Value(value) => Some(value),
                Element::Aggregate(kind, count) => {
                    self.begin_aggregate(kind, count)?;
                    if count == 0 { self.end_aggregate() } else { None }
                }
                Element::Incomplete if self.len() > self.longest => return Err(TOO_LONG),
                Element::Incomplete => return Ok(None),
            };

            // It may be the last element of one aggregate, which may be the last of another.
            while let Some(value) = complete {
                let Some(aggregate) = self.open.last_mut() else {
                    self.end_reply();
                    return Ok(Some(value));
                };
                if !aggregate.is_packed {
                    aggregate.elements.push(value);
                }
                aggregate.needed -= 1;
                self.needed -= 1;
                complete = if aggregate.needed == 0 { self.end_aggregate() } else { None };
            }
        }
    }

    /// Marks the bytes so far as taken, and empties the buffer if no others follow.
    fn end_reply(&mut self) {
        self.begin = self.at;
        self.dropped = 0;
        if !self.has_bytes() {
            self.bytes.clear();
            self.bytes.shrink_to(KEPT_CAPACITY);
            self.begin = 0;
            self.at = 0;
            self.searched = 0;
        }
    }

    /// Opens an array, map etc. whose header has announced `count` entries. Fails if the reply would exceed a limit.
    fn begin_aggregate(&mut self, kind: u8, count: usize) -> Result<(), &'static str> {
        let has_pairs = matches!(kind, MAP | ATTRIBUTE);
        let needed = if has_pairs { 2 * count } else { count };
        self.needed += needed;
        if self.needed > self.longest / BYTES_PER_VALUE {
            return Err("a reply of too many values");
        }
        if self.open.len() == MAX_DEPTH {
            return Err("a reply that is nested too deeply");
        }

        let own_depth = self.open.last().map_or(0, |outer| outer.depth);
        let is_packed = self.is_packing() || (kind == ARRAY && self.packed_depth == Some(own_depth));
        // A map counts as a list of pairs, so that a depth means the same in RESP2 and RESP3.
        let depth = own_depth + if kind == MAP { 2 } else { 1 };

        // The header may lie, so reserve memory only for as many elements as can have arrived.
        let most_arrived = (self.bytes.len() - self.at) / SHORTEST_VALUE;
        let elements = if is_packed { Vec::new() } else { Vec::with_capacity(needed.min(most_arrived)) };
        self.open.push(Aggregate { kind, needed, elements, depth, is_packed });
        Ok(())
    }

    fn is_packing(&self) -> bool {
        self.open.last().is_some_and(|aggregate| aggregate.is_packed)
    }

    /// Closes the innermost aggregate, and returns its value. `None` for an attribute, which only describes the next value.
    fn end_aggregate(&mut self) -> Option<Value> {
        let Aggregate { kind, elements, is_packed, .. } = self.open.pop()?;
        if self.is_packing() {
            // Its strings are already in the packed list around it, which only counts this placeholder.
            return Some(Value::Nil);
        }
        if is_packed {
            return Some(Value::BulkString(self.take_packed()));
        }
        match kind {
            ATTRIBUTE => None,
            SET => Some(Value::Set(elements)),
            MAP => Some(map_of(elements)),
            PUSH => Some(push_of(elements)),
            _ => Some(Value::Array(elements)),
        }
    }

    /// Takes the packed list. A short one is copied, which leaves its buffer for the next.
    fn take_packed(&mut self) -> Vec<u8> {
        if self.packed.len() > LONGEST_COPIED {
            self.packed.shrink_to_fit();
            return std::mem::take(&mut self.packed);
        }
        let copy = self.packed.clone();
        self.packed.clear();
        copy
    }

    /// Reads the element at `at`, and moves behind it.
    fn element(&mut self) -> Result<Element, &'static str> {
        // Bytes beyond the limit are ignored: in smaller reads they would not be there yet.
        let limit = self.begin.saturating_add(self.longest).saturating_sub(self.dropped);
        let bytes = &self.bytes[..self.bytes.len().min(limit)];
        let Some(&kind) = bytes.get(self.at) else { return Ok(Element::Incomplete) };
        let has_length = match kind {
            BULK_STRING | BULK_ERROR | VERBATIM_STRING | ARRAY | SET | PUSH | MAP | ATTRIBUTE => true,
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => false,
            // An alert, or a part of a handshake.
            0x15 | 0x16 if self.at == self.begin && self.dropped == 0 && self.open.is_empty() => {
                return Err(TLS_RECORD);
            }
            _ => return Err("a reply of no known type"),
        };
        let is_packing = self.is_packing();
        if is_packing && !matches!(kind, BULK_STRING | ARRAY) {
            return Err(MALFORMED);
        }

        // The first line has the whole value, or its length.
        let start = self.at + 1;
        let Some(end) = line_end(bytes, self.searched.max(start)) else {
            // The last byte may be the first half of the line's end.
            self.searched = bytes.len().saturating_sub(1);
            // A length is refused as soon as it has too many digits; the type and half a line end are none.
            let is_too_long = has_length && bytes.len() - self.at > longest_length(self.longest) + 2;
            return if is_too_long { Err(LENGTH_TOO_LARGE) } else { Ok(Element::Incomplete) };
        };
        let line = &bytes[start..end];
        let next = end + 2;
        if !has_length {
            let value = match (kind, line) {
                (b'+', b"OK") => Value::Okay,
                (b'+', line) => Value::SimpleString(str::from_utf8(line).map_err(|_| MALFORMED)?.to_owned()),
                (b':', line) => Value::Int(number(line)?),
                (b'_', b"") => Value::Nil,
                _ => rare(&bytes[self.at..next])?,
            };
            self.at = next;
            return Ok(Element::Value(value));
        }
        if line == b"-1" && !is_packing && matches!(kind, BULK_STRING | ARRAY) {
            self.at = next;
            return Ok(Element::Value(Value::Nil));
        }
        let length = length(line, self.longest)?;
        if !matches!(kind, BULK_STRING | BULK_ERROR | VERBATIM_STRING) {
            self.at = next;
            return Ok(Element::Aggregate(kind, length));
        }

        // The bytes of a string follow.
        let end = next + length;
        match bytes.get(end..end + 2) {
            Some(b"\r\n") => {}
            Some(_) => return Err("a string without its end"),
            None => return Ok(Element::Incomplete),
        }
        let value = match kind {
            BULK_STRING if is_packing => {
                self.packed.extend_from_slice(&length.to_ne_bytes());
                self.packed.extend_from_slice(&bytes[next..end]);
                Value::Nil
            }
            BULK_STRING => Value::BulkString(bytes[next..end].to_vec()),
            _ => rare(&bytes[self.at..end + 2])?,
        };
        self.at = end + 2;
        Ok(Element::Value(value))
    }
}

/// Makes a map of alternating keys and values.
fn map_of(elements: Vec<Value>) -> Value {
    let mut pairs = Vec::new();
    let mut elements = elements.into_iter();
    while let Some(key) = elements.next()
        && let Some(value) = elements.next()
    {
        pairs.push((key, value));
    }
    Value::Map(pairs)
}

/// Makes a push message, whose first element names its kind.
fn push_of(elements: Vec<Value>) -> Value {
    let mut elements = elements.into_iter();
    let name = match elements.next() {
        Some(Value::BulkString(name)) => String::from_utf8_lossy(&name).into_owned(),
        Some(Value::SimpleString(name)) => name,
        _ => String::new(),
    };
    let kind = match &*name {
        "message" => PushKind::Message,
        "subscribe" => PushKind::Subscribe,
        _ => PushKind::Other(name),
    };
    Value::Push { kind, data: elements.collect() }
}

/// Where the first line end is, searched for from `from` on.
fn line_end(bytes: &[u8], mut from: usize) -> Option<usize> {
    loop {
        from += bytes.get(from..)?.iter().position(|byte| *byte == b'\r')?;
        if *bytes.get(from + 1)? == b'\n' {
            return Some(from);
        }
        from += 1;
    }
}

/// A value of a type that is rare in replies, or that only the `redis` crate can make, such as an error.
fn rare(bytes: &[u8]) -> Result<Value, &'static str> {
    redis::parse_redis_value(bytes).map_err(|_| MALFORMED)
}

/// How many digits a length within the limit can have.
const fn longest_length(longest: usize) -> usize {
    longest.ilog10() as usize + 2
}

/// The length of a string, or the number of elements of an aggregate.
fn length(line: &[u8], longest: usize) -> Result<usize, &'static str> {
    if line.len() > longest_length(longest) {
        return Err(LENGTH_TOO_LARGE);
    }
    if line.is_empty() || !line.iter().all(u8::is_ascii_digit) {
        return Err("a malformed length");
    }
    let append = |length: usize, digit: &u8| length.checked_mul(10)?.checked_add(usize::from(digit - b'0'));
    line.iter().try_fold(0, append).filter(|length| *length <= longest).ok_or(LENGTH_TOO_LARGE)
}

fn number<T: FromStr>(line: &[u8]) -> Result<T, &'static str> {
    let digits = str::from_utf8(line).ok().filter(|digits| !digits.starts_with('+'));
    digits.and_then(|digits| digits.parse().ok()).ok_or(MALFORMED)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::tests::values::without_attributes;

    const LONGEST: usize = 64 << 10;

    /// One complete value of every type, the empty and nested ones too.
    const VALUES: &[&[u8]] = &[
        b"+OK\r\n",
        b"+\r\n",
        b"-ERR wrong\r\n",
        b":-12\r\n",
        b"_\r\n",
        b",1.5\r\n",
        b"#t\r\n",
        b"(12345678901234567890\r\n",
        b"$-1\r\n",
        b"$0\r\n\r\n",
        b"$5\r\na\r\nbc\r\n",
        b"!5\r\nERR x\r\n",
        b"=7\r\ntxt:abc\r\n",
        b"*-1\r\n",
        b"*0\r\n",
        b"*2\r\n:1\r\n$1\r\nx\r\n",
        b"~1\r\n+a\r\n",
        b"%0\r\n",
        b"%1\r\n+k\r\n*2\r\n:1\r\n:2\r\n",
        b"|1\r\n+k\r\n+v\r\n:7\r\n",
        b"|0\r\n*1\r\n|1\r\n+k\r\n+v\r\n:7\r\n",
        b">2\r\n+message\r\n$1\r\nx\r\n",
        b"*2\r\n*1\r\n*0\r\n%1\r\n+a\r\n$-1\r\n",
    ];

    fn take(bytes: &[u8]) -> Result<Option<Value>, &'static str> {
        let mut reader = ReplyReader::new(LONGEST);
        reader.add(bytes);
        reader.take()
    }

    #[test]
    fn a_reply_of_too_many_values_is_refused_before_they_arrive() {
        for (reply, is_accepted) in [
            (&b"*2048\r\n"[..], true),
            (b"*2049\r\n", false),
            (b"%1025\r\n", false),
            (b"*1\r\n*2048\r\n", false),
        ] {
            assert_eq!(take(reply).is_ok(), is_accepted, "{}", String::from_utf8_lossy(reply));
        }
    }

    #[test]
    fn a_packed_list_is_one_string_in_both_protocols_however_it_arrives() {
        let long = "x".repeat(LONGEST_COPIED);
        let entry = |text: &str| format!("*2\r\n$1\r\na\r\n*2\r\n$0\r\n\r\n${}\r\n{text}\r\n", text.len());
        let packed = |text| {
            let strings =
                ["a", "", text].map(|text: &str| [&text.len().to_ne_bytes(), text.as_bytes()].concat());
            Value::BulkString(strings.concat())
        };
        let pair = format!("$1\r\ns\r\n*3\r\n{}{}{}", entry("b\r\n"), entry(&long), entry("c"));
        let (name, entries) =
            (Value::BulkString(b"s".into()), Value::Array(["b\r\n", &long, "c"].map(packed).into()));
        let map = Value::Map(vec![(name.clone(), entries.clone())]);
        for (head, expected) in
            [("*1\r\n*2\r\n", Value::Array(vec![Value::Array(vec![name, entries])])), ("%1\r\n", map)]
        {
            for size in [1, 7, usize::MAX] {
                let mut reader = ReplyReader { packed_depth: Some(3), ..ReplyReader::new(2 * LONGEST) };
                let reply = format!("{head}{pair}");
                let values = reply.as_bytes().chunks(size).filter_map(|chunk| {
                    reader.add(chunk);
                    reader.take().expect("a good reply")
                });
                assert!(values.eq([expected.clone()]), "{head:?} in parts of {size}");
            }
        }
        for other_than_string in [&b"*1\r\n:1\r\n"[..], b"*1\r\n$-1\r\n"] {
            let mut reader = ReplyReader { packed_depth: Some(0), ..ReplyReader::new(LONGEST) };
            reader.add(other_than_string);
            assert!(reader.take().is_err());
        }
    }

    #[test]
    fn it_reads_what_the_crate_reads_and_no_part_of_it() {
        for value in VALUES {
            let shown = String::from_utf8_lossy(value);
            let expected = without_attributes(redis::parse_redis_value(value).expect("a value"));
            assert_eq!(take(value), Ok(Some(expected.clone())), "{shown:?}");
            assert_eq!(take(&[value, &b"+next\r\n"[..]].concat()), Ok(Some(expected.clone())), "{shown:?}");
            let mut reader = ReplyReader::new(LONGEST);
            for end in 0..value.len() {
                assert_eq!(take(&value[..end]), Ok(None), "{end} bytes of {shown:?}");
                assert_eq!(reader.take(), Ok(None), "{end} bytes of {shown:?}, one by one");
                reader.add(&value[end..=end]);
            }
            assert_eq!(reader.take(), Ok(Some(expected)), "{shown:?}");
            assert!(!reader.has_bytes());
        }
    }

    #[test]
    fn it_reads_any_bytes_as_the_crate_does_or_refuses_them() {
        let alphabet: [&[u8]; 20] = [
            b"+", b"-", b":", b"_", b"$", b"*", b"%", b">", b"0", b"1", b"2", b"9", b"-1", b"+1", b"OK",
            b"\r\n", b"\r", b"\n", b"x", b"\xff",
        ];
        // Sequences of four of them, behind each of these beginnings. The full run has every one.
        let (mut read, step) = (0, servers::rounds(1, 13));
        for beginning in [&b""[..], b"*1\r\n", b"*2\r\n:1\r\n", b"%1\r\n"] {
            for number in (0..alphabet.len().pow(4)).step_by(step) {
                let words = [1, 20, 400, 8000].map(|place| alphabet[number / place % alphabet.len()]);
                let bytes = [beginning, &words.concat(), b"\r\n"].concat();
                let mut reader = ReplyReader::new(LONGEST);
                reader.add(&bytes);
                if let Ok(Some(value)) = reader.take()
                    && !reader.has_bytes()
                    && !bytes.contains(&b'>')
                {
                    read += 1;
                    let shown = String::from_utf8_lossy(&bytes);
                    assert_eq!(redis::parse_redis_value(&bytes).as_ref(), Ok(&value), "{shown:?}");
                }
            }
        }
        assert!(read * step > 100, "{read} are values");
    }

    #[test]
    fn what_is_not_a_reply_is_refused_as_soon_as_possible() {
        let hostile: &[&[u8]] = &[
            b"HTTP/1.1 400 Bad Request\r\n",
            b"\0",
            b"\r\n",
            b"$-2\r\n",
            b"$x\r\n",
            b"$\r\n",
            b"$+5\r\n",
            b"$99999999999999999999999",
            // As long as that, though it says 5: it must not depend on where a read ends.
            b"$00000005\r\nabcde\r\n",
            b"$1048576\r\n",
            b"$3\r\nabcde",
            b"!-1\r\n",
            b"=-1\r\n",
            b"*?\r\n",
            b"*-2\r\n",
            b"*999999999999\r\n",
            b"*60000\r\n",
            b"%-1\r\n",
            b"%18446744073709551615\r\n",
            b"%30000\r\n",
            b"~-1\r\n",
            b">-1\r\n",
            b"|-1\r\n",
            b"*1\r\nHTTP",
            // Counts that are small one by one and too many together.
            b"*20000\r\n*20000\r\n*20000\r\n",
        ];
        for bytes in hostile {
            assert!(take(bytes).is_err(), "{:?}", String::from_utf8_lossy(bytes));
        }
    }

    #[test]
    fn endless_replies_are_refused_at_the_limit() {
        let line = [&b"+"[..], &vec![b'x'; LONGEST]].concat();
        assert_eq!(take(&line[..LONGEST]), Ok(None));
        assert_eq!(take(&line), Err(TOO_LONG));
        assert!(take(&[&b"$65530\r\n"[..], &vec![b'x'; LONGEST]].concat()).is_err());
        for beginning in [b"*1\r\n", b"|0\r\n"] {
            assert!(take(&beginning.repeat(100_000)).is_err());
        }
        let deep = |depth| [b"*1\r\n".repeat(depth), b":1\r\n".to_vec()].concat();
        assert!(take(&deep(MAX_DEPTH)).is_ok() && take(&deep(MAX_DEPTH + 1)).is_err());
    }

    #[test]
    fn a_long_list_needs_no_long_buffer_and_still_counts_against_the_limit() {
        let element = [&b"$1000\r\n"[..], &[b'x'; 1000], b"\r\n"].concat();
        for (count, expected) in [(60, Ok(true)), (70, Err(TOO_LONG))] {
            let mut reader = ReplyReader::new(LONGEST);
            reader.add(format!("*{count}\r\n").as_bytes());
            let mut steps = (0..count).map(|_| {
                reader.add(&element);
                assert!(reader.bytes.len() < 2 * element.len());
                reader.take().map(|value| value.is_some())
            });
            assert_eq!(steps.find(|step| *step != Ok(false)), Some(expected));
        }
    }

    #[test]
    fn the_memory_of_a_long_reply_is_released() {
        const LONG: usize = 8 << 20;
        let mut reader = ReplyReader::new(2 * LONG);
        reader.add(&[format!("${LONG}\r\n").as_bytes(), &vec![b'x'; LONG], b"\r\n"].concat());
        assert!(matches!(reader.take(), Ok(Some(Value::BulkString(text))) if text.len() == LONG));
        assert!(reader.bytes.capacity() <= KEPT_CAPACITY);
    }
}
