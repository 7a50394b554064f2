//! Paragraphs and tables that fit the terminal. Nothing is cut off, and in a pipe nothing is wrapped.

use std::io;

use unicode_width::UnicodeWidthStr;

use super::secrets::redact;
use crate::base::escape_controls;

/// For a terminal that does not report its size.
const DEFAULT_WIDTH: usize = 80;
/// A longer cell shifts only its own row.
const WIDEST_COLUMN: usize = 60;
/// Text is not wrapped into fewer columns than this.
const NARROWEST_TEXT: usize = 24;

/// Turns text into lines, and escapes its control characters.
#[derive(Clone, Copy)]
pub(crate) struct Layout {
    /// The terminal's columns. `None` for a pipe or a file.
    pub(crate) width: Option<usize>,
}

impl Layout {
    pub(crate) fn of_stdout() -> Self {
        let size = rustix::termios::tcgetwinsize(io::stdout()).ok();
        Self { width: size.map(|size| if size.ws_col == 0 { DEFAULT_WIDTH } else { size.ws_col.into() }) }
    }

    /// The text follows the label, and further lines are indented as far. A word or a command is never split.
    pub(crate) fn paragraph(self, label: &str, text: &str) -> Vec<String> {
        let text = escape_controls(text);
        let Some(width) = self.width else { return vec![format!("{label}{text}")] };
        // A secret would not be recognized once it is spread over two lines.
        let text = redact(text);

        let lines = wrap(&text, width.saturating_sub(label.width()).max(NARROWEST_TEXT));
        let indent = " ".repeat(label.width());
        let starts = [label].into_iter().chain(std::iter::repeat(indent.as_str()));
        starts.zip(lines).map(|(start, line)| format!("{start}{line}").trim_end().to_owned()).collect()
    }

    /// A paragraph for each name and value.
    pub(crate) fn fields(self, name_width: usize, fields: &[(&str, String)]) -> Vec<String> {
        fields
            .iter()
            .flat_map(|(name, value)| self.paragraph(&format!("{name:<name_width$}  "), value))
            .collect()
    }

    /// Aligns rows under a header. The last column wraps, and columns that find no room go below their row.
    pub(crate) fn table<const N: usize>(
        self,
        header: [&str; N],
        rows: impl Iterator<Item = [String; N]>,
    ) -> Vec<String> {
        let rows = rows.map(|row| row.map(|cell| escape_controls(&cell)));
        let rows = Vec::from_iter([header.map(str::to_owned)].into_iter().chain(rows));
        let widths: [usize; N] = std::array::from_fn(|column| {
            rows.iter().map(|row| row[column].width().min(WIDEST_COLUMN)).max().unwrap_or(0)
        });

        let fits = |last: usize, gap: usize| {
            let needed = widths[..last].iter().sum::<usize>() + last * gap + widths[last].min(NARROWEST_TEXT);
            self.width.is_none_or(|width| needed <= width)
        };
        // One space is enough to tell single words apart.
        let has_phrases = rows.iter().flatten().any(|cell| cell.contains(' '));
        let gap = if has_phrases || fits(N - 1, 2) { 2 } else { 1 };
        let last = (0..N).rfind(|&last| fits(last, gap)).unwrap_or(0);

        let mut lines = Vec::new();
        for (position, row) in rows.iter().enumerate() {
            let cells = row[..last]
                .iter()
                .zip(widths)
                .map(|(cell, width)| cell.clone() + &" ".repeat(width.saturating_sub(cell.width()) + gap));
            lines.extend(self.paragraph(&String::from_iter(cells), &row[last]));

            let below =
                (last + 1..N).map(|column| format!("{}: {}", header[column].to_lowercase(), row[column]));
            if position > 0 && last + 1 < N {
                lines.extend(self.paragraph("  ", &Vec::from_iter(below).join(", ")));
            }
        }
        lines.iter().map(|line| line.trim_end().to_owned()).collect()
    }
}

/// Returns at least one line. Lines may end with spaces.
fn wrap(mut text: &str, width: usize) -> Vec<String> {
    let mut lines = Vec::new();
    let mut line = String::new();
    while !text.is_empty() {
        let is_command = text.trim_start_matches(['`', '(']).starts_with("taskrunner ");
        let rest = if is_command { skip_command(text) } else { text.trim_start_matches(|it| it != ' ') };
        let (piece, rest) = text.split_at(text.len() - rest.trim_start_matches(' ').len());

        if !line.is_empty() && line.width() + piece.trim_end().width() > width {
            lines.push(std::mem::take(&mut line));
        }
        line += piece;
        text = rest;
    }
    lines.push(line);
    lines
}

/// What follows the `taskrunner` command at the start of a text: its subcommands, its options and their values.
fn skip_command(mut text: &str) -> &str {
    let mut is_value = false;
    loop {
        let (word, rest) = split_shell_word(text);
        text = rest.trim_start_matches(' ');

        let has_subcommand =
            !is_value && matches!(word.trim_start_matches(['`', '(']), "taskrunner" | "queue" | "job");
        is_value = word.starts_with("--") && word.ends_with(char::is_alphabetic) && !word.contains('=');
        if !(has_subcommand || is_value || text.starts_with("--")) {
            return text;
        }
    }
}

/// Splits at the first space outside the quotes that [`shell_word`](crate::base::text::shell_word) writes.
fn split_shell_word(text: &str) -> (&str, &str) {
    let mut is_quoted = false;
    // Within quotes, only the form `$'...'` has escapes.
    let mut has_escapes = true;
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            ' ' if !is_quoted => return text.split_at(at),
            '\\' if has_escapes => {
                characters.next();
            }
            '\'' => {
                is_quoted = !is_quoted;
                has_escapes = !is_quoted || text[..at].ends_with('$');
            }
            _ => {}
        }
    }
    (text, "")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::text::shell_option;

    const NARROW: Layout = Layout { width: Some(30) };
    const PIPE: Layout = Layout { width: None };

    #[test]
    fn a_paragraph_wraps_under_its_label_but_not_in_a_pipe() {
        let text = "Größe  über alles, and so on\nand on";
        assert_eq!(NARROW.paragraph("  -> ", text), ["  -> Größe  über alles, and so", r"     on\nand on"]);
        assert_eq!(PIPE.paragraph("  -> ", text), [r"  -> Größe  über alles, and so on\nand on"]);
    }

    #[test]
    fn a_command_within_a_sentence_stays_in_one_piece() {
        for name in ["shop", "queue", "it's a. b", "-a b", "a' b\tc", "a b\\"] {
            let command = format!("taskrunner queue admit --all {}", shell_option("group", name));
            let lines = NARROW.paragraph("", &format!("Run {command} to go on."));
            assert_eq!(lines, ["Run", &command, "to go on."]);
        }
    }

    #[test]
    fn a_column_is_as_wide_as_a_terminal_shows_it() {
        let rows = [["請求書", "1"], ["mail", "2"]].map(|row| row.map(str::to_owned));
        assert_eq!(PIPE.table(["A", "B"], rows.into_iter()), ["A       B", "請求書  1", "mail    2"]);
    }

    #[test]
    fn a_wide_table_loses_no_cell() {
        let table = |layout: Layout, row: [&str; 3]| {
            layout.table(["A", "B", "C"], [row.map(str::to_owned)].into_iter()).split_off(1)
        };
        let long_end = ["a", "b", "failed (exit status 3: disk full)"];
        assert_eq!(table(PIPE, long_end), [long_end.join("  ")]);
        assert_eq!(table(NARROW, long_end), ["a  b  failed (exit status 3:", "      disk full)"]);
        assert_eq!(
            table(NARROW, ["notifications", "unhandled", "100000"]),
            ["notifications unhandled 100000"]
        );
        assert_eq!(
            table(NARROW, ["notifications", "in 2h 10m", "web-12"]),
            ["notifications  in 2h 10m", "  c: web-12"]
        );
    }
}
