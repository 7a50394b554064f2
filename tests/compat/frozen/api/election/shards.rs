//! Shards.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use taskrunner::election::{
    self, Demotion, Error, Instant, IntoLeaseStore, Leader, Leadership, RenewErrorPolicy, ShardInspection,
    ShardMember, Shards, ShardsBuilder, ShardsInspection, ShardsStatus, Strict, WorkResult,
};

use crate::frozen::api::AutoTraits;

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
    let _: fn(ShardsBuilder, bool) -> ShardsBuilder = ShardsBuilder::wait_for_callbacks;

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
    let _: fn(&Shards, &str) -> Option<Leader> = Shards::holder;
    let _: fn(&Shards) -> ShardsStatus = Shards::status;

    fn builder(
        store: impl IntoLeaseStore,
        group: impl Into<String>,
        names: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> ShardsBuilder {
        Shards::builder(store, group, names)
    }
    fn wait_until_ready(it: &Shards, timeout: impl Into<Option<Duration>>) -> Result<(), Error> {
        Shards::wait_until_ready(it, timeout)
    }
    fn set_names(it: &Shards, names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Error> {
        Shards::set_names(it, names)
    }
}

fn shards_status(it: ShardsStatus) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug)) {}
    traits(&it);

    let _: usize = it.known;
    let _: usize = it.held;
    let _: usize = it.unheld;
    let _: usize = it.members;
    let _: Option<(Error, Instant)> = it.last_error;
    let _: Option<Instant> = it.failing_since;
}

fn inspect_shards(store: &(impl IntoLeaseStore + ?Sized), group: &str) -> Result<ShardsInspection, Error> {
    election::inspect_shards(store, group)
}

fn shards_inspection(it: ShardsInspection) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: Vec<ShardMember> = it.members;
    let _: Vec<ShardInspection> = it.shards;
}

fn shard_member(it: ShardMember) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.id;
    let _: bool = it.is_candidate;
    let _: usize = it.known;
    let _: usize = it.held;
    let _: bool = it.is_failing;
}

fn shard_inspection(it: ShardInspection) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.name;
    let _: String = it.key;
    let _: Option<Leader> = it.leader;
    let _: Option<Duration> = it.remaining;
}
