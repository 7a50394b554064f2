//! Choosing the ids of plain tasks without a script, which would almost halve the rate of dispatches.
//!
//! An id that `append.lua` has chosen tells the server's time. For a moment after that, a producer can choose the next
//! ids in the same way, by its own clock. The stream refuses them if anybody else has added an entry meanwhile. Then the
//! script adds those tasks, and the producer does not try again for a while.

use std::time::Duration;

use crate::base::Instant;

/// For how long the server's time can be estimated.
const READING_LASTS: Duration = Duration::from_millis(100);
/// For how long a producer does not repeat what the server has refused.
const REFUSAL_LASTS: Duration = Duration::from_secs(60);
/// The ids of one call leave room for the entries that others add with `*`, each of which takes the next id.
pub(super) const ID_STEP: u64 = 1000;

/// What one producer knows about its stream.
#[derive(Debug, Default)]
pub(crate) struct IdSource {
    /// A reading of the server's clock in Unix µs, and when the reply with it arrived.
    reading: Option<(u64, Instant)>,
    /// When the stream last refused an id that was chosen here.
    pub(super) overtaken_at: Option<Instant>,
    /// When the server last refused to run the script.
    pub(super) scripts_denied_at: Option<Instant>,
}

impl IdSource {
    /// The first id for a call, as its ms and its number, if the producer can choose it. It is never ahead of the server's
    /// clock.
    pub(super) fn choose(&self, seed: u32, now: Instant) -> Option<(u64, u64)> {
        let (micros, read_at) = self.reading?;
        let elapsed = now.saturating_duration_since(read_at);
        if elapsed >= READING_LASTS || is_recent(self.overtaken_at, now) {
            return None;
        }

        // The clocks may differ by 1 % in speed. The extra µs puts the id after those of the script that gave the reading.
        let elapsed_on_server = elapsed.as_micros() as u64 * 99 / 100;
        Some(id_at(micros + 1 + elapsed_on_server, seed))
    }

    pub(super) fn may_run_scripts(&self, now: Instant) -> bool {
        !is_recent(self.scripts_denied_at, now)
    }

    /// Reads the server's time from the first id of a script with this seed. If the stream is ahead of the clock, it has
    /// chosen the id itself. Then [`id_at`] does not reproduce the id, and the time is unknown.
    pub(super) fn note(&mut self, id: (u64, u64), seed: u32, now: Instant) {
        let micros = time_of(id).filter(|micros| id_at(*micros, seed) == id);
        self.reading = micros.map(|micros| (micros, now));
    }
}

fn is_recent(refused_at: Option<Instant>, now: Instant) -> bool {
    refused_at.is_some_and(|at| now < at + REFUSAL_LASTS)
}

/// The first id that `append.lua` gives at this time in Unix µs, as its ms and its number.
///
/// The number always has ten digits. The first four grow with the µs, in steps of 9 to fill the range 1000 to 9999. The
/// seed picks a value within that step, and the last six digits, which leave room for further ids to count on.
fn id_at(micros: u64, seed: u32) -> (u64, u64) {
    let seed = u64::from(seed);
    (micros / 1000, (1000 + micros % 1000 * 9 + seed % 9) * 1_000_000 + 100_001 + seed % 700_001)
}

/// The inverse of [`id_at`]: the time in Unix µs at which `append.lua` would give this id.
fn time_of(id: (u64, u64)) -> Option<u64> {
    let (ms, number) = id;
    let micros_within_ms = (number / 1_000_000).checked_sub(1000)? / 9;
    ms.checked_mul(1000)?.checked_add(micros_within_ms)
}
