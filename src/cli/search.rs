//! Whether a task contains a text, for `queue list --search` and the dashboard.

use serde_json::Value;

use crate::runner::TaskInfo;

/// A text to look for, whatever its case.
pub(crate) struct SearchText(String);

impl SearchText {
    pub(crate) fn new(text: &str) -> Self {
        Self(text.trim().to_lowercase())
    }

    /// Looks at the task's ids, idempotency key, name, payload, error and header values.
    pub(crate) fn is_in(&self, task: &TaskInfo) -> bool {
        let optional = [
            &task.dead_letter_id,
            &task.batch,
            &task.idempotency_key,
            &task.task,
            &task.payload,
            &task.error,
        ];
        let mut texts =
            [&task.id].into_iter().chain(optional.into_iter().flatten()).chain(task.headers.values());
        texts.any(|text| self.is_in_text(text))
            || task.payload.as_deref().is_some_and(|json| self.is_escaped_in(json))
    }

    fn is_in_text(&self, text: &str) -> bool {
        text.to_lowercase().contains(&self.0)
    }

    /// JSON escapes quotes, and some producers also write `ü` or `&` as `\u00fc` and `\u0026`.
    fn is_escaped_in(&self, json: &str) -> bool {
        json.contains('\\') && serde_json::from_str(json).is_ok_and(|value| self.is_in_value(&value))
    }

    fn is_in_value(&self, value: &Value) -> bool {
        match value {
            Value::String(text) => self.is_in_text(text),
            Value::Array(values) => values.iter().any(|value| self.is_in_value(value)),
            Value::Object(fields) => {
                fields.iter().any(|(key, value)| self.is_in_text(key) || self.is_in_value(value))
            }
            _ => false,
        }
    }
}
