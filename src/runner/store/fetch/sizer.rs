//! How many entries to ask for, so that a reply has a bounded size.

use std::time::Duration;

use crate::clock::Instant;

/// How many bytes of entries one reply should have at most.
pub(crate) const REPLY_BYTES: usize = 8 << 20;
/// The size limit of a reply whose entries are all as large as the largest recent one.
const WORST_REPLY_BYTES: usize = 64 << 20;
/// An entry counts as recent for the rest of its period of this length, and for the next.
const RECENT_FOR: Duration = Duration::from_secs(10 * 60);
/// One large entry does not make the batches of small ones smaller than this.
const LOWEST_CEILING: u32 = 100;

/// Decides how many entries to ask for at once, so that the reply arrives within the call limit and does not keep the
/// server busy.
///
/// It begins with one entry, and never asks for more than twice as many as came last: a few small entries don't show
/// how large the next ones are.
#[derive(Clone, Debug)]
pub(crate) struct BatchSizer {
    next: u32,
    max: u32,
    /// The size of the largest entry in this period, and in the one before.
    largest: [usize; 2],
    period_end: Instant,
}

impl BatchSizer {
    /// Never asks for more than `max` entries.
    pub(crate) fn new(max: u32) -> Self {
        Self { next: 1, max: max.max(1), largest: [0; 2], period_end: Instant::from_nanos(0) }
    }

    /// How many entries to ask for now.
    pub(crate) fn next(&self) -> u32 {
        let fitting = WORST_REPLY_BYTES / self.largest[0].max(self.largest[1]).max(1);
        self.next.min(u32::try_from(fitting).unwrap_or(u32::MAX).max(LOWEST_CEILING))
    }

    /// Records a reply with this many entries and bytes.
    pub(crate) fn record(&mut self, entries: usize, bytes: usize) {
        if let Some(average) = bytes.checked_div(entries) {
            let fitting = REPLY_BYTES / average.max(1);
            self.next = u32::try_from(fitting.min(2 * entries)).unwrap_or(u32::MAX).clamp(1, self.max);
        }
    }

    /// Records the size of a reply's largest entry. Many more like it may wait right behind a run of small ones.
    pub(crate) fn record_largest(&mut self, bytes: usize, now: Instant) {
        if now >= self.period_end {
            (self.largest, self.period_end) = ([0, self.largest[0]], now + RECENT_FOR);
        }
        self.largest[0] = self.largest[0].max(bytes);
    }

    /// Records that no reply came to a request for `asked` entries, and halves the number.
    pub(crate) fn failed(&mut self, asked: u32) {
        self.next = (self.next.min(asked) / 2).max(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_begins_with_one_entry_and_grows_until_it_has_as_many_as_fit() {
        let mut sizer = BatchSizer::new(100);
        assert_eq!(sizer.next(), 1);
        sizer.record(1, 100);
        assert_eq!(sizer.next(), 2);
        sizer.record(60, 6000);
        assert_eq!(sizer.next(), 100);
        sizer.record(2, 4 << 20);
        assert_eq!(sizer.next(), 4);
        sizer.record(1, 20 << 20);
        assert_eq!(sizer.next(), 1);
        sizer.record(0, 0);
        assert_eq!(sizer.next(), 1);
        sizer.record(3, 0);
        assert_eq!(sizer.next(), 6);
    }

    #[test]
    fn a_large_entry_keeps_the_batches_of_small_ones_small_for_at_least_ten_minutes() {
        let (mut sizer, start) = (BatchSizer::new(2500), Instant::now());
        let replies = [(0, 200), (9, 10 << 20), (10, 200), (19, 128 << 10), (20, 200), (29, 200), (30, 200)];
        let sizes = replies.map(|(minute, largest)| {
            sizer.record_largest(largest, start + Duration::from_secs(60 * minute));
            sizer.record(2000, 400_000);
            sizer.next()
        });
        assert_eq!(sizes, [2500, 100, 100, 100, 512, 512, 2500]);
    }

    #[test]
    fn after_each_failure_a_batch_has_half_as_many() {
        let mut sizer = BatchSizer::new(100);
        sizer.record(50, 1);
        let sizes = [100, 50, 10, 10, 1, 1].map(|asked| {
            sizer.failed(asked);
            sizer.next()
        });
        assert_eq!(sizes, [50, 25, 5, 2, 1, 1]);
    }
}
