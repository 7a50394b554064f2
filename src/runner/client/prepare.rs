//! Turning a payload into the message that is stored, with its lock, id and headers.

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
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    AnyTask, DelayedDraft, Fingerprint, IdempotencyKey, LaneList, PreparedTask, Tag, TaskMessage, UniqueLock,
    millis,
};

const MAX_HEADERS: usize = 32;
/// Of all names and values together.
const MAX_HEADER_BYTES: usize = 8 << 10;

/// The options of a dispatch that go into its messages.
#[derive(Clone, Debug, Default)]
pub(super) struct MessageOptions {
    pub(super) key: Option<IdempotencyKey>,
    /// Whether the key stands for each different payload.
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
    before_payload: String,
}

impl<'a> Preparer<'a> {
    pub(super) fn new(
        client: &'a Client,
        task: &'a AnyTask,
        headers: Option<Arc<str>>,
        options: MessageOptions,
    ) -> Self {
        let mut preparer = Self { client, task, headers, options, before_payload: String::new() };
        preparer.before_payload = preparer.message(None, RawValue::NULL);
        preparer.before_payload.truncate(preparer.before_payload.len() - "null}".len());
        preparer
    }

    pub(super) fn prepare(&self, payload: &(impl Serialize + ?Sized)) -> Result<PreparedTask, Error> {
        let (task, name) = (self.task, self.task.name());
        if !task.is_unique() && task.limits().is_empty() && self.options.key.is_none() {
            return Ok(self.with_message(write_between(name, &self.before_payload, payload, "}")?));
        }
        let payload = to_json(name, payload)?;
        let prepared = match task.lock(&payload)? {
            Some(lock) => self.with_lock(lock, &payload)?,
            None => self.with_message(check_size(name, format!("{}{payload}}}", self.before_payload))?),
        };
        let (lanes, fingerprint) = (task.limits().lanes(name, &payload)?, self.fingerprint(&payload));
        Ok(PreparedTask { lanes, fingerprint, ..prepared })
    }

    /// A task that needs a unique lock with this name, for this long.
    pub(super) fn with_lock(
        &self,
        (name, lasts): (String, Duration),
        payload: &RawValue,
    ) -> Result<PreparedTask, Error> {
        let task = self.task.name();
        // On a cluster, a repeat has to recognise the lock that an interrupted dispatch has taken.
        let nonce = self.fingerprint(payload).map_or_else(random_bytes, |it| Ok(it.digest))?;
        let lock = UniqueLock::new(self.client.stream(), task, name, &nonce);
        let message = check_size(task, self.message(Some((&lock.name, &lock.value)), payload))?;
        Ok(PreparedTask { lock: Some((lock, lasts)), ..self.with_message(message) })
    }

    pub(super) fn with_message(&self, message: String) -> PreparedTask {
        let (queue, headers) = (Arc::clone(self.client.shared_queue_name()), self.headers.clone());
        PreparedTask { message, lock: None, queue, headers, lanes: LaneList::default(), fingerprint: None }
    }

    fn message(&self, lock: Option<(&str, &str)>, payload: &RawValue) -> String {
        let idempotency_key = self.options.key.as_ref().map(|key| key.text.clone());
        TaskMessage {
            idempotency_key,
            expires_at: self.options.expires_at,
            ..self.task.message(lock, payload)
        }
        .to_json()
    }

    fn fingerprint(&self, payload: &RawValue) -> Option<Fingerprint> {
        let MessageOptions { key, is_bulk, .. } = &self.options;
        Some(key.as_ref()?.fingerprint(self.task.name(), is_bulk.then(|| payload.get())))
    }

    /// A [delayed task](crate::runner::model::DelayedMessage). With `with_lock`, a unique one names its lock. A
    /// follow-up or a member says which queue it `waits_in`, and always names its lock.
    pub(super) fn draft(
        &self,
        payload: &(impl Serialize + ?Sized),
        with_lock: bool,
        waits_in: Option<&str>,
    ) -> Result<DelayedDraft, Error> {
        let name = &**self.task.name();
        let payload = to_json(name, payload)?;
        // A worker would refuse a bad key only once the task is due.
        if self.task.limits().coalesces() {
            self.task.limits().lanes(name, &payload)?;
        }
        let lock = match with_lock.then(|| self.task.lock(&payload)) {
            Some(Err(error)) if waits_in.is_some() => return Err(error),
            // If the key's closure fails, the leader calls it again and reports that.
            lock => lock.and_then(Result::ok).flatten(),
        };
        let optional = [
            ("headers", self.headers.as_deref().map(str::to_owned)),
            ("lock", lock.map(|(lock, lasts)| json!([lock, millis(lasts)]).to_string())),
            ("idempotency_key", self.options.key.as_ref().map(|key| json!(key.text).to_string())),
            ("start_by_ms", self.options.expires_at.map(|ms| ms.to_string())),
        ];
        let optional = String::from_iter(
            optional.into_iter().filter_map(|(name, json)| Some(format!(r#","{name}":{}"#, json?))),
        );
        let queue = match waits_in.filter(|name| *name != self.client.queue_name()) {
            Some(name) => format!(r#"{},"target":{}"#, json!(name), json!(self.client.queue_name())),
            None => json!(self.client.queue_name()).to_string(),
        };
        let uuid = uuid::Builder::from_random_bytes(random_bytes()?).into_uuid().to_string();
        let (variant, random) = uuid[uuid.len() - DelayedDraft::RANDOM_CHARS..].split_at(1);
        // With this variant, `delayed/add.lua` writes the time of the dispatch into the id.
        let variant = if self.task.limits().coalesces() { "c" } else { variant };
        Ok(DelayedDraft {
            before_time: format!(r#"{variant}{random}","task":{},"time":"#, json!(name)),
            after_time: check_size(name, format!(r#","queue":{queue}{optional},"payload":{payload}}}"#))?,
            fingerprint: self.fingerprint(&payload),
        })
    }
}

/// Checks the headers and writes them as JSON, with the tag. `None` if there are none.
pub(super) fn encode_headers(
    task: &AnyTask,
    headers: &BTreeMap<String, String>,
    tag: Tag<'_>,
) -> Result<Option<Arc<str>>, Error> {
    let bytes: usize = headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let problem = match headers.len() {
        0 if tag.is_empty() => return Ok(None),
        count if count > MAX_HEADERS => format!("{count} headers; the limit is {MAX_HEADERS}"),
        _ if bytes > MAX_HEADER_BYTES => {
            format!(
                "{bytes} bytes of headers; the limit is {MAX_HEADER_BYTES}, so put the data into the payload"
            )
        }
        _ if headers.contains_key("") => "a header with an empty name".to_owned(),
        _ => {
            let tag = (!tag.is_empty()).then(|| tag.to_string());
            let all = headers
                .iter()
                .map(|(name, value)| (&**name, value))
                .chain(tag.iter().map(|tag| (Tag::HEADER, tag)));
            return Ok(Some(json!(BTreeMap::from_iter(all)).to_string().into()));
        }
    };
    Err(Error::new(ErrorKind::Payload, format!("task {:?} has {problem}", task.name())))
}

pub(super) fn random_bytes() -> Result<[u8; 16], Error> {
    let mut bytes = [0; 16];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| Error::with(ErrorKind::System, "the system refused random bytes", error))?;
    Ok(bytes)
}
