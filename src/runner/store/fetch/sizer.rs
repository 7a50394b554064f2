//! How many entries to ask for, so that large ones arrive a few at a time.

/// How many bytes of entries a reply should have.
const REPLY_BYTES: usize = 8 << 20;
/// From this size on, it costs the server more to copy an entry through a script than a round trip saves.
const LARGE_ENTRY: usize = 64 << 10;

/// Decides how many entries to ask for at once, so that the reply arrives within the call limit and does not keep the
/// server busy.
///
/// It begins with one entry, and never asks for more than twice as many as came last: a few small entries don't show
/// how large the next ones are. This is only an estimate; [`read_new`](super::read_new::read_new) enforces the bound.
#[derive(Clone, Debug)]
pub(crate) struct BatchSizer {
    next: u32,
    max: u32,
    has_large_entries: bool,
}

impl BatchSizer {
    /// Never asks for more than `max` entries.
    pub(crate) fn new(max: u32) -> Self {
        Self { next: 1, max: max.max(1), has_large_entries: false }
    }

    /// How many entries to ask for now.
    pub(crate) fn next(&self) -> u32 {
        self.next
    }

    /// Whether the last entries that came were large.
    pub(crate) fn has_large_entries(&self) -> bool {
        self.has_large_entries
    }

    /// Records a reply with this many entries and bytes.
    pub(crate) fn record(&mut self, entries: usize, bytes: usize) {
        if let Some(average) = bytes.checked_div(entries) {
            self.has_large_entries = average >= LARGE_ENTRY;
            let fitting = REPLY_BYTES / average.max(1);
            self.next = u32::try_from(fitting.min(2 * entries)).unwrap_or(u32::MAX).clamp(1, self.max);
        }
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
        assert!(sizer.has_large_entries());
        sizer.record(1, 20 << 20);
        assert_eq!(sizer.next(), 1);
        sizer.record(0, 0);
        assert_eq!(sizer.next(), 1);
        sizer.record(3, 0);
        assert_eq!(sizer.next(), 6);
        assert!(!sizer.has_large_entries());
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
