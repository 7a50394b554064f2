//! Wakes a blocking call when the term or the task that it belongs to ends.

use std::sync::Once;
use std::time::Duration;
use std::{io, thread};

use crossbeam_channel::{Receiver, RecvTimeoutError, bounded, select};

use super::{Instant, caught, defer_on_this_thread, named_thread};

const THREAD_NAME: &str = "tr-interrupt";
/// The pause between interrupts. It is long enough for one to end the call, since a spare one could hit the
/// caller's next call. And it is well within the default safety margin.
const PAUSE: Duration = Duration::from_millis(100);
/// An interrupt that takes longer is logged.
const SLOW_INTERRUPT: Duration = Duration::from_secs(1);
/// Keeps a distant deadline from overflowing the clock.
const LONGEST_WAIT: Duration = Duration::from_secs(3600);

/// A term or a run of a task, whose end interrupts a call.
pub(crate) trait CallOwner: Sync {
    type Error;

    /// Fails once it has ended.
    fn check_running(&self) -> Result<(), Self::Error>;

    /// Disconnects when it ends. At a deadline, that may be late.
    fn end_signal(&self) -> &Receiver<()>;

    /// The time until its present deadline.
    fn time_left(&self) -> Duration;

    fn thread_refused(name: &str, error: io::Error) -> Self::Error;

    /// Logs a warning that names the group or the task.
    fn warn(&self, message: &str);
}

/// Runs `call` on this thread. From the end of `owner` until `call` returns, another thread keeps calling `interrupt`.
pub(crate) fn interruptible<Owner: CallOwner, T, E>(
    owner: &Owner,
    call: impl FnOnce() -> Result<T, E>,
    mut interrupt: impl FnMut() + Send,
) -> Result<Result<T, E>, Owner::Error> {
    owner.check_running()?;
    let (calling, returned) = bounded(0);
    let interrupter = &Interrupter { owner, ended: owner.end_signal(), returned, slow_warning: Once::new() };
    let interrupt = &mut interrupt;

    thread::scope(|scope| {
        let (running, finished) = bounded::<()>(0);
        let spawned = named_thread(THREAD_NAME).spawn_scoped(scope, move || {
            let _running = running;
            interrupter.run(interrupt);
        });
        let thread = spawned.map_err(|error| Owner::thread_refused(THREAD_NAME, error))?;

        let outcome = match call() {
            Ok(value) => Ok(Ok(value)),
            Err(error) => owner.check_running().map(|()| Err(error)),
        };
        // A panic of `call` drops this too, before the scope waits for the thread.
        drop(calling);

        // `interrupt` borrows from the caller, so we cannot leave it behind.
        if times_out(&finished, SLOW_INTERRUPT) {
            interrupter.warn_of_slow_interrupt();
        }
        // The thread has caught and logged any panic.
        thread.join().ok();
        outcome
    })
}

/// What the thread beside one call needs.
struct Interrupter<'a, Owner> {
    owner: &'a Owner,
    ended: &'a Receiver<()>,
    /// Disconnects when the call has returned or panicked.
    returned: Receiver<()>,
    slow_warning: Once,
}

impl<Owner: CallOwner> Interrupter<'_, Owner> {
    fn run(&self, interrupt: impl FnMut()) {
        while self.owner.check_running().is_ok() {
            select! {
                recv(self.returned) -> _ => return,
                recv(self.ended) -> _ => {}
                default(self.owner.time_left().min(LONGEST_WAIT)) => {}
            }
        }
        self.repeat_until_returned(interrupt);
    }

    /// A single interrupt would miss a call that has not begun to block.
    fn repeat_until_returned(&self, mut interrupt: impl FnMut()) {
        let mut pause = Duration::ZERO;
        let mut has_panicked = false;
        while times_out(&self.returned, pause) {
            let began = Instant::now();
            if let Err(panic) = caught(&mut interrupt)
                && !has_panicked
            {
                has_panicked = true;
                self.warn(&format!("panicked, and is repeated until the blocking call returns: {panic}"));
            }
            if began.elapsed() >= SLOW_INTERRUPT {
                self.warn_of_slow_interrupt();
            }
            pause = PAUSE;
        }
    }

    fn warn_of_slow_interrupt(&self) {
        self.slow_warning.call_once(|| {
            self.warn(&format!(
                "has kept its caller waiting for over {SLOW_INTERRUPT:?}; give its I/O a short timeout"
            ));
        });
    }

    fn warn(&self, what: &str) {
        // A blocked logger must not delay the next interrupt.
        let _defers = defer_on_this_thread();
        self.owner.warn(&format!("the interrupt of interruptible() {what}"));
    }
}

/// Whether the channel stays connected for this long.
fn times_out(signal: &Receiver<()>, timeout: Duration) -> bool {
    signal.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout)
}
