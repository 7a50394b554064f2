//! Runs the guide's recipes with the real crates.

mod database;
mod exit;
mod http;
mod sql;

use servers::CAP;
use taskrunner::election::{Elector, Leadership, MemoryStore, WorkResult};

/// A lone instance, whose term ends only when the test or the job ends it.
fn start(job: impl FnMut(Leadership) -> WorkResult + Send + 'static) -> Elector {
    Elector::builder(MemoryStore::new(), "recipe").ttl(CAP).lead(job).start().expect("valid options")
}

#[track_caller]
fn stop_cleanly(elector: &Elector) {
    let errors = elector.on_error();
    elector.stop().expect("a clean stop");
    let errors = Vec::from_iter(errors.try_iter());
    assert!(errors.is_empty(), "{errors:?}");
}
