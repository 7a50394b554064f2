//! What a search of several queues looks for, and what it has found.
//!
//! A dead letter has a *plain* stream id, and so has a task that another program has added. Such ids can repeat.

use std::collections::BTreeSet;

use crate::runner::error::Error;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Sought {
    /// A task that has not ended.
    Task,
    /// The dead letter of the task with this id.
    LetterOfTask,
    /// The same, but a plain id is a letter's own, in the client's queue. So a repeat can select no other letter.
    ListedLetter,
    /// The same, but that letter can be in any queue. A task with that id is only a reason to refuse it.
    #[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only a command lists all queues"))]
    Letter,
    /// The same, but a plain id can also be a task's. Not for a deletion, which a wrong guess would make final.
    #[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only a command lists all queues"))]
    LetterOrItsTask,
}

/// Where one id was found.
#[derive(Clone, Debug, Default)]
pub(crate) struct Locations {
    pub(crate) found: Vec<Location>,
    /// The queues that may have it, each with the reason why that is unknown.
    pub(crate) unsearched: Vec<(String, Error)>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Location {
    pub(crate) queue: String,
    /// The id of the dead letter, if it is one.
    pub(crate) letter: Option<String>,
}

impl Sought {
    /// Whether it looks for a dead letter whose own id this is.
    pub(crate) fn as_letter(self, id: &str) -> bool {
        matches!(self, Self::Letter | Self::LetterOrItsTask) && is_plain(id)
    }

    /// Whether it looks for a task with this id, dead or not.
    pub(crate) fn as_task(self, id: &str) -> bool {
        self != Self::ListedLetter || !is_plain(id)
    }
}

impl Locations {
    pub(crate) fn add(&mut self, location: Location) {
        if !self.found.contains(&location) {
            self.found.push(location);
        }
    }

    /// Where the id is, if anywhere. Fails if it names several things.
    pub(crate) fn only(&self, id: &str) -> Result<Option<&Location>, Error> {
        let mut seen = BTreeSet::new();
        let queues = self.found.iter().map(|location| &location.queue).filter(|queue| seen.insert(*queue));
        let queues = Vec::from_iter(queues);
        match (self.found.len(), queues.len()) {
            (..=1, _) => Ok(self.found.first()),
            (_, 1) => Err(Error::options(format!(
                "{id} is the id of one dead letter, and of the task of another; look up the task id of the one that you mean \
                 in `queue dead list`, and pass it with --task-id"
            ))),
            _ => Err(Error::options(format!(
                "each of the queues {queues:?} has the id {id}; choose one with for_queue(), or with --queue in a command"
            ))),
        }
    }
}

/// Whether this has the form of any task's id.
pub(crate) fn is_task_id(id: &str) -> bool {
    let is_stream_id = id.split_once('-').is_some_and(|(ms, number)| is_number(ms) && is_number(number));
    let is_follow_up =
        id.strip_prefix("then-").is_some_and(|rest| rest.bytes().all(|it| it.is_ascii_graphic()));
    is_stream_id || is_follow_up || uuid::Uuid::try_parse(id).is_ok()
}

fn is_number(text: &str) -> bool {
    text.parse::<u64>().is_ok() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The ids that a dispatch chooses have ten digits after the time.
fn is_plain(id: &str) -> bool {
    id.split_once('-').is_some_and(|(ms, number)| is_number(ms) && is_number(number) && number.len() < 10)
}
