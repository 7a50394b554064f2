//! The JSON that the task queue stores in Redis, and shares with the Go TaskRunner.
//!
//! If a message is not `unique` and its `unique_lock_value` begins with `owed:`, it comes from a delayed task whose key the
//! leader could not compute. The first worker that can compute the key takes the lock, and uses the text after `owed:` as
//! the lock's value.
//!
//! A producer must put `start_by_ms` within the first kilobyte. Otherwise the runner cannot tell after a crash whether the
//! task had started.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use base32::Alphabet::Rfc4648;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use sha1::{Digest, Sha1};

use super::idempotency::Fingerprint;

/// The field of a stream's entry that has the task. Most entries have no other.
pub(crate) const FIELD: &str = "payload";
/// The field that a periodic task has in addition: when it was due, in Unix ms.
pub(crate) const DUE_FIELD: &str = "due";
/// The field that a task has in addition if it has failed and is back in the stream, or got its id before its entry. See [`Retried`].
pub(crate) const RETRY_FIELD: &str = "retry";

/// The id and the earlier attempts of a task that was not dispatched with its entry, but has failed, was delayed or is a
/// follow-up: `<first id> <attempts> <group>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retried<'a> {
    /// The id that the task got when it was added to the queue.
    pub(crate) first_id: &'a str,
    /// How many attempts it has had.
    pub(crate) attempts: u32,
    /// The group that tries it again. Other groups of the stream get the entry, too. Empty for a delayed task, which all of them
    /// run.
    pub(crate) group: &'a str,
}

impl<'a> Retried<'a> {
    /// Reads the field. Anybody can write one that has another form, which is ignored.
    pub(crate) fn parse(field: &'a [u8]) -> Option<Self> {
        let mut parts = std::str::from_utf8(field).ok()?.splitn(3, ' ');
        let (first_id, attempts, group) = (parts.next()?, parts.next()?.parse().ok()?, parts.next()?);
        // Scripts end an id at any white space.
        let is_id = !first_id.is_empty() && !first_id.contains(char::is_whitespace);
        is_id.then_some(Self { first_id, attempts, group })
    }

    pub(crate) fn to_field(self) -> String {
        let Self { first_id, attempts, group } = self;
        format!("{first_id} {attempts} {group}")
    }
}

/// A task in the stream.
///
/// It is read as leniently as the Go version reads it: a field that is absent or null has its zero value, and an
/// unknown one is ignored.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct TaskMessage<'a> {
    #[serde(default, deserialize_with = "or_zero")]
    pub(crate) unique: bool,
    /// Seconds.
    #[serde(default, deserialize_with = "or_zero")]
    pub(crate) unique_for: i64,
    /// The unique lock's name, see [`UniqueLock`].
    #[serde(borrow, default, deserialize_with = "or_empty")]
    pub(crate) unique_key: Cow<'a, str>,
    #[serde(borrow, default, deserialize_with = "or_empty")]
    pub(crate) unique_lock_value: Cow<'a, str>,
    /// Nanoseconds.
    #[serde(default, deserialize_with = "or_zero")]
    pub(crate) reservation_timeout: i64,
    #[serde(borrow, default, deserialize_with = "or_empty")]
    pub(crate) task_name: Cow<'a, str>,
    /// Only for people to see. Go ignores it.
    #[serde(default, deserialize_with = "or_ignored", skip_serializing_if = "Option::is_none")]
    pub(crate) idempotency_key: Option<String>,
    /// By when the task has to start, in Unix ms.
    #[serde(default, deserialize_with = "or_ignored", skip_serializing_if = "Option::is_none")]
    #[serde(rename = "start_by_ms")]
    pub(crate) expires_at: Option<u64>,
    /// The retries and the timeout that its producer has set, for a worker that has only its name. Go ignores them.
    #[serde(default, deserialize_with = "or_ignored", skip_serializing_if = "Option::is_none")]
    pub(crate) max_retries: Option<u32>,
    #[serde(default, deserialize_with = "or_ignored", skip_serializing_if = "Option::is_none")]
    pub(crate) timeout_ms: Option<NonZeroU64>,
    /// The payload's own text. Parsing it would change numbers that fit no Rust type.
    #[serde(borrow, default = "null")]
    pub(crate) payload: &'a RawValue,
}

impl<'a> TaskMessage<'a> {
    /// Precedes the value of a lock that a worker has yet to take.
    const OWED_PREFIX: &'static str = "owed:";

    /// Reads an entry's field. The error says what is wrong with it.
    pub(crate) fn parse(field: &'a [u8]) -> Result<Self, String> {
        object(field, "message of a task")
    }

    /// Whether a message has a deadline within its first kilobyte. For other messages, this is much faster than parsing.
    pub(crate) fn has_expiry(field: &'a [u8]) -> bool {
        let head = &field[..field.len().min(1024)];
        let head = str::from_utf8(head)
            .or_else(|cut| str::from_utf8(&head[..cut.valid_up_to()]))
            .unwrap_or_default();
        head.contains("start_by_ms") && Self::parse(field).is_ok_and(|message| message.expires_at.is_some())
    }

    /// The lock that is released when the task has ended.
    pub(crate) fn lock(&self) -> Option<UniqueLock> {
        if !self.unique || self.unique_lock_value.is_empty() {
            return None;
        }
        // The Go version leaves out the key if the task has none.
        let name = if self.unique_key.is_empty() { &self.task_name } else { &self.unique_key };
        Some(UniqueLock { name: name.to_string(), value: self.unique_lock_value.to_string() })
    }

    /// Leaves it to a worker to take the task's lock, with this value.
    pub(crate) fn owe_lock(&mut self, value: &str) {
        self.unique_lock_value = format!("{}{value}", Self::OWED_PREFIX).into();
    }

    /// The value of the lock that a worker has yet to take.
    pub(crate) fn owed_lock_value(&self) -> Option<&str> {
        self.unique_lock_value.strip_prefix(Self::OWED_PREFIX).filter(|_| !self.unique)
    }

    /// How long its lock lasts, at most 100 years: servers refuse times that end beyond their clock's range.
    pub(crate) fn lock_lasts(&self) -> Duration {
        const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
        Duration::from_secs(u64::try_from(self.unique_for).unwrap_or(0)).min(LONGEST)
    }

    /// How often the task asks for a heartbeat, if it does.
    pub(crate) fn heartbeat_interval(&self) -> Option<Duration> {
        u64::try_from(self.reservation_timeout).ok().filter(|nanos| *nanos > 0).map(Duration::from_nanos)
    }

    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("all keys are text, and the payload is JSON")
    }

    /// The JSON up to the payload, which is the last field.
    pub(crate) fn json_before_payload(&self) -> String {
        let mut json = self.to_json();
        json.truncate(json.len() - self.payload.get().len() - "}".len());
        json
    }
}

/// The lock of a unique task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UniqueLock {
    /// The task's name, or `<task>:<key>`.
    pub(crate) name: String,
    /// Identifies the holder.
    pub(crate) value: String,
}

impl UniqueLock {
    /// A new lock for a task of this stream. Its value is the `nonce` followed by the scope.
    pub(crate) fn new(stream: &str, task: &str, name: String, nonce: &[u8]) -> Self {
        Self {
            name,
            value: base32::encode(Rfc4648 { padding: false }, nonce) + &Self::scope_of(stream, task),
        }
    }

    /// `@` and 16 characters that identify a task of one stream. Locks with different scopes do not exclude each other.
    pub(crate) fn scope_of(stream: &str, task: &str) -> String {
        // A stream's name has no control characters, so the separator is unambiguous.
        let digest = Sha1::digest(format!("{stream}\n{task}"));
        format!("@{}", base32::encode(Rfc4648 { padding: false }, &digest[..10]))
    }

    /// The scope in the value. Go writes none.
    pub(crate) fn scope(&self) -> &str {
        self.value.rfind('@').map_or("", |at| &self.value[at..])
    }

    /// Makes a message name this lock.
    pub(crate) fn put_into<'a>(&self, message: &'a str) -> Cow<'a, str> {
        match TaskMessage::parse(message.as_bytes()) {
            Ok(parsed) if parsed.lock().is_some_and(|lock| lock.name != self.name) => {
                TaskMessage { unique_key: self.name.as_str().into(), ..parsed }.to_json().into()
            }
            _ => message.into(),
        }
    }
}

/// A task in the sorted set of delayed tasks.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct DelayedMessage<'a> {
    #[serde(borrow, default, deserialize_with = "or_empty")]
    pub(crate) id: Cow<'a, str>,
    #[serde(borrow, default, deserialize_with = "or_empty")]
    pub(crate) task: Cow<'a, str>,
    /// Unix seconds, rounded up. The score has the exact time.
    #[serde(default, deserialize_with = "or_zero")]
    pub(crate) time: i64,
    /// Its queue's name. Go writes none, and ignores it.
    #[serde(default, deserialize_with = "or_ignored")]
    pub(crate) queue: Cow<'a, str>,
    #[serde(default, deserialize_with = "or_ignored")]
    pub(crate) headers: BTreeMap<String, String>,
    /// The name of its unique lock and for how many ms that lasts, for a leader that does not know the task.
    #[serde(default, deserialize_with = "or_ignored")]
    pub(crate) lock: Option<(String, NonZeroU64)>,
    /// Whether it is unique, but its producer has left it to others to compute the lock's name.
    #[serde(default, deserialize_with = "or_ignored")]
    pub(crate) needs_lock: bool,
    /// The queue of a follow-up that waits in another one.
    #[serde(default, deserialize_with = "or_ignored")]
    pub(crate) target: Option<String>,
    #[serde(default, deserialize_with = "or_ignored")]
    pub(crate) idempotency_key: Option<String>,
    #[serde(default, deserialize_with = "or_ignored")]
    #[serde(rename = "start_by_ms")]
    pub(crate) expires_at: Option<u64>,
    #[serde(default, deserialize_with = "or_ignored")]
    pub(crate) max_retries: Option<u32>,
    #[serde(default, deserialize_with = "or_ignored")]
    pub(crate) timeout_ms: Option<NonZeroU64>,
    #[serde(borrow, default = "null")]
    pub(crate) payload: &'a RawValue,
}

impl<'a> DelayedMessage<'a> {
    /// Reads a member of the set. The error says what is wrong with it.
    pub(crate) fn parse(member: &'a [u8]) -> Result<Self, String> {
        let delayed: Self = object(member, "delayed task")?;
        match delayed.task.is_empty() {
            true => Err("it names no task".to_owned()),
            false => Ok(delayed),
        }
    }

    /// Whether it names this queue, or none.
    pub(crate) fn belongs_to(&self, queue: &str) -> bool {
        self.queue.is_empty() || self.queue == queue
    }
}

/// A delayed task's entry, without the two parts that depend on its due time.
pub(crate) struct DelayedDraft {
    /// From the random part of the id up to the value of `time`.
    pub(crate) before_time: String,
    pub(crate) after_time: String,
    pub(crate) fingerprint: Option<Fingerprint>,
}

impl DelayedDraft {
    /// The length of the random part of an id.
    pub(crate) const RANDOM_CHARS: usize = 17;

    pub(crate) fn is_coalescing(&self) -> bool {
        self.before_time.starts_with('c')
    }

    /// Its id, as the script writes it: a version 8 UUID that begins with the due time, so that the task can be found
    /// without a scan.
    pub(crate) fn id(&self, due_micros: u64) -> String {
        let (ms, random) = (due_micros / 1000, &self.before_time[..Self::RANDOM_CHARS]);
        format!("{:08x}-{:04x}-8{:03x}-{random}", ms >> 16, ms & 0xffff, due_micros % 1000)
    }

    /// The due time in Unix µs and the entry, if this is the id of a delayed task.
    pub(crate) fn entry(&self, id: &str) -> Option<(u64, String)> {
        let (high, low, micros, _) = uuid::Uuid::try_parse(id).ok()?.as_fields();
        let due = (u64::from(high) << 16 | u64::from(low)) * 1000 + u64::from(micros & 0xfff);
        let before_time = &self.before_time[Self::RANDOM_CHARS..];
        Some((due, format!(r#"{{"id":"{id}{before_time}{}{}"#, due.div_ceil(1_000_000), self.after_time)))
    }
}

/// Reads a JSON object. The error says what is wrong with it.
fn object<'a, T: Deserialize<'a>>(bytes: &'a [u8], what: &str) -> Result<T, String> {
    let text = std::str::from_utf8(bytes).map_err(|error| format!("it is not UTF-8: {error}"))?;
    // Serde would read an array as the object's values.
    if !text.trim_start().starts_with('{') {
        return Err(format!("it is no {what}: it is not a JSON object"));
    }
    super::read_json(text).map_err(|error| format!("it is no {what}: {error}"))
}

fn null<'a>() -> &'a RawValue {
    RawValue::NULL
}

fn or_zero<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

/// For names that another producer may already use for values of another type.
fn or_ignored<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(from: D) -> Result<T, D::Error> {
    Ok(serde_json::from_str(<&RawValue>::deserialize(from)?.get()).unwrap_or_default())
}

fn or_empty<'de: 'a, 'a, D: Deserializer<'de>>(from: D) -> Result<Cow<'a, str>, D::Error> {
    /// Borrows the text if it has no escapes, which a plain `Cow` does not.
    #[derive(Deserialize)]
    struct BorrowedText<'a>(#[serde(borrow)] Cow<'a, str>);

    Ok(Option::<BorrowedText<'a>>::deserialize(from)?.map_or(Cow::Borrowed(""), |BorrowedText(text)| text))
}

/// A task that can be added to the queue.
#[derive(Debug)]
pub(crate) struct PreparedTask {
    pub(crate) message: String,
    /// The unique lock that it needs, and for how long.
    pub(crate) lock: Option<(UniqueLock, Duration)>,
    pub(crate) queue: Arc<str>,
    /// As a JSON object.
    pub(crate) headers: Option<Arc<str>>,
    pub(crate) lanes: super::lanes::LaneList,
    pub(crate) fingerprint: Option<Fingerprint>,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As the Go version writes it: its encoder escapes what HTML could take for a tag.
    const GO_MESSAGE: &str = r#"{"unique":true,"unique_for":60,"unique_key":"mail:a\u0026b","unique_lock_value":"q83vEjRWeJA=","reservation_timeout":5000000000,"task_name":"mail","payload":{"to":"a\u0026b","n":1790000000000001,"list":[],"x":1.0e-7}}"#;

    #[test]
    fn a_message_of_the_go_version_is_read() {
        let message = TaskMessage::parse(GO_MESSAGE.as_bytes()).expect("a message");
        assert_eq!((message.unique, message.unique_for, &*message.task_name), (true, 60, "mail"));
        let lock = UniqueLock { name: "mail:a&b".to_owned(), value: "q83vEjRWeJA=".to_owned() };
        assert_eq!(message.lock(), Some(lock));
        assert_eq!(message.heartbeat_interval(), Some(Duration::from_secs(5)));
        assert_eq!(message.payload.get(), r#"{"to":"a\u0026b","n":1790000000000001,"list":[],"x":1.0e-7}"#);
        // Nothing is lost on the way back but the escapes.
        assert_eq!(message.to_json(), GO_MESSAGE.replacen(r"\u0026", "&", 1));
    }

    #[test]
    fn a_message_is_written_as_the_go_version_writes_it() {
        let payload = RawValue::from_string("[1,\"two\",null]".to_owned()).expect("JSON");
        let message = TaskMessage {
            unique: false,
            unique_for: 0,
            unique_key: "".into(),
            unique_lock_value: "".into(),
            reservation_timeout: 1,
            task_name: "hello".into(),
            idempotency_key: None,
            expires_at: None,
            max_retries: None,
            timeout_ms: None,
            payload: &payload,
        };
        let expected = r#"{"unique":false,"unique_for":0,"unique_key":"","unique_lock_value":"","reservation_timeout":1,"task_name":"hello","payload":[1,"two",null]}"#;
        assert_eq!(message.to_json(), expected);
        assert_eq!(message.lock(), None);
    }

    #[test]
    fn a_unique_task_of_the_go_version_without_a_key_is_locked_by_its_name() {
        let text = GO_MESSAGE.replace(r"mail:a\u0026b", "");
        let lock = TaskMessage::parse(text.as_bytes()).expect("a message").lock().expect("a lock");
        assert_eq!(lock.name, "mail");
    }

    #[test]
    fn the_earlier_attempts_of_a_task_survive_whatever_the_group_is_called() {
        let retried = Retried { first_id: "17-0", attempts: 3, group: "the group" };
        assert_eq!(Retried::parse(retried.to_field().as_bytes()), Some(retried));
        for odd in ["", "17-0", "17-0 3", "17-0 x group", "17-0 -1 group"] {
            assert_eq!(Retried::parse(odd.as_bytes()), None, "{odd}");
        }
    }

    #[test]
    fn what_is_absent_null_or_unknown_is_read_as_the_go_version_reads_it() {
        for text in [
            "{}",
            r#"{"task_name":null,"unique":null,"unique_for":null,"payload":null}"#,
            r#"{"something":[1,{"else":2}],"payload":null}"#,
        ] {
            let message = TaskMessage::parse(text.as_bytes()).expect("a message");
            assert_eq!((&*message.task_name, message.unique, message.payload.get()), ("", false, "null"));
            assert_eq!(message.heartbeat_interval(), None);
        }
    }

    #[test]
    fn what_is_no_message_is_told() {
        let cases: [(&[u8], &str); 5] = [
            (b"\xff\xfe", "not UTF-8"),
            (b"", "no message"),
            (b"[]", "no message"),
            (b"{\"task_name\":1}", "no message"),
            (b"{} {}", "no message"),
        ];
        for (field, expected) in cases {
            let error = TaskMessage::parse(field).expect_err("no message");
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_delayed_task_is_as_the_go_version_writes_it_and_survives_as_it_is() {
        let member = r#"{"id":"0b3f5bb0-7a5b-4b5e-9a53-9a6e6f1f3c2d","task":"mail","time":1790000000,"payload":{"n":1790000000000001,"a":[]}}"#;
        let delayed = DelayedMessage::parse(member.as_bytes()).expect("a delayed task");
        assert_eq!((&*delayed.task, delayed.time), ("mail", 1_790_000_000));
        assert_eq!(delayed.payload.get(), r#"{"n":1790000000000001,"a":[]}"#);
        assert!(DelayedMessage::parse(b"{}").expect_err("no task").contains("names no task"));
        assert!(DelayedMessage::parse(b"\xff").expect_err("no text").contains("UTF-8"));
    }

    #[test]
    fn json_of_every_kind_survives() {
        for payload in [
            "null",
            "true",
            "0",
            "-0",
            "-1.5e300",
            "1790000000000001",
            "123456789012345678901234567890",
            r#""""#,
            r#""\u0000 \ud83d\ude00 <&> \\ \" /""#,
            "[]",
            "[[],{}]",
            r#"{"":{"a":null,"a":1}}"#,
        ] {
            let text = format!(r#"{{"task_name":"t","payload":{payload}}}"#);
            let json = TaskMessage::parse(text.as_bytes()).expect("a message").to_json();
            assert_eq!(TaskMessage::parse(json.as_bytes()).expect("a message").payload.get(), payload);
        }
    }
}
