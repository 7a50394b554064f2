//! How many entries to fetch ahead of the workers.

use std::time::Duration;

use crate::clock::Instant;

/// How far ahead entries are fetched: some round trips, and a moment in which a busy machine runs other threads.
const FETCH_AHEAD: Duration = Duration::from_millis(20);

/// How fast the workers finish entries.
#[derive(Debug)]
pub(super) struct Throughput {
    finished: u64,
    measured_at: Instant,
    /// How many entries the workers finish in `FETCH_AHEAD`, by the last two measurements.
    ahead: [u64; 2],
}

impl Throughput {
    pub(super) fn new(now: Instant) -> Self {
        Self { finished: 0, measured_at: now, ahead: [0; 2] }
    }

    /// Measures the workers, which have finished this many entries since the start.
    pub(super) fn measure(&mut self, finished: u64, now: Instant) {
        let (time, count) =
            (now.saturating_duration_since(self.measured_at), finished.saturating_sub(self.finished));
        // A shorter measurement would be a matter of chance.
        if time < FETCH_AHEAD {
            return;
        }
        let ahead = u128::from(count) * FETCH_AHEAD.as_nanos() / time.as_nanos();
        self.ahead = [u64::try_from(ahead).unwrap_or(u64::MAX), self.ahead[0]];
        (self.finished, self.measured_at) = (finished, now);
    }

    /// How many entries one of this many fetchers should ask for. `idle` is the number of idle workers minus that of
    /// waiting entries; `reserved` is how many entries are being fetched.
    pub(super) fn fetch_count(&self, idle: i64, reserved: u32, fetchers: u32) -> u32 {
        // The lower one, since long tasks that end at the same time by chance look fast once.
        let ahead = self.ahead[0].min(self.ahead[1]);
        let room = i64::try_from(ahead).unwrap_or(i64::MAX).saturating_add(idle);
        let room = u64::try_from(room).unwrap_or(0);
        let own = room.saturating_sub(reserved.into()).min(room.div_ceil(fetchers.into()));
        u32::try_from(own).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_much_is_fetched_as_idle_workers_and_their_speed_can_do() {
        let now = Instant::now();
        let ms = |millis| now + Duration::from_millis(millis);
        let mut throughput = Throughput::new(now);
        let share = |throughput: &Throughput, idle| throughput.fetch_count(idle, 0, 1);
        assert_eq!(share(&throughput, 10), 10);
        assert_eq!(share(&throughput, -3), 0);
        // Eight finished in 40 ms are four in the 20 ms ahead, if that is no chance.
        throughput.measure(8, ms(40));
        assert_eq!((share(&throughput, 0), share(&throughput, 10)), (0, 10));
        throughput.measure(16, ms(80));
        assert_eq!((share(&throughput, 0), share(&throughput, -4), share(&throughput, 10)), (4, 0, 14));
        // At full speed.
        throughput.measure(100_016, ms(100));
        throughput.measure(200_016, ms(120));
        assert_eq!(share(&throughput, 0), 100_000);
        // A long task: nothing is fetched for later.
        throughput.measure(200_016, ms(10_000));
        assert_eq!((share(&throughput, 0), share(&throughput, 1)), (0, 1));
        // Ten of them end together, which is no speed.
        for (finished, at) in [(200_017, 20_000), (200_026, 20_000), (200_026, 20_020), (200_026, 20_040)] {
            throughput.measure(finished, ms(at));
            assert_eq!(share(&throughput, 0), 0, "{finished} at {at} ms");
        }
    }

    #[test]
    fn several_fetchers_together_ask_for_the_room_there_is() {
        let throughput = Throughput::new(Instant::now());
        let mut asked = 0;
        let counts = [(); 5].map(|()| {
            let count = throughput.fetch_count(10, asked, 4);
            asked += count;
            count
        });
        assert_eq!(counts, [3, 3, 3, 1, 0]);
    }
}
