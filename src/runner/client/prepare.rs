//! Turning a payload into the message that is stored, with its lock, id and headers.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::handle::Client;
use super::payload::{check_size, to_json, write_between};
use crate::base::millis;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    AnyTask, DelayedDraft, Fingerprint, IdempotencyKey, LaneList, PreparedTask, Tag, TaskMessage, UniqueLock,
};

const MAX_HEADERS: usize = 32;
/// Of all names and values together.
const MAX_HEADER_BYTES: usize = 8 << 10;

/// The options of a dispatch that go into its messages.
#[derive(Clone, Debug, Default)]
pub(super) struct MessageOptions {
    pub(super) key: Option<IdempotencyKey>,
    /// Whether the key applies to each different payload, and not to the dispatch as a whole.
    pub(super) is_bulk: bool,
    /// In Unix ms.
    pub(super) expires_at: Option<u64>,
}

impl MessageOptions {
    pub(super) fn is_empty(&self) -> bool {
        self.key.is_none() && self.expires_at.is_none()
    }
}

/// Prepares tasks of one name for a client's queue. The messages of those without a lock differ only in their payloads.
pub(super) struct Preparer<'a> {
    client: &'a Client,
    task: &'a AnyTask,
    headers: Option<Arc<str>>,
    options: MessageOptions,
    /// The JSON of a message without a lock, up to its payload.
    before_payload: Cow<'a, str>,
}

impl<'a> Preparer<'a> {
    pub(super) fn new(
        client: &'a Client,
        task: &'a AnyTask,
        headers: Option<Arc<str>>,
        options: MessageOptions,
    ) -> Self {
        let mut preparer = Self { client, task, headers, options, before_payload: Cow::default() };
        preparer.before_payload = if preparer.options.is_empty() {
            task.before_payload().into()
        } else {
            preparer.message(None, RawValue::NULL).json_before_payload().into()
        };
        preparer
    }

    /// Prepares a task that goes to the queue at once.
    pub(super) fn prepare(&self, payload: &(impl Serialize + ?Sized)) -> Result<PreparedTask, Error> {
        let task = self.task;
        let name = task.name();

        // Nothing else needs a plain task's payload, so it is written straight into the message.
        let is_plain = !task.is_unique() && task.limits().is_empty() && self.options.key.is_none();
        if is_plain {
            let message = write_between(name, &self.before_payload, payload, "}")?;
            return Ok(self.with_message(message));
        }

        let payload = to_json(name, payload)?;
        let prepared = match task.lock(&payload)? {
            Some((lock_name, lasts)) => self.with_lock(lock_name, lasts, &payload)?,
            None => {
                let message = check_size(name, format!("{}{payload}}}", self.before_payload))?;
                self.with_message(message)
            }
        };

        // A lane is one key under one limit.
        let lanes = task.limits().lanes(name, &payload)?;
        let fingerprint = self.fingerprint(&payload);
        Ok(PreparedTask { lanes, fingerprint, ..prepared })
    }

    /// A task that needs a unique lock with this name, for this long.
    pub(super) fn with_lock(
        &self,
        lock_name: String,
        lasts: Duration,
        payload: &RawValue,
    ) -> Result<PreparedTask, Error> {
        let name = self.task.name();
        let nonce = match self.fingerprint(payload) {
            // On a cluster, a repeat has to recognise the lock that an interrupted dispatch has taken.
            Some(fingerprint) => fingerprint.digest,
            None => random_bytes()?,
        };

        let lock = UniqueLock::new(self.client.backend().stream(), name, lock_name, &nonce);
        let message = check_size(name, self.message(Some((&lock.name, &lock.value)), payload).to_json())?;
        Ok(PreparedTask { lock: Some((lock, lasts)), ..self.with_message(message) })
    }

    /// A plain task with this message.
    pub(super) fn with_message(&self, message: String) -> PreparedTask {
        PreparedTask {
            message,
            lock: None,
            queue: Arc::clone(self.client.shared_queue_name()),
            headers: self.headers.clone(),
            lanes: LaneList::default(),
            fingerprint: None,
        }
    }

    /// A message with the options of this dispatch. `lock` has the name and the value of a unique lock.
    fn message<'m>(&'m self, lock: Option<(&'m str, &'m str)>, payload: &'m RawValue) -> TaskMessage<'m> {
        TaskMessage {
            idempotency_key: self.options.key.as_ref().map(|key| key.text.clone()),
            expires_at: self.options.expires_at,
            ..self.task.message(lock, payload)
        }
    }

    /// What identifies a repeat of this dispatch, if it has an idempotency key.
    fn fingerprint(&self, payload: &RawValue) -> Option<Fingerprint> {
        let key = self.options.key.as_ref()?;
        let payload = self.options.is_bulk.then(|| payload.get());
        Some(key.fingerprint(self.task.name(), payload))
    }

    /// Prepares a [delayed task](crate::runner::model::DelayedMessage). With `stores_lock`, a unique task's draft includes
    /// the name and the duration of its lock. Otherwise it only says that it needs one.
    ///
    /// Only a follow-up or a member of a batch has a `holding_queue`, in whose workflow set it waits until it is due. Such
    /// a task always stores its lock.
    pub(super) fn draft(
        &self,
        payload: &(impl Serialize + ?Sized),
        stores_lock: bool,
        holding_queue: Option<&str>,
    ) -> Result<DelayedDraft, Error> {
        let name = &**self.task.name();
        let payload = to_json(name, payload)?;

        // This only checks the task's keys. A worker would refuse a bad one only once the task is due.
        if self.task.limits().coalesces() {
            self.task.limits().lanes(name, &payload)?;
        }

        let lock = if stores_lock { self.task.lock(&payload) } else { Ok(None) };
        let lock = match lock {
            Ok(lock) => lock,
            // The leader relies on the stored lock of a follow-up or a member.
            Err(error) if holding_queue.is_some() => return Err(error),
            // The leader calls the key's closure again, and reports its failure.
            Err(_) => None,
        };

        let needs_lock = self.task.is_unique() && !stores_lock;
        let optional = self.optional_fields(lock, needs_lock);
        let queue = self.queue_fields(holding_queue);
        let id_suffix = self.random_id_suffix()?;
        Ok(DelayedDraft {
            before_time: format!(r#"{id_suffix}","task":{},"time":"#, json!(name)),
            after_time: check_size(name, format!(r#","queue":{queue}{optional},"payload":{payload}}}"#))?,
            fingerprint: self.fingerprint(&payload),
        })
    }

    /// The JSON fields that only some delayed tasks have, each after a comma.
    fn optional_fields(&self, lock: Option<(String, Duration)>, needs_lock: bool) -> String {
        let TaskMessage { max_retries, timeout_ms, .. } = self.task.message(None, RawValue::NULL);
        let fields = [
            ("headers", self.headers.as_deref().map(str::to_owned)),
            ("lock", lock.map(|(name, lasts)| json!([name, millis(lasts)]).to_string())),
            ("needs_lock", needs_lock.then(|| "true".to_owned())),
            ("idempotency_key", self.options.key.as_ref().map(|key| json!(key.text).to_string())),
            ("start_by_ms", self.options.expires_at.map(|ms| ms.to_string())),
            ("max_retries", max_retries.map(|retries| retries.to_string())),
            ("timeout_ms", timeout_ms.map(|ms| ms.to_string())),
        ];
        fields.into_iter().filter_map(|(name, json)| Some(format!(r#","{name}":{}"#, json?))).collect()
    }

    /// The value of a delayed task's field `queue`. If it waits in another queue than its own, `target` follows.
    fn queue_fields(&self, holding_queue: Option<&str>) -> String {
        let own = self.client.queue_name();
        match holding_queue {
            Some(other) if other != own => format!(r#"{},"target":{}"#, json!(other), json!(own)),
            _ => json!(own).to_string(),
        }
    }

    /// The random end of a delayed task's id. The server puts the due time before it.
    fn random_id_suffix(&self) -> Result<String, Error> {
        let mut suffix = uuid::Builder::from_random_bytes(random_bytes()?).into_uuid().to_string();
        suffix.drain(..suffix.len() - DelayedDraft::RANDOM_CHARS);

        // The first digit is the UUID's variant. With `c`, `delayed/add.lua` writes the time of the dispatch into the id.
        if self.task.limits().coalesces() {
            suffix.replace_range(..1, "c");
        }
        Ok(suffix)
    }
}

/// Checks the headers, and writes them as a JSON object that includes the tag. `None` if that would be empty.
pub(super) fn encode_headers(
    task: &AnyTask,
    headers: &BTreeMap<String, String>,
    tag: Tag<'_>,
) -> Result<Option<Arc<str>>, Error> {
    if headers.is_empty() && tag.is_empty() {
        return Ok(None);
    }
    if let Some(problem) = header_problem(headers) {
        return Err(Error::new(ErrorKind::Payload, format!("task {:?} has {problem}", task.name())));
    }

    let tag = (!tag.is_empty()).then(|| tag.to_string());
    let tag_header = tag.as_ref().map(|tag| (Tag::HEADER, tag));
    let all = BTreeMap::from_iter(headers.iter().map(|(name, value)| (&**name, value)).chain(tag_header));
    Ok(Some(json!(all).to_string().into()))
}

/// What is wrong with these headers, if anything.
fn header_problem(headers: &BTreeMap<String, String>) -> Option<String> {
    let count = headers.len();
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();

    if count > MAX_HEADERS {
        Some(format!("{count} headers; the limit is {MAX_HEADERS}"))
    } else if bytes > MAX_HEADER_BYTES {
        Some(format!(
            "{bytes} bytes of headers; the limit is {MAX_HEADER_BYTES}, so put the data into the payload"
        ))
    } else if headers.contains_key("") {
        Some("a header with an empty name".to_owned())
    } else {
        None
    }
}

pub(super) fn random_bytes() -> Result<[u8; 16], Error> {
    let mut bytes = [0; 16];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| Error::with(ErrorKind::System, "the system refused random bytes", error))?;
    Ok(bytes)
}
