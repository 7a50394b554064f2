//! The queue that a command selects, and what to say if it or its group does not exist.

use std::collections::BTreeSet;
use std::env;

use super::console::Console;
use crate::base::text::shell_word;
use crate::cli::args::GroupOptions;
use crate::cli::args::queue::QueueOptions;
use crate::cli::output::secrets::{MASK, is_secret};
use crate::cli::output::{CliError, usage};
use crate::records::group_status;
use crate::runner::is_denied;
use crate::runner::model::{Locations, Sought};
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

/// How a command ends: an error if it has left out a queue that its user may read.
type Completeness = Result<(), CliError>;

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
        // A call by id then looks in no other queue.
        let client = if options.names_queue() {
            client.for_queue(client.queue_name()).map_err(usage)?
        } else {
            client
        };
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
        let (others, _) = self.other_queues(console, matches);
        let others: Vec<_> = others.iter().map(|client| queue_options(client.queue_name())).collect();
        if !others.is_empty() {
            console
                .note(&format!("this covers only the default queue; others {that}: {}", others.join(", ")));
        }
    }

    /// Reads the queue that the user named, or else the default one and the others that match. Each item has its queue's name.
    pub(super) fn read_each<T>(
        &self,
        console: &Console,
        matches: impl Fn(&Stats) -> bool,
        read: impl Fn(&Client) -> Result<Vec<T>, Error>,
    ) -> Result<(Vec<(String, T)>, Completeness), CliError> {
        let with_queue = |client: &Client| -> Result<Vec<(String, T)>, CliError> {
            let items = read(client).map_err(read_error)?.into_iter();
            Ok(Vec::from_iter(items.map(|item| (client.queue_name().to_owned(), item))))
        };
        let mut found = with_queue(&self.client)?;
        let (others, completeness) = self.other_queues(console, matches);
        for client in others {
            found.extend(with_queue(&client)?);
        }
        Ok((found, completeness))
    }

    /// Refuses a change in bulk if the user has named no queue, and another than the default one has tasks that it would match.
    /// `may_match` spares most queues the call of `has_match`.
    pub(super) fn refuse_if_others_match(
        &self,
        console: &Console,
        may_match: impl Fn(&Stats) -> bool,
        has_match: impl Fn(&Client) -> Result<bool, Error>,
    ) -> Result<(), CliError> {
        if self.options.names_queue() {
            return Ok(());
        }
        // If the server is down or refuses the login, that is all there is to say.
        let queues = match self.all_queues() {
            Err(error) if !is_denied(&error) => return Err(read_error(error)),
            queues => queues,
        };
        let (others, Ok(())) = self.matching(queues, console, &may_match) else {
            let why = "nothing was changed, because another queue may match; name one with --queue";
            return Err(CliError::Runtime(why.to_owned()));
        };
        let mut queues = Vec::new();
        for client in others {
            if has_match(&client).map_err(read_error)? {
                queues.push(client.queue_name().to_owned());
            }
        }
        if queues.is_empty() {
            return Ok(());
        }
        if may_match(&self.client.stats().map_err(read_error)?)
            && has_match(&self.client).map_err(read_error)?
        {
            queues.insert(0, self.queue().to_owned());
        }

        let shown = |word: &str| shell_word(if is_secret(word) { MASK } else { word }).into_owned();
        let typed =
            Vec::from_iter(env::args_os().skip(1).map(|word| shown(&word.to_string_lossy()))).join(" ");
        for queue in queues {
            console.note(&format!("for queue {queue:?}, run: taskrunner {typed} {}", queue_options(&queue)));
        }
        let hint = if typed.contains(MASK) { ", and put your secrets back in" } else { "" };
        Err(usage(format!(
            "nothing was done, because other queues than the default one match; name one with --queue{hint}"
        )))
    }

    /// After an id was not found, points out the queues that may have it all the same.
    pub(super) fn note_unreadable_queues(&self, console: &Console) {
        _ = self.other_queues(console, |_| false);
    }

    /// The clients of the other queues that match, unless the user has named a queue. Notes those that cannot be read.
    fn other_queues(
        &self,
        console: &Console,
        matches: impl Fn(&Stats) -> bool,
    ) -> (Vec<Client>, Completeness) {
        let queues = if self.options.names_queue() { Ok(Vec::new()) } else { self.all_queues() };
        self.matching(queues, console, matches)
    }

    /// The same, among these.
    fn matching(
        &self,
        queues: Result<Vec<Result<Stats, Error>>, Error>,
        console: &Console,
        matches: impl Fn(&Stats) -> bool,
    ) -> (Vec<Client>, Completeness) {
        let (mut others, mut completeness) = (Vec::new(), Ok(()));
        for queue in queues.unwrap_or_else(|error| vec![Err(error)]) {
            match queue {
                Ok(stats) if stats.queue != self.queue() && matches(&stats) => {
                    others.extend(self.client.for_queue(&stats.queue));
                }
                Ok(_) => {}
                Err(error) => {
                    console.note(&format!("skipping a queue: {error}"));
                    if !is_denied(&error) {
                        completeness = Err(CliError::Status(1));
                    }
                }
            }
        }
        (others, completeness)
    }

    /// The queues that have each of these tasks. Fails if several have one of them.
    pub(super) fn locate(&self, ids: &[&str]) -> Result<Vec<Locations>, CliError> {
        let found = self.client.locate(ids, Sought::Task).map_err(read_error)?;
        for (id, locations) in ids.iter().zip(&found) {
            locations.only(id).map_err(read_error)?;
        }
        Ok(found)
    }

    /// For messages: the queue that the user named, or else the group.
    pub(super) fn describe_scope(&self) -> String {
        if self.options.names_queue() { self.describe() } else { format!("group {:?}", self.group()) }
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
