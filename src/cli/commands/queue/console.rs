//! Writes results to standard output, and notes and progress to standard error.

use std::io::{self, IsTerminal, Write};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, bounded};

use crate::base::{Instant, escape_controls, locked, named_thread};
use crate::cli::output::secrets::redact;
use crate::cli::output::{CliError, Layout, io_error, print, thread_refused};

/// How often progress is redrawn on a terminal.
const REDRAW_EVERY: Duration = Duration::from_millis(500);
/// How often progress is appended to a pipe or file.
const LOG_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Console {
    /// The terminal's columns. `None` if standard output is not a terminal.
    width: Option<usize>,
    /// Locked during every write, so that progress never lands in the middle of other output.
    progress: Mutex<ProgressLine>,
}

impl Console {
    /// Runs a command, while another thread shows its progress.
    pub(super) fn with(command: impl FnOnce(&Console) -> Result<(), CliError>) -> Result<(), CliError> {
        let width = Layout::of_stdout().width;
        let console = &Self { width, progress: Mutex::default() };
        thread::scope(|scope| {
            let (_running, finished) = bounded::<()>(0);
            let show_progress = move || {
                let is_terminal = io::stderr().is_terminal();
                let period = if is_terminal { REDRAW_EVERY } else { LOG_EVERY };
                while finished.recv_timeout(period) == Err(RecvTimeoutError::Timeout) {
                    locked(&console.progress).draw(is_terminal);
                }
                locked(&console.progress).erase();
            };
            named_thread("tr-progress").spawn_scoped(scope, show_progress).map_err(thread_refused)?;
            command(console)
        })
    }

    /// Prints lines whose control characters are already escaped.
    pub(super) fn print(&self, lines: impl IntoIterator<Item = String>) -> Result<(), CliError> {
        let lines: Vec<_> = lines.into_iter().collect();
        if lines.is_empty() {
            return Ok(());
        }
        let mut progress = locked(&self.progress);
        progress.erase();
        print(lines.join("\n"))
    }

    /// Prints a message on standard error. Unlike the log, this waits for a slow reader and drops nothing.
    pub(super) fn note(&self, message: &str) {
        let mut progress = locked(&self.progress);
        progress.erase();
        write_stderr(&format!("taskrunner: {}\n", escape_controls(&redact(message.to_owned()))));
    }

    /// Ends the progress display, and reads the user's answer to a question.
    pub(super) fn ask(&self, question: &str) -> Result<String, CliError> {
        std::mem::take(&mut *locked(&self.progress)).erase();
        write_stderr(&escape_controls(&redact(question.to_owned())));
        let answer = io::stdin().lines().next().transpose();
        answer.map(Option::unwrap_or_default).map_err(|error| io_error("cannot read standard input", &error))
    }

    /// Names the operation to show if the command takes long.
    pub(super) fn begin(&self, operation: &'static str) {
        let mut progress = locked(&self.progress);
        (progress.operation, progress.done) = (Some((operation, Instant::now())), None);
    }

    /// Sets how many tasks the operation has handled.
    pub(super) fn advance(&self, done: u64) {
        locked(&self.progress).done = Some(done);
    }

    /// Joins and escapes both parts. On a terminal, the payload is truncated to fit the line; `columns` never is.
    pub(super) fn with_payload(&self, columns: &str, payload: &str) -> String {
        /// This much is shown even if the line then wraps.
        const SHORTEST: usize = 16;
        let (columns, payload) = (escape_controls(columns), escape_controls(payload));
        match self.width.map(|width| width.saturating_sub(columns.chars().count()).max(SHORTEST)) {
            Some(room) if payload.chars().nth(room).is_some() => {
                format!("{columns}{payload:.*}...", room - 3)
            }
            _ => columns + &payload,
        }
    }
}

#[derive(Default)]
struct ProgressLine {
    /// Its name, and when it began.
    operation: Option<(&'static str, Instant)>,
    done: Option<u64>,
    /// How many columns the progress line occupies on the terminal.
    drawn: usize,
}

impl ProgressLine {
    fn draw(&mut self, is_terminal: bool) {
        let Some((operation, began)) = self.operation else { return };
        let done = self.done.map(|done| format!(": {done} so far")).unwrap_or_default();
        let line = format!("taskrunner: {operation}{done} ({}s)", began.elapsed().as_secs());
        if is_terminal {
            self.erase();
            self.drawn = line.len();
            write_stderr(&line);
        } else {
            write_stderr(&format!("{line}\n"));
        }
    }

    fn erase(&mut self) {
        if self.drawn > 0 {
            write_stderr(&format!("\r{}\r", " ".repeat(self.drawn)));
            self.drawn = 0;
        }
    }
}

fn write_stderr(text: &str) {
    // There is nowhere left to report this failure.
    io::stderr().write_all(text.as_bytes()).ok();
}
