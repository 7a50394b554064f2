//! How the keeper learns the result of `job` in a crontab line such as `mkdir -p out; job &`.
//!
//! Only a parent gets an exit status, so the shell stays and waits for the *detached* command. It first signals the keeper,
//! which from then on acts as if the shell had exited with 0. A stop makes the shell exit by itself, so that its `EXIT` trap runs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use signal_hook::consts::SIGURG;

/// Follows the line. If the `&` was in a comment after all, a failure stays the shell's own. SIGURG is ignored by
/// default, so it does no harm if a wrapper stands between the keeper and the shell.
///
/// The line's own traps take precedence. They are saved in a file, because dash lists none in a command substitution.
pub(crate) const REPORT_DETACHED: &str = r#"
(exit $?) && {
    own_traps=$(command -p mktemp 2>/dev/null) && trap >>"$own_traps"
    trap 'exit 0' INT QUIT TERM
    if [ -f "$own_traps" ]; then . "$own_traps"; command -p rm -f "$own_traps"; fi
    kill -s URG $PPID; wait $!
}"#;

/// How long a waiting shell has for its `EXIT` trap, however short the grace period is. It is within the keeper's allowance.
pub(crate) const SHORTEST_TRAP_TIME: Duration = Duration::from_millis(400);

/// The keeper's end of [`REPORT_DETACHED`].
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
