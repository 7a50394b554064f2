//! Whether and where a task contains a text, for `queue list --search` and the dashboard.

use std::borrow::Cow;

use serde_json::Value;

use super::output::indent::indented;
use crate::base::text::excerpt;
use crate::runner::TaskInfo;

/// How many characters of a match are shown, and of each side of it.
const CONTEXT: usize = 40;

/// A text to look for, whatever its case.
pub(crate) struct SearchText {
    text: String,
    /// The same with single spaces, if it has any whitespace.
    spaced: Option<String>,
}

/// A match in its context.
pub(crate) struct Hit {
    /// The part of the task that has it, such as `Payload`.
    pub(crate) part: &'static str,
    pub(crate) before: String,
    pub(crate) text: String,
    pub(crate) after: String,
}

impl SearchText {
    pub(crate) fn new(text: &str) -> Self {
        let text = text.trim().to_lowercase();
        Self { spaced: text.contains(char::is_whitespace).then(|| single_spaced(&text)), text }
    }

    pub(crate) fn is_in(&self, task: &TaskInfo) -> bool {
        self.find(task).is_some()
    }

    pub(crate) fn is_in_text(&self, text: &str) -> bool {
        text.to_lowercase().contains(&self.text)
    }

    /// Looks at the task's ids, keys, name, host, payload, error and headers.
    pub(crate) fn find(&self, task: &TaskInfo) -> Option<Hit> {
        let parts = [
            ("Id", Some(&task.id)),
            ("Name", task.task.as_ref()),
            ("Payload", task.payload.as_ref()),
            ("Error", task.error.as_ref()),
            ("Dead letter", task.dead_letter_id.as_ref()),
            ("Batch", task.batch.as_ref()),
            ("Idempotency key", task.idempotency_key.as_ref()),
            ("Limit key", task.limit_key.as_ref()),
            ("Host", task.host.as_ref()),
        ];
        let parts = parts.into_iter().filter_map(|(part, text)| Some((part, Cow::from(text?))));
        let headers = task.headers.iter().map(|(name, value)| ("Header", format!("{name} {value}").into()));
        let found = parts.chain(headers).find_map(|(part, text)| Hit::of(part, &text, &self.text));
        found.or_else(|| self.find_in_json(task.payload.as_deref()?))
    }

    /// Looks at a payload as its page shows it, and then without its escapes. JSON escapes quotes, and some producers also
    /// write `ü` or `&` as `\u00fc` and `\u0026`.
    fn find_in_json(&self, json: &str) -> Option<Hit> {
        if let Some(spaced) = &self.spaced
            && let Some(hit) = Hit::of("Payload", &single_spaced(&indented(json)), spaced)
        {
            return Some(hit);
        }
        if json.contains('\\') { self.find_in_value(&serde_json::from_str(json).ok()?) } else { None }
    }

    fn find_in_value(&self, value: &Value) -> Option<Hit> {
        let find = |text| Hit::of("Payload", text, &self.text);
        match value {
            Value::String(text) => find(text),
            Value::Array(values) => values.iter().find_map(|value| self.find_in_value(value)),
            Value::Object(fields) => {
                fields.iter().find_map(|(key, value)| find(key).or_else(|| self.find_in_value(value)))
            }
            _ => None,
        }
    }
}

impl Hit {
    /// `wanted` is in lower case.
    fn of(part: &'static str, text: &str, wanted: &str) -> Option<Self> {
        let found = text.to_lowercase().find(wanted)?;
        let (start, end) = (original_offset(text, found), original_offset(text, found + wanted.len()));
        let before = match text[..start].char_indices().nth_back(CONTEXT) {
            Some((cut, character)) => format!("…{}", &text[cut + character.len_utf8()..start]),
            None => text[..start].to_owned(),
        };
        Some(Self {
            part,
            before,
            text: excerpt(&text[start..end], CONTEXT),
            after: excerpt(&text[end..], CONTEXT),
        })
    }
}

/// Maps an offset in the lower case of a text back, since some letters change their length.
fn original_offset(text: &str, offset: usize) -> usize {
    let mut lower_offset = 0;
    for (index, character) in text.char_indices() {
        if lower_offset >= offset {
            return index;
        }
        lower_offset += character.to_lowercase().map(char::len_utf8).sum::<usize>();
    }
    text.len()
}

fn single_spaced(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hit_keeps_its_case_after_letters_whose_lower_case_is_longer() {
        let hit =
            Hit::of("Payload", &format!("{}İzmir, Ada Lovelace", "İ".repeat(50)), "ada").expect("a hit");
        assert_eq!(hit.before, format!("…{}İzmir, ", "İ".repeat(CONTEXT - 7)));
        assert_eq!([hit.text, hit.after], ["Ada", " Lovelace"]);
    }
}
