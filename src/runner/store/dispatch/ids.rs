//! Choosing the ids of plain tasks without a script, which would almost halve the rate of dispatches.
//!
//! An id that `append.lua` has chosen tells the server's time. For a moment after that, a producer can choose the next
//! ids in the same way, by its own clock. The stream refuses them if anybody else has added an entry meanwhile. Then the
//! script adds those tasks, and the producer does not try again for a while.

use std::time::Duration;

use crate::clock::Instant;

/// For how long the server's time can be estimated.
const READING_LASTS: Duration = Duration::from_millis(100);
/// For how long a producer does not repeat what the server has refused.
const REFUSAL_LASTS: Duration = Duration::from_secs(60);
/// The ids of one call leave room for the entries that others add with `*`, each of which takes the next id.
pub(super) const ID_STEP: u64 = 1000;

/// What one producer knows about its stream.
#[derive(Debug, Default)]
pub(crate) struct IdSource {
    /// A time of the server in Unix µs, and when it had passed.
    reading: Option<(u64, Instant)>,
    pub(super) overtaken_at: Option<Instant>,
    pub(super) scripts_denied_at: Option<Instant>,
}

impl IdSource {
    /// The first id for a call, if the producer can choose it. It is never ahead of the server's clock.
    pub(super) fn choose(&self, seed: u32, now: Instant) -> Option<(u64, u64)> {
        let (micros, at) = self.reading.filter(|_| !is_recent(self.overtaken_at, now))?;
        // The clocks may differ by 1 % in speed.
        let elapsed = Some(now.saturating_duration_since(at)).filter(|elapsed| *elapsed < READING_LASTS)?;
        Some(id_at(micros + 1 + elapsed.as_micros() as u64 * 99 / 100, seed))
    }

    pub(super) fn may_run_scripts(&self, now: Instant) -> bool {
        !is_recent(self.scripts_denied_at, now)
    }

    /// Notes the first id of a script with this seed. One from a stream that is ahead of the clock tells nothing.
    pub(super) fn note(&mut self, (ms, number): (u64, u64), seed: u32, now: Instant) {
        let micros = ms
            .checked_mul(1000)
            .and_then(|micros| micros.checked_add((number / 1_000_000).checked_sub(1000)? / 9));
        self.reading =
            micros.filter(|micros| id_at(*micros, seed) == (ms, number)).map(|micros| (micros, now));
    }
}

fn is_recent(refused_at: Option<Instant>, now: Instant) -> bool {
    refused_at.is_some_and(|at| now < at + REFUSAL_LASTS)
}

/// The first id that `append.lua` gives at this time.
fn id_at(micros: u64, seed: u32) -> (u64, u64) {
    let seed = u64::from(seed);
    (micros / 1000, (1000 + micros % 1000 * 9 + seed % 9) * 1_000_000 + 100_001 + seed % 700_001)
}
