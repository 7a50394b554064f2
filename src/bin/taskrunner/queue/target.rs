//! The queue that a command selects, and what to say if it or its group does not exist.

use taskrunner::runner::{Client, ClientBuilder, Error, ErrorKind, Inspector, Queue, Stats};

use super::console::Console;
use crate::args::GroupOptions;
use crate::args::queue::QueueOptions;
use crate::output::{CliError, usage};

pub(super) struct Target<'a> {
    pub(super) client: Client,
    pub(super) inspector: Inspector,
    options: &'a QueueOptions,
}

impl<'a> Target<'a> {
    pub(super) fn open(options: &'a QueueOptions) -> Result<Self, CliError> {
        Self::with_builder(options, builder(&options.target)?)
    }

    pub(super) fn with_builder(options: &'a QueueOptions, builder: ClientBuilder) -> Result<Self, CliError> {
        // `Queue::named` would take a name with a colon for the whole key, but `--queue` always gets a prefix.
        let is_plain = options.prefix.is_none() && !options.queue().contains(':');
        let queue = if is_plain {
            Queue::named(options.queue())
        } else {
            Queue::new(options.prefix(), options.queue())
        };
        let queue = queue.delete_on_ack(!options.keep_acknowledged);
        let client = builder.queue(queue).connect().map_err(usage)?;
        Ok(Self { inspector: client.inspector(), client, options })
    }

    pub(super) fn group(&self) -> &str {
        &self.options.target.group
    }

    pub(super) fn queue(&self) -> &str {
        self.client.queue_name()
    }

    /// For messages: `queue "urgent" of group "shop"`.
    pub(super) fn describe(&self) -> String {
        format!("queue {:?} of group {:?}", self.queue(), self.group())
    }

    /// The group's queues that exist, by name.
    pub(super) fn all_queues(&self) -> Result<Vec<Stats>, Error> {
        Ok(self.inspector.queues()?.into_iter().map(|queue| queue.stats).filter(exists).collect())
    }

    /// The queue that the user named, or else all of them. Fails if that queue or the group does not exist.
    pub(super) fn selected_queues(&self) -> Result<Vec<String>, CliError> {
        if self.options.names_queue() {
            return Ok(vec![self.require()?.queue]);
        }
        let queues = self.all_queues().map_err(read_error)?;
        if queues.is_empty() && !self.inspector.group_exists().map_err(read_error)? {
            return Err(CliError::Runtime(self.no_such_group()));
        }
        Ok(queues.into_iter().map(|stats| stats.queue).collect())
    }

    /// Reads the queue's state. Fails if the queue does not exist.
    pub(super) fn require(&self) -> Result<Stats, CliError> {
        let stats = self.client.stats().map_err(read_error)?;
        self.why_missing(&stats).map_or(Ok(stats), |reason| Err(CliError::Runtime(reason)))
    }

    /// Explains that the queue or its group does not exist, if so.
    pub(super) fn why_missing(&self, stats: &Stats) -> Option<String> {
        // Go and older releases store delayed tasks without a queue, so those show up under any name.
        let is_registered = || {
            let queues = self.client.for_queue("queue").and_then(|default| default.inspector().queues());
            queues.iter().flatten().any(|queue| queue.name == stats.queue)
        };
        if has_own_keys(stats) || stats.delayed > 0 && is_registered() {
            return None;
        }
        // These reads only improve the message.
        let others: Vec<_> = self
            .all_queues()
            .iter()
            .flatten()
            .filter(|other| other.queue != stats.queue)
            .map(|other| options_for(&other.queue))
            .collect();
        Some(match others.is_empty() {
            true if matches!(self.inspector.group_exists(), Ok(false)) => self.no_such_group(),
            true => format!("{} does not exist", self.describe()),
            false => format!("{} does not exist; try {}", self.describe(), others.join(", ")),
        })
    }

    /// Follows an empty result with a note if the queue does not exist. The result stands if that cannot be checked.
    pub(super) fn note_if_missing(&self, console: &Console<'_>) {
        if let Some(reason) = self.client.stats().ok().and_then(|stats| self.why_missing(&stats)) {
            console.note(&reason);
        }
    }

    /// After a command that fell back on the default queue, points out the other queues that match.
    pub(super) fn note_other_queues(&self, console: &Console<'_>, that: &str, matches: fn(&Stats) -> bool) {
        if self.options.names_queue() {
            return;
        }
        // The command has succeeded, so an unreadable queue elsewhere must not fail it.
        let queues = self.all_queues().unwrap_or_default();
        let others = queues.iter().filter(|stats| stats.queue != self.queue() && matches(stats));
        let others: Vec<_> = others.map(|stats| options_for(&stats.queue)).collect();
        if !others.is_empty() {
            console
                .note(&format!("this covers only the default queue; others {that}: {}", others.join(", ")));
        }
    }

    fn no_such_group(&self) -> String {
        format!(
            "group {:?} does not exist on this server; `taskrunner groups` lists the groups",
            self.group()
        )
    }
}

pub(super) fn builder(target: &GroupOptions) -> Result<ClientBuilder, CliError> {
    Ok(Client::builder(target.store()?, target.group.as_str()))
}

/// For a call that only reads.
pub(super) fn read_error(error: Error) -> CliError {
    let hint = match error.kind() {
        ErrorKind::Unknown => "; nothing was changed by it",
        _ => "",
    };
    CliError::Runtime(format!("{error}{hint}"))
}

/// For a call that may have changed something before it failed.
pub(super) fn write_error(error: Error) -> CliError {
    CliError::Runtime(error.to_string())
}

/// The options that select a queue. `--queue a:b` alone would select the stream `GROUP:a:b`.
pub(super) fn options_for(queue: &str) -> String {
    match queue.rsplit_once(':') {
        Some((prefix, name)) => format!("--prefix {} --queue {}", shell_word(prefix), shell_word(name)),
        None => format!("--queue {}", shell_word(queue)),
    }
}

fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|character| character.is_alphanumeric() || "-_.:/".contains(character));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// A queue exists if an instance has ever served it, or it is paused or holds a task.
fn exists(stats: &Stats) -> bool {
    has_own_keys(stats) || stats.delayed > 0
}

fn has_own_keys(stats: &Stats) -> bool {
    stats.has_group || stats.is_paused || stats.length + stats.failing + stats.dead_letters > 0
}
