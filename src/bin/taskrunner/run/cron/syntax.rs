//! A rough reading of a shell command, without running it.

/// The command with each quoted or escaped character, and each quote, replaced by `"`.
pub(super) fn mask_quoted(command: &str) -> String {
    let (mut quote, mut is_escaped) = (None, false);
    let mask = |char| {
        match (quote, char) {
            _ if is_escaped => is_escaped = false,
            (None | Some('"' | '`'), '\\') => is_escaped = true,
            (None, '\'' | '"' | '`') => quote = Some(char),
            (None, _) => return char,
            (Some(_), _) => quote = quote.filter(|open| *open != char),
        }
        '"'
    };
    command.chars().map(mask).collect()
}

/// Drops a final `&` that puts the whole line in the background, so that the command's own exit status counts.
pub(super) fn in_foreground(command: &str) -> &str {
    let Some(rest) = command.trim_end().strip_suffix('&').filter(|rest| !rest.ends_with(['&', '\\'])) else {
        return command;
    };
    let plain =
        ["&&", ">&", "<&", "&>", "|&"].iter().fold(mask_quoted(rest), |text, it| text.replace(it, " "));
    let mut depth = 0;
    for char in plain.chars() {
        match char {
            '(' | '{' => depth += 1,
            ')' | '}' => depth -= 1,
            ';' | '&' if depth == 0 => return command,
            _ => {}
        }
    }
    rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_final_ampersand_is_dropped_only_if_it_applies_to_the_whole_line() {
        for line in ["cd /srv && job >log 2>&1", "(a; b)", r#"psql -c "a; \"b;" ';' \;"#] {
            assert_eq!(in_foreground(&format!("{line}& ")), line);
        }
        for line in ["work; sleep 60 &", "a & b &", "a '(' ; b &", r"echo \&"] {
            assert_eq!(in_foreground(line), line);
        }
    }
}
