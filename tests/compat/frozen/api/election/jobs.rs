//! Jobs that run once per period or keep a log of their runs, and requests to them.

use std::fmt::Debug;
use std::time::{Duration, SystemTime};

use taskrunner::election::{
    self, Error, GroupStatus, IntoLeaseStore, JobControl, Leadership, PastRun, PeriodicRun, RunLog,
    RunOutcome, RunRecord, WorkResult,
};

use crate::frozen::api::AutoTraits;

fn once_per(
    store: &(impl IntoLeaseStore + ToOwned<Owned: IntoLeaseStore> + ?Sized),
    group: &str,
    period: Duration,
    work: impl FnOnce(&Leadership) -> WorkResult,
) -> Result<Option<PastRun>, Error> {
    election::once_per(store, group, period, work)
}

fn periodic_run(it: PeriodicRun) {
    fn traits(_: &(impl AutoTraits + Debug)) {}
    traits(&it);

    let _: fn(&PeriodicRun) -> Result<Option<PastRun>, Error> = PeriodicRun::past_run;
    let _: fn(&PeriodicRun, &Leadership) -> Result<(), Error> = PeriodicRun::record;

    fn request(
        store: &(impl IntoLeaseStore + ?Sized),
        group: &str,
        period: Duration,
    ) -> Result<PeriodicRun, Error> {
        PeriodicRun::request(store, group, period)
    }
}

fn past_run(it: PastRun) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: String = it.by;
    let _: SystemTime = it.requested_at;
    let _: fn(&PastRun) -> &str = PastRun::name;
}

fn run_log(it: RunLog) {
    fn traits(_: &(impl AutoTraits + Debug + Clone)) {}
    traits(&it);

    let _: fn(&RunLog) -> Result<GroupStatus, Error> = RunLog::status;
    let _: fn(&RunLog, &Leadership, Option<SystemTime>, Option<SystemTime>) -> Result<(), Error> =
        RunLog::set_due;
    let _: fn(&RunLog, &Leadership, Option<SystemTime>) -> Result<RunRecord, Error> = RunLog::start;
    let _: fn(&RunLog, &RunRecord, RunOutcome, &str) -> Result<(), Error> = RunLog::finish;
    let _: fn(&RunLog, &RunRecord, RunOutcome, &str, SystemTime) -> Result<(), Error> = RunLog::complete;

    fn open(store: &(impl IntoLeaseStore + ?Sized), group: &str) -> Result<RunLog, Error> {
        RunLog::open(store, group)
    }
}

fn control_job(
    store: &(impl IntoLeaseStore + ?Sized),
    group: &str,
    control: JobControl,
) -> Result<bool, Error> {
    election::control_job(store, group, control)
}

fn job_control(it: JobControl) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq)) {}
    traits(&it);

    let _: [JobControl; 4] = [JobControl::RunNow, JobControl::Pause, JobControl::Resume, JobControl::Abort];
}
