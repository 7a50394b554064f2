//! Reads the user's JSON: payloads, results and checkpoints. An error goes to the log, so it quotes no value.

use serde::Deserialize;
use serde::de::Error as _;
use serde_json::{Deserializer, Error};
use serde_path_to_error::{Path, Segment};

/// How serde's messages begin if they say nothing of the input but its shape.
const HARMLESS: [&str; 4] = [
    "missing field `",
    "duplicate field `",
    "invalid length ",
    "data did not match any variant of untagged enum ",
];
/// How the others begin. The input follows, and then what was expected.
const MISMATCHES: [&str; 4] = ["invalid type", "invalid value", "unknown variant", "unknown field"];
const JSON_TYPES: [&str; 7] = ["null", "boolean", "integer", "floating point", "string", "sequence", "map"];
const MAX_FIELD_CHARS: usize = 64;

/// Reads a value. The error names the field and the types.
pub(crate) fn read_json<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T, Error> {
    serde_json::from_str(json).map_err(|error| {
        // Tracking the path is slower, so it takes a second reading.
        let tracked = serde_path_to_error::deserialize::<_, T>(&mut Deserializer::from_str(json));
        without_values(error, tracked.as_ref().err().map(|error| error.path()))
    })
}

fn without_values(error: Error, path: Option<&Path>) -> Error {
    if !error.is_data() {
        return error;
    }
    let message = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    let problem = describe(message.strip_suffix(&position).unwrap_or(&message));

    let path = String::from_iter(path.into_iter().flatten().map(show_segment));
    match path.trim_start_matches('.') {
        "" => Error::custom(problem),
        field => Error::custom(format_args!("field {field}: {problem}")),
    }
}

/// Keeps those parts of serde's message that come from the type.
fn describe(message: &str) -> String {
    if HARMLESS.iter().any(|start| message.starts_with(start)) {
        return message.to_owned();
    }
    let Some((mismatch, rest)) = MISMATCHES.iter().find_map(|it| Some((*it, message.strip_prefix(it)?)))
    else {
        // A type's own error can quote anything.
        return "invalid value (the type's own error is omitted)".to_owned();
    };

    let found =
        JSON_TYPES.iter().find(|name| rest.strip_prefix(": ").is_some_and(|it| it.starts_with(*name)));
    let found = found.map(|name| format!(": {name}")).unwrap_or_default();
    // Without variants or fields, nothing is expected, and these words can only be the input's.
    let expected = rest.rsplit_once(", expected ").filter(|_| !rest.contains("`, there are no "));
    let expected = expected.map(|(_, what)| format!(", expected {what}")).unwrap_or_default();
    format!("{mismatch}{found}{expected}")
}

fn show_segment(segment: &Segment) -> String {
    match segment {
        Segment::Seq { index } => format!("[{index}]"),
        Segment::Map { key: name } | Segment::Enum { variant: name } if is_field_name(name) => {
            format!(".{name}")
        }
        _ => ".*".to_owned(),
    }
}

/// A map's key is data, and serde does not tell it from a field. This leaves out numbers, addresses and ids.
fn is_field_name(name: &str) -> bool {
    let word = name.strip_suffix(|it: char| it.is_ascii_digit()).unwrap_or(name);
    let has_only_letters = word.chars().all(|it| it.is_ascii_alphabetic() || matches!(it, '_' | '-'));
    has_only_letters && (1..=MAX_FIELD_CHARS).contains(&word.len())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Debug, Default, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct Order {
        card: u64,
        count: u8,
        note: String,
        line2: Vec<Line>,
        state: Option<State>,
        empty: Option<Empty>,
        by_customer: BTreeMap<String, u8>,
        code: Option<Code>,
    }

    #[derive(Debug, Deserialize)]
    struct Line {
        #[serde(rename = "price")]
        _price: u32,
    }

    #[derive(Debug, Deserialize)]
    enum State {
        Open,
    }

    #[derive(Debug, Deserialize)]
    enum Empty {}

    /// Its error is its value.
    #[derive(Debug, Deserialize)]
    #[serde(try_from = "String")]
    struct Code;

    impl TryFrom<String> for Code {
        type Error = String;

        fn try_from(text: String) -> Result<Self, String> {
            Err(text)
        }
    }

    #[test]
    fn an_error_names_the_field_and_the_types_but_no_value() {
        for (json, expected) in [
            (r#""4111""#, "invalid type: string, expected struct Order"),
            (r#"{"card":"4111"}"#, "field card: invalid type: string, expected u64"),
            (r#"{"card":"a, expected 4111"}"#, "field card: invalid type: string, expected u64"),
            (r#"{"card":41.11}"#, "field card: invalid type: floating point, expected u64"),
            (r#"{"count":4111}"#, "field count: invalid value: integer, expected u8"),
            (r#"{"note":4111}"#, "field note: invalid type: integer, expected a string"),
            (r#"{"line2":[{}]}"#, "field line2[0]: missing field `price`"),
            (r#"{"line2":[{"price":null}]}"#, "field line2[0].price: invalid type: null, expected u32"),
            (r#"{"state":"4111"}"#, "field state: unknown variant, expected `Open`"),
            (r#"{"empty":"a, expected 4111"}"#, "field empty: unknown variant"),
            (
                r#"{"by_customer":{"ada@shop":[]}}"#,
                "field by_customer.*: invalid type: sequence, expected u8",
            ),
            (r#"{"by_customer":{"4111":true}}"#, "field by_customer.*: invalid type: boolean, expected u8"),
            (r#"{"code":"4111"}"#, "field code: invalid value (the type's own error is omitted)"),
            (r#"{"code":"invalid value: 4111"}"#, "field code: invalid value"),
            (r#"{"card":4111"#, "EOF while parsing an object at line 1 column 12"),
        ] {
            assert_eq!(read_json::<Order>(json).expect_err(json).to_string(), expected);
        }
        let unknown = read_json::<Order>(r#"{"4111":1}"#).expect_err("no such field").to_string();
        assert!(unknown.starts_with("field *: unknown field, expected one of `card`"), "{unknown}");
    }
}
