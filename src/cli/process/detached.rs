//! The shell of a crontab line such as `mkdir -p out; job &`, after the line has ended.
//!
//! Only a parent gets an exit status, so the shell stays and waits for the *detached* command. It first signals the keeper,
//! which from then on acts as if the shell had exited with 0.
//!
//! A stop must not kill the shell, since dash would skip its `EXIT` trap. Nor may the shell exit at once, since that trap may
//! remove what the other processes need to save their work. So the keeper *holds* the shell while they handle the signal,
//! for most of the grace period. A process that ignores the signal is not awaited, since the trap may be what ends it.
//!
//! On Linux, if the command has already ended when a stop begins, the trap goes on for the grace period. If the shell is the only
//! process left, nothing gets the stop signal. Otherwise the signal ends the program that the trap is running. A later program
//! with its own process group, such as one under `timeout`, then gets SIGTERM when a quarter of the grace period is left.

use std::collections::HashSet;
use std::ffi::OsString;
use std::fs;
use std::io::{self, PipeReader, PipeWriter, Write};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::io::ioctl_fionread;
use rustix::process::Pid;
use signal_hook::consts::{SIGTERM, SIGURG};

use super::command_watch::CommandWatch;
use super::descendants;
use super::detached_status::DetachedStatus;
use super::exit_trap::{self, ExitTrap};
use super::keeper::verdict::Verdict;
use crate::base::Instant;

/// How long a waiting shell has for its `EXIT` trap, however short the grace period is.
pub(crate) const SHORTEST_TRAP_TIME: Duration = Duration::from_millis(400);
/// This part of the grace period is reserved for the trap.
const TRAP_PART: u32 = 5;
/// How long a service manager may take to signal the keeper after it has signalled the shell.
const SIGNAL_SPREAD: Duration = Duration::from_millis(100);
/// How long a command that ignores a signal from outside may take to end. It may have sent that signal itself, as it exits.
/// A service manager's signal looks the same, and then the trap may be what ends the command, so this has to be short.
const EXIT_AFTER_SIGNAL: Duration = Duration::from_secs(1);
/// How often a held shell is told that its command has ended. Each further signal makes it read another line.
const GATE_LINES: usize = 64;
/// How often to note which processes would handle a stop.
const IDLE_CHECK: Duration = Duration::from_secs(1);
/// How often to check whether they have ended. Only their own parents are notified of that.
const STOP_CHECK: Duration = Duration::from_millis(25);

/// The keeper's link to the shell. The shell opens the pipes through `/proc`, so the job inherits none of them.
pub(crate) struct ShellLink {
    pub(super) exit_trap: ExitTrap,
    pub(super) status: DetachedStatus,
    pub(super) watch: CommandWatch,
    has_detached: Arc<AtomicBool>,
    /// The shell saves its traps here and reads them back. It later writes a line to say that it has got a stop signal.
    notes: PipeReader,
    /// A held shell reads this pipe until `hold` is closed.
    gate: PipeReader,
    hold: Option<PipeWriter>,
    grace: Duration,
    /// Whether the keeper has got SIGTERM, as when a service manager signals all processes.
    is_keeper_signalled: Arc<AtomicBool>,
    /// When a signal from outside was first noticed.
    signalled_at: Option<Instant>,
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
            status: DetachedStatus::open()?,
            watch: CommandWatch::open()?,
            has_detached,
            notes,
            gate,
            hold: Some(hold),
            grace,
            is_keeper_signalled,
            signalled_at: None,
            awaited: HashSet::new(),
            release_by: None,
        })
    }

    /// Adds the shell's side of the link to a line.
    ///
    /// - If the `&` was in a comment after all, a failure stays the shell's own.
    /// - The line's own traps take precedence. They go through a pipe, because dash lists none in a command substitution.
    /// - A shell that cannot reach the pipes, as on macOS, uses a temporary file and is not held.
    /// - bash [avoids `wait`](super::command_watch) while the command runs, unless the line has its own trap for a stop signal.
    /// - The handler waits again if the command has ended. If the shell has forgotten the status, the first `wait` counts.
    /// - It then exits with that status, so that the `EXIT` trap sees it and can accept it. Otherwise it exits with 0.
    /// - ksh93 adds 256 to the number of a signal, which no exit status can hold.
    /// - Once the status is reported, the handler does nothing, so that the `EXIT` trap goes on.
    /// - SIGURG is ignored by default, so it does no harm if a wrapper stands between the keeper and the shell.
    pub(crate) fn append_to(&self, line: &mut OsString) {
        // This differs from our process id if `/proc` belongs to another namespace.
        let keeper = fs::read_link("/proc/self").unwrap_or_default();
        let keeper = keeper.display();
        let notes = format!("/proc/{keeper}/fd/{}", self.notes.as_raw_fd());
        let gate = format!("/proc/{keeper}/fd/{}", self.gate.as_raw_fd());
        let status = format!("/proc/{keeper}/fd/{}", self.status.descriptor());
        let watch = format!("/proc/{keeper}/fd/{}", self.watch.descriptor());
        // Matches such a trap in bash's list, but not the empty text of a signal that is ignored.
        let own_stop_trap = ["INT", "QUIT", "TERM"]
            .map(|name| format!(r#"*[!\']"' {name}"* | *[!\']"' SIG{name}"*"#))
            .join(" | ");
        let watch_exit_trap =
            exit_trap::script(&format!("/proc/{keeper}/fd/{}", self.exit_trap.descriptor()));

        line.push(format!(
            r#"
(exit $?) && {{
    taskrunner_status= taskrunner_watch=
    taskrunner_report() {{ return "$1"; }}
    if [ "$PPID" = "{keeper}" ] && [ -w {notes} ]; then
        (exit 1) | (exit 0) || command -p echo pipefail >>{status}
        command -p echo "pid $!" >>{status}
        taskrunner_report() {{
            taskrunner_status=$1
            command -p echo "waited $1" >>{status}
            kill -s URG $PPID
            return "$1"
        }}
        case ${{BASH_VERSION:+bash$(trap)}} in
            '' | {own_stop_trap}) ;;
            *) taskrunner_watch={watch}
        esac
        trap >>{notes}
        trap 'taskrunner_first_wait=$?
            if [ -z "$taskrunner_status" ]; then
                echo >>{notes}; kill -s URG $PPID
                if read -r taskrunner_gate <{gate}; then
                    wait $! 2>/dev/null && taskrunner_wait=0 || taskrunner_wait=$?
                    case $taskrunner_wait in 127 | -1) taskrunner_wait=$taskrunner_first_wait; esac
                    [ "$taskrunner_wait" -le 256 ] || taskrunner_wait=$((taskrunner_wait - 128))
                    taskrunner_report "$taskrunner_wait" || :
                    exit "$taskrunner_wait"
                fi
                exit 0
            fi' INT QUIT TERM
        . {notes}
        {watch_exit_trap}
    elif own_traps=$(command -p mktemp 2>/dev/null); then
        trap >>"$own_traps" && trap 'exit 143' INT QUIT TERM && . "$own_traps"
        command -p rm -f "$own_traps"
    fi
    kill -s URG $PPID
    [ -z "$taskrunner_watch" ] || read -r taskrunner_gate <"$taskrunner_watch" || :
    wait $! && taskrunner_report 0 || taskrunner_report "$?"
}}"#
        ));
    }

    /// Whether the shell has reached the end of its line.
    pub(crate) fn has_detached(&self) -> bool {
        self.has_detached.load(Ordering::SeqCst)
    }

    /// Whether the detached command, or the last one of its pipeline, is known to have ended.
    pub(crate) fn has_command_ended(&mut self) -> bool {
        // After the report, its id may belong to another process.
        self.status.observation().is_some() || self.status.pid().is_some_and(descendants::has_ended)
    }

    /// Whether a stop can no longer change the command's status. Under `pipefail`, any child of the shell may be a part of it.
    pub(crate) fn is_status_settled(&mut self, shell: Pid) -> bool {
        // The shell reports before it starts its trap's processes, so the report is read after the look at them.
        let is_open = self.status.has_pipefail() && descendants::has_running_child(shell);
        if is_open { self.status.observation().is_some() } else { self.has_command_ended() }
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
    ///
    /// If the verdict wants it, the released shell still reports the status of a command that has ended.
    pub(crate) fn advance(&mut self, shell: Pid, latest: Instant, verdict: &Verdict) -> Instant {
        if self.hold.is_none() {
            return Instant::NEVER;
        }
        self.watch.advance(self.status.pid());
        self.note_processes(shell);

        let now = Instant::now();
        let release_at = match self.release_by.map(|limit| limit.min(latest)) {
            Some(limit) if !self.awaited.is_disjoint(&descendants::running_but(Some(shell))) => limit,
            Some(limit) if verdict.wants_detached_status() && !self.has_command_ended() => {
                limit.min(*self.signalled_at.get_or_insert(now) + EXIT_AFTER_SIGNAL)
            }
            Some(_) => now,
            // A signal for the shell alone, such as a watchdog's `kill $$`, ends no other process.
            None if self.is_shell_signalled() => *self.signalled_at.get_or_insert(now) + SIGNAL_SPREAD,
            None => return now + IDLE_CHECK,
        };
        if now >= release_at {
            self.release(shell, verdict);
        }
        release_at.min(now + STOP_CHECK)
    }

    fn release(&mut self, shell: Pid, verdict: &Verdict) {
        self.watch.end();
        // `wait` waits for a whole pipeline, so any child that is left could keep an `EXIT` trap from running.
        if let Some(mut hold) = self.hold.take()
            && verdict.wants_detached_status()
            && self.has_command_ended()
            && !(self.exit_trap.is_set() && descendants::has_running_child(shell))
        {
            // The pipe is empty and this process holds its other end, so the write neither blocks nor fails.
            hold.write_all(&[b'\n'; GATE_LINES]).ok();
        }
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
