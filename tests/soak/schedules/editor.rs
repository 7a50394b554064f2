//! The client that sets, changes and removes schedules, and its record of that.
//!
//! Schedules are numbered: first the volatile ones, then those of the customers, and last those with `Missed::Skip`. Only
//! the volatile ones change their timing or are removed before the end.

use std::time::Duration;

use rand::{random, random_range};
use taskrunner::runner::{Client, Missed, Schedule};

use super::{PERIOD, TASK, now};

const VOLATILE: usize = 50;
/// In ms. They are short, so that edits often meet a dispatch, and they share due times.
const VOLATILE_PERIODS: [u64; 2] = [100, 200];
/// Their names come last, so an interrupted leader leaves them to the next.
const SKIPPING: usize = 100;
const ZONES: [&str; 3] = ["Europe/Berlin", "America/New_York", "Asia/Kolkata"];

/// The schedule's number, and the edit's position in its history.
pub(super) type Payload = (usize, usize);

/// A call that changed a schedule.
#[derive(Debug)]
pub(super) struct Edit {
    /// `None` for a removal.
    pub(super) period: Option<u64>,
    pub(super) began: u64,
    pub(super) returned: u64,
}

pub(super) struct Editor {
    client: Client,
    /// The edits of each schedule.
    pub(super) histories: Vec<Vec<Edit>>,
}

impl Editor {
    pub(super) fn set_all(client: Client, customers: usize) -> Self {
        let count = VOLATILE + customers + SKIPPING;
        let mut editor = Self { client, histories: (0..count).map(|_| Vec::new()).collect() };
        for schedule in 0..count {
            editor.edit(schedule, Some(PERIOD));
        }
        editor
    }

    /// Sets or removes a volatile schedule. Then sets another one again, with the same payload or a new one.
    pub(super) fn edit_some(&mut self) {
        let period = VOLATILE_PERIODS.get(random_range(0..=VOLATILE_PERIODS.len()));
        self.edit(random_range(0..VOLATILE), period.copied());

        let schedule = random_range(VOLATILE..self.histories.len());
        if random() {
            self.edit(schedule, Some(PERIOD));
        } else {
            self.set((schedule, self.histories[schedule].len() - 1), PERIOD);
        }
    }

    pub(super) fn remove_all(&mut self) {
        for schedule in 0..self.histories.len() {
            self.edit(schedule, None);
        }
    }

    pub(super) fn policy(&self, schedule: usize) -> Missed {
        if schedule >= self.histories.len() - SKIPPING {
            Missed::Skip
        } else if schedule < VOLATILE || schedule.is_multiple_of(2) {
            Missed::All
        } else {
            Missed::Once
        }
    }

    fn edit(&mut self, schedule: usize, period: Option<u64>) {
        let history = &self.histories[schedule];
        let began = now();
        if let Some(period) = period {
            self.set((schedule, history.len()), period);
        } else {
            let existed = self.client.remove_schedule(&name(schedule)).expect("it is removed");
            assert_eq!(existed, history.last().is_some_and(|edit| edit.period.is_some()), "{schedule}");
        }
        self.histories[schedule].push(Edit { period, began, returned: now() });
    }

    fn set(&self, payload @ (schedule, _): Payload, period: u64) {
        let timing = match ZONES.get(schedule % 10) {
            Some(zone) if period == PERIOD => Schedule::cron(&format!("*/{} * * * * *", PERIOD / 1000), zone),
            _ => Schedule::every(Duration::from_millis(period)),
        };
        let definition = timing.name(name(schedule)).missed(self.policy(schedule));
        self.client.set_schedule(TASK, &payload, definition).expect("it is set");
    }
}

fn name(schedule: usize) -> String {
    format!("report-{schedule:05}")
}
