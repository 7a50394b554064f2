//! The queue that a command selects, and what to say if it or its group does not exist.

use std::collections::BTreeSet;

use super::console::Console;
use crate::cli::args::GroupOptions;
use crate::cli::args::queue::QueueOptions;
use crate::cli::output::{CliError, usage};
use crate::records::group_status;
use crate::runner::text::queue_options;
use crate::runner::{Client, ClientBuilder, Error, ErrorKind, Inspector, Queue, Stats};

const DEFAULT_QUEUE: &str = "queue";
const UNREGISTERED: &str = "Go instances do not register their queues, so name one with --queue";

/// The queues that a command covers.
pub(super) struct Selection {
    pub(super) queues: Vec<String>,
    /// How the command ends: an error if an unreadable queue was left out.
    pub(super) outcome: Result<(), CliError>,
}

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

    /// The group's queues that exist, by name, and an error for each that cannot be read.
    pub(super) fn all_queues(&self) -> Result<Vec<Result<Stats, Error>>, Error> {
        // The inspector also knows each queue's options, but fails as a whole.
        let known = self.inspector.queues().unwrap_or_default();
        let registered = self.registered()?;
        let names: BTreeSet<_> =
            registered.iter().map(String::as_str).chain([DEFAULT_QUEUE, self.queue()]).collect();
        let read = |name| match known.iter().find(|queue| queue.name == name) {
            Some(queue) => Ok(queue.stats.clone()),
            None => self.client.for_queue(name)?.stats(),
        };
        let is_listed = self.lists()?;
        // A user whose group has other queues may have no access to the default one.
        let is_default_unused = match registered.first() {
            Some(other) => {
                !self.client.for_queue(other)?.inspector().queue_names()?.contains(&DEFAULT_QUEUE.to_owned())
            }
            None => self.queue() != DEFAULT_QUEUE,
        };
        let listed = |name| match read(name) {
            Err(error)
                if name == DEFAULT_QUEUE && is_default_unused && error.kind() == ErrorKind::Permanent =>
            {
                None
            }
            queue => Some(queue).filter(|queue| queue.as_ref().map_or(true, &is_listed)),
        };
        Ok(names.into_iter().filter_map(listed).collect())
    }

    /// Returns the test of whether a queue exists.
    pub(super) fn lists(&self) -> Result<impl Fn(&Stats) -> bool, Error> {
        let registered = self.registered()?;
        Ok(move |stats: &Stats| is_in_use(stats) || registered.contains(&stats.queue))
    }

    /// For hints and previews, which an unreadable queue elsewhere must not fail.
    pub(super) fn readable_queues(&self) -> Vec<Stats> {
        self.all_queues().into_iter().flatten().flatten().collect()
    }

    /// The queue that the user named, or else all of them. Fails if that queue or the group does not exist.
    pub(super) fn select(&self, console: &Console) -> Result<Selection, CliError> {
        if self.options.names_queue() {
            return Ok(Selection { queues: vec![self.require()?.queue], outcome: Ok(()) });
        }
        let found = self.all_queues().map_err(read_error)?;
        if found.is_empty() {
            if !self.inspector.group_exists().map_err(read_error)? {
                return Err(CliError::Runtime(format!("{}. {UNREGISTERED}", self.no_such_group())));
            }
            console.note(&format!("found no queues; {UNREGISTERED}"));
        }
        let mut selection = Selection { queues: Vec::new(), outcome: Ok(()) };
        for queue in found {
            match queue {
                Ok(stats) => selection.queues.push(stats.queue),
                Err(error) => {
                    console.note(&format!("skipping a queue: {error}"));
                    selection.outcome = Err(CliError::Status(1));
                }
            }
        }
        Ok(selection)
    }

    /// Reads the queue's state. Fails if the queue does not exist.
    pub(super) fn require(&self) -> Result<Stats, CliError> {
        self.refuse_dead_letter_stream()?;
        let stats = self.client.stats().map_err(read_error)?;
        self.why_missing(&stats).map_or(Ok(stats), |reason| Err(CliError::Runtime(reason)))
    }

    /// Dead letters are a stream too, and would pass for waiting tasks.
    pub(super) fn refuse_dead_letter_stream(&self) -> Result<(), CliError> {
        if self.queue().ends_with(":dead") && !self.client.stats().map_err(read_error)?.has_group {
            return Err(usage(format!(
                "{:?} holds dead letters; use `queue dead` or --state dead on their queue",
                self.queue()
            )));
        }
        Ok(())
    }

    /// Explains that the queue or its group does not exist, if so.
    pub(super) fn why_missing(&self, stats: &Stats) -> Option<String> {
        if is_in_use(stats) || self.registered().is_ok_and(|names| names.contains(&stats.queue)) {
            return None;
        }
        let others: Vec<_> = self.readable_queues().iter().map(|other| queue_options(&other.queue)).collect();
        Some(match others.is_empty() {
            true if matches!(self.inspector.group_exists(), Ok(false)) => self.no_such_group(),
            true => format!("{} does not exist", self.describe()),
            false => format!("{} does not exist; existing queues: {}", self.describe(), others.join(", ")),
        })
    }

    /// Follows an empty result with a note if the queue does not exist. The result stands if that cannot be checked.
    pub(super) fn note_if_missing(&self, console: &Console) {
        if let Some(reason) = self.client.stats().ok().and_then(|stats| self.why_missing(&stats)) {
            console.note(&reason);
        }
    }

    /// After a command that fell back on the default queue, points out the other queues that match.
    pub(super) fn note_other_queues(&self, console: &Console, that: &str, matches: impl Fn(&Stats) -> bool) {
        if self.options.names_queue() {
            return;
        }
        let queues = self.readable_queues();
        let others = queues.iter().filter(|stats| stats.queue != self.queue() && matches(stats));
        let others: Vec<_> = others.map(|stats| queue_options(&stats.queue)).collect();
        if !others.is_empty() {
            console
                .note(&format!("this covers only the default queue; others {that}: {}", others.join(", ")));
        }
    }

    /// The registered queues other than the default one. An inspector lists its own queue whether or not it exists.
    fn registered(&self) -> Result<Vec<String>, Error> {
        let names = self.client.for_queue(DEFAULT_QUEUE)?.inspector().queue_names()?;
        Ok(names.into_iter().filter(|name| name != DEFAULT_QUEUE).collect())
    }

    fn no_such_group(&self) -> String {
        // The queue's own look-up sees neither shards nor crontabs.
        let store = self.options.target.store();
        if store.is_ok_and(|store| group_status(&store, self.group()).is_ok_and(|it| it.exists)) {
            return format!("group {:?} has no task queue; `taskrunner status` describes it", self.group());
        }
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

/// Whether an instance has ever served the queue, or it is paused or holds a task.
fn is_in_use(stats: &Stats) -> bool {
    // Go stores delayed tasks without a queue, so those can show up under a mistyped name.
    let has_delayed = stats.delayed > 0 && stats.queue == DEFAULT_QUEUE;
    has_delayed
        || stats.has_group
        || stats.is_paused
        || stats.length + stats.limited + stats.failing + stats.outbox + stats.dead_letters > 0
}

/// For a change that is made in steps, and is safe to repeat.
pub(super) fn unfinished_error(error: Error) -> CliError {
    match error.kind() {
        ErrorKind::Transient | ErrorKind::Unknown => {
            CliError::Runtime(format!("{error}; run the command again to finish"))
        }
        _ => write_error(error),
    }
}
