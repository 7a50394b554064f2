//! A command with everything that is needed to start and stop it.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use sha1::{Digest, Sha1};

use super::background::Background;
use crate::base::text::rfc3339;
use crate::base::{Instant, named_thread};
use crate::cli::start_directory;

#[derive(Clone)]
pub(crate) struct Invocation {
    pub(crate) command: Vec<OsString>,
    /// Variables to set, or without a value to remove, in order.
    pub(crate) env: Vec<(String, Option<String>)>,
    /// Its standard input. Without it, the command gets that of this process.
    pub(crate) input: Option<Arc<str>>,
    /// With it, the output is captured, and each line is printed after this text.
    pub(crate) output_prefix: Option<String>,
    /// Whether its captured standard output may be data, so that the run fails if that is lost.
    pub(crate) is_stdout_data: bool,
    /// Whether this process goes on after a run, so that a slow reader can still get that run's output.
    pub(crate) keeps_unread_output: bool,
    pub(crate) timeout: Option<Duration>,
    /// For how long it may go on after SIGTERM.
    pub(crate) finish: Duration,
    /// Shortens `finish`, for a run that begins during a stop.
    pub(crate) finish_by: Option<Instant>,
    pub(crate) grace: Duration,
    /// For how long the processes that it leaves may go on. With a value, the user has accepted that they are then stopped.
    pub(crate) linger: Option<Duration>,
    /// The time that a working daemon gets without `linger`.
    pub(crate) daemon_linger: Duration,
    /// With it, only daemons are stopped soon, and a run whose command has succeeded is not repeated.
    pub(crate) background: Option<Arc<Background>>,
    /// Whether the command is a shell that reports the result of its last command, as `detached` describes.
    pub(crate) detaches_last_command: bool,
    pub(crate) ttl: Duration,
}

impl Invocation {
    pub(crate) fn with_env(mut self, name: &str, value: impl Into<String>) -> Self {
        self.env.push((name.to_owned(), Some(value.into())));
        self
    }

    /// Passes a scheduled run its due time.
    pub(crate) fn with_due(self, due: Option<SystemTime>) -> Self {
        match due {
            Some(due) => self.with_env("TASKRUNNER_DUE", rfc3339(due)),
            None => self,
        }
    }

    /// The variables that it sets.
    pub(crate) fn variables(&self) -> Vec<(&str, &str)> {
        self.env.iter().filter_map(|(name, value)| Some((&**name, value.as_deref()?))).collect()
    }

    /// The start of messages about this command, which names a crontab's job.
    pub(crate) fn message_prefix(&self) -> &str {
        self.output_prefix.as_deref().unwrap_or_default()
    }

    /// A pipe from which the command can read its input.
    pub(crate) fn open_input(&self) -> io::Result<Option<OwnedFd>> {
        let Some(input) = self.input.clone() else { return Ok(None) };
        let (reader, mut writer) = io::pipe()?;
        if !input.is_empty() {
            // It fails if the command ends without reading it all.
            let write = move || _ = writer.write_all(input.as_bytes());
            named_thread("tr-input").spawn(write)?;
        }
        Ok(Some(reader.into()))
    }
}

/// Tells two commands apart. It is too short to reveal a password in either.
pub(crate) fn command_digest(words: &[impl AsRef<OsStr>]) -> String {
    short_digest(&Vec::from_iter(words.iter().map(|word| word.as_ref().as_bytes())).join(&0))
}

pub(crate) fn short_digest(bytes: &[u8]) -> String {
    Sha1::digest(bytes)[..3].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Whether a program can be started, as a shell would look for it.
pub(crate) fn is_program(name: &OsStr, path: Option<&OsStr>) -> bool {
    let path =
        path.map(OsStr::to_owned).or_else(|| env::var_os("PATH")).unwrap_or_else(|| "/bin:/usr/bin".into());
    // `which` would expand a leading `~`, which only bash does.
    let start = start_directory::resolve(".");
    let path = env::join_paths(env::split_paths(&path).map(|directory| start.join(directory)));
    which::which_in(name, path.ok(), start).is_ok()
}

/// This process' standard input, as each run of a command should find it.
pub(crate) enum SharedInput {
    Unused,
    /// A file, with the position at which the first run began.
    File(u64),
    /// A pipe that had data for an earlier run.
    Pipe,
    Other,
}

impl SharedInput {
    /// Prepares it for a run. Returns a warning, once, if an earlier run has used it up.
    pub(crate) fn rewind(&mut self) -> Option<&'static str> {
        let mut input = std::fs::File::from(io::stdin().as_fd().try_clone_to_owned().ok()?);
        let has_data = rustix::io::ioctl_fionread(&input).is_ok_and(|bytes| bytes > 0);
        match self {
            Self::Unused => match input.stream_position() {
                Ok(position) => *self = Self::File(position),
                Err(_) if has_data && !io::IsTerminal::is_terminal(&input) => *self = Self::Pipe,
                Err(_) => {}
            },
            Self::File(position) => _ = input.seek(SeekFrom::Start(*position)),
            Self::Pipe if !has_data => {
                *self = Self::Other;
                return Some(
                    "an earlier run has read all of standard input, which is a pipe; redirect it from a file",
                );
            }
            Self::Pipe | Self::Other => {}
        }
        None
    }
}
