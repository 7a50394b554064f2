//! How many entries to fetch ahead of the workers.
//!
//! The pool should hold as many waiting entries as the workers finish in one *window*: `FETCH_AHEAD` plus the time of two
//! reads. Then they do not run out during a fetch. The *room* is how many entries are missing for that and for the idle
//! workers.

use std::time::Duration;

use crate::base::Instant;

/// How far ahead entries are fetched, besides two reads: a moment in which a busy machine runs other threads.
const FETCH_AHEAD: Duration = Duration::from_millis(20);
/// With a longer read, fetched entries would wait until they are handed back.
const LONGEST_READ: Duration = Duration::from_millis(100);

/// How fast the server delivers entries, and the workers finish them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Throughput {
    fastest_read: Option<Duration>,
    /// How long a read takes at present. On a busy machine or after a failover, that can be far more than the fastest took.
    read_time: Duration,
    /// How many entries the workers had finished at the last measurement.
    finished: u64,
    measured_at: Option<Instant>,
    /// How many entries the workers finish in one window, by the last two measurements, the latest first.
    per_window: [u64; 2],
    /// How many entries have lately both begun and ended within one window. This grows with each fetch, whereas the
    /// measurements would take many round trips to notice fast workers.
    short_tasks: u64,
}

impl Throughput {
    /// How far away the server is: the time of the fastest read, or zero before the first.
    pub(super) fn round_trip(&self) -> Duration {
        self.fastest_read.unwrap_or_default()
    }

    /// One slow read at most doubles the present time. One that `may_block` never raises it, since it may have waited for entries.
    pub(super) fn read_took(&mut self, time: Duration, may_block: bool) {
        self.fastest_read = Some(time.min(self.fastest_read.unwrap_or(time)));
        let most = if may_block { self.read_time } else { 2 * self.read_time };
        self.read_time = time.min(most).max(self.round_trip());
    }

    /// Updates the estimate of how many entries the workers finish in one window. `finished` is their total since the
    /// start, and a round of turns takes this many `reads`.
    pub(super) fn measure(&mut self, finished: u64, workers: u64, reads: u32, now: Instant) {
        let window = FETCH_AHEAD + 2 * (self.read_time * reads).min(LONGEST_READ);
        let period = now.saturating_duration_since(*self.measured_at.get_or_insert(now));
        let count = finished.saturating_sub(self.finished);

        // A rate over less than a window would be a matter of chance, so only short tasks are counted. Each worker was
        // running at most one entry at the last measurement, so all other finished entries have also begun since.
        if period < window {
            self.short_tasks = self.short_tasks.max(count.saturating_sub(workers));
            return;
        }

        let per_window = u128::from(count) * window.as_nanos() / period.as_nanos();
        let per_window = u64::try_from(per_window).unwrap_or(u64::MAX);
        self.per_window = [per_window, self.per_window[0]];
        self.short_tasks = per_window.saturating_sub(workers);
        self.finished = finished;
        self.measured_at = Some(now);
    }

    /// The least room that is worth a fetch: a tenth of what should wait in the pool. Fast workers would otherwise
    /// cause a fetch for every few entries.
    pub(super) fn least_room(&self) -> u64 {
        (self.ahead() / 10).max(1)
    }

    /// How many entries should wait in the pool. It takes the lower of the last two measurements, since long tasks that
    /// happen to end together look fast once. The count of short tasks is certain, and so is a lower bound.
    pub(super) fn ahead(&self) -> u64 {
        self.per_window[0].min(self.per_window[1]).max(self.short_tasks)
    }

    /// How many entries one of this many fetchers should ask for: an equal share of the room, but no more than is
    /// unreserved. It is 0 if the room is too small to be worth a fetch.
    ///
    /// `idle` is idle workers minus waiting entries; `reserved` is how many entries other fetchers are asking for.
    pub(super) fn fetch_count(&self, idle: i64, reserved: u32, fetchers: u32) -> u32 {
        let room = i64::try_from(self.ahead()).unwrap_or(i64::MAX).saturating_add(idle);
        let room = u64::try_from(room).unwrap_or(0);
        if room < self.least_room() {
            return 0;
        }

        let unreserved = room.saturating_sub(reserved.into());
        let share = room.div_ceil(fetchers.into());
        u32::try_from(unreserved.min(share)).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starting_at(now: Instant) -> Throughput {
        Throughput { measured_at: Some(now), ..Throughput::default() }
    }

    #[test]
    fn as_much_is_fetched_as_idle_workers_and_their_speed_can_do() {
        let now = Instant::now();
        let ms = |millis| now + Duration::from_millis(millis);
        let mut throughput = starting_at(now);
        let share = |throughput: &Throughput, idle| throughput.fetch_count(idle, 0, 1);
        assert_eq!(share(&throughput, 10), 10);
        assert_eq!(share(&throughput, -3), 0);
        // Eight finished in 40 ms are four in the 20 ms ahead, if that is no chance.
        throughput.measure(8, 10, 1, ms(40));
        assert_eq!((share(&throughput, 0), share(&throughput, 10)), (0, 10));
        throughput.measure(16, 10, 1, ms(80));
        assert_eq!((share(&throughput, 0), share(&throughput, -4), share(&throughput, 10)), (4, 0, 14));
        // At full speed.
        throughput.measure(100_016, 10, 1, ms(100));
        throughput.measure(200_016, 10, 1, ms(120));
        assert_eq!(share(&throughput, 0), 100_000);
        assert_eq!((share(&throughput, -90_000), share(&throughput, -90_001)), (10_000, 0));
        // A long task: nothing is fetched for later.
        throughput.measure(200_016, 10, 1, ms(10_000));
        assert_eq!((share(&throughput, 0), share(&throughput, 1)), (0, 1));
        // Ten of them end together, which is no speed.
        for (finished, at) in [(200_017, 20_000), (200_026, 20_000), (200_026, 20_020), (200_026, 20_040)] {
            throughput.measure(finished, 10, 1, ms(at));
            assert_eq!(share(&throughput, 0), 0, "{finished} at {at} ms");
        }
    }

    #[test]
    fn short_tasks_let_each_fetch_grow_before_the_first_measurement() {
        let now = Instant::now();
        let (mut throughput, mut finished) = (starting_at(now), 0);
        let counts = [1, 2, 3, 4, 5].map(|millis| {
            throughput.measure(finished, 10, 1, now + Duration::from_millis(millis));
            let count = throughput.fetch_count(10, 0, 1);
            finished += u64::from(count);
            count
        });
        assert_eq!(counts, [10, 10, 20, 40, 80]);
    }

    #[test]
    fn a_longer_round_trip_fetches_further_ahead_up_to_a_limit() {
        let ahead = |round_trip| {
            let now = Instant::now();
            let mut throughput = starting_at(now);
            throughput.read_took(Duration::from_millis(round_trip), false);
            for second in [1, 2] {
                throughput.measure(1000 * second, 10, 1, now + Duration::from_secs(second));
            }
            throughput.fetch_count(0, 0, 1)
        };
        assert_eq!([0, 30, 5000].map(ahead), [20, 80, 220]);
    }

    #[test]
    fn the_read_time_rises_in_steps_and_falls_at_once() {
        let mut throughput = Throughput::default();
        let mut read = |millis, may_block| {
            throughput.read_took(Duration::from_millis(millis), may_block);
            throughput.read_time.as_millis()
        };
        assert_eq!([read(5000, true), read(5, true), read(5000, true)], [5000, 5, 5]);
        assert_eq!([30, 30, 30, 30, 6].map(|millis| read(millis, false)), [10, 20, 30, 30, 6]);
        assert_eq!(throughput.round_trip(), Duration::from_millis(5));
    }

    #[test]
    fn several_fetchers_together_ask_for_the_room_there_is() {
        let throughput = Throughput::default();
        let mut asked = 0;
        let counts = [(); 5].map(|()| {
            let count = throughput.fetch_count(10, asked, 4);
            asked += count;
            count
        });
        assert_eq!(counts, [3, 3, 3, 1, 0]);
    }
}
