//! Every item that is new in `taskrunner::election`, a function for each type. The check is that this file compiles.
//!
//! A generic function is called from one with the same bounds, so a bound may become looser but not stricter.

use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use taskrunner::election::{
    self, Builder, Error, GroupStatus, History, Inspection, Instant, IntoLeaseStore, JobControl, Leader,
    Leadership, PastRun, PeriodicRun, ReleaseGuard, RunLog, RunOutcome, RunRecord, ShardMember, Shards,
    ShardsBuilder, ShardsInspection, ShardsStatus, Standby, WorkResult,
};

use super::{AutoTraits, counts_from_zero};

fn one_off_calls(store: &(impl IntoLeaseStore + ?Sized), group: &str, period: Duration, control: JobControl) {
    let _: Result<bool, Error> = election::control_job(store, group, control);
    let _: Result<GroupStatus, Error> = election::group_status(store, group);
    let _: Result<Vec<GroupStatus>, Error> = election::groups(store);
    let _: Result<History, Error> = election::history(store, group);
    let _: Result<Inspection, Error> = election::inspect(store, group);
    let _: Result<ShardsInspection, Error> = election::inspect_shards(store, group);
    let _: Result<Option<Leader>, Error> = election::resign(store, group);
    let _: Result<PeriodicRun, Error> = PeriodicRun::request(store, group, period);
    let _: Result<RunLog, Error> = RunLog::open(store, group);
}

fn once_per(
    store: &(impl IntoLeaseStore + ToOwned<Owned: IntoLeaseStore> + ?Sized),
    group: &str,
    period: Duration,
    work: impl FnOnce(&Leadership) -> WorkResult,
) -> Result<Option<PastRun>, Error> {
    election::once_per(store, group, period, work)
}

fn builder() {
    let _: fn(Builder, bool) -> Builder = Builder::wait_for_callbacks;
}

fn group_status(it: GroupStatus) {
    let _: Option<String> = it.schedule;
    let _: Option<SystemTime> = it.paused_since;
    let _: Vec<Standby> = it.standbys;
}

fn job_control(it: JobControl) {
    fn traits(_: &(impl AutoTraits + Clone + Copy + Debug + PartialEq + Eq)) {}
    traits(&it);
    use JobControl::{Abort, Pause, Resume, RunNow};
    const _: () = assert!(counts_from_zero(&[RunNow as u8, Pause as u8, Resume as u8, Abort as u8]));
}

fn leadership() {
    let _: fn(&Leadership) -> Result<ReleaseGuard, Error> = Leadership::hold_release;
    let _: fn(&Leadership) -> &str = Leadership::hash_tag;
    let _: fn(&Leadership) -> Duration = Leadership::lease_remaining;
}

fn release_guard(it: ReleaseGuard) {
    fn traits(_: &(impl AutoTraits + Debug + 'static)) {}
    traits(&it);
}

fn run_log(it: RunLog) {
    fn traits(_: &impl Clone) {}
    traits(&it);
}

fn run_outcome() {
    const _: () = assert!(RunOutcome::Skipped as u8 == 6);
}

fn run_record(it: RunRecord) {
    let _: String = it.output;
}

fn shard_member(it: ShardMember) {
    let _: bool = it.is_failing;
}

fn shards() {
    let _: fn(&Shards, &str) -> Option<Leader> = Shards::holder;
    let _: fn(&Shards) -> ShardsStatus = Shards::status;
    fn wait_until_ready(it: &Shards, timeout: impl Into<Option<Duration>>) -> Result<(), Error> {
        Shards::wait_until_ready(it, timeout)
    }
    fn set_names(it: &Shards, names: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), Error> {
        Shards::set_names(it, names)
    }
}

fn shards_builder() {
    let _: fn(ShardsBuilder, bool) -> ShardsBuilder = ShardsBuilder::wait_for_callbacks;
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

fn standby(it: Standby) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + PartialEq + Eq)) {}
    traits(&it);
    let _: String = it.id;
    let _: Option<String> = it.metadata;
    let _: SystemTime = it.last_seen;
    let _: fn(&Standby) -> Option<&str> = Standby::name;
    const _: () = assert!(Standby::MAX_LISTED >= 32_usize);
}
