//! The signals that `run` handles, and what they mean while no command is running.

use std::cell::Cell;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_channel::{Receiver, RecvError, Sender, bounded, select, unbounded};
use nix::sys::signal::SigSet;
use rustix::process::{Signal, getpid};
#[cfg(target_os = "linux")]
use rustix_libc_wrappers::process::SignalExt;
use signal_hook::consts::signal::*;
use signal_hook::{flag, iterator};

use super::exit::EarlyExit;
use super::{descendants, terminal};
use crate::base::{Instant, named_thread};
use crate::cli::output::{CliError, report, thread_refused};
use crate::jobs::planner::RunEnding;

/// These stop the command, and then this process.
pub(crate) const STOP_SIGNALS: [i32; 3] = [SIGTERM, SIGINT, SIGQUIT];
/// The longest that an idle process goes without calling [`Signals::check`].
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Unblocks the signals that this program waits for, and those with which it stops a command. Call it before any thread
/// starts. Threads and children inherit the mask, just as this process has inherited its parent's.
pub(crate) fn unblock_signals() {
    let needed = STOP_SIGNALS.into_iter().chain([SIGHUP, SIGCHLD, SIGURG]);
    // It fails only for an invalid argument.
    SigSet::from_iter(needed.filter_map(|number| number.try_into().ok())).thread_unblock().ok();
}

/// The signals that go to the command. One that is ignored from the start, as under `nohup`, stays ignored.
pub(crate) fn forwarded() -> impl Iterator<Item = i32> {
    let others = [
        SIGHUP, SIGUSR1, SIGUSR2, SIGALRM, SIGCONT, SIGTTIN, SIGTTOU, SIGURG, SIGVTALRM, SIGPROF, SIGWINCH,
        SIGIO,
    ];
    let all = STOP_SIGNALS.into_iter().chain(others);
    #[cfg(target_os = "linux")]
    let all =
        all.chain([Signal::POWER.as_raw()]).chain(Signal::rt_min().as_raw()..=Signal::rt_max().as_raw());
    let is_ignored = descendants::ignored_signals(getpid());
    all.filter(move |signal| !is_ignored(*signal))
}

pub(crate) fn from_number(number: i32) -> Option<Signal> {
    #[cfg(target_os = "linux")]
    return Signal::from_raw(number);
    #[cfg(not(target_os = "linux"))]
    Signal::from_named_raw(number)
}

/// The signals that the supervisor receives.
pub(crate) struct Signals {
    /// Pass each one to [`note`](Self::note).
    pub(crate) incoming: Receiver<i32>,
    had_terminal: bool,
    got_hangup: Cell<bool>,
    stop: Cell<Option<i32>>,
    is_stop_forced: Cell<bool>,
}

impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        // If SIGCHLD were ignored, the kernel would reap the children itself.
        flag::register(SIGCHLD, Arc::default())?;
        // A write that raises a handled SIGTTOU is restarted, and raises it again without end.
        let handled =
            forwarded().filter(|signal| *signal != SIGTTOU || !terminal::stops_background_writers());
        let mut signals = iterator::Signals::new(handled)?;
        let (sender, incoming) = unbounded();
        let relay = move || signals.forever().for_each(|signal| _ = sender.send(signal));
        named_thread("tr-signals").spawn(relay)?;
        Ok(Self {
            incoming,
            had_terminal: terminal::exists(),
            got_hangup: Cell::default(),
            stop: Cell::default(),
            is_stop_forced: Cell::default(),
        })
    }

    /// Signals that another part of this process passes on. The sender has to outlive them.
    pub(crate) fn relayed() -> (Sender<i32>, Self) {
        let (sender, incoming) = unbounded();
        (
            sender,
            Self {
                incoming,
                had_terminal: false,
                got_hangup: Cell::default(),
                stop: Cell::default(),
                is_stop_forced: Cell::default(),
            },
        )
    }

    /// Remembers a signal that may end this process, and returns its number.
    pub(crate) fn note(&self, received: Result<i32, RecvError>) -> i32 {
        let signal = received.expect("the relay thread never ends");
        if STOP_SIGNALS.contains(&signal) {
            let earlier = self.stop.replace(Some(signal));
            self.is_stop_forced.set(signal != SIGTERM || earlier.is_some());
        } else if signal == SIGHUP {
            self.got_hangup.set(true);
        }
        signal
    }

    /// Whether any stop signal but a first SIGTERM has been noted.
    pub(crate) fn is_stop_forced(&self) -> bool {
        self.is_stop_forced.get()
    }

    /// The stop signal that has arrived, if any, after waiting this long for one. Discards other signals.
    pub(crate) fn stop_within(&self, limit: Duration) -> Option<i32> {
        let end = Instant::now() + limit;
        while self.stop.get().is_none()
            && let Ok(signal) = self.incoming.recv_timeout(end.time_left())
        {
            self.note(Ok(signal));
        }
        self.stop.get()
    }

    /// Returns [`RunEnding::Stopped`] with the stop signal, or `None` if none has arrived. Discards other signals.
    pub(crate) fn ending(&self) -> Option<RunEnding> {
        // As a raw status, a signal's number means that the signal has killed the command.
        self.stop_within(Duration::ZERO).map(|signal| RunEnding::Stopped(ExitStatus::from_raw(signal)))
    }

    /// Fails if this process should exit. Call it only while no command is running, since it discards other signals.
    pub(crate) fn check(&self) -> Result<(), EarlyExit> {
        if let Some(signal) = self.stop_within(Duration::ZERO) {
            return Err(EarlyExit::Signal(signal));
        }
        // SIGHUP alone means "reload". It can also arrive just before the terminal closes.
        if self.got_hangup.get() && self.had_terminal && !terminal::exists() {
            report("exiting because the terminal has closed");
            return Err(EarlyExit::Signal(SIGHUP));
        }
        Ok(())
    }

    /// Waits for a message. Returns `None` after `limit`, or if the channel disconnects.
    pub(crate) fn wait<T>(&self, channel: &Receiver<T>, limit: Duration) -> Result<Option<T>, EarlyExit> {
        let end = Instant::now() + limit;
        loop {
            self.check()?;
            let Some(left) = end.checked_duration_since(Instant::now()) else { return Ok(None) };
            select! {
                recv(channel) -> message => return Ok(message.ok()),
                recv(self.incoming) -> signal => { self.note(signal); }
                default(left.min(CHECK_INTERVAL)) => {}
            }
        }
    }

    /// Makes a slow call on another thread, so that a stop signal need not wait for it.
    pub(crate) fn interruptible<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, EarlyExit> {
        let (sender, result) = bounded(1);
        named_thread("tr-call").spawn(move || _ = sender.send(call())).map_err(thread_refused)?;
        self.wait(&result, Duration::MAX)?
            .ok_or_else(|| CliError::Runtime("a thread has panicked".to_owned()).into())
    }
}
