//! What the planner, the diagnosis and the command line read from a run's entry.

use std::time::Duration;

use super::entries::RunRecord;

impl RunRecord {
    /// Follows the exit status in the detail. Under `cron` without `--linger`, a colon and the names of the processes follow.
    pub(crate) const LEFTOVERS: &str = "leftover processes were terminated";

    /// The detail and the last line of the output, as in `exit status 3: disk full`.
    pub(crate) fn detail_with_last_line(&self) -> String {
        match self.plain_output().lines().map(str::trim).rfind(|line| !line.is_empty()) {
            Some(line) => format!("{}: {line:.100}", self.detail),
            None => self.detail.clone(),
        }
    }

    /// The output without the escape sequences of a terminal, such as colours.
    pub(crate) fn plain_output(&self) -> String {
        let mut parts = self.output.split('\x1b');
        parts.next().into_iter().chain(parts.map(after_escape_sequence)).collect()
    }

    pub(crate) fn duration(&self) -> Option<Duration> {
        self.ended_at?.duration_since(self.started_at).ok()
    }
}

/// Skips the sequence at the start of a text that follows an ESC, as ECMA-48 defines it.
fn after_escape_sequence(text: &str) -> &str {
    let rest = match text.split_at_checked(1) {
        // A title or a link ends with BEL, or with the next ESC.
        Some(("]", rest)) => {
            return rest.trim_start_matches(|it| it != '\x07' && it != '\n').trim_start_matches('\x07');
        }
        Some(("[", rest)) => rest.trim_start_matches(|it| matches!(it, ' '..='?')),
        _ => text.trim_start_matches(|it| matches!(it, ' '..='/')),
    };
    rest.strip_prefix(|it| matches!(it, '0'..='~')).unwrap_or(rest)
}
