//! Every item that is new in `taskrunner::election`, a function for each type. The check is that this file compiles.
//!
//! A generic function is called from one with the same bounds, so a bound may become looser but not stricter.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::{Duration, SystemTime};

use crossbeam_channel::Receiver;
use taskrunner::election;
use taskrunner::election::{
    Builder, Counters, Demotion, Elector, Error, ErrorKind, Event, Fence, Finding, GroupKind, GroupStatus,
    History, Inspection, IntoLeaseStore, Leader, Leadership, LeaseStore, Observer, Operation, Reason,
    RedisStore, RenewError, RenewErrorPolicy, Role, RunLog, RunOutcome, RunRecord, ShardInspection,
    ShardMember, Shards, ShardsBuilder, ShardsInspection, Status, Strict, TermEnd, TermRecord, WorkResult,
};

use super::{AutoTraits, counts_from_zero};

fn builder(it: Builder) {
    let _: fn(Builder, bool) -> Builder = Builder::candidate;
    let _: fn(&Builder) -> Result<(), Error> = Builder::validate;
    let _: fn(Builder, Duration) -> Builder = Builder::lead_grace;
    let _: fn(Builder, Duration) -> Builder = Builder::stop_margin;
    let _: fn(Builder) -> Result<Observer, Error> = Builder::observe;
    fn metadata(it: Builder, metadata: impl Into<String>) -> Builder {
        Builder::metadata(it, metadata)
    }
    fn on_new_leader(it: Builder, callback: impl FnMut(Leader) + Send + 'static) -> Builder {
        Builder::on_new_leader(it, callback)
    }
}

fn counters(it: Counters) {
    let _: u64 = it.wakes;
}

fn elector(it: Elector) {
    let _: fn(&Elector, bool) -> Result<(), Error> = Elector::set_candidate;
    fn builder(store: impl IntoLeaseStore, group: impl Into<String>) -> Builder {
        Elector::builder(store, group)
    }
}

fn error(it: Error) {
    let _: fn(&Error) -> String = Error::to_chain;
}

fn error_kind(it: ErrorKind) {
    const _: ErrorKind = ErrorKind::Passing;
    const _: ErrorKind = ErrorKind::Configuration;
    const _: ErrorKind = ErrorKind::Dead;
}

fn fence(it: Fence) {
    fn traits(_: &(impl AutoTraits + Clone + Debug)) {}
    traits(&it);
    let _: fn(&Leadership) -> Fence = Fence::by_lease;
    let _: fn(&Fence, &mut dyn redis::ConnectionLike, &[&str], &redis::Pipeline) -> Result<(), Error> =
        Fence::exec;
    fn by_key(leadership: &Leadership, key: impl Into<String>) -> Fence {
        Fence::by_key(leadership, key)
    }
    fn query<T: redis::FromRedisValue>(
        it: &Fence,
        connection: &mut dyn redis::ConnectionLike,
        keys: &[&str],
        commands: &redis::Pipeline,
    ) -> Result<T, Error> {
        Fence::query::<T>(it, connection, keys, commands)
    }
}

fn group_kind(it: GroupKind) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq + Hash + Display)) {}
    traits(&it);
    use GroupKind::{Election, Job, Queue, Shards};
    const _: () = assert!(counts_from_zero(&[Election as u8, Job as u8, Queue as u8, Shards as u8]));
    let _: fn(GroupKind) -> &'static str = GroupKind::as_str;
}

fn group_status(it: GroupStatus) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: Option<String> = it.name;
    let _: Option<GroupKind> = it.kind;
    let _: bool = it.exists;
    let _: SystemTime = it.now;
    let _: Inspection = it.lease;
    let _: Option<SystemTime> = it.leader_since;
    let _: Option<RunRecord> = it.last_run;
    let _: Option<SystemTime> = it.last_success;
    let _: Option<SystemTime> = it.last_due;
    let _: Option<SystemTime> = it.next_due;
    let _: Option<String> = it.error;
    let _: fn(&GroupStatus, Duration) -> bool = GroupStatus::has_succeeded_within;
    let _: fn(&GroupStatus) -> String = GroupStatus::metrics;
}

fn history(it: History) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: GroupStatus = it.status;
    let _: Vec<TermRecord> = it.terms;
    let _: Vec<RunRecord> = it.runs;
}

fn into_lease_store<S: LeaseStore>() {
    fn accepts<T: IntoLeaseStore>() {}
    accepts::<S>();
    accepts::<&str>();
    accepts::<&String>();
    accepts::<String>();
    accepts::<&redis::Client>();
    accepts::<redis::Client>();
    accepts::<&redis::ConnectionInfo>();
    accepts::<redis::ConnectionInfo>();
}

fn leader(it: Leader) {
    let _: Option<String> = it.metadata;
}

fn leadership(it: Leadership) {
    fn traits(_: &(impl UnwindSafe + RefUnwindSafe)) {}
    traits(&it);
    let _: fn(u64) -> Leadership = Leadership::for_test;
}

fn observer(it: Observer) {
    fn traits(_: &(impl Send + Sync + Unpin + Debug)) {}
    traits(&it);
    let _: fn(&Observer) -> Option<Leader> = Observer::leader;
    let _: fn(&Observer) -> Status = Observer::status;
    let _: fn(&Observer) -> Receiver<Event> = Observer::events;
    let _: fn(&Observer) -> Result<(), Error> = Observer::stop;
}

fn operation(it: Operation) {
    use Operation::{Acquire, Connect, Look, Record, Register, Release, Renew, Resign, Subscribe};
    const _: () = assert!(counts_from_zero(&[
        Connect as u8,
        Acquire as u8,
        Renew as u8,
        Release as u8,
        Subscribe as u8,
        Look as u8,
        Resign as u8,
        Record as u8,
        Register as u8
    ]));
    const _: Operation = Operation::Wake;
}

fn reason(it: Reason) {
    const _: Reason = Reason::LeadEnded;
}

fn redis_store(it: RedisStore) {
    let _ = |from: &redis::Client| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: redis::Client| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: &redis::ConnectionInfo| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: redis::ConnectionInfo| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _: fn(&RedisStore, &str) -> Result<Vec<Finding>, Error> = RedisStore::check_settings;
}

fn renew_error(it: RenewError) -> RenewErrorPolicy {
    it
}

fn role(it: Role) {
    const _: Role = Role::Leaving;
}

fn run_log(it: RunLog) {
    fn traits(_: &(impl AutoTraits + Debug)) {}
    traits(&it);
    let _: fn(&RunLog) -> Result<GroupStatus, Error> = RunLog::status;
    let _: fn(&RunLog, &Leadership, Option<SystemTime>, Option<SystemTime>) -> Result<(), Error> =
        RunLog::set_due;
    let _: fn(&RunLog, &Leadership, Option<SystemTime>) -> Result<RunRecord, Error> = RunLog::start;
    let _: fn(&RunLog, &RunRecord, RunOutcome, &str) -> Result<(), Error> = RunLog::finish;
    let _: fn(&RunLog, &RunRecord, RunOutcome, &str, SystemTime) -> Result<(), Error> = RunLog::complete;
    fn open(store: &impl LeaseStore, group: &str) -> Result<RunLog, Error> {
        RunLog::open(store, group)
    }
}

fn run_outcome(it: RunOutcome) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq + Hash + Display)) {}
    traits(&it);
    use RunOutcome::{Abandoned, Failed, Interrupted, Running, Succeeded, TimedOut};
    const _: () = assert!(counts_from_zero(&[
        Running as u8,
        Succeeded as u8,
        Failed as u8,
        TimedOut as u8,
        Interrupted as u8,
        Abandoned as u8
    ]));
    let _: fn(RunOutcome) -> &'static str = RunOutcome::as_str;
}

fn run_record(it: RunRecord) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.instance;
    let _: u64 = it.token;
    let _: Option<SystemTime> = it.due;
    let _: SystemTime = it.started_at;
    let _: Option<SystemTime> = it.ended_at;
    let _: RunOutcome = it.outcome;
    let _: String = it.detail;
}

fn shard_inspection(it: ShardInspection) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.name;
    let _: String = it.key;
    let _: Option<Leader> = it.leader;
    let _: Option<Duration> = it.remaining;
}

fn shard_member(it: ShardMember) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.id;
    let _: bool = it.is_candidate;
    let _: usize = it.known;
    let _: usize = it.held;
}

fn shards(it: Shards) {
    fn traits(_: &(impl AutoTraits + Debug)) {}
    traits(&it);
    let _: fn(&Shards) -> BTreeMap<String, Leadership> = Shards::held;
    let _: fn(&Shards, &str) -> Option<Leadership> = Shards::leadership;
    let _: fn(&Shards) -> Vec<String> = Shards::names;
    let _: fn(&Shards, &str) -> Result<bool, Error> = Shards::add;
    let _: fn(&Shards, &str) -> Result<bool, Error> = Shards::remove;
    let _: fn(&Shards, bool) -> Result<(), Error> = Shards::set_candidate;
    let _: fn(&Shards) -> Result<(), Error> = Shards::health;
    let _: fn(&Shards) -> String = Shards::metrics;
    let _: fn(&Shards) -> Result<(), Error> = Shards::stop;
    let _: fn(&Shards) -> &str = Shards::id;
    let _: fn(&Shards) -> &str = Shards::group;
    let _: fn(&Shards) -> &str = Shards::hash_tag;
    fn builder(
        store: impl IntoLeaseStore,
        group: impl Into<String>,
        names: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> ShardsBuilder {
        Shards::builder(store, group, names)
    }
}

fn shards_builder(it: ShardsBuilder) {
    fn traits(_: &(impl Send + Unpin + Debug)) {}
    traits(&it);
    let _: fn(ShardsBuilder, usize) -> ShardsBuilder = ShardsBuilder::max_per_instance;
    let _: fn(ShardsBuilder, Duration) -> ShardsBuilder = ShardsBuilder::ttl;
    let _: fn(ShardsBuilder, Duration) -> ShardsBuilder = ShardsBuilder::wait;
    let _: fn(ShardsBuilder, Duration) -> ShardsBuilder = ShardsBuilder::jitter;
    let _: fn(ShardsBuilder, Duration) -> ShardsBuilder = ShardsBuilder::safety_margin;
    let _: fn(ShardsBuilder, RenewErrorPolicy) -> ShardsBuilder = ShardsBuilder::renew_error;
    let _: fn(ShardsBuilder, Strict) -> ShardsBuilder = ShardsBuilder::strict;
    let _: fn(ShardsBuilder, Duration) -> ShardsBuilder = ShardsBuilder::grace_period;
    let _: fn(ShardsBuilder, Duration) -> ShardsBuilder = ShardsBuilder::heartbeat;
    let _: fn(ShardsBuilder, bool) -> ShardsBuilder = ShardsBuilder::candidate;
    let _: fn(ShardsBuilder) -> Result<Shards, Error> = ShardsBuilder::start;
    fn lead(
        it: ShardsBuilder,
        work: impl Fn(&str, Leadership) -> WorkResult + Send + Sync + 'static,
    ) -> ShardsBuilder {
        ShardsBuilder::lead(it, work)
    }
    fn on_promote(
        it: ShardsBuilder,
        callback: impl FnMut(&str, Leadership) + Send + 'static,
    ) -> ShardsBuilder {
        ShardsBuilder::on_promote(it, callback)
    }
    fn on_demote(it: ShardsBuilder, callback: impl FnMut(&str, Demotion) + Send + 'static) -> ShardsBuilder {
        ShardsBuilder::on_demote(it, callback)
    }
    fn on_error(
        it: ShardsBuilder,
        callback: impl FnMut(Option<&str>, Error) + Send + 'static,
    ) -> ShardsBuilder {
        ShardsBuilder::on_error(it, callback)
    }
    fn name(it: ShardsBuilder, name: impl Into<String>) -> ShardsBuilder {
        ShardsBuilder::name(it, name)
    }
    fn metadata(it: ShardsBuilder, metadata: impl Into<String>) -> ShardsBuilder {
        ShardsBuilder::metadata(it, metadata)
    }
}

fn shards_inspection(it: ShardsInspection) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: Vec<ShardMember> = it.members;
    let _: Vec<ShardInspection> = it.shards;
}

fn term_end(it: TermEnd) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq + Hash + Display)) {}
    traits(&it);
    let _: fn(Reason) -> TermEnd = TermEnd::Released;
    let _: TermEnd = TermEnd::Abandoned;
    let _: TermEnd = TermEnd::Unused;
    let _: TermEnd = TermEnd::Unknown;
    if let TermEnd::Released(_) | TermEnd::Abandoned | TermEnd::Unused | TermEnd::Unknown = it {}
    let _: fn(TermEnd) -> &'static str = TermEnd::as_str;
}

fn term_record(it: TermRecord) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.instance;
    let _: u64 = it.token;
    let _: SystemTime = it.started_at;
    let _: Option<SystemTime> = it.ended_at;
    let _: Option<TermEnd> = it.end;
}

fn functions() {
    fn join_metrics(pages: impl IntoIterator<Item = impl AsRef<str>>) -> String {
        election::join_metrics(pages)
    }
    fn group_status(store: &impl LeaseStore, group: &str) -> Result<GroupStatus, Error> {
        election::group_status(store, group)
    }
    fn groups(store: &impl LeaseStore) -> Result<Vec<GroupStatus>, Error> {
        election::groups(store)
    }
    fn history(store: &impl LeaseStore, group: &str) -> Result<History, Error> {
        election::history(store, group)
    }
    fn inspect_shards(store: &impl LeaseStore, group: &str) -> Result<ShardsInspection, Error> {
        election::inspect_shards(store, group)
    }
}
