//! The shell of a crontab line such as `mkdir -p out; job &`, after the line has ended.
//!
//! Only a parent gets an exit status, so the shell stays and waits for the *detached* command. It first signals the keeper,
//! which from then on acts as if the shell had exited with 0.
//!
//! A stop must not kill the shell, since dash would skip its `EXIT` trap. Nor may the shell exit at once, since that trap may
//! remove what the other processes need to save their work. Only the keeper knows all of those, so it *holds* the shell until
//! they have ended.

use std::ffi::OsString;
use std::fs;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::io::ioctl_fionread;
use signal_hook::consts::SIGURG;

/// How long a waiting shell has for its `EXIT` trap, however short the grace period is.
pub(crate) const SHORTEST_TRAP_TIME: Duration = Duration::from_millis(400);

/// The longest stop of a run with a waiting shell: a grace period for the other processes, and then one for the trap.
pub(crate) fn time_with_trap(grace: Duration) -> Duration {
    grace.max(SHORTEST_TRAP_TIME).saturating_mul(2)
}

/// The keeper's link to the shell. The shell opens the pipes through `/proc`, so the job inherits none of them.
pub(crate) struct ShellLink {
    has_detached: Arc<AtomicBool>,
    /// The shell saves its traps here and reads them back. It later writes a line to say that it is held.
    notes: PipeReader,
    /// A held shell reads this pipe until `hold` is closed.
    gate: PipeReader,
    hold: Option<PipeWriter>,
}

impl ShellLink {
    pub(crate) fn open() -> io::Result<Self> {
        let has_detached = Arc::default();
        signal_hook::flag::register(SIGURG, Arc::clone(&has_detached))?;
        let (notes, _) = io::pipe()?;
        let (gate, hold) = io::pipe()?;
        Ok(Self { has_detached, notes, gate, hold: Some(hold) })
    }

    /// Adds the shell's side of the link to a line.
    ///
    /// - If the `&` was in a comment after all, a failure stays the shell's own.
    /// - The line's own traps take precedence. They go through a pipe, because dash lists none in a command substitution.
    /// - A shell that cannot reach the pipes, as on macOS, uses a temporary file and is not held.
    /// - SIGURG is ignored by default, so it does no harm if a wrapper stands between the keeper and the shell.
    pub(crate) fn append_to(&self, line: &mut OsString) {
        // This differs from our process id if `/proc` belongs to another namespace.
        let keeper = fs::read_link("/proc/self").unwrap_or_default();
        let keeper = keeper.display();
        let notes = format!("/proc/{keeper}/fd/{}", self.notes.as_raw_fd());
        let gate = format!("/proc/{keeper}/fd/{}", self.gate.as_raw_fd());

        line.push(format!(
            r#"
(exit $?) && {{
    if [ "$PPID" = "{keeper}" ] && [ -w {notes} ]; then
        trap >>{notes}
        trap 'echo >>{notes}; kill -s URG $PPID; read -r taskrunner_gate <{gate} || :; exit 0' INT QUIT TERM
        . {notes}
    elif own_traps=$(command -p mktemp 2>/dev/null); then
        trap >>"$own_traps" && trap 'exit 0' INT QUIT TERM && . "$own_traps"
        command -p rm -f "$own_traps"
    fi
    kill -s URG $PPID; wait $!
}}"#
        ));
    }

    /// Whether the shell has reached the end of its line.
    pub(crate) fn has_detached(&self) -> bool {
        self.has_detached.load(Ordering::SeqCst)
    }

    /// Whether the shell has got a stop signal, and waits for [`release`](Self::release).
    pub(crate) fn is_held(&self) -> bool {
        self.hold.is_some() && self.has_detached() && ioctl_fionread(&self.notes).is_ok_and(|bytes| bytes > 0)
    }

    /// Lets the shell exit.
    pub(crate) fn release(&mut self) {
        self.hold = None;
    }
}
