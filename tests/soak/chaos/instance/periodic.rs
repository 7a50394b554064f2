//! The job of `every`. Unlike the others, it runs many times in a term.

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use harness::stalls::{now_us, us};
use taskrunner::election::{Leadership, WorkResult};

use super::{Health, Instance, Job};
use crate::chaos::MS;
use crate::chaos::record::{Event, Span};

/// Longer than the job's ttl, so that a takeover can fall into the period of a success.
pub(in crate::chaos) const PERIOD: Duration = Duration::from_millis(1500);
/// How long a run takes, without its clean-up.
pub(in crate::chaos) const RUN: Duration = Duration::from_millis(300);

pub(super) struct PeriodicJob {
    instance: &'static Instance,
    job: &'static Job,
    /// The token of the last term with a run, and when its first run began.
    first_run: Mutex<(u64, u64)>,
}

impl PeriodicJob {
    pub(super) fn new(instance: &'static Instance, job: &'static Job) -> Self {
        Self { instance, job, first_run: Mutex::default() }
    }

    pub(super) fn run(&self, leadership: &Leadership) -> WorkResult {
        let (began, token) = (now_us(), leadership.token());
        self.record_term(leadership, false)?;
        let result = self.work(leadership);

        thread::sleep(self.job.clean_up());
        // The clock is read first, so that the deadline never claims too much.
        let (now, remaining) = (now_us(), leadership.lease_remaining());
        let deadline = if remaining.is_zero() { 0 } else { now + us(remaining) };
        let (recorder, job) = (&self.instance.recorder, self.job.group.to_owned());
        recorder.add(Event::CleanedUp { job: job.clone(), token, deadline });

        if let Err(error) = result {
            assert!(token % 2 == 0 || !leadership.is_valid(), "the job panics on purpose");
            return Err(error);
        }
        // This asks about the term, so the run is unfinished if that has ended.
        self.record_term(leadership, true)?;
        recorder.add(Event::Completed { job, token, since: began });
        Ok(())
    }

    /// Half of the runs stop when their term ends, and the others notice that only afterwards.
    fn work(&self, leadership: &Leadership) -> WorkResult {
        if self.instance.health() != Health::Working {
            while self.instance.health() == Health::Hanging {
                thread::sleep(50 * MS);
            }
            return Err("the job fails on purpose".into());
        }

        if rand::random() {
            leadership.sleep(RUN)?;
        } else {
            thread::sleep(RUN);
        }
        Ok(())
    }

    /// Records that the term has been valid since its first run, or fails if it has ended.
    fn record_term(&self, leadership: &Leadership, is_working: bool) -> WorkResult {
        let (now, token) = (now_us(), leadership.token());
        let deadline = now + us(leadership.remaining());
        leadership.check()?;

        let mut first_run = self.first_run.lock().expect("nothing panics under this lock");
        if first_run.0 != token {
            *first_run = (token, now);
        }
        let (job, span) = (self.job.group.to_owned(), Span { from: first_run.1, to: now });
        self.instance.recorder.add(Event::Led { job, token, span, deadline, is_working });
        Ok(())
    }
}
