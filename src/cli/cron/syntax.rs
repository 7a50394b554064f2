//! A rough reading of a shell command, without running it.

/// The `cd` that a command begins with.
pub(super) struct LeadingCd<'a> {
    /// As it is written, with any quotes.
    pub(super) target: &'a str,
    /// Whether nothing else runs if it fails.
    pub(super) guards_rest: bool,
}

/// `None` if a part of the command would run in the former directory even after a successful `cd`.
pub(super) fn leading_cd(command: &str) -> Option<LeadingCd<'_>> {
    let arguments = without_comment(command).strip_prefix("cd")?.strip_prefix([' ', '\t'])?.trim();
    let length = mask_quoted(arguments).chars().position(|it| " \t&;|<>".contains(it))?;
    let (target, rest) = arguments.split_at(arguments.char_indices().nth(length)?.0);

    let rest = mask_quoted(rest.trim_start());
    let plain = ["&&", ">&", "<&", "&>", "|&"].iter().fold(rest.clone(), |text, it| text.replace(it, " "));
    // An `&` sends the `cd` to the background together with its list, and what follows stays where it was.
    let leaves_rest_behind =
        !rest.starts_with(';') && plain.strip_suffix('&').unwrap_or(&plain).contains('&');
    let returns = command.contains("OLDPWD") || rest.contains("cd -");
    let is_followed = ["&&", "||", ";"].iter().any(|operator| rest.starts_with(operator));
    (is_followed && !leaves_rest_behind && !returns).then(|| LeadingCd {
        target,
        guards_rest: rest.starts_with("|| exit") || !rest.contains(';') && !rest.contains("||"),
    })
}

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

/// The command and its comment, with quoted text masked.
pub(super) fn split_comment(command: &str) -> (String, String) {
    let mut code = mask_quoted(command).replace('\t', " ");
    let comment = code.split_off(code.find(" #").map_or(code.len(), |at| at + 1));
    (code, comment)
}

/// The command up to its comment.
pub(super) fn without_comment(command: &str) -> &str {
    // Masking keeps the number of characters.
    let (code, _) = split_comment(command);
    command.char_indices().nth(code.chars().count()).map_or(command, |(end, _)| &command[..end])
}

/// Whether the text after the separator before this byte is a new word for the shell. Otherwise that separator is escaped,
/// quoted or in brackets, and may be part of a variable's value.
pub(super) fn starts_a_word(command: &str, at: usize) -> bool {
    let (before, masked) = (&command[..at], mask_quoted(&command[..at]));
    let is_in_brackets = before.matches(['(', '{']).count() > before.matches([')', '}']).count();
    // A shell does not split words at other white space.
    !is_in_brackets && masked.chars().last().is_none_or(|last| " \t&;|".contains(last))
}

/// Whether the command ends with a backslash that would escape a further character.
pub(super) fn ends_in_escape(command: &str) -> bool {
    let backslashes = without_comment(command).chars().rev().take_while(|it| *it == '\\').count();
    backslashes % 2 == 1
}

/// Whether the command has a final `&` that [`in_foreground`] keeps.
pub(super) fn ends_in_background(command: &str) -> bool {
    let (code, _) = split_comment(in_foreground(command));
    code.trim_end().strip_suffix('&').is_some_and(|rest| !rest.ends_with('&'))
}

/// Drops a final `&` that puts all of the work in the background, so that the command's own exit status counts.
pub(super) fn in_foreground(command: &str) -> &str {
    let Some(rest) = command.trim_end().strip_suffix('&').filter(|rest| !rest.ends_with(['&', '\\'])) else {
        return command;
    };
    let plain = [">&", "<&", "&>", "|&"]
        .iter()
        .fold(mask_quoted(rest).replace("&&", "\n"), |text, it| text.replace(it, " "));
    let (mut depth, mut start) = (0, 0);
    for (at, char) in plain.char_indices() {
        match char {
            '(' | '{' => depth += 1,
            ')' | '}' => depth -= 1,
            ';' if depth == 0 && plain[start..at].split('\n').all(is_setup) => start = at + 1,
            ';' | '&' if depth == 0 => return command,
            _ => {}
        }
    }
    rest
}

/// Whether a command only prepares for the next one.
fn is_setup(command: &str) -> bool {
    let program = command.split_whitespace().find(|word| !word.contains('='));
    program.is_none_or(|it| [".", "cd", "export", "set", "sleep", "source", "ulimit", "umask"].contains(&it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_final_ampersand_is_dropped_only_if_it_applies_to_all_of_the_work() {
        for line in [
            "cd /srv && job >log 2>&1",
            "(a; b)",
            "cd /srv; A=1; . ./env; job",
            r#"psql -c "a; \"b;" ';' \;"#,
        ] {
            assert_eq!(in_foreground(&format!("{line}& ")), line);
        }
        for line in ["work; sleep 60 &", "a & b &", "cd / && a; b &", "a '(' ; b &", r"echo \&"] {
            assert_eq!(in_foreground(line), line);
        }
    }

    #[test]
    fn only_an_ampersand_that_the_shell_obeys_ends_a_line_in_the_background() {
        for line in ["mkdir -p out; job &", "a & b& ", "job & # nightly"] {
            assert!(ends_in_background(line), "{line}");
        }
        for line in ["job &", "a & b", "a; b # later &", r"a; echo \&", "a; echo '&'", "a; b &&"] {
            assert!(!ends_in_background(line), "{line}");
        }
    }
}
