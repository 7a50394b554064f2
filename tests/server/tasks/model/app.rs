//! The application under test, in two versions: its tasks, payloads and schedules.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use rand::RngExt;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use taskrunner::runner::{Client, Dispatched, Error, Queue, Retry, Task};

/// Longer than any sequence.
pub(super) const HOUR: Duration = Duration::from_secs(3600);
/// The interval of every declared schedule.
pub(super) const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// The queues of the jobs. Only the new version knows the second, but an old leader has to do its chores.
pub(super) const QUEUES: [&str; 2] = ["queue", "bulk \"ü\""];
/// The queue of the periodic tasks, which is never paused.
pub(super) const TICKS: &str = "ticks";

/// The old version declares a schedule with this name, and clients store one.
pub(super) const SHARED_NAME: &str = "nightly";
pub(super) const STORED_NAMES: [&str; 3] = [SHARED_NAME, "stored", "done:(Jörg's) {report}"];

pub(super) fn queue(name: &str) -> Queue {
    Queue::named(name).reclaim_delay(HOUR)
}

/// The final task of every batch. Its payload is the batch's number.
pub(super) fn final_task() -> Task<usize> {
    Task::new("final").queue(TICKS)
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Version {
    Old,
    New,
}

impl Version {
    /// The new version renames one schedule. Each has its name and the version as its payload.
    pub(super) fn schedules(self) -> [&'static str; 2] {
        ["done:both", if self == Self::Old { SHARED_NAME } else { "nightly \"ü\"" }]
    }

    pub(super) fn serves(self, queue: usize) -> bool {
        self == Self::New || queue == 0
    }

    pub(super) fn runs(self, kind: Kind) -> bool {
        self == Self::New || !matches!(kind, Kind::Added | Kind::Changed)
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StoredDefinition {
    /// The interval. It is at most a `YEAR`.
    pub(super) days: u32,
    pub(super) version: Version,
}

impl StoredDefinition {
    pub(super) fn payload(self, name: &str) -> (String, Version) {
        (format!("stored {name}"), self.version)
    }
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Kind {
    Plain,
    NoRetries,
    UniqueByKey,
    /// Its name is that of `UniqueByKey`, joined with one of the keys.
    UniqueByName,
    /// Every attempt runs into its timeout.
    TimesOut,
    /// The old version does not know it.
    Added,
    /// The old version cannot read its payload.
    Changed,
    /// One at a time per key.
    Ordered,
    /// One at a time, with a rate that is checked at each start and never reached.
    Metered,
    /// Unique by another key than that of its order, and with every limit. Only the order ever holds it back.
    UniqueAndLimited,
    /// One at a time per key, and only the latest of those that wait.
    Coalescing,
    /// The same, and it waits for a quiet time, which ends only when the test skips it.
    Debounced,
}

impl Kind {
    /// Without `Debounced`, whose quiet time `TestClient` does not wait for.
    pub(super) const ALL: [Self; 11] = [
        Self::Plain,
        Self::NoRetries,
        Self::UniqueByKey,
        Self::UniqueByName,
        Self::TimesOut,
        Self::Added,
        Self::Changed,
        Self::Ordered,
        Self::Metered,
        Self::UniqueAndLimited,
        Self::Coalescing,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Plain => r#"say "hi" \ <b>"#,
            Self::NoRetries => "say ",
            Self::UniqueByKey => "report",
            Self::UniqueByName => "report:a",
            Self::TimesOut => "медленно_sum",
            Self::Added => "[%a*] {new}",
            Self::Changed => "retry",
            Self::Ordered => "1 0 1 %d+",
            Self::Metered => "1 0 1",
            Self::UniqueAndLimited => "report 1 0 1",
            Self::Coalescing => "coalesce 0,0",
            Self::Debounced => "quiet",
        }
    }

    pub(super) fn retries(self) -> u32 {
        match self {
            Self::NoRetries | Self::Changed => 0,
            Self::Plain => 2,
            _ => 1,
        }
    }

    pub(super) fn coalesces(self) -> bool {
        matches!(self, Self::Coalescing | Self::Debounced)
    }

    /// Whether it returns its job's number.
    pub(super) fn has_result(self) -> bool {
        matches!(self, Self::NoRetries | Self::UniqueByKey | Self::Ordered | Self::TimesOut)
            || self.coalesces()
    }

    pub(super) fn task(self) -> Task<Job> {
        let task = Task::<Job>::new(self.name()).retries(self.retries()).backoff(|_| HOUR);
        let task = if self.has_result() { task.returning::<usize>(HOUR).into() } else { task };
        match self {
            Self::UniqueByKey => task.unique_by(HOUR, |job| job.key.clone()),
            Self::UniqueByName => task.unique(HOUR),
            Self::TimesOut => task.timeout(Duration::from_millis(50)),
            Self::Ordered => task.concurrency_by(1, |job| job.key.clone()),
            Self::Metered => task.concurrency(1).rate_limit(1000, Duration::from_secs(1)),
            Self::UniqueAndLimited => task
                .unique_by(HOUR, |job| job.second_key().to_owned())
                .concurrency_by(1, |job| job.key.clone())
                .rate_limit_by(1000, Duration::from_secs(1), |job| job.second_key().to_owned())
                .concurrency(100)
                .rate_limit(1000, Duration::from_secs(1)),
            Self::Coalescing => task.coalesce_by(|job| job.key.clone()),
            Self::Debounced => task.coalesce_by(|job| job.key.clone()).debounce(HOUR, 2 * HOUR),
            _ => task,
        }
    }
}

/// A payload.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Job {
    /// Counts the jobs of a group, from 0.
    pub(super) number: usize,
    pub(super) kind: Kind,
    /// Its position in `QUEUES`.
    pub(super) queue: usize,
    /// It is also dispatched with these.
    pub(super) headers: BTreeMap<String, String>,
    key: String,
    wide: u128,
    float: f64,
}

impl Job {
    pub(super) fn draw(number: usize, random: &mut StdRng) -> Self {
        let keys = ["a", "a", "}\0\n\u{1b}\u{85}😀\",\"payload\":"];
        // Unique and limited tasks are more frequent, so that they meet.
        let kinds = [
            &Kind::ALL[..],
            &[Kind::UniqueByKey; 2],
            &[Kind::Ordered; 3],
            &[Kind::Metered; 2],
            &[Kind::UniqueAndLimited; 2],
            &[Kind::Coalescing; 2],
        ]
        .concat();
        Self {
            number,
            kind: kinds[random.random_range(0..kinds.len())],
            queue: random.random_range(0..QUEUES.len()),
            headers: ["retry", keys[2]]
                .iter()
                .filter(|_| random.random_ratio(1, 3))
                .map(|name| ((*name).to_owned(), format!("{name} {number}")))
                .collect(),
            key: keys[random.random_range(0..keys.len())].to_owned(),
            wide: random.random(),
            float: random.random::<f64>() * 100.0,
        }
    }

    /// The same job in the lane of another.
    pub(super) fn in_lane_of(self, other: &Self) -> Self {
        Self { kind: other.kind, queue: other.queue, key: other.key.clone(), ..self }
    }

    /// Jobs of one group run in order if this is the same.
    pub(super) fn lane(&self) -> Option<(usize, Kind, &str)> {
        match self.kind {
            Kind::Ordered | Kind::UniqueAndLimited | Kind::Coalescing | Kind::Debounced => {
                Some((self.queue, self.kind, &self.key))
            }
            Kind::Metered => Some((self.queue, self.kind, "")),
            _ => None,
        }
    }

    /// Jobs of one group exclude each other if this is the same.
    pub(super) fn lock(&self) -> Option<(usize, Kind, &str)> {
        match self.kind {
            Kind::UniqueByKey => Some((self.queue, self.kind, &self.key)),
            Kind::UniqueByName => Some((self.queue, self.kind, "")),
            Kind::UniqueAndLimited => Some((self.queue, self.kind, self.second_key())),
            _ => None,
        }
    }

    fn second_key(&self) -> &'static str {
        ["x", "y", "z"][self.number % 3]
    }
}

/// The options of a dispatch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    /// `None` for a dispatch without an idempotency key.
    pub(super) form: Option<Form>,
    pub(super) is_delayed: bool,
    /// Its deadline is long past.
    pub(super) is_expired: bool,
}

/// The call that sends a dispatch with an idempotency key.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Form {
    Single,
    Text,
    Bulk,
}

impl Options {
    /// They have an idempotency key, a deadline, or both.
    pub(super) fn draw(random: &mut StdRng) -> Self {
        let form = [None, Some(Form::Single), Some(Form::Text), Some(Form::Bulk)][random.random_range(0..4)];
        Self {
            form,
            is_delayed: random.random_ratio(1, 3),
            is_expired: form.is_none() || random.random_ratio(1, 5),
        }
    }

    /// Sends the last job, or in bulk all of them. They get the last one's headers.
    pub(super) fn send(
        self,
        client: &Client,
        task: &Task<Job>,
        key: &str,
        jobs: &[&Job],
    ) -> Vec<Result<Dispatched, Error>> {
        let job = *jobs.last().expect("a job");
        let mut dispatch = task.prepare(client).headers(&job.headers);
        if self.form.is_some() {
            dispatch = dispatch.idempotency_key(key, HOUR);
        }
        if self.is_delayed {
            dispatch = dispatch.delay(HOUR);
        }
        if self.is_expired {
            dispatch = dispatch.expires_at(UNIX_EPOCH + HOUR);
        }
        match self.form {
            None | Some(Form::Single) => vec![dispatch.send(job)],
            Some(Form::Text) => vec![dispatch.to_text(job).and_then(|text| client.send_text(&text))],
            Some(Form::Bulk) => dispatch.send_many(jobs.iter().copied()),
        }
    }
}

/// How a run ends.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Verdict {
    Succeed,
    Fail,
    GiveUp,
    Panic,
    Postpone,
}

pub(super) type RunResult = Result<(), Box<dyn std::error::Error + Send + Sync>>;

impl Verdict {
    pub(super) fn result(self) -> RunResult {
        match self {
            Self::Succeed => Ok(()),
            Self::Fail => Err("no\nluck".into()),
            Self::GiveUp => Err(Retry::never("hopeless").into()),
            Self::Postpone => Err(Retry::postpone(HOUR).into()),
            // Unlike `panic!`, this prints nothing.
            Self::Panic => std::panic::resume_unwind(Box::new("on purpose")),
        }
    }
}
