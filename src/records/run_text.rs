//! What the planner, the diagnosis and the command line read from a run's entry.

use std::time::Duration;

use super::entries::{RunOutcome, RunRecord};

/// Tools start these by themselves, and leave them idle for the next call.
const AGENTS: [&str; 7] =
    ["gpg-agent", "dirmngr", "keyboxd", "scdaemon", "ssh-agent", "dbus-daemon", "dbus-launch"];

impl RunRecord {
    /// Follows the exit status in the detail. A colon and the names of the processes follow if they have failed the
    /// run or are all agents, and under `cron` without `--linger` unless a success has left only a `sleep`.
    pub(crate) const LEFTOVERS: &str = "leftover processes were terminated";
    /// The detail of a run that an operator has stopped.
    pub(crate) const ABORTED: &str = "an operator aborted it";
    /// Begins the detail of a due time that has failed because its runs kept being cut off.
    pub(crate) const GIVEN_UP: &str = "not started again";
    /// Ends the detail of due times that were skipped because the job was not in its crontab.
    pub(crate) const REMOVED: &str = "the job was removed from the crontab";

    #[cfg(feature = "cli")]
    pub(crate) fn is_cut_off(&self) -> bool {
        matches!(self.outcome, RunOutcome::Interrupted | RunOutcome::Abandoned)
    }

    pub(crate) fn is_skipped_for_removal(&self) -> bool {
        self.outcome == RunOutcome::Skipped && self.detail.ends_with(Self::REMOVED)
    }

    /// One entry stands for all the due times that are skipped together, and its detail begins with their number.
    pub(crate) fn skips_several_due_times(&self) -> bool {
        self.outcome == RunOutcome::Skipped && self.detail.contains(" due times;")
    }

    /// The detail and the last line of the output, as in `exit status 3: disk full`.
    pub(crate) fn detail_with_last_line(&self) -> String {
        match self.plain_output().lines().map(last_version).rfind(|line| !line.trim().is_empty()) {
            Some(line) => format!("{}: {:.100}", self.detail, line.trim()),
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

/// Takes a list such as `"gpg-agent" (pid 7), "sleep" (pid 8) and 2 more`, which further notes may follow.
pub(crate) fn are_agents(names: &str) -> bool {
    are_all(names, |name| AGENTS.contains(&name))
}

/// Whether none of the processes in such a list does any work. A `sleep` remains when a script kills its loop. If anything were
/// to follow it, its shell would be left too.
#[cfg(feature = "cli")]
pub(crate) fn are_idle(names: &str) -> bool {
    are_all(names, |name| name == "sleep" || AGENTS.contains(&name))
}

fn are_all(names: &str, is_wanted: fn(&str) -> bool) -> bool {
    let matches = |process: &str| {
        let name = process.strip_prefix('"').and_then(|rest| rest.split_once("\" (pid "));
        name.is_some_and(|(name, pid)| is_wanted(name) && pid.ends_with(')'))
    };
    names.split_once("; ").map_or(names, |(names, _)| names).split(", ").all(matches)
}

/// What is left of a line that was redrawn with carriage returns or backspaces, as a progress bar is.
fn last_version(line: &str) -> String {
    let line = line.trim();
    let last = match line.rsplit_once('\r') {
        // A single one in mid-sentence is part of a value from a file with CRLF line ends.
        Some((before, after))
            if !before.contains('\r') && after.starts_with([' ', ':', ',', '.', '\'', '"', ')']) =>
        {
            line
        }
        Some((_, after)) => after,
        None => line,
    };
    let mut shown = String::new();
    // Backspaces at the end only move the cursor.
    for character in last.trim_end_matches('\x08').chars() {
        if character == '\x08' {
            shown.pop();
        } else {
            shown.push(character);
        }
    }
    shown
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
