//! The jobs that only a leader may do.

use std::thread;
use std::time::Duration;

use taskrunner::election::{Demotion, Elector, Leadership, RenewErrorPolicy, Shards, Strict, WorkResult};

use super::{Health, Instance, digest, lease_key};
use crate::chaos::MS;
use crate::chaos::record::{Event, Span};
use crate::support::electors::term_of;
use crate::support::stalls::{now_us, us};

pub(in crate::chaos) const WAIT: Duration = Duration::from_millis(700);
pub(in crate::chaos) const HEARTBEAT: Duration = Duration::from_millis(1500);

/// Short leases give many terms, and long ones outlast a failover.
pub(in crate::chaos) static JOBS: [Job; 6] = [
    Job { group: "callbacks", style: Style::Callbacks, ttl: Duration::from_millis(600), is_strict: false },
    Job { group: "work", style: Style::Work, ttl: Duration::from_secs(5), is_strict: false },
    Job { group: "shards", style: Style::Shards, ttl: Duration::from_secs(4), is_strict: false },
    Job { group: "strict-callbacks", style: Style::Callbacks, ttl: Duration::from_secs(3), is_strict: true },
    Job { group: "strict-work", style: Style::Work, ttl: Duration::from_secs(1), is_strict: true },
    Job { group: "strict-shards", style: Style::Shards, ttl: Duration::from_secs(3), is_strict: true },
];

pub(in crate::chaos) struct Job {
    pub(in crate::chaos) group: &'static str,
    style: Style,
    pub(in crate::chaos) ttl: Duration,
    pub(in crate::chaos) is_strict: bool,
}

#[derive(PartialEq)]
enum Style {
    Callbacks,
    Work,
    Shards,
}

pub(super) enum Candidate {
    Elector(Box<Elector>),
    Shards(Box<Shards>),
}

impl Candidate {
    pub(super) fn elector(&self) -> Option<&Elector> {
        if let Self::Elector(elector) = self { Some(elector) } else { None }
    }

    pub(super) fn stop(self, instance: &Instance) {
        let stopped = match self {
            Self::Elector(elector) => elector.stop(),
            Self::Shards(shards) => shards.stop(),
        };
        stopped.unwrap_or_else(|error| instance.record_error(error.kind(), error));
    }
}

/// Sets the options that the builders of electors and shards have in common.
macro_rules! configure {
    ($builder:expr, $job:expr, $settings:expr) => {{
        let policy = [RenewErrorPolicy::Demote, RenewErrorPolicy::Retry][$settings.machine % 2];
        let builder = $builder.name(&$settings.name).ttl($job.ttl).wait(WAIT);
        let builder = builder.renew_error(policy);
        let builder = if can_hang($job.group) { builder.heartbeat(HEARTBEAT) } else { builder };
        let strict = Strict::replicas($settings.replicas).longest_ttl($job.longest_ttl($settings.version));
        if $job.is_strict { builder.strict(strict) } else { builder }
    }};
}

impl Job {
    /// A name for each of its leases.
    pub(in crate::chaos) fn names(&self) -> Vec<String> {
        match self.style {
            Style::Shards => (0..3).map(|shard| format!("{}/{shard}", self.group)).collect(),
            Style::Callbacks | Style::Work => vec![self.group.to_owned()],
        }
    }

    /// The lease key and the term key for one of its names.
    pub(in crate::chaos) fn keys(&self, name: &str) -> (String, String) {
        let lease = lease_key(self.group);
        let shard = format!("{{{lease}}}:shard:{}", digest(name));
        match self.style {
            Style::Shards => (shard.clone(), format!("{shard}:term")),
            Style::Callbacks | Style::Work => (lease.clone(), term_of(&lease)),
        }
    }

    /// Each deploy changes it.
    pub(in crate::chaos) fn longest_ttl(&self, version: u32) -> Duration {
        self.ttl + version % 2 * 500 * MS
    }

    pub(super) fn start(&'static self, instance: &'static Instance) -> Candidate {
        let (store, group) = (instance.store.clone(), self.group);
        if self.style == Style::Shards {
            let builder = configure!(Shards::builder(store, group, self.names()), self, instance.settings)
                .lead(|shard, leadership| work(instance, shard, &leadership))
                .on_demote(|shard, demotion| record_end(instance, shard, &demotion))
                .on_error(|_, error| instance.record_error(error.kind(), error));
            return Candidate::Shards(Box::new(builder.start().expect("valid options")));
        }
        let builder = configure!(Elector::builder(store, group), self, instance.settings)
            .on_demote(|demotion| record_end(instance, group, &demotion))
            .on_error(|error| instance.record_error(error.kind(), error));
        let builder = match self.style {
            Style::Callbacks => builder.on_promote(move |leadership| {
                let Ok(guard) = leadership.hold_release() else { return };
                thread::spawn(move || {
                    let _guard = guard;
                    if let Err(error) = work(instance, group, &leadership) {
                        leadership.fail(error);
                    }
                });
            }),
            _ => builder.lead(|leadership| work(instance, group, &leadership)),
        };
        Candidate::Elector(Box::new(builder.start().expect("valid options")))
    }
}

/// One job never hangs and has no heartbeat, so only its failure can free its lease.
fn can_hang(job: &str) -> bool {
    job != JOBS[0].group
}

/// Checks the term again and again, and records for how long it was valid.
fn work(instance: &Instance, job: &str, leadership: &Leadership) -> WorkResult {
    leadership.alive();
    // The clock is read before each check, so a span never claims too much.
    let from = now_us();
    leadership.check()?;
    let (token, mut span, mut recorded) = (leadership.token(), Span { from, to: from }, from);
    let record = |span, is_working| {
        instance.recorder.add(Event::Led { job: job.to_owned(), token, span, is_working });
    };
    record(span, false);
    while instance.health() == Health::Working {
        leadership.alive();
        thread::sleep(40 * MS);
        let now = now_us();
        if !leadership.is_valid() {
            break;
        }
        span.to = now;
        if now > recorded + us(400 * MS) {
            record(span, true);
            recorded = now;
        }
    }
    record(span, span.to > from);
    leadership.check()?;
    while can_hang(job) && instance.health() == Health::Hanging {
        thread::sleep(50 * MS);
    }
    assert!(token % 2 == 0, "the job panics on purpose");
    Err("the job fails on purpose".into())
}

fn record_end(instance: &Instance, job: &str, demotion: &Demotion) {
    // A pause between the two clocks must not make the term look longer or shorter.
    let ended = (0..3).map(|_| now_us() - us(demotion.at.elapsed())).max().unwrap_or_default();
    let reason = format!("{:?}", demotion.reason);
    instance.recorder.add(Event::Demoted { job: job.to_owned(), token: demotion.token, ended, reason });
}
