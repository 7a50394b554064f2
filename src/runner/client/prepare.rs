//! Turning a payload into the message that is stored, with its lock and id.

use std::time::Duration;

use rand::TryRng;
use rand::rngs::SysRng;
use serde::Serialize;
use serde_json::value::RawValue;

use super::payload::{check_size, to_json, write_between};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{AnyTask, PreparedTask, UniqueLock};

impl PreparedTask {
    /// A task that needs a unique lock with this name, for this long.
    pub(super) fn with_lock(
        stream: &str,
        task: &AnyTask,
        (name, lasts): (String, Duration),
        payload: &RawValue,
    ) -> Result<Self, Error> {
        let lock = UniqueLock::new(stream, task.name(), name, &random_bytes()?);
        let message =
            check_size(task.name(), task.message(Some((&lock.name, &lock.value)), payload).to_json())?;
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
        let message = write_between(self.task.name(), &self.before_payload, payload, "}")?;
        Ok(PreparedTask { message, lock: None })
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
