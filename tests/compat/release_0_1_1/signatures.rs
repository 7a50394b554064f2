//! Every new item of the library. The check is that this file compiles.

use taskrunner::crossbeam_channel::Receiver;
use taskrunner::election::{Elector, Event};
use taskrunner::runner::{ProblemKind, Requeued};

fn crossbeam_channel() {
    let _: fn(&Elector) -> Receiver<Event> = Elector::events;
}

fn requeued(it: Requeued) {
    let _: Vec<String> = it.superseded;
}

fn problem_kind() {
    let _: ProblemKind = ProblemKind::LeftoverProcesses;
}
