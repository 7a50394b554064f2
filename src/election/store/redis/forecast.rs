//! Guesses whether a session's next attempt will win.
//!
//! If so, the session asks the server who it is in the same round trip. A follower at rest does not, and so costs the server
//! less. A wrong guess only takes another round trip.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A session shares it with its listener. The first attempt is expected to win.
#[derive(Clone, Debug, Default)]
pub(super) struct WinForecast {
    will_lose: Arc<AtomicBool>,
}

impl WinForecast {
    pub(super) fn expect_win(&self) {
        self.will_lose.store(false, Ordering::Relaxed);
    }

    /// Whether this attempt is expected to win. The next one is not, unless somebody says so.
    pub(super) fn take(&self) -> bool {
        !self.will_lose.swap(true, Ordering::Relaxed)
    }
}
