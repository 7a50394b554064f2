//! Decoding replies, in RESP2 and RESP3.

use std::sync::Arc;

use redis::{FromRedisValue, Value};

use crate::redis::{CallError, ErrorClass, ErrorCode, Outcome};
use crate::runner::model::{Entry, Fields};

/// Whether an error says that the stream or its group does not exist, or may not.
pub(crate) fn may_lack_group(error: &CallError) -> bool {
    // A blocked fetch is ended with UNBLOCKED when the stream is deleted, and also at a failover.
    matches!(error.code(), Some(ErrorCode::NoGroup | ErrorCode::Unblocked))
}

/// Whether the ACL refused a call, or a command in its script.
pub(crate) fn is_denied(error: &(dyn std::error::Error + 'static)) -> bool {
    CallError::code_in(error).is_some_and(ErrorCode::is_denial)
}

/// The error for a reply of another kind than the command's.
pub(super) fn unexpected(reply: &Value) -> CallError {
    let mut shown = format!("{reply:?}");
    shown.truncate(shown.char_indices().nth(200).map_or(shown.len(), |(end, _)| end));
    invalid(format!("the server sent a reply that does not fit the command: {shown}"))
}

/// The error for a reply with a part that cannot be read.
pub(super) fn malformed() -> CallError {
    invalid("the server sent a reply with a part that does not fit the command".to_owned())
}

fn invalid(message: String) -> CallError {
    CallError::new(Outcome::Unknown, ErrorClass::Permanent, message)
}

/// Reads a reply as a type of the `redis` crate. A tuple needs a list of exactly its length.
pub(super) fn decode<T: FromRedisValue>(reply: Value) -> Result<T, CallError> {
    T::from_redis_value(reply).map_err(|_| malformed())
}

/// An integer, also if it was sent as text.
pub(super) fn int(value: &Value) -> Option<i64> {
    match value {
        Value::Int(number) => Some(*number),
        other => text(other)?.parse().ok(),
    }
}

/// An integer that is not negative.
pub(super) fn unsigned(value: &Value) -> Option<u64> {
    u64::try_from(int(value)?).ok()
}

/// A string that is UTF-8.
pub(super) fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        Value::SimpleString(text) => Some(text),
        Value::Okay => Some("OK"),
        _ => None,
    }
}

/// The bytes of a string.
pub(super) fn bytes(value: Value) -> Option<Vec<u8>> {
    match value {
        Value::BulkString(bytes) => Some(bytes),
        Value::SimpleString(text) => Some(text.into_bytes()),
        _ => None,
    }
}

/// The text of these bytes. Those that are not UTF-8 are replaced.
pub(super) fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The values of a list. A nil is an empty list.
pub(super) fn list(value: Value) -> Option<Vec<Value>> {
    match value {
        Value::Array(values) | Value::Set(values) => Some(values),
        Value::Nil => Some(Vec::new()),
        _ => None,
    }
}

/// The values of a list that has exactly this many.
pub(super) fn array<const N: usize>(value: Value) -> Option<[Value; N]> {
    list(value)?.try_into().ok()
}

/// The strings of a list. Other values are left out.
pub(super) fn texts<C: FromIterator<String>>(value: Value) -> C {
    list(value).unwrap_or_default().iter().filter_map(text).map(str::to_owned).collect()
}

/// The pairs of a map. RESP2, and every script, sends them as a flat list.
pub(super) fn pairs(value: Value) -> Option<Vec<(Value, Value)>> {
    match value {
        Value::Map(pairs) => Some(pairs),
        other => {
            let mut values = list(other)?.into_iter();
            let mut pairs = Vec::new();
            while let Some(key) = values.next() {
                pairs.push((key, values.next()?));
            }
            Some(pairs)
        }
    }
}

/// The fields and values of a hash. Pairs that are not text are left out.
pub(super) fn text_pairs(hash: Value) -> Option<Vec<(String, String)>> {
    let owned = |(field, value): &(Value, Value)| Some((text(field)?.to_owned(), text(value)?.to_owned()));
    Some(pairs(hash)?.iter().filter_map(owned).collect())
}

/// The replies to TIME and HGETALL: the server's time in Unix ms, and the hash's [`text_pairs`].
pub(super) fn time_and_hash(replies: Vec<Value>) -> Option<(u64, Vec<(String, String)>)> {
    let [Value::Array(time), hash] = <[Value; 2]>::try_from(replies).ok()? else { return None };
    let now_ms = unsigned(time.first()?)? * 1000 + unsigned(time.get(1)?)? / 1000;
    Some((now_ms, text_pairs(hash)?))
}

/// The two numbers of an entry's id.
pub(super) fn parse_id(id: &str) -> Option<(u64, u64)> {
    let (ms, number) = id.split_once('-')?;
    Some((ms.parse().ok()?, number.parse().ok()?))
}

impl Entry {
    /// Reads `[id, [field, value, ...]]`, as a first delivery. An entry that was deleted has no fields.
    pub(super) fn from_value(value: Value) -> Option<Self> {
        let [id, fields] = array(value)?;
        let fields = pairs(fields)?.into_iter().map(|(name, value)| Some((bytes(name)?, bytes(value)?)));
        let fields = fields.collect::<Option<_>>()?;
        Some(Self { id: text(&id)?.into(), fields, deliveries: 1, has_waited: false })
    }

    /// The same for an entry that will be acknowledged. The server would refuse every batch with an invalid id in it.
    pub(super) fn from_delivery(value: Value) -> Option<Self> {
        Self::from_value(value).filter(|entry| parse_id(&entry.id).is_some())
    }

    /// The same for an entry that arrives [packed](crate::redis::Request::pack_lists_at): its id and fields in one string.
    pub(super) fn from_packed_delivery(value: Value) -> Option<Self> {
        let read_id = |id: &[u8]| str::from_utf8(id).ok().filter(|id| parse_id(id).is_some()).map(Arc::from);
        let (id, fields) = Fields::unpack(bytes(value)?, read_id)?;
        Some(Self { id, fields, deliveries: 1, has_waited: false })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::tests::bulk;

    #[test]
    fn a_delivery_with_an_invalid_id_is_refused() {
        let entry = |id: &str| Value::Array(vec![Value::BulkString(id.into()), Value::Array(Vec::new())]);
        let read = ["1-0", "1-", "1x0", "1$-0"].map(|id| Entry::from_delivery(entry(id)).is_some());
        assert_eq!(read, [true, false, false, false]);
    }

    #[test]
    fn entries_are_read_as_servers_write_them() {
        let fields = || Value::Array(vec![bulk("payload"), bulk("{}")]);
        let entry = Entry::from_value(Value::Array(vec![bulk("1-0"), fields()])).expect("an entry");
        assert_eq!((&*entry.id, entry.attempt(), entry.message()), ("1-0", 1, Some(&b"{}"[..])));
        let retried = Value::Array(vec![bulk("payload"), bulk("{}"), bulk("retry"), bulk("1-0 3 group")]);
        let entry = Entry::from_value(Value::Array(vec![bulk("9-0"), retried])).expect("an entry");
        assert_eq!((&*entry.id, entry.task_id(), entry.attempt()), ("9-0", "1-0", 4));
        let deleted = Entry::from_value(Value::Array(vec![bulk("1-0"), Value::Array(Vec::new())]));
        assert!(deleted.is_some_and(|entry| entry.fields.is_empty() && entry.message().is_none()));
        let odd = [
            Value::Nil,
            Value::Int(1),
            Value::Array(vec![bulk("1-0")]),
            Value::Array(vec![Value::Int(1), fields()]),
        ];
        for value in odd {
            assert!(Entry::from_value(value).is_none());
        }
    }
}
