//! The jobs that only a leader may do, and the ways in which a program starts them.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use harness::electors::term_of;
use harness::stalls::{now_us, us};
use taskrunner::election::{self, Demotion, Elector, Leadership, RenewErrorPolicy, Shards, Strict};

use super::periodic::{PERIOD, PeriodicJob};
use super::work::Run;
use super::{Instance, digest, lease_key};
use crate::chaos::record::{Event, Listener, Notice};
use crate::chaos::{MS, SECOND};

pub(super) const WAIT: Duration = Duration::from_millis(700);
pub(in crate::chaos) const HEARTBEAT: Duration = Duration::from_millis(1500);

/// Short leases give many terms, and long ones outlast a failover.
pub(in crate::chaos) static JOBS: [Job; 11] = [
    Job { group: "callbacks", style: Style::Callbacks, ttl: Duration::from_millis(600), is_strict: false },
    Job { group: "defaults", style: Style::Defaults, ttl: Duration::from_secs(5), is_strict: false },
    Job { group: "work", style: Style::Work, ttl: Duration::from_secs(5), is_strict: false },
    Job { group: "shards", style: Style::Shards, ttl: Duration::from_secs(4), is_strict: false },
    Job { group: "service", style: Style::Service, ttl: Duration::from_secs(2), is_strict: false },
    Job { group: "consumers", style: Style::ShardService, ttl: Duration::from_secs(2), is_strict: false },
    Job { group: "spawned", style: Style::Spawn, ttl: Duration::from_secs(2), is_strict: false },
    Job { group: "periodic", style: Style::Every, ttl: Duration::from_secs(1), is_strict: false },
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
    /// `on_promote` starts a thread that holds a guard, or fails to.
    Callbacks,
    /// `on_promote` starts a thread, `on_demote` joins it, and no option is set.
    Defaults,
    Work,
    Shards,
    /// `service` starts and joins a thread.
    Service,
    ShardService,
    /// `on_promote` calls `Leadership::spawn`.
    Spawn,
    Every,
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
        let builder = $builder.name(&$settings.name).ttl($job.ttl).wait($job.wait());
        let builder = builder.renew_error(policy).grace_period($job.time_to_clean_up());
        let builder = if $job.can_hang() { builder.heartbeat(HEARTBEAT) } else { builder };
        let strict = Strict::replicas($settings.replicas).longest_ttl($job.longest_ttl($settings.version));
        if $job.is_strict { builder.strict(strict) } else { builder }
    }};
}

impl Job {
    /// The one job that uses `every`.
    pub(in crate::chaos) fn periodic() -> &'static Self {
        JOBS.iter().find(|job| job.is_periodic()).expect("one job is periodic")
    }

    /// A name for each of its leases.
    pub(in crate::chaos) fn names(&self) -> Vec<String> {
        match self.is_sharded() {
            true => (0..3).map(|shard| format!("{}/{shard}", self.group)).collect(),
            false => vec![self.group.to_owned()],
        }
    }

    /// The lease key and the term key for one of its names.
    pub(in crate::chaos) fn keys(&self, name: &str) -> (String, String) {
        let lease = lease_key(self.group);
        let shard = format!("{{{lease}}}:shard:{}", digest(name));
        match self.is_sharded() {
            true => (shard.clone(), format!("{shard}:term")),
            false => (lease.clone(), term_of(&lease)),
        }
    }

    /// Each deploy changes it.
    pub(in crate::chaos) fn longest_ttl(&self, version: u32) -> Duration {
        self.ttl + version % 2 * 500 * MS
    }

    pub(in crate::chaos) fn has_defaults(&self) -> bool {
        self.style == Style::Defaults
    }

    fn is_sharded(&self) -> bool {
        matches!(self.style, Style::Shards | Style::ShardService)
    }

    pub(in crate::chaos) fn is_service(&self) -> bool {
        matches!(self.style, Style::Service | Style::ShardService)
    }

    pub(in crate::chaos) fn is_periodic(&self) -> bool {
        self.style == Style::Every
    }

    pub(in crate::chaos) fn wait(&self) -> Duration {
        if self.has_defaults() { 6 * SECOND } else { WAIT }
    }

    /// The grace period.
    pub(in crate::chaos) fn time_to_clean_up(&self) -> Duration {
        match self.style {
            Style::Service | Style::ShardService => 2 * self.clean_up(),
            Style::Defaults
            | Style::Callbacks
            | Style::Work
            | Style::Shards
            | Style::Spawn
            | Style::Every => self.ttl,
        }
    }

    /// How long the clean-up takes. That of a service needs three renewals. The others take much longer than a handover,
    /// but less than the default safety margin.
    pub(in crate::chaos) fn clean_up(&self) -> Duration {
        if self.is_service() { self.ttl + self.ttl / 4 } else { 100 * MS }
    }

    /// Two jobs never hang and have no heartbeat, so only a failure can free their lease.
    pub(super) fn can_hang(&self) -> bool {
        self.group != JOBS[0].group && !self.has_defaults()
    }

    pub(super) fn start(&'static self, instance: &'static Instance) -> Candidate {
        let (store, group) = (instance.store.clone(), self.group);
        let run =
            move |name: &str, leadership| Run { instance, job: self, name: name.to_owned(), leadership };
        let builder = match self.style {
            Style::Shards | Style::ShardService => {
                let builder =
                    configure!(Shards::builder(store, group, self.names()), self, instance.settings)
                        .on_promote(|shard, leadership| record_start(instance, shard, &leadership))
                        .on_demote(|shard, demotion| record_end(instance, shard, &demotion))
                        .on_error(|_, error| instance.record_error(error.kind(), error));
                let builder = match self.is_service() {
                    true => {
                        builder.service(move |shard, leadership| run(shard, leadership).spawn(), Run::join)
                    }
                    false => builder.lead(move |shard, leadership| run(shard, leadership).work()),
                };
                return Candidate::Shards(Box::new(builder.start().expect("valid options")));
            }
            Style::Service => configure!(Elector::builder(store, group), self, instance.settings)
                .service(move |leadership| run(group, leadership).spawn(), Run::join)
                .on_promote(|leadership| record_start(instance, group, &leadership))
                .on_demote(|demotion| record_end(instance, group, &demotion)),
            Style::Work => configure!(Elector::builder(store, group), self, instance.settings)
                .lead(move |leadership| run(group, leadership).work())
                .on_promote(|leadership| record_start(instance, group, &leadership))
                .on_demote(|demotion| record_end(instance, group, &demotion)),
            Style::Callbacks => configure!(Elector::builder(store, group), self, instance.settings)
                .on_promote(move |leadership| {
                    record_start(instance, group, &leadership);
                    let Ok(guard) = leadership.hold_release() else { return };
                    let run = run(group, leadership);
                    // The term then ends while this callback is still cleaning up.
                    if let Err(error) = run.start() {
                        return run.leadership.fail(error);
                    }
                    thread::spawn(move || {
                        // In this order, so that the guard outlasts the clean-up.
                        let _guard = guard;
                        let run = run;
                        run.work_and_report();
                    });
                })
                .on_demote(|demotion| record_end(instance, group, &demotion)),
            Style::Spawn => configure!(Elector::builder(store, group), self, instance.settings)
                .on_promote(move |leadership| {
                    record_start(instance, group, &leadership);
                    leadership.spawn(move |leadership| {
                        let run = run(group, leadership);
                        run.start()?;
                        run.work()
                    });
                })
                .on_demote(|demotion| record_end(instance, group, &demotion)),
            Style::Every => {
                let job = PeriodicJob::new(instance, self);
                configure!(Elector::builder(store, group), self, instance.settings)
                    .every(PERIOD, move |leadership| job.run(&leadership))
                    .on_promote(|leadership| record_start(instance, group, &leadership))
                    .on_demote(|demotion| record_end(instance, group, &demotion))
            }
            Style::Defaults => {
                let (started, services) = mpsc::channel();
                Elector::builder(store, group)
                    .on_promote(move |leadership| {
                        record_start(instance, group, &leadership);
                        let service = thread::spawn(move || run(group, leadership).work_and_report());
                        started.send(service).expect("on_demote has the receiver");
                    })
                    .on_demote(move |demotion| {
                        record_end(instance, group, &demotion);
                        services.try_iter().for_each(|service| service.join().expect("it does not panic"));
                    })
            }
        };
        let builder = builder.on_error(|error| instance.record_error(error.kind(), error));
        let elector = builder.start().expect("valid options");
        let events = elector.events();
        thread::spawn(move || events.iter().for_each(|event| record_event(instance, group, &event)));
        Candidate::Elector(Box::new(elector))
    }
}

fn record_notice(instance: &Instance, job: &str, listener: Listener, notice: Notice) {
    instance.recorder.add(Event::Notified { job: job.to_owned(), listener, notice });
}

fn record_event(instance: &Instance, job: &str, event: &election::Event) {
    let notice = match event {
        election::Event::Promoted(leadership) => Notice::Promoted(leadership.token()),
        election::Event::Demoted(demotion) => Notice::Demoted(demotion.token),
        election::Event::Missed { .. } => Notice::Missed,
        election::Event::Stopped => Notice::Stopped,
        _ => return,
    };
    record_notice(instance, job, Listener::Events, notice);
}

fn record_start(instance: &Instance, job: &str, leadership: &Leadership) {
    record_notice(instance, job, Listener::Callbacks, Notice::Promoted(leadership.token()));
}

fn record_end(instance: &Instance, job: &str, demotion: &Demotion) {
    // A pause between the two clocks must not make the term look longer or shorter.
    let ended = (0..3).map(|_| now_us() - us(demotion.at.elapsed())).max().unwrap_or_default();
    let reason = format!("{:?}", demotion.reason);
    instance.recorder.add(Event::Demoted { job: job.to_owned(), token: demotion.token, ended, reason });
    record_notice(instance, job, Listener::Callbacks, Notice::Demoted(demotion.token));
}
