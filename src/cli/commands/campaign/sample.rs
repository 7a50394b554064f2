//! Reads again and again whether this instance leads. The printed readings of several candidates show that two never lead at
//! the same time.

use std::time::{Duration, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender};

use super::lines::{CampaignLine, LineContent};
use crate::base::{Instant, unix_us};
use crate::election::Elector;

/// Reads every `period` until `quit` disconnects, and then once more, so that the last line shows the state after that.
/// Sends the lines that are to be printed.
pub(crate) fn run(elector: &Elector, period: Duration, quit: &Receiver<()>, lines: &Sender<CampaignLine>) {
    let mut filter = SampleFilter::new(period);
    loop {
        let next = Instant::now() + period;
        if send(filter.add(read(elector)), lines).is_err() {
            return;
        }
        match quit.recv_timeout(next.time_left()) {
            Err(RecvTimeoutError::Timeout) => {}
            Ok(()) | Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    send(filter.last(read(elector)), lines).ok();
}

/// Fails if the receiver was dropped.
fn send(new: Vec<CampaignLine>, lines: &Sender<CampaignLine>) -> Result<(), ()> {
    new.into_iter().try_for_each(|line| lines.send(line).map_err(drop))
}

fn read(elector: &Elector) -> Reading {
    let at = Instant::now();
    let at_us = unix_us(SystemTime::now());
    let token = elector.leadership().map(|leadership| leadership.token());
    // Rounded up, because the reading ended before this time.
    let done_us = unix_us(SystemTime::now() + Duration::from_nanos(999));
    Reading { at, at_us, done_us, token }
}

/// One reading of whether this instance leads.
struct Reading {
    /// For the time between readings. The wall clock can jump, and this clock counts pauses and suspends.
    at: Instant,
    at_us: u64,
    done_us: u64,
    /// The token, if this instance led.
    token: Option<u64>,
}

/// Chooses the readings to print.
struct SampleFilter {
    period: Duration,
    previous: Option<Reading>,
    /// When the last printed reading was made.
    printed_at: Option<Instant>,
}

/// The longest time between printed readings, unless the readings themselves are further apart.
const LONGEST_SILENCE: Duration = Duration::from_millis(100);

impl SampleFilter {
    fn new(period: Duration) -> Self {
        Self { period, previous: None, printed_at: None }
    }

    /// Takes a reading, and returns the lines to print.
    fn add(&mut self, reading: Reading) -> Vec<CampaignLine> {
        let has_changed = self.previous.as_ref().is_none_or(|previous| previous.token != reading.token);
        // The next reading would come too late.
        let is_due = self.printed_at.is_none_or(|printed_at| {
            reading.at.saturating_duration_since(printed_at).saturating_add(self.period) > LONGEST_SILENCE
        });
        self.take(reading, has_changed || is_due)
    }

    /// Takes the last reading, which is always printed.
    fn last(&mut self, reading: Reading) -> Vec<CampaignLine> {
        self.take(reading, true)
    }

    fn take(&mut self, reading: Reading, print: bool) -> Vec<CampaignLine> {
        let mut lines = Vec::new();
        if let Some(previous) = &self.previous {
            // From the start of one reading to the start of the next. A gap is longer than the longest silence, so the
            // reading after it is always printed.
            let distance = reading.at.saturating_duration_since(previous.at);
            if distance > LONGEST_SILENCE.max(self.period.saturating_mul(2)) {
                let gap = LineContent::Gap { leader: previous.token.is_some(), prev_us: previous.at_us };
                lines.push(CampaignLine { at_us: reading.at_us, content: gap });
            }
        }
        if print {
            let prev_us = self.previous.as_ref().map(|previous| previous.at_us);
            let sample = LineContent::Sample { token: reading.token, done_us: reading.done_us, prev_us };
            lines.push(CampaignLine { at_us: reading.at_us, content: sample });
            self.printed_at = Some(reading.at);
        }
        self.previous = Some(reading);
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Readings in virtual time: milliseconds from an arbitrary origin.
    struct Bench {
        origin: Instant,
        filter: SampleFilter,
    }

    impl Bench {
        fn new(period_ms: u64) -> Self {
            Self { origin: Instant::now(), filter: SampleFilter::new(Duration::from_millis(period_ms)) }
        }

        fn reading(&self, at_ms: u64, token: Option<u64>) -> Reading {
            let at = self.origin + Duration::from_millis(at_ms);
            Reading { at, at_us: at_ms * 1000, done_us: at_ms * 1000 + 1, token }
        }

        fn add(&mut self, at_ms: u64, token: Option<u64>) -> Vec<CampaignLine> {
            let reading = self.reading(at_ms, token);
            self.filter.add(reading)
        }

        /// Whether the reading was printed, and nothing else.
        fn prints(&mut self, at_ms: u64, token: Option<u64>) -> bool {
            let lines = self.add(at_ms, token);
            assert!(lines.len() <= 1, "{lines:?}");
            !lines.is_empty()
        }
    }

    fn sample(at_ms: u64, token: Option<u64>, prev_ms: Option<u64>) -> CampaignLine {
        let prev_us = prev_ms.map(|ms| ms * 1000);
        CampaignLine {
            at_us: at_ms * 1000,
            content: LineContent::Sample { token, done_us: at_ms * 1000 + 1, prev_us },
        }
    }

    fn gap(at_ms: u64, leader: bool, prev_ms: u64) -> CampaignLine {
        CampaignLine { at_us: at_ms * 1000, content: LineContent::Gap { leader, prev_us: prev_ms * 1000 } }
    }

    #[test]
    fn the_first_reading_is_printed_without_one_before() {
        let mut bench = Bench::new(5);
        assert_eq!(bench.add(3, None), [sample(3, None, None)]);
        assert_eq!(bench.add(8, None), []);
    }

    #[test]
    fn each_change_of_leader_or_token_is_printed_with_the_reading_before() {
        let mut bench = Bench::new(5);
        bench.add(0, None);
        bench.add(5, None);
        assert_eq!(bench.add(10, Some(7)), [sample(10, Some(7), Some(5))]);
        assert_eq!(bench.add(15, Some(7)), []);
        assert_eq!(bench.add(20, Some(9)), [sample(20, Some(9), Some(15))], "another term");
        assert_eq!(bench.add(25, None), [sample(25, None, Some(20))]);
    }

    #[test]
    fn one_is_printed_at_least_every_100_ms() {
        for period in [1, 5, 7, 30, 50, 60, 99, 100] {
            let mut bench = Bench::new(period);
            let mut printed = 0;
            for at in (0..5000).step_by(period as usize) {
                if bench.prints(at, Some(1)) {
                    assert!(at - printed <= 100, "period {period}: nothing from {printed} to {at}");
                    printed = at;
                }
            }
            assert!(printed + 100 >= 5000 - period, "period {period}: silent after {printed}");
        }
    }

    #[test]
    fn not_much_more_than_that_is_printed() {
        let mut bench = Bench::new(5);
        let printed = (0..=1000).step_by(5).filter(|at| bench.prints(*at, None)).count();
        assert_eq!(printed, 11);
    }

    #[test]
    fn a_change_counts_for_the_100_ms() {
        let mut bench = Bench::new(50);
        assert!(bench.prints(0, None));
        assert!(bench.prints(50, Some(1)));
        assert!(!bench.prints(100, Some(1)));
        assert!(bench.prints(150, Some(1)));
    }

    #[test]
    fn readings_further_apart_than_100_ms_are_all_printed_and_are_no_hole() {
        let mut bench = Bench::new(300);
        for at in [0, 300, 900] {
            assert!(bench.prints(at, None));
        }
    }

    #[test]
    fn a_hole_prints_what_was_last_read_before_the_next_reading() {
        let mut bench = Bench::new(5);
        bench.add(0, Some(7));
        assert_eq!(bench.add(5, Some(7)), []);
        assert_eq!(bench.add(3005, None), [gap(3005, true, 5), sample(3005, None, Some(5))]);
        assert_eq!(bench.add(3010, None), [], "once only");
        assert_eq!(bench.add(3200, None), [gap(3200, false, 3010), sample(3200, None, Some(3010))]);
    }

    #[test]
    fn a_hole_is_longer_than_100_ms_and_than_two_periods() {
        for (period, longest) in [(5, 100), (50, 100), (60, 120), (1000, 2000)] {
            let mut bench = Bench::new(period);
            bench.add(0, None);
            assert_eq!(bench.add(longest, None).len(), 1, "period {period}");
            assert_eq!(bench.add(2 * longest + 1, None).len(), 2, "period {period}");
        }
    }

    #[test]
    fn the_last_reading_is_printed_in_any_case() {
        let mut bench = Bench::new(5);
        bench.add(0, Some(7));
        let reading = bench.reading(5, Some(7));
        assert_eq!(bench.filter.last(reading), [sample(5, Some(7), Some(0))]);
        let reading = bench.reading(505, None);
        assert_eq!(bench.filter.last(reading), [gap(505, true, 5), sample(505, None, Some(5))]);
    }
}
