//! Every new item of the library, a function for each type. The check is that this file compiles.
//!
//! A generic function is called from one with the same bounds, so a bound may become looser but not stricter.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::SystemTime;

use taskrunner::election::{
    self, Builder, GroupStatus, IntoLeaseStore, Leader, Leadership, Standby, TermFailure,
};
use taskrunner::runner::{self, FinalState, FinishedTask, Inspector, Queue, Retention, TaskHistory};

fn plain_value(_: &(impl Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Eq)) {}

fn resign_to(store: &(impl IntoLeaseStore + ?Sized), group: &str, id: &str) {
    let _: Result<Option<Leader>, election::Error> = election::resign_to(store, group, id);
}

fn builder() {
    let _: fn(Builder, i64) -> Builder = Builder::priority;
}

fn leadership(
    it: Leadership,
    error: impl Into<Box<dyn std::error::Error + Send + Sync>>,
) -> impl Future<Output = ()> + Send + Sync + Unpin + 'static {
    let () = Leadership::fail(&it, error);
    Leadership::ended(&it)
}

fn group_status(it: GroupStatus) {
    let _: Option<TermFailure> = it.last_failure;
}

fn term_failure(it: TermFailure) {
    plain_value(&it);
    let _: (String, u64, SystemTime, String) = (it.instance, it.token, it.at, it.error);
}

fn standby(it: Standby) {
    let _: (i64, bool) = (it.priority, it.has_failed);
}

fn queue() {
    let _: fn(Queue, Retention) -> Queue = Queue::keep_finished;
}

fn inspector() {
    let _: fn(&Inspector, &str, &str) -> Result<Option<FinishedTask>, runner::Error> = Inspector::finished;
}

fn finished_task(it: FinishedTask) {
    plain_value(&it);
    let _: (FinalState, u32, SystemTime) = (it.state, it.attempts, it.finished_at);
    let _: [Option<String>; 3] = [it.task, it.payload, it.host];
    let _: [Option<SystemTime>; 2] = [it.dispatched_at, it.started_at];
}

fn final_state(it: FinalState) {
    fn traits(_: impl Copy + Display + Hash) {}
    plain_value(&it);
    traits(it);
    let _: fn(FinalState) -> &'static str = FinalState::as_str;
}

fn task_history(it: TaskHistory) {
    let _: [u64; 2] = [it.expired, it.replaced];
}
