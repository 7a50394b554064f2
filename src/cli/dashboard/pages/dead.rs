//! A queue's dead letters, grouped by task and error.

use askama::Template;

use super::{Frame, PageResult, render};
use crate::cli::dashboard::source::{DeadLetters, OpenQueue, Source};
use crate::cli::dashboard::text;
use crate::runner::{DeadLetter, DeadLetterFilter, TaskState};

/// How many dead letters of one cause are listed.
const LISTED: u32 = 25;

#[derive(Template)]
#[template(path = "dead.html", config = "src/cli/dashboard/askama.toml")]
struct DeadPage<'a> {
    frame: &'a Frame,
    queue: OpenQueue,
    dead: DeadLetters,
    /// The newest of the selected cause, if there is one.
    letters: Vec<DeadLetter>,
}

pub(crate) fn show(source: &Source, frame: &Frame) -> PageResult {
    let queue = source.queue(&frame.here)?;
    let (mut dead, mut letters) = (source.dead_letters(&queue)?, Vec::new());
    let selected = frame.here.get("task").zip(frame.here.get("pattern"));
    if let Some(cause) = dead.causes.iter().find(|it| selected == Some((&it.task, &it.pattern))).cloned() {
        let filter = DeadLetterFilter::all().cause(&cause.task, &cause.pattern).up_to(&cause.newest_id);
        letters = source.letters(&queue, &filter, cause.count.try_into().unwrap_or(LISTED).min(LISTED))?;
        (dead.causes, dead.others) = (vec![cause], 0);
    }
    Ok(render("200 OK", &DeadPage { frame, queue, dead, letters }))
}
