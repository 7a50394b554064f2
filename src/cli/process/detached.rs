//! The shell of a crontab line such as `mkdir -p out; job &`, after the line has ended.
//!
//! Only a parent gets an exit status, so the shell stays and waits for the *detached* command. It first signals the keeper,
//! which from then on acts as if the shell had exited with 0.
//!
//! A stop must not kill the shell, since dash would skip its `EXIT` trap. Nor may the shell exit at once, since that trap may
//! remove what the other processes need to save their work. So the keeper *holds* the shell while they handle the signal,
//! for most of the grace period. A process that ignores the signal is not awaited, since the trap may be what ends it.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::io::ioctl_fionread;
use rustix::process::Pid;
use signal_hook::consts::{SIGTERM, SIGURG};

use super::descendants;
use super::exit_trap::{self, ExitTrap};
use crate::base::Instant;

/// How long a waiting shell has for its `EXIT` trap, however short the grace period is.
pub(crate) const SHORTEST_TRAP_TIME: Duration = Duration::from_millis(400);
/// This part of the grace period is reserved for the trap.
const TRAP_PART: u32 = 5;
/// How long a service manager may take to signal the keeper after it has signalled the shell.
const SIGNAL_SPREAD: Duration = Duration::from_millis(100);
/// How often to note which processes would handle a stop.
const IDLE_CHECK: Duration = Duration::from_secs(1);
/// How often to check whether they have ended. Only their own parents are notified of that.
const STOP_CHECK: Duration = Duration::from_millis(25);

/// The keeper's link to the shell. The shell opens the pipes through `/proc`, so the job inherits none of them.
pub(crate) struct ShellLink {
    pub(super) exit_trap: ExitTrap,
    has_detached: Arc<AtomicBool>,
    /// The shell saves its traps here and reads them back. It later writes a line to say that it has got a stop signal.
    notes: PipeReader,
    /// A held shell reads this pipe until `hold` is closed.
    gate: PipeReader,
    hold: Option<PipeWriter>,
    grace: Duration,
    /// Whether the keeper has got SIGTERM, as when a service manager signals all processes.
    is_keeper_signalled: Arc<AtomicBool>,
    /// When the shell was found to have got a signal without a stop.
    shell_signalled_at: Option<Instant>,
    /// The processes that did not ignore SIGTERM before the stop. Many ignore it once their handler has begun.
    awaited: HashSet<Pid>,
    /// Set once a stop has begun.
    release_by: Option<Instant>,
}

impl ShellLink {
    pub(crate) fn open(grace: Duration) -> io::Result<Self> {
        let has_detached = Arc::default();
        signal_hook::flag::register(SIGURG, Arc::clone(&has_detached))?;
        let is_keeper_signalled = Arc::default();
        signal_hook::flag::register(SIGTERM, Arc::clone(&is_keeper_signalled))?;
        let (notes, _) = io::pipe()?;
        let (gate, hold) = io::pipe()?;
        Ok(Self {
            exit_trap: ExitTrap::open()?,
            has_detached,
            notes,
            gate,
            hold: Some(hold),
            grace,
            is_keeper_signalled,
            shell_signalled_at: None,
            awaited: HashSet::new(),
            release_by: None,
        })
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
        let watch_exit_trap =
            exit_trap::script(&format!("/proc/{keeper}/fd/{}", self.exit_trap.descriptor()));

        line.push(format!(
            r#"
(exit $?) && {{
    if [ "$PPID" = "{keeper}" ] && [ -w {notes} ]; then
        trap >>{notes}
        trap 'echo >>{notes}; kill -s URG $PPID; read -r taskrunner_gate <{gate} || :; exit 0' INT QUIT TERM
        . {notes}
        {watch_exit_trap}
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

    /// Call this before the keeper signals the processes.
    pub(crate) fn begin_stop(&mut self, shell: Pid) {
        self.note_processes(shell);
        self.limit_hold(self.grace);
    }

    /// Leaves the trap its part of a grace period that begins now.
    pub(crate) fn limit_hold(&mut self, grace: Duration) {
        let limit = Instant::now() + grace.saturating_sub(SHORTEST_TRAP_TIME.max(grace / TRAP_PART));
        self.release_by = Some(self.release_by.map_or(limit, |earlier| earlier.min(limit)));
    }

    /// Releases the shell if that is due. A stop holds it until `latest` at most. Returns when to call this again.
    pub(crate) fn advance(&mut self, shell: Pid, latest: Instant) -> Instant {
        if self.hold.is_none() {
            return Instant::NEVER;
        }
        self.note_processes(shell);

        let now = Instant::now();
        let release_at = match self.release_by {
            Some(_) if self.awaited.is_disjoint(&descendants::running_but(Some(shell))) => now,
            Some(limit) => limit.min(latest),
            // A signal for the shell alone, such as a watchdog's `kill $$`, ends no other process.
            None if self.is_shell_signalled() => *self.shell_signalled_at.get_or_insert(now) + SIGNAL_SPREAD,
            None => return now + IDLE_CHECK,
        };
        if now >= release_at {
            self.hold = None;
        }
        release_at.min(now + STOP_CHECK)
    }

    fn is_shell_signalled(&self) -> bool {
        ioctl_fionread(&self.notes).is_ok_and(|bytes| bytes > 0)
    }

    /// Keeps `awaited` current until a stop begins, and notices a stop from outside.
    fn note_processes(&mut self, shell: Pid) {
        if self.release_by.is_some() {
            return;
        }
        let mut found = descendants::running_but(Some(shell));
        found.retain(|pid| !descendants::ignored_signals(*pid)(SIGTERM));

        // After a signal from outside, handlers may have begun, so the previous look still counts.
        if self.is_keeper_signalled.load(Ordering::SeqCst) {
            self.limit_hold(self.grace);
        } else if !self.is_shell_signalled() {
            self.awaited.clear();
        }
        self.awaited.extend(found);
    }
}
