//! Turning a payload into the message that is stored, with its lock and id.

use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, PreparedTask, UniqueLock};

/// The longest message that is dispatched. Redis itself takes up to 512 MiB.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

impl PreparedTask {
    /// A task that needs a unique lock with this name, for this long.
    pub(super) fn with_lock(
        stream: &str,
        task: &AnyTask,
        (name, lasts): (String, Duration),
        payload: &RawValue,
    ) -> Result<Self, Error> {
        let lock = UniqueLock::new(stream, task.name(), name, &random_bytes()?);
        let message = check_size(task, task.message(Some((&lock.name, &lock.value)), payload).to_json())?;
        Ok(Self { message, lock: Some((lock, lasts)) })
    }
}

/// Prepares tasks of one name. The messages of those without a lock differ only in their payloads.
pub(super) struct Preparer<'a> {
    stream: &'a str,
    task: &'a AnyTask,
    before_payload: String,
}

impl<'a> Preparer<'a> {
    pub(super) fn new(stream: &'a str, task: &'a AnyTask) -> Self {
        let mut before_payload = task.message(None, RawValue::NULL).to_json();
        before_payload.truncate(before_payload.len() - "null}".len());
        Self { stream, task, before_payload }
    }

    pub(super) fn prepare(&self, payload: &(impl Serialize + ?Sized)) -> Result<PreparedTask, Error> {
        if self.task.is_unique() {
            let payload = to_json(self.task.name(), payload)?;
            let lock = self.task.lock(&payload)?.expect("the task is unique");
            return PreparedTask::with_lock(self.stream, self.task, lock, &payload);
        }
        // Room for most payloads.
        let mut message = Vec::with_capacity(self.before_payload.len() + 256);
        message.extend_from_slice(self.before_payload.as_bytes());
        serde_json::to_writer(&mut message, payload).map_err(|error| unwritable(self.task.name(), error))?;
        message.push(b'}');
        let message = String::from_utf8(message).expect("JSON is text");
        Ok(PreparedTask { message: check_size(self.task, message)?, lock: None })
    }
}

pub(crate) fn to_json(task: &str, payload: &(impl Serialize + ?Sized)) -> Result<Box<RawValue>, Error> {
    serde_json::value::to_raw_value(payload).map_err(|error| unwritable(task, error))
}

fn unwritable(task: &str, error: serde_json::Error) -> Error {
    let what = format!("could not write the payload of task {task:?} as JSON");
    Error::with(ErrorKind::Payload, what, error)
}

pub(super) fn check_size(task: &AnyTask, message: String) -> Result<String, Error> {
    match message.len() {
        0..=MAX_MESSAGE_BYTES => Ok(message),
        bytes => Err(Error::new(
            ErrorKind::Payload,
            format!(
                "the message of task {:?} has {bytes} bytes, and must not have more than {MAX_MESSAGE_BYTES}; store the \
                 data elsewhere, and put its name into the payload",
                task.name(),
            ),
        )),
    }
}

/// The id of a delayed task.
pub(super) fn uuid() -> Result<String, Error> {
    Ok(uuid::Builder::from_random_bytes(random_bytes()?).into_uuid().to_string())
}

fn random_bytes() -> Result<[u8; 16], Error> {
    let mut bytes = [0; 16];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| Error::with(ErrorKind::System, "the system refused random bytes", error))?;
    Ok(bytes)
}
