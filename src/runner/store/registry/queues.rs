//! What the registry says about each queue, and what a runner or a client writes into it.
//!
//! A runner's *main queue* is the first that it is configured with. It is registered as such only if the runner serves it,
//! and Go instances could have it too.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use redis::Value;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::base::{from_unix_ms, millis};
use crate::runner::model::{Retention, WorkerShare};
use crate::runner::settings::{Queue, Settings};
use crate::runner::store::reply::{array, pairs, text};

/// For how many ms after a runner's last poll its main queue counts as one.
const MAIN_LASTS: u64 = 30_000;

/// The queues of a group at one moment. Go instances register none.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    now_ms: u64,
    queues: BTreeMap<String, RegisteredQueue>,
}

#[derive(Debug)]
struct RegisteredQueue {
    /// When a runner or client last renewed it, in Unix ms.
    used_ms: u64,
    /// When a runner last renewed it as its main queue, in Unix ms. 0 if none ever did.
    main_ms: u64,
    /// `None` until a runner serves it.
    options: Option<RegisteredOptions>,
}

#[derive(Debug, Deserialize, Serialize)]
struct RegisteredOptions {
    delete_on_ack: bool,
    reclaim_delay_ms: u64,
    dead_max_age_ms: Option<u64>,
    dead_max_count: Option<u64>,
    /// Nobody has set these two limits, so they do not apply. Formats up to 16 store some all the same.
    #[serde(rename = "spares_format_1")]
    has_no_retention: bool,
    /// For how many ms results are kept, by the task's name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    results: BTreeMap<String, u64>,
    /// The tasks that name this queue.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tasks: Vec<String>,
    /// If finished tasks are kept: for at most how many ms, and at most how many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    finished: Option<(Option<u64>, Option<u64>)>,
    /// Left out for a runner's only queue, unless that has a cap. Instances may differ in it, and then overwrite each other's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    share: Option<WorkerShare>,
}

impl Registry {
    /// The queues by name, with their registered options.
    pub(crate) fn queues(&self) -> impl Iterator<Item = Queue> {
        self.names().filter_map(|name| self.get(name))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.queues.keys().map(String::as_str)
    }

    /// A queue with the options that its runners have registered, or else with the default ones. `None` if the registry does
    /// not have it.
    pub(crate) fn get(&self, name: &str) -> Option<Queue> {
        let registered = self.queues.get(name)?;
        let Some(options) = &registered.options else { return Some(Queue::named(name)) };

        let mut queue = Queue::named(name)
            .delete_on_ack(options.delete_on_ack)
            .reclaim_delay(Duration::from_millis(options.reclaim_delay_ms))
            .with_results(&options.results);
        queue.finished = options.finished.map(|(max_age_ms, max_count)| Retention {
            max_age: max_age_ms.map(Duration::from_millis),
            max_count,
        });
        Some(queue)
    }

    /// Like [`get`](Self::get), if a runner has registered the queue's options.
    pub(crate) fn served(&self, name: &str) -> Option<Queue> {
        self.get(name).filter(|_| self.was_served(name))
    }

    /// Whether any runner serves the queue, or once did.
    pub(crate) fn was_served(&self, name: &str) -> bool {
        self.queues.get(name).is_some_and(|queue| queue.options.is_some())
    }

    /// A queue's weight, priority and cap, as a runner last registered them.
    pub(crate) fn share(&self, name: &str) -> Option<WorkerShare> {
        self.queues.get(name)?.options.as_ref()?.share
    }

    /// The queue that runners have declared for a task. If they disagree, it is the one that was used last.
    #[cfg(feature = "cli")]
    pub(crate) fn queue_of(&self, task: &str) -> Option<&str> {
        let has_it = |options: &RegisteredOptions| options.tasks.iter().any(|name| name == task);
        let queues = self.queues.iter().filter(|(_, queue)| queue.options.as_ref().is_some_and(has_it));
        queues.max_by_key(|(_, queue)| queue.used_ms).map(|(name, _)| name.as_str())
    }

    pub(crate) fn has_several_queues(&self) -> bool {
        self.queues.len() > 1
    }

    /// By the server's clock.
    pub(crate) fn read_at(&self) -> Option<SystemTime> {
        from_unix_ms(self.now_ms)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The retention of a queue's dead letters, if its runners have registered one.
    pub(crate) fn retention(&self, name: &str) -> Option<Retention> {
        let options = self.queues.get(name)?.options.as_ref().filter(|options| !options.has_no_retention)?;
        let max_age = options.dead_max_age_ms.map(Duration::from_millis);
        Some(Retention { max_age, max_count: options.dead_max_count })
    }

    /// How long ago a runner or client last renewed a queue.
    pub(crate) fn unused_for(&self, name: &str) -> Option<Duration> {
        Some(Duration::from_millis(self.now_ms.saturating_sub(self.queues.get(name)?.used_ms)))
    }

    /// The main queues that live runners serve, except those that [no Go instance has](Queue::suits_go).
    pub(in crate::runner::store) fn main_queues(&self) -> Vec<&str> {
        self.names().filter(|name| self.now_ms.abs_diff(self.queues[*name].main_ms) <= MAIN_LASTS).collect()
    }

    /// The same, including those of runners that are gone.
    pub(in crate::runner::store) fn past_main_queues(&self) -> Vec<&str> {
        self.names().filter(|name| self.queues[*name].main_ms > 0).collect()
    }

    /// Returns `preferred` if that ever was a main queue, and otherwise the most recent main queue, if any.
    pub(super) fn latest_main_queue(&self, preferred: &str) -> Option<&str> {
        self.past_main_queues()
            .into_iter()
            .max_by_key(|name| (*name == preferred, self.queues[*name].main_ms))
    }

    /// When a runner or client last renewed a queue, in Unix ms.
    pub(super) fn used_ms(&self, name: &str) -> Option<u64> {
        Some(self.queues.get(name)?.used_ms)
    }

    /// Reads the server's time and the hash. It skips fields that are not entries of a queue.
    pub(super) fn parse(reply: Value) -> Option<Self> {
        let [now, fields] = array(reply)?;
        let queues = pairs(fields)?.into_iter().filter_map(|(name, entry)| {
            Some((text(&name)?.to_owned(), RegisteredQueue::parse(text(&entry)?)?))
        });
        Some(Self { now_ms: text(&now)?.parse().ok()?, queues: queues.collect() })
    }
}

impl RegisteredQueue {
    /// Reads `<used ms> <main ms> [<options as JSON>]`.
    fn parse(entry: &str) -> Option<Self> {
        let mut parts = entry.splitn(3, ' ');
        Some(Self {
            used_ms: parts.next()?.parse().ok()?,
            main_ms: parts.next()?.parse().ok()?,
            options: parts.next().and_then(|options| serde_json::from_str(options).ok()),
        })
    }
}

impl RegisteredOptions {
    fn new(queue: &Queue, settings: &Settings) -> Self {
        let dead_letters = settings.retention.unwrap_or(Retention::unlimited());
        let share = WorkerShare {
            weight: queue.weight,
            is_strict: settings.is_strict,
            max_workers: queue.max_workers,
        };
        Self {
            delete_on_ack: queue.delete_on_ack,
            reclaim_delay_ms: millis(queue.reclaim_delay),
            dead_max_age_ms: dead_letters.max_age.map(millis),
            dead_max_count: dead_letters.max_count,
            has_no_retention: settings.retention.is_none(),
            results: queue.results.clone(),
            tasks: queue.tasks.clone(),
            finished: queue.finished.map(|finished| (finished.max_age.map(millis), finished.max_count)),
            share: (queue.max_workers.is_some() || !settings.added_queues.is_empty()).then_some(share),
        }
    }
}

/// What a runner registers: its configured queues, and the `others` in which it has schedules. It is a JSON list that has
/// for each queue its name, whether it is a main queue that Go instances could have too, and its options if this
/// runner serves it.
pub(crate) fn registration<'a>(
    group: &str,
    settings: &Settings,
    others: impl Iterator<Item = &'a str>,
) -> String {
    let configured = settings.queues().enumerate().map(|(index, queue)| {
        let is_served = queue.weight > 0;
        let is_main = index == 0 && is_served && queue.suits_go(group);
        let options = is_served.then(|| json!(RegisteredOptions::new(queue, settings)).to_string());
        json!([queue.name_in(group), is_main, options.unwrap_or_default()])
    });
    serde_json::Value::from_iter(configured.chain(others.map(name_only))).to_string()
}

/// What a client registers: only the names of queues.
pub(super) fn client_registration(names: &[&str]) -> String {
    serde_json::Value::from_iter(names.iter().copied().map(name_only)).to_string()
}

/// A queue in a registration that is no main queue, and whose stored options are kept.
fn name_only(name: &str) -> serde_json::Value {
    json!([name, false, ""])
}
