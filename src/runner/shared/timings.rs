//! How long tasks take: measured here, and reported to the server exactly once.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::base::micros;
use crate::runner::error::Error;
use crate::runner::store::{RefusedTimes, ReportedTimes, Session};

/// How long the runs of one task took, and how many there were, since the last report.
#[derive(Debug, Default)]
pub(crate) struct RunTimes {
    micros: AtomicU64,
    count: AtomicU64,
}

impl RunTimes {
    pub(crate) fn add(&self, took: Duration) {
        let micros = micros(took);
        self.micros.fetch_add(micros, Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    /// Takes out the whole milliseconds and the count. The rest of a millisecond stays.
    pub(crate) fn take(&self) -> (u64, u64) {
        let micros = self.micros.swap(0, Ordering::Relaxed);
        self.micros.fetch_add(micros % 1000, Ordering::Relaxed);
        (micros / 1000, self.count.swap(0, Ordering::Relaxed))
    }

    /// Puts back what could not be reported.
    pub(crate) fn put_back(&self, (millis, count): (u64, u64)) {
        self.micros.fetch_add(millis.saturating_mul(1000), Ordering::Relaxed);
        self.count.fetch_add(count, Ordering::Relaxed);
    }
}

/// Sends numbered reports of run times, one after the other.
///
/// A report without a reply is repeated unchanged, under the same number, until there is one; the server adds each
/// number once. Runs that end in the meantime are in the next report.
#[derive(Clone, Debug)]
pub(crate) struct TimingReporter {
    id: String,
    /// The number of the last report.
    number: u64,
    /// The last report, until the server has replied to it.
    unconfirmed: Vec<ReportedTimes>,
}

impl TimingReporter {
    /// The id must be unique in the group.
    pub(crate) fn new(id: String) -> Self {
        Self { id, number: 0, unconfirmed: Vec::new() }
    }

    /// Begins a new report, unless the last one is unconfirmed. Returns whether there is anything to send.
    fn begin<'a>(&mut self, timings: impl Iterator<Item = (&'a Arc<str>, &'a RunTimes)>) -> bool {
        if self.unconfirmed.is_empty() {
            self.unconfirmed.extend(timings.filter_map(|(task, times)| {
                let (sum_ms, count) = times.take();
                (count > 0).then(|| ReportedTimes { task: Arc::clone(task), sum_ms, count })
            }));
            self.number += u64::from(!self.unconfirmed.is_empty());
        }
        !self.unconfirmed.is_empty()
    }

    /// Ends a report that the server has replied to. The numbers at these positions were refused, and go into the next
    /// report: sums are at even positions, counts at odd ones.
    fn confirm<'a>(
        &mut self,
        refused: &[usize],
        timings: impl Iterator<Item = (&'a Arc<str>, &'a RunTimes)> + Clone,
    ) {
        for (index, ReportedTimes { task, sum_ms, count }) in self.unconfirmed.drain(..).enumerate() {
            let Some((_, times)) = timings.clone().find(|(name, _)| **name == task) else { continue };
            let part = |position: usize, amount: u64| if refused.contains(&position) { amount } else { 0 };
            times.put_back((part(2 * index, sum_ms), part(2 * index + 1, count)));
        }
    }

    /// Reports all runs since the last report.
    pub(crate) fn report<'a>(
        &mut self,
        session: &mut Session<'_>,
        timings: impl Iterator<Item = (&'a Arc<str>, &'a RunTimes)> + Clone,
    ) -> Result<(), Error> {
        loop {
            let is_repeated = !self.unconfirmed.is_empty();
            if !self.begin(timings.clone()) {
                return Ok(());
            }
            let RefusedTimes { positions, error } =
                session.timings().report(&self.id, self.number, &self.unconfirmed)?;
            self.confirm(&positions, timings.clone());
            if let Some(error) = error {
                return Err(error);
            }
            if !is_repeated {
                return Ok(());
            }
        }
    }
}

/// A reporter that threads use one at a time. Unlike a mutex, it limits the wait.
#[derive(Debug)]
pub(crate) struct SharedReporter {
    put: Sender<TimingReporter>,
    take: Receiver<TimingReporter>,
}

impl SharedReporter {
    /// The id must be unique in the group.
    pub(crate) fn new(id: &str) -> Self {
        let (put, take) = bounded(1);
        put.try_send(TimingReporter::new(id.to_owned())).expect("the channel is empty");
        Self { put, take }
    }

    /// Uses the reporter. `None` if another thread has it for longer than `limit`.
    pub(crate) fn with<T>(&self, limit: Duration, body: impl FnOnce(&mut TimingReporter) -> T) -> Option<T> {
        let mut reporter = self.take.recv_timeout(limit).ok()?;
        let done = body(&mut reporter);
        // There is room, since this is the only reporter.
        self.put.try_send(reporter).ok();
        Some(done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    fn reported(task: &str, sum_ms: u64, count: u64) -> ReportedTimes {
        ReportedTimes { task: task.into(), sum_ms, count }
    }

    #[test]
    fn a_report_stays_as_it_was_until_it_is_answered_and_what_comes_meanwhile_is_in_the_next() {
        let (a, b) = (Arc::<str>::from("a"), Arc::<str>::from("b"));
        let (of_a, of_b) = (RunTimes::default(), RunTimes::default());
        let timings = || [(&a, &of_a), (&b, &of_b)].into_iter();
        let mut reporter = TimingReporter::new("id".to_owned());
        assert!(!reporter.begin(timings()));
        assert_eq!(reporter.number, 0);
        of_a.add(MS(5));
        assert!(reporter.begin(timings()));
        of_a.add(MS(7));
        of_b.add(MS(1));
        assert!(reporter.begin(timings()));
        assert_eq!((reporter.number, &reporter.unconfirmed[..]), (1, &[reported("a", 5, 1)][..]));
        reporter.confirm(&[], timings());
        assert!(reporter.begin(timings()));
        assert_eq!(
            (reporter.number, &reporter.unconfirmed[..]),
            (2, &[reported("a", 7, 1), reported("b", 1, 1)][..])
        );
    }

    #[test]
    fn what_was_refused_of_a_report_is_in_the_next_one() {
        let (a, b) = (Arc::<str>::from("a"), Arc::<str>::from("b"));
        let (of_a, of_b) = (RunTimes::default(), RunTimes::default());
        let timings = || [(&a, &of_a), (&b, &of_b)].into_iter();
        let mut reporter = TimingReporter::new("id".to_owned());
        of_a.add(MS(5));
        of_b.add(MS(7));
        assert!(reporter.begin(timings()));
        // The count of the one and the sum of the other.
        reporter.confirm(&[1, 2], timings());
        assert_eq!((of_a.take(), of_b.take()), ((0, 1), (7, 0)));
    }

    #[test]
    fn one_at_a_time_reports_and_who_waits_for_it_does_so_for_a_while_only() {
        let shared = SharedReporter::new("id");
        let nested = shared.with(MS(0), |_| shared.with(MS(20), |_| ()));
        assert_eq!(nested, Some(None));
        assert_eq!(shared.with(MS(0), |reporter| reporter.id.clone()), Some("id".to_owned()));
    }

    #[test]
    fn timings_are_taken_in_milliseconds_and_nothing_is_lost() {
        let times = RunTimes::default();
        for _ in 0..7 {
            times.add(Duration::from_micros(300));
        }
        assert_eq!(times.take(), (2, 7));
        times.put_back((2, 7));
        times.add(Duration::from_micros(900));
        assert_eq!(times.take(), (3, 8));
        assert_eq!(times.take(), (0, 0));
    }
}
