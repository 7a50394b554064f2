//! JSON as a task's page shows it.

/// Indents JSON without parsing it, which would reorder keys and round large numbers.
pub(crate) fn indented(json: &str) -> String {
    /// Deeper levels stay on one line, so that nesting cannot multiply the size.
    const MAX_DEPTH: usize = 6;
    let (mut text, mut depth, mut previous) = (String::new(), 0, ' ');
    let (mut in_string, mut is_escaped) = (false, false);
    for character in json.chars() {
        if in_string {
            in_string = is_escaped || character != '"';
            is_escaped = !is_escaped && character == '\\';
            text.push(character);
        } else if !character.is_whitespace() {
            let (has_opened, closes) = (matches!(previous, '{' | '['), matches!(character, '}' | ']'));
            let breaks = depth <= MAX_DEPTH && (previous == ',' || has_opened != closes);
            depth = depth.saturating_sub(closes.into());
            if breaks {
                text.extend(["\n", &"  ".repeat(depth)]);
            } else if previous == ':' {
                text.push(' ');
            }
            text.push(character);
            depth += usize::from(matches!(character, '{' | '['));
            (in_string, previous) = (character == '"', character);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indenting_changes_only_whitespace_outside_strings() {
        let expected =
            "{\n  \"z\": \"a, \\\"{\\\\\",\n  \"a\": [\n    123456789012345678901234,\n    {}\n  ]\n}";
        assert_eq!(indented(r#"{"z": "a, \"{\\","a":[123456789012345678901234,{ }]}"#), expected);
        assert!(indented(&"[".repeat(10_000)).len() < 10_100);
    }
}
