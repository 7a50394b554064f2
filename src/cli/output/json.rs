//! One line of JSON output.

use serde::{Serialize, Serializer};
use serde_json::value::{RawValue, to_raw_value};

/// A JSON object whose fields keep the order in which they are added.
pub(crate) struct JsonObject(Vec<(&'static str, Box<RawValue>)>);

impl JsonObject {
    pub(crate) fn new(key: &'static str, value: impl Serialize) -> Self {
        Self(Vec::new()).field(key, value)
    }

    pub(crate) fn field(mut self, key: &'static str, value: impl Serialize) -> Self {
        self.0.push((key, to_raw_value(&value).expect("all maps have text keys")));
        self
    }

    /// Adds a field whose value is JSON text already, so that its numbers are not changed.
    pub(crate) fn json(self, key: &'static str, value: Option<&str>) -> Self {
        self.field(key, value.and_then(|text| serde_json::from_str::<&RawValue>(text).ok()))
    }

    /// The object on one line, without control characters.
    pub(crate) fn end(self) -> String {
        let line = serde_json::to_string(&self).expect("the keys are text");
        if !line.contains(char::is_control) {
            return line;
        }
        // JSON has U+0000 to U+001F only as white space, and the other control characters only in strings.
        let printable = |character: char| match character {
            ..' ' => " ".to_owned(),
            _ if character.is_control() => format!("\\u{:04x}", u32::from(character)),
            _ => character.to_string(),
        };
        line.chars().map(printable).collect()
    }
}

impl Serialize for JsonObject {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, value)))
    }
}
