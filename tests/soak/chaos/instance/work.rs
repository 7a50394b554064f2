//! What a job does, from its start to the end of its clean-up.

use std::thread;
use std::time::Duration;

use taskrunner::election::{Leadership, WorkResult};

use super::{Health, Instance, Job};
use crate::chaos::record::{Event, Span};
use crate::chaos::{MS, resource};
use crate::support::stalls::{now_us, us};

/// Much longer than a handover, and shorter than the default safety margin.
const CLEAN_UP: Duration = Duration::from_millis(100);

/// A job in one term. It cleans up when it is dropped, also after a panic.
pub(super) struct Run {
    pub(super) instance: &'static Instance,
    pub(super) job: &'static Job,
    /// The group or the shard.
    pub(super) name: String,
    pub(super) leadership: Leadership,
}

impl Run {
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
        }
        record(span, deadline, span.to > from);
        leadership.check()?;
        while job.can_hang() && instance.health() == Health::Hanging {
            thread::sleep(50 * MS);
        }
        // Without a guard, the elector cannot notice a panic.
        assert!(token % 2 == 0 || job.has_defaults(), "the job panics on purpose");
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
        thread::sleep(CLEAN_UP);
        self.instance
            .recorder
            .add(Event::CleanedUp { job: self.name.clone(), token: self.leadership.token() });
    }
}
