//! What a job does, from its start to the end of its clean-up.

use std::error::Error;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::stalls::{now_us, us};
use taskrunner::election::{Leadership, WorkResult};

use super::{Health, Instance, Job, Workload};
use crate::chaos::record::{Event, Span};
use crate::chaos::{MS, resource};

pub(in crate::chaos) const SLOWEST_START: Duration = Duration::from_millis(400);
/// During the faults, a service steps down after this long, so that many of them strike a clean-up.
const SERVICE_TERM: Duration = Duration::from_millis(1500);

/// A job in one term. It cleans up when it is dropped, also after a panic.
pub(super) struct Run {
    pub(super) instance: &'static Instance,
    pub(super) job: &'static Job,
    /// The group or the shard.
    pub(super) name: String,
    pub(super) leadership: Leadership,
}

impl Run {
    /// Takes a random time, and fails now and then while there are faults.
    pub(super) fn start(&self) -> WorkResult {
        let Self { instance, name, leadership, .. } = self;
        thread::sleep(SLOWEST_START.mul_f64(rand::random()));
        let may_fail = instance.settings.workload == Workload::Faulty && instance.has_faults();
        if !(may_fail && rand::random_bool(0.2)) {
            return Ok(());
        }

        let from = now_us();
        let deadline = from + us(leadership.remaining());
        leadership.check()?;
        let span = Span { from, to: from };
        instance.recorder.add(Event::Led {
            job: name.clone(),
            token: leadership.token(),
            span,
            deadline,
            is_working: false,
        });
        Err("the start fails on purpose".into())
    }

    /// Starts a service.
    pub(super) fn spawn(self) -> Result<JoinHandle<Self>, Box<dyn Error + Send + Sync>> {
        self.start()?;
        Ok(thread::spawn(move || {
            self.work_and_report();
            self
        }))
    }

    /// Stops a service, and cleans up.
    pub(super) fn join(service: JoinHandle<Self>) {
        drop(service.join().expect("a service does not panic"));
    }

    /// Checks the term again and again, and records for how long it was valid.
    pub(super) fn work(&self) -> WorkResult {
        let Self { instance, job, name, leadership } = self;
        leadership.alive();
        // The clock is read before each check, so a span or a deadline never claims too much.
        let from = now_us();
        let mut deadline = from + us(leadership.remaining());
        leadership.check()?;
        let (token, mut span, mut recorded) = (leadership.token(), Span { from, to: from }, from);
        let record = |span, deadline, is_working| {
            instance.recorder.add(Event::Led { job: name.clone(), token, span, deadline, is_working });
        };
        record(span, deadline, false);
        self.write(&instance.settings.resource.direct);
        while instance.health() == Health::Working {
            leadership.alive();
            thread::sleep(40 * MS);
            let (now, remaining) = (now_us(), leadership.remaining());
            if !leadership.is_valid() {
                break;
            }
            (span.to, deadline) = (now, now + us(remaining));
            if now > recorded + us(400 * MS) {
                record(span, deadline, true);
                recorded = now;
            }
            if job.is_service() && instance.has_faults() && span.length() > us(SERVICE_TERM) {
                leadership.step_down();
            }
        }
        record(span, deadline, span.to > from);
        leadership.check()?;
        while job.can_hang() && instance.health() == Health::Hanging {
            thread::sleep(50 * MS);
        }
        // Without a guard, the elector cannot notice a panic.
        assert!(token % 2 == 0 || job.has_defaults() || job.is_service(), "the job panics on purpose");
        Err("the job fails on purpose".into())
    }

    /// Works on a thread that the program has started, and so reports a failure itself.
    pub(super) fn work_and_report(&self) {
        self.work().unwrap_or_else(|error| self.leadership.fail(error));
    }

    /// Starts a write, and does not wait for it. A refused write ends a term, so writes throughout the term would hide two
    /// leaders from the judge.
    fn write(&self, url: &'static str) {
        let (instance, name, leadership) = (self.instance, self.name.clone(), self.leadership.clone());
        thread::spawn(move || instance.recorder.add(resource::write(url, &name, &leadership)));
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.write(&self.instance.settings.resource.slow);
        let end = now_us() + us(self.job.clean_up());
        let mut deadline = 0;
        while now_us() < end {
            // The clock is read first, so that the deadline never claims too much.
            let now = now_us();
            let remaining = self.leadership.lease_remaining();
            if !remaining.is_zero() {
                deadline = deadline.max(now + us(remaining));
            }
            thread::sleep(25 * MS);
        }
        self.instance.recorder.add(Event::CleanedUp {
            job: self.name.clone(),
            token: self.leadership.token(),
            deadline,
        });
    }
}
