//! An elector, its options, and what it reports.

use std::convert::Infallible;
use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::io;
use std::ops::Add;
use std::time::{Duration, SystemTime};

use taskrunner::crossbeam_channel::Receiver;
use taskrunner::election::{
    self, Builder, Counters, Demotion, Elector, Error, ErrorKind, Event, Inspection, Instant, IntoLeaseStore,
    Leader, Leadership, Observer, Operation, RenewErrorPolicy, Role, Status, Strict, WorkResult,
};

use crate::frozen::api::AutoTraits;

fn builder(it: Builder) {
    fn traits(_: &(impl Send + Unpin + Debug)) {}
    traits(&it);

    let _: fn(Builder, Duration) -> Builder = Builder::ttl;
    let _: fn(Builder, Duration) -> Builder = Builder::wait;
    let _: fn(Builder, Duration) -> Builder = Builder::jitter;
    let _: fn(Builder, Duration) -> Builder = Builder::safety_margin;
    let _: fn(Builder, RenewErrorPolicy) -> Builder = Builder::renew_error;
    let _: fn(Builder, Strict) -> Builder = Builder::strict;
    let _: fn(Builder, Duration) -> Builder = Builder::grace_period;
    let _: fn(Builder, Duration) -> Builder = Builder::heartbeat;
    let _: fn(Builder) -> Result<Elector, Error> = Builder::start;
    let _: fn(Builder, bool) -> Builder = Builder::candidate;
    let _: fn(&Builder) -> Result<(), Error> = Builder::validate;
    let _: fn(Builder) -> Result<Observer, Error> = Builder::observe;
    let _: fn(Builder, bool) -> Builder = Builder::wait_for_callbacks;
    let _: fn(Builder, i64) -> Builder = Builder::priority;

    fn name(it: Builder, name: impl Into<String>) -> Builder {
        Builder::name(it, name)
    }
    fn on_promote(it: Builder, callback: impl FnMut(Leadership) + Send + 'static) -> Builder {
        Builder::on_promote(it, callback)
    }
    fn on_demote(it: Builder, callback: impl FnMut(Demotion) + Send + 'static) -> Builder {
        Builder::on_demote(it, callback)
    }
    fn on_error(it: Builder, callback: impl FnMut(Error) + Send + 'static) -> Builder {
        Builder::on_error(it, callback)
    }
    fn metadata(it: Builder, metadata: impl Into<String>) -> Builder {
        Builder::metadata(it, metadata)
    }
    fn on_new_leader(it: Builder, callback: impl FnMut(Leader) + Send + 'static) -> Builder {
        Builder::on_new_leader(it, callback)
    }
    fn lead(it: Builder, work: impl FnMut(Leadership) -> WorkResult + Send + 'static) -> Builder {
        Builder::lead(it, work)
    }
    fn every(
        it: Builder,
        period: Duration,
        job: impl FnMut(Leadership) -> WorkResult + Send + 'static,
    ) -> Builder {
        Builder::every(it, period, job)
    }
    fn retry_backoff(it: Builder, backoff: impl Fn(u32) -> Duration + Send + Sync + 'static) -> Builder {
        Builder::retry_backoff(it, backoff)
    }
}

fn renew_error_policy(it: RenewErrorPolicy) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Default + Eq + Hash)) {}
    traits(&it);

    let _: [RenewErrorPolicy; 2] = [RenewErrorPolicy::Demote, RenewErrorPolicy::Retry];
}

fn strict(it: Strict) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq)) {}
    traits(&it);

    let _: fn(u32) -> Strict = Strict::replicas;
    let _: fn(Strict, Duration) -> Strict = Strict::longest_ttl;
}

fn elector(it: Elector) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);

    let _: fn(&Elector) -> bool = Elector::is_leader;
    let _: fn(&Elector) -> Option<Leadership> = Elector::leadership;
    let _: fn(&Elector) -> Receiver<Event> = Elector::events;
    let _: fn(&Elector) -> Receiver<Leadership> = Elector::on_promote;
    let _: fn(&Elector) -> Receiver<Demotion> = Elector::on_demote;
    let _: fn(&Elector) -> Receiver<Error> = Elector::on_error;
    let _: fn(&Elector) -> Status = Elector::status;
    let _: fn(&Elector) -> Result<(), Error> = Elector::health;
    let _: fn(&Elector) -> String = Elector::metrics;
    let _: fn(&Elector) -> Result<Inspection, Error> = Elector::current_leader;
    let _: fn(&Elector, Duration) -> Result<(), Error> = Elector::step_down;
    let _: fn(&Elector) -> Result<(), Error> = Elector::stop;
    let _: fn(&Elector) -> &str = Elector::id;
    let _: fn(&Elector) -> &str = Elector::group;
    let _: fn(&Elector) -> &str = Elector::key;
    let _: fn(&Elector, bool) -> Result<(), Error> = Elector::set_candidate;

    fn wait_for_leadership(it: &Elector, timeout: impl Into<Option<Duration>>) -> Result<Leadership, Error> {
        Elector::wait_for_leadership(it, timeout)
    }
    fn run(it: &Elector, work: impl FnMut(Leadership) -> WorkResult) -> Result<(), Error> {
        Elector::run(it, work)
    }
    fn builder(store: impl IntoLeaseStore, group: impl Into<String>) -> Builder {
        Elector::builder(store, group)
    }
}

fn observer(it: Observer) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);

    let _: fn(&Observer) -> Option<Leader> = Observer::leader;
    let _: fn(&Observer) -> Status = Observer::status;
    let _: fn(&Observer) -> Receiver<Event> = Observer::events;
    let _: fn(&Observer) -> Result<(), Error> = Observer::stop;
}

fn event(it: Event) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _: fn(Leadership) -> Event = Event::Promoted;
    let _: fn(Demotion) -> Event = Event::Demoted;
    let _: fn(Option<Leader>) -> Event = Event::LeaderChanged;
    let _: fn(Error) -> Event = Event::Error;
    let _ = |count: u64| Event::Missed { count };
    let _: Event = Event::Stopped;
}

fn status(it: Status) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug + Default)) {}
    traits(&it);

    let _: Role = it.role;
    let _: Option<u64> = it.token;
    let _: Duration = it.remaining;
    let _: Option<Leader> = it.leader;
    let _: Option<(Error, Instant)> = it.last_error;
    let _: Option<Instant> = it.renewed_at;
    let _: Option<Instant> = it.failing_since;
    let _: Option<(u64, Instant)> = it.overrun;
    let _: Counters = it.counters;
}

fn role(it: Role) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Default + Eq + Hash + Display)) {}
    traits(&it);

    let _: [Role; 4] = [Role::Follower, Role::Leader, Role::Releasing, Role::Stopped];
}

fn counters(it: Counters) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Default + Eq)) {}
    traits(&it);

    let _: u64 = it.promotions;
    let _: u64 = it.demotions;
    let _: u64 = it.attempts;
    let _: u64 = it.renewals;
    let _: u64 = it.errors;
    let _: u64 = it.notifications;
}

fn instant(it: Instant) {
    fn traits(_: &(impl AutoTraits + Copy + Ord + Hash + Add<Duration, Output = Instant> + Debug)) {}
    traits(&it);

    let _: fn() -> Instant = Instant::now;
    let _: fn(Instant, Instant) -> Duration = Instant::saturating_duration_since;
    let _: fn(Instant) -> Duration = Instant::elapsed;
    let _: fn(Instant) -> SystemTime = Instant::to_system_time;
}

fn error(it: Error) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + StdError)) {}
    traits(&it);

    let _ = |from: Infallible| Error::from(from);
    let _: fn(&Error) -> ErrorKind = Error::kind;
    let _: fn(&Error) -> Option<Operation> = Error::operation;
    let _: fn(Error) -> io::Error = io::Error::from;
}

fn error_kind(it: ErrorKind) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash)) {}
    traits(&it);

    let _: [ErrorKind; 11] = [
        ErrorKind::Transient,
        ErrorKind::WrongNode,
        ErrorKind::Permanent,
        ErrorKind::Overrun,
        ErrorKind::Timeout,
        ErrorKind::Stopped,
        ErrorKind::Panicked,
        ErrorKind::Failed,
        ErrorKind::NotLeading,
        ErrorKind::System,
        ErrorKind::Crashed,
    ];
}

fn operation(it: Operation) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash + Display)) {}
    traits(&it);

    let _: [Operation; 9] = [
        Operation::Connect,
        Operation::Acquire,
        Operation::Renew,
        Operation::Release,
        Operation::Subscribe,
        Operation::Look,
        Operation::Resign,
        Operation::Record,
        Operation::Register,
    ];
    let _: fn(Operation) -> &'static str = Operation::as_str;
}

fn join_metrics(pages: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    election::join_metrics(pages)
}
