//! A process that issues numbered invoices while it leads, with the default options.

use std::time::Duration;
use std::{io, process};

use crossbeam_channel::{Receiver, unbounded};
use harness::JournalWriter;
use harness::fleet::child_arguments;
use harness::stalls::now_us;
use serde::{Deserialize, Serialize};
use taskrunner::election::{Elector, Leadership, WorkResult};

use super::database::Address;
use super::guide::{GROUP, Recipe};

/// The time between two invoices.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Deserialize, Serialize)]
pub(super) struct Settings {
    pub(super) database: Address,
    pub(super) is_fenced: bool,
    pub(super) journal: JournalWriter<Event>,
}

/// A place in the job. The test sends one to make the job wait there, and another line to let it continue.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Place {
    /// After the last check of the term.
    BeforeTransaction,
    /// Between reading the next number and writing it.
    InsideTransaction,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Event {
    pub(super) pid: u32,
    pub(super) token: u64,
    pub(super) at_us: u64,
    pub(super) step: Step,
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Step {
    Waits,
    Committed,
    Rejected,
    /// The job has returned this error.
    Ended(String),
}

#[test]
#[ignore = "the entry point of a child process"]
fn main() {
    let Some((url, settings)) = child_arguments::<(String, Settings)>() else { return };
    let (sender, orders) = unbounded();
    let job = Job { settings, orders };
    let elector = Elector::builder(&url, GROUP).lead(move |leadership| {
        job.run(&leadership).inspect_err(|error| job.record(&leadership, Step::Ended(error.to_string())))
    });
    let _elector = elector.start().expect("good options");

    for line in io::stdin().lines().map_while(Result::ok) {
        sender.send(serde_json::from_str(&line).ok()).expect("the job exists");
    }
}

struct Job {
    settings: Settings,
    orders: Receiver<Option<Place>>,
}

impl Job {
    fn run(&self, leadership: &Leadership) -> WorkResult {
        let token = leadership.token();
        let recipe = Recipe::new(self.settings.database.engine, token);
        let connection = self.settings.database.connect();
        loop {
            let place = self.orders.try_recv().ok().flatten();
            if place == Some(Place::BeforeTransaction) {
                self.wait(leadership)?;
            }

            if self.settings.is_fenced {
                let highest = connection.number(&recipe.begin)?;
                leadership.check_token(highest).inspect_err(|_| self.record(leadership, Step::Rejected))?;
            } else {
                connection.query("BEGIN;")?;
            }

            let number = connection.number("SELECT coalesce(max(number), 0) + 1 FROM issued;")?;
            if place == Some(Place::InsideTransaction) {
                self.wait(leadership)?;
            }
            connection
                .query(&format!("INSERT INTO issued VALUES ({number}, {token});\n{}", recipe.commit))?;
            self.record(leadership, Step::Committed);

            leadership.sleep(PAUSE)?;
        }
    }

    fn wait(&self, leadership: &Leadership) -> WorkResult {
        self.record(leadership, Step::Waits);
        self.orders.recv()?;
        Ok(())
    }

    fn record(&self, leadership: &Leadership, step: Step) {
        self.settings.journal.write(Event {
            pid: process::id(),
            token: leadership.token(),
            at_us: now_us(),
            step,
        });
    }
}
