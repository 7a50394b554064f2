//! A dispatch as text, which a program stores in its own transaction and sends after the commit.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::send::{Dispatcher, SendOptions};
use super::{Dispatch, Dispatched};
use crate::runner::client::handle::Client;
use crate::runner::client::payload::to_json;
use crate::runner::client::prepare::{MessageOptions, random_bytes};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, IdempotencyKey, StoredTask, Task};
use crate::runner::store::DueTime;

const FORMAT: u32 = 1;
/// The window of a text without an idempotency key of its own.
const DEFAULT_WINDOW: Duration = Duration::from_secs(24 * 60 * 60);
/// Twice the longest message.
const MAX_TEXT_BYTES: usize = 128 << 20;

/// This is a stored format. An unknown field is an error, since a later release may have an option that matters.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(in crate::runner::client) struct StoredDispatch<'a> {
    taskrunner: u32,
    group: String,
    task: StoredTask,
    idempotency_key: String,
    window: Duration,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    due: Option<DueTime>,
    /// In Unix ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(borrow)]
    payload: &'a RawValue,
}

impl<P> Dispatch<'_, Task<P>> {
    /// Writes this dispatch as one line of text, without any I/O. Store it in the transaction that it belongs to, and
    /// let a [relay](Client::relay) send it after the commit. See [Enqueuing with a commit](crate::guide::dispatching#enqueuing-with-a-commit).
    ///
    /// Sending the text twice adds one task. Unless you have set an [idempotency key](Self::idempotency_key), it gets a
    /// random one with a window of a day. A [delay](Self::delay) counts from when the text is sent.
    ///
    /// The text is self-contained JSON, which later releases can read.
    ///
    /// # Errors
    ///
    /// Those of [`send`](Self::send) that are about the task, its options and its payload.
    pub fn to_text<B>(&self, payload: &B) -> Result<String, Error>
    where
        P: Borrow<B>,
        B: Serialize + ?Sized,
    {
        self.write(payload)
    }
}

impl Dispatch<'_, AnyTask> {
    /// Writes this dispatch as text, as for a typed task.
    ///
    /// # Errors
    ///
    /// Those of [`send`](Self::send) that are about the task, its options and its payload.
    pub fn to_text<B: Serialize + ?Sized>(&self, payload: &B) -> Result<String, Error> {
        self.write(payload)
    }
}

impl<T> Dispatch<'_, T> {
    fn write(&self, payload: &(impl Serialize + ?Sized)) -> Result<String, Error> {
        let task = self.task.as_ref().map_err(Error::clone)?;
        let mut options = self.options.clone();

        let uuid = uuid::Builder::from_random_bytes(random_bytes()?).into_uuid().to_string();
        let random_key = IdempotencyKey { text: uuid, window: DEFAULT_WINDOW };
        let key = options.message.key.get_or_insert(random_key).clone();
        self.client.hooks().apply(task.name(), &mut options.headers)?;

        // Whatever would keep it from being sent has to fail before the commit.
        let dispatcher = Dispatcher::without_hooks(self.client, task, &options)?;
        let payload = to_json(task.name(), payload)?;
        if let Some(due) = self.due {
            dispatcher.check_due(due)?;
        }
        dispatcher.preparer().prepare(&payload)?;

        let stored = StoredDispatch {
            taskrunner: FORMAT,
            group: self.client.group().to_owned(),
            task: StoredTask::new(task, dispatcher.queue(), &payload)?,
            idempotency_key: key.text,
            window: key.window,
            due: self.due,
            expires_at: options.message.expires_at,
            headers: options.headers,
            payload: &payload,
        };
        // Within a JSON string, a line break is escaped. A raw payload can have others.
        Ok(serde_json::to_string(&stored).expect("all keys are text").replace(['\n', '\r'], " "))
    }
}

impl<'a> StoredDispatch<'a> {
    pub(in crate::runner::client) fn read(text: &'a str, client: &Client) -> Result<Self, Error> {
        parse(text, client.group())
            .map_err(|why| Error::new(ErrorKind::Payload, format!("could not read a stored task: {why}")))
    }

    pub(in crate::runner::client) fn queue(&self) -> &str {
        &self.task.queue
    }

    pub(in crate::runner::client) fn idempotency_key(&self) -> &str {
        &self.idempotency_key
    }

    pub(in crate::runner::client) fn send(self, client: &Client) -> Result<Dispatched, Error> {
        let key = Some(IdempotencyKey { text: self.idempotency_key, window: self.window });
        let message = MessageOptions { key, expires_at: self.expires_at, is_bulk: false };
        let options = SendOptions { headers: self.headers, message, ..SendOptions::default() };
        let task = self.task.into();

        let invalid = |error| Error::with(ErrorKind::Payload, "a stored task has invalid options", error);
        let dispatcher = Dispatcher::without_hooks(client, &task, &options).map_err(invalid)?;
        if let Some(due) = self.due {
            dispatcher.check_due(due).map_err(invalid)?;
        }

        dispatcher.send::<RawValue>(self.due, [self.payload]).swap_remove(0)
    }
}

fn parse<'a>(text: &'a str, group: &str) -> Result<StoredDispatch<'a>, String> {
    if text.len() > MAX_TEXT_BYTES {
        return Err(format!("it is longer than {MAX_TEXT_BYTES} bytes"));
    }
    let advice = "it is not from to_text(), was changed, or needs a later version of taskrunner";
    // The parser's own message can quote a value.
    let stored: StoredDispatch<'_> =
        serde_json::from_str(text).map_err(|error| format!("{advice} (at column {})", error.column()))?;
    match stored.taskrunner {
        FORMAT if stored.group == group => Ok(stored),
        FORMAT => Err(format!("it is for group {:?}, and this client for {group:?}", stored.group)),
        _ => Err(advice.to_owned()),
    }
}
