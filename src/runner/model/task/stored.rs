//! A task's options in a form that can be stored, with its key functions applied to one payload.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{AnyTask, KeyFunction, Unique, call_key_function};
use crate::runner::error::Error;
use crate::runner::model::limit::StoredLimits;

/// The options that matter to a dispatch. This is a stored format.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StoredTask {
    name: String,
    pub(crate) queue: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    result_kept_for: Option<Duration>,
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    reservation_timeout: Duration,
    /// For how long, and its key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unique: Option<(Duration, Option<String>)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limits: Option<StoredLimits>,
}

impl StoredTask {
    pub(crate) fn new(task: &AnyTask, queue: &str, payload: &RawValue) -> Result<Self, Error> {
        let unique = task.unique.as_ref().map(|Unique { lasts, key }| {
            let key = key.as_deref().map(|key| call_key_function(key, "unique", &task.name, payload));
            Ok::<_, Error>((*lasts, key.transpose()?))
        });
        Ok(Self {
            name: task.name.to_string(),
            queue: queue.to_owned(),
            result_kept_for: task.result_kept_for,
            reservation_timeout: task.reservation_timeout,
            unique: unique.transpose()?,
            limits: (!task.limits.is_empty()).then(|| task.limits.store(&task.name, payload)).transpose()?,
        })
    }
}

impl From<StoredTask> for AnyTask {
    fn from(stored: StoredTask) -> Self {
        Self {
            queue: Some(stored.queue.into()),
            result_kept_for: stored.result_kept_for,
            reservation_timeout: stored.reservation_timeout,
            unique: stored.unique.map(|(lasts, key)| Unique { lasts, key: key.map(fixed_key) }),
            limits: stored.limits.map(Into::into).unwrap_or_default(),
            ..stored.name.into()
        }
    }
}

pub(in crate::runner::model) fn fixed_key(key: String) -> Arc<KeyFunction> {
    Arc::new(move |_: &RawValue| Ok(key.clone()))
}
