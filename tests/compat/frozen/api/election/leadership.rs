//! A term: what its work can ask, how it ends, and its fences.

use std::error::Error as StdError;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::{Duration, SystemTime};

use taskrunner::crossbeam_channel::Receiver;
use taskrunner::election::{Demotion, Error, Fence, Instant, Leadership, Reason, ReleaseGuard, WorkResult};

use crate::frozen::api::AutoTraits;

fn leadership(it: Leadership) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug + UnwindSafe + RefUnwindSafe)) {}
    traits(&it);

    let _: fn(&Leadership) -> u64 = Leadership::token;
    let _: fn(&Leadership) -> Instant = Leadership::since;
    let _: fn(&Leadership) -> bool = Leadership::is_valid;
    let _: fn(&Leadership) -> Result<(), Error> = Leadership::check;
    let _: fn(&Leadership) = Leadership::alive;
    let _: fn(&Leadership, Duration) -> Result<(), Error> = Leadership::sleep;
    let _: fn(&Leadership) -> Duration = Leadership::remaining;
    let _: fn(&Leadership) -> &Receiver<()> = Leadership::lost;
    let _: fn(&Leadership) = Leadership::step_down;
    let _: fn(u64) -> Leadership = Leadership::for_test;
    let _: fn(&Leadership) -> Result<ReleaseGuard, Error> = Leadership::hold_release;
    let _: fn(&Leadership) -> &str = Leadership::hash_tag;
    let _: fn(&Leadership) -> Duration = Leadership::lease_remaining;
    let _: fn(&Leadership, u64) -> Result<(), Error> = Leadership::check_token;
    let _: fn(&Leadership) -> Option<SystemTime> = Leadership::due;
    let _: fn(&Leadership) -> Result<Option<Vec<u8>>, Error> = Leadership::checkpoint;

    fn save_checkpoint(it: &Leadership, value: impl AsRef<[u8]>) -> Result<(), Error> {
        Leadership::save_checkpoint(it, value)
    }
    fn fail(it: &Leadership, error: impl Into<Box<dyn StdError + Send + Sync>>) {
        Leadership::fail(it, error);
    }
    fn ended(it: &Leadership) -> impl Future<Output = ()> + Send + Sync + Unpin + 'static {
        Leadership::ended(it)
    }
    fn spawn(it: &Leadership, job: impl FnOnce(Leadership) -> WorkResult + Send + 'static) {
        Leadership::spawn(it, job);
    }
    fn interruptible<T, E>(
        it: &Leadership,
        call: impl FnOnce() -> Result<T, E>,
        interrupt: impl FnMut() + Send,
    ) -> Result<Result<T, E>, Error> {
        Leadership::interruptible::<T, E>(it, call, interrupt)
    }
}

fn work_result(it: WorkResult) -> Result<(), Box<dyn StdError + Send + Sync>> {
    it
}

fn release_guard(it: ReleaseGuard) {
    fn traits(_: &(impl AutoTraits + Debug + 'static)) {}
    traits(&it);
}

fn demotion(it: Demotion) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq)) {}
    traits(&it);

    let _: u64 = it.token;
    let _: Reason = it.reason;
    let _: Instant = it.at;
    let _: Instant = it.deadline;
    let _: fn(u64, Reason) -> Demotion = Demotion::for_test;
}

fn reason(it: Reason) {
    fn traits(_: &(impl AutoTraits + Copy + Debug + Eq + Hash + Display)) {}
    traits(&it);

    let _: [Reason; 8] = [
        Reason::Expired,
        Reason::Lost,
        Reason::RenewError,
        Reason::SteppedDown,
        Reason::Resigned,
        Reason::Silent,
        Reason::WorkFailed,
        Reason::Stopped,
    ];
    let _: fn(Reason) -> &'static str = Reason::as_str;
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
