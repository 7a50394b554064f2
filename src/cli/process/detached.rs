//! How the keeper learns the result of `job` in a crontab line such as `mkdir -p out; job &`.
//!
//! Only a parent gets an exit status, so the shell stays and waits for the *detached* command. It first signals the keeper,
//! which from then on acts as if the shell had exited with 0. A stop makes the shell exit by itself, so that its `EXIT` trap runs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGQUIT, SIGTERM, SIGURG};

/// How long a waiting shell has for its `EXIT` trap, however short the grace period is. It is within the keeper's allowance.
pub(crate) const SHORTEST_TRAP_TIME: Duration = Duration::from_millis(400);

/// The code that follows the line. It leaves a stop signal alone if the line `handles` that itself, given its name and number.
///
/// If the `&` was in a comment after all, a failure stays the shell's own. SIGURG is ignored by default, so it does no harm if a
/// wrapper stands between the keeper and the shell.
pub(crate) fn report_detached(handles: impl Fn(&str, i32) -> bool) -> String {
    let signals = [("INT", SIGINT), ("QUIT", SIGQUIT), ("TERM", SIGTERM)];
    let unhandled = signals.into_iter().filter(|(name, number)| !handles(name, *number));
    let traps = String::from_iter(unhandled.map(|(name, _)| format!("trap 'exit 0' {name}; ")));
    format!("\n(exit $?) && {{ {traps}kill -s URG $PPID; wait $!; }}")
}

/// The keeper's end of [`report_detached`].
pub(crate) struct DetachSignal(Arc<AtomicBool>);

impl DetachSignal {
    pub(crate) fn listen() -> io::Result<Self> {
        let has_arrived = Arc::default();
        signal_hook::flag::register(SIGURG, Arc::clone(&has_arrived))?;
        Ok(Self(has_arrived))
    }

    pub(crate) fn has_arrived(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}
