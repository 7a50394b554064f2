//! The instances of one group, their database, and the verdict on their invoices.

use std::thread;
use std::time::Duration;

use harness::fleet::child_command;
use harness::stalls::now_us;
use harness::{Fleet, Journal, Process};

use super::database::{Database, Engine};
use super::guide::{RECOVERY, TIMEOUT};
use super::instance::{Event, Place, Settings, Step};

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Correct,
    NumberIssuedTwice,
    CommitAfterLargerToken,
}

pub(super) struct Group {
    pub(super) fleet: Fleet,
    pub(super) journal: Journal<Event>,
    settings: Settings,
    database: Database,
}

impl Group {
    pub(super) fn new(engine: Engine) -> Self {
        let database = Database::create(engine);
        // The table has no constraint, so only the fence protects it.
        database.address.connect().run("CREATE TABLE issued (number BIGINT, token BIGINT);");
        let journal = Journal::new();
        let settings =
            Settings { database: database.address.clone(), is_fenced: true, journal: journal.writer() };
        Self { fleet: Fleet::new(), journal, settings, database }
    }

    pub(super) fn without_fence(mut self) -> Self {
        self.settings.is_fenced = false;
        self
    }

    /// Starts an instance, and returns its pid.
    pub(super) fn add(&mut self, url: &str) -> u32 {
        self.fleet
            .add(Process::spawn(&mut child_command("fenced_sql::instance::main", (url, &self.settings))))
    }

    /// Starts instances until there are three.
    pub(super) fn fill(&mut self, url: &str) {
        while self.fleet.pids().len() < 3 {
            self.add(url);
        }
    }

    #[track_caller]
    pub(super) fn next_commit(&mut self) -> Event {
        let from_us = now_us();
        self.journal.wait_for(|event| event.step == Step::Committed && event.at_us > from_us)
    }

    /// Freezes the leader's process while its job is at this place.
    #[track_caller]
    pub(super) fn freeze_leader(&mut self, place: Place) -> Event {
        let leader = self.next_commit();
        self.fleet.send(leader.pid, &serde_json::to_string(&place).expect("a place is JSON"));
        let waiting = self.journal.wait_for(|event| event.step == Step::Waits && event.at_us >= leader.at_us);
        self.fleet.process(leader.pid).freeze();
        waiting
    }

    /// Wakes a frozen leader, and returns what became of its transaction.
    #[track_caller]
    pub(super) fn thaw(&mut self, frozen: &Event) -> Step {
        self.fleet.process(frozen.pid).thaw();
        self.fleet.send(frozen.pid, "continue");

        let is_later = |event: &Event| event.token == frozen.token && event.at_us > frozen.at_us;
        self.journal.wait_for(is_later);
        self.journal.entries().iter().find(|event| is_later(event)).expect("it was just seen").step.clone()
    }

    #[track_caller]
    pub(super) fn resumes_above(&mut self, former: u64) {
        self.resumes_with(|token| token > former);
    }

    /// Checks that a term with such a token commits in time, counted from now.
    #[track_caller]
    pub(super) fn resumes_with(&mut self, is_expected: impl Fn(u64) -> bool) {
        let from_us = now_us();
        let commit = self.journal.wait_for(|event| {
            event.step == Step::Committed && event.at_us > from_us && is_expected(event.token)
        });

        let took = Duration::from_micros(commit.at_us - from_us);
        eprintln!("writes resumed after {took:.1?}");
        assert!(took <= RECOVERY + TIMEOUT);
    }

    /// Each invoice was numbered after the commit of the one before it, so unique numbers give the order of the commits.
    pub(super) fn verdict(mut self) -> Verdict {
        self.fleet.stop_all();
        let connection = self.database.address.connect();
        let count = |sql| connection.number(sql).expect("a count");

        let commits = self.journal.entries().iter().filter(|event| event.step == Step::Committed).count();
        assert!(count("SELECT count(*) FROM issued;") >= commits as u64, "a commit is missing");

        if count("SELECT count(*) - count(DISTINCT number) FROM issued;") > 0 {
            Verdict::NumberIssuedTwice
        } else if count(
            "SELECT count(*) FROM issued a, issued b WHERE a.number < b.number AND a.token > b.token;",
        ) > 0
        {
            Verdict::CommitAfterLargerToken
        } else {
            Verdict::Correct
        }
    }
}

impl Drop for Group {
    /// A failing test shows the events, without repetitions.
    fn drop(&mut self) {
        if thread::panicking() {
            let mut events = self.journal.take();
            events.dedup_by_key(|event| (event.token, event.step.clone()));
            for event in events {
                eprintln!("{event:?}");
            }
        }
    }
}
