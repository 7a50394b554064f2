//! A queue's dead letters, grouped by task and error.

use askama::Template;
use taskrunner::runner::TaskState;

use super::{Frame, PageResult, render};
use crate::dashboard::source::{DeadLetters, OpenQueue, Source};
use crate::dashboard::text;

#[derive(Template)]
#[template(path = "dead.html", config = "src/bin/askama.toml")]
struct DeadPage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    dead: DeadLetters,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let queue = source.queue(&frame.here)?;
    let dead = source.dead_letters(&queue)?;
    Ok(render("200 OK", &DeadPage { frame, queue, dead }))
}
