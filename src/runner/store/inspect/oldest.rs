//! Finding the oldest task of each name among those that have failed or could not start. Every search is bounded.
//!
//! Each finding is added to the queue's details as a [`Wait`]: a task name, an example task, and why it waits.
//!
//! The *failing* tasks are those in the sorted set of retries. Either their handler has failed, or they were *refused*: they
//! could not start, as with an unreadable payload. An instance *hands back* a task that it has fetched and will not finish.

use std::time::SystemTime;

use redis::cmd;

use super::queue::InspectionStore;
use crate::base::from_unix_ms;
use crate::runner::error::Error;
use crate::runner::model::{QueueDetails, TaskQuery, TaskState, Wait, WaitReason, dispatched_at};
use crate::runner::store::coalesce::refusals::LIMIT_SUFFIX;
use crate::runner::store::reply::lossy;
use crate::runner::store::{QueueKeys, Registry, Script, script};
use crate::runner::text::{COULD_NOT_START, UNREADABLE_PAYLOAD};

const OLDEST_FAILING: Script = script!("inspect/oldest_failing");

/// How many failing tasks one call reads, unless they are large.
const FAILING_STEP: u32 = 1000;
/// How many calls the search among the failing tasks takes at most.
const MAX_STEPS: usize = 10;
/// For how many names without a handler the oldest task is read. Anybody can write any name into a stream.
const MAX_UNHANDLED_NAMES: usize = 100;
/// How many of the tasks that instances have handed back are read.
const MAX_HANDED_BACK: u64 = 200;

impl InspectionStore<'_> {
    /// Adds the oldest task of each name that could not start, and as an example one retry of each name whose handler keeps
    /// failing. It reads at most [`MAX_STEPS`] steps of the retries.
    pub(super) fn add_failing(&mut self, details: &mut QueueDetails) -> Result<(), Error> {
        // The next cursor, and for each task its name, its id, its error, whether its handler has started, and the
        // Unix ms of its dispatch or 0.
        type StepReply = (Option<Vec<u8>>, Vec<(Vec<u8>, Vec<u8>, Vec<u8>, bool, String)>);
        let key = self.session.keys.retries();
        let mut cursor = Vec::new();
        for _ in 0..MAX_STEPS {
            // The names that keep failing and still lack an example. The script goes on decoding tasks until it has one of
            // each.
            let wanted =
                Vec::from_iter(details.failing_names().filter(|name| details.retry_of(name).is_none()));
            let mut eval = OLDEST_FAILING.eval(&[&key]);
            // By these two texts, the script recognises the error of a task that could not start.
            eval.arg(&cursor).arg(FAILING_STEP).arg(UNREADABLE_PAYLOAD).arg(COULD_NOT_START);
            let (next_cursor, rows): StepReply = self
                .session
                .query(&key, eval.arg(serde_json::json!(wanted).to_string()))
                .map_err(|error| Error::call(format!("read the failing tasks in {key:?}"), error))?;

            for (task, id, error, has_started, since_ms) in rows {
                let id = lossy(&id);
                let error = lossy(&error);
                let reason = if has_started { WaitReason::Backoff } else { WaitReason::of_refusal(&error) };
                let since = since_ms.parse().ok().filter(|ms| *ms > 0).and_then(from_unix_ms);
                details.add_wait(Wait { task: lossy(&task), since, id, reason, error });
            }
            let Some(next_cursor) = next_cursor else { break };
            cursor = next_cursor;
        }
        Ok(())
    }

    /// Adds the oldest task of each name without a handler. The tasks of each such name wait with a consumer of their own.
    pub(super) fn add_unhandled(&mut self, details: &mut QueueDetails) -> Result<(), Error> {
        // The reply of `XPENDING`: the count, the lowest and highest ids, and each consumer with its count.
        type Summary = (u64, Option<String>, Option<String>, Option<Vec<(Vec<u8>, u64)>>);
        let QueueKeys { stream, group, .. } = self.session.keys;
        let failed = |error| Error::call(format!("read the pending entries of {stream:?}"), error);
        let (.., consumers): Summary =
            self.session.query(stream, cmd("XPENDING").arg(stream).arg(group)).map_err(failed)?;

        // The name of such a consumer is this prefix, and then the task's name.
        let prefix = self.session.keys.waiting_for("");
        let consumers = consumers.iter().flatten().map(|(consumer, _)| consumer);
        let named = consumers
            .filter_map(|consumer| Some((consumer, lossy(consumer.strip_prefix(prefix.as_bytes())?))));
        for (consumer, task) in named.take(MAX_UNHANDLED_NAMES) {
            let mut first = cmd("XPENDING");
            first.arg(stream).arg(group).arg("-").arg("+").arg(1).arg(consumer);
            // The consumer's oldest entry: its id, its consumer, its idle time and its deliveries.
            let rows: Vec<(String, Vec<u8>, u64, u64)> =
                self.session.query(stream, &first).map_err(failed)?;
            let Some((id, ..)) = rows.into_iter().next() else { continue };

            // A coalescing task is replaced by each newer dispatch, so its id can understate the wait. Instances with a
            // handler declare its limit every second, so the last declaration shows since when there has been none.
            let declared = self.coalescing_declared_at(&task)?;
            let since = dispatched_at(&id).into_iter().chain(declared).min();
            details.add_wait(Wait { task, id, since, reason: WaitReason::NoHandler, error: String::new() });
        }
        Ok(())
    }

    /// Adds the tasks that instances have handed back, of which there are `count`. They come first among those that wait.
    pub(super) fn add_handed_back(
        &mut self,
        registry: &Registry,
        count: u64,
        details: &mut QueueDetails,
    ) -> Result<(), Error> {
        let query = TaskQuery::new(TaskState::Waiting).limit(count.min(MAX_HANDED_BACK) as u32);
        let options = &self.session.store.options;
        let page = self.with_queue_in(registry, options, |queue| queue.list(&query))?;

        // A task that waits again after a crash was running until then, so its age is not a time of waiting.
        for task in page.tasks.into_iter().filter(|task| task.crashes == 0) {
            details.add_wait(Wait {
                task: task.task.unwrap_or_default(),
                id: task.id,
                since: task.since,
                reason: WaitReason::HandedBack,
                error: String::new(),
            });
        }
        Ok(())
    }

    /// When an instance last declared that this task coalesces, or else when a producer first did. `None` if its
    /// limit, which is stored as JSON, is missing or is not one for coalescing.
    fn coalescing_declared_at(&mut self, task: &str) -> Result<Option<SystemTime>, Error> {
        let key = self.session.keys.limits();
        let stored: Option<String> = self
            .session
            .query(&key, cmd("HGET").arg(&key).arg(format!("{task}{LIMIT_SUFFIX}")))
            .map_err(|error| Error::call(format!("read {key:?}"), error))?;
        let limit: serde_json::Value = serde_json::from_str(&stored.unwrap_or_default()).unwrap_or_default();
        Ok(limit["declared"].as_u64().filter(|_| limit["coalescing"].is_string()).and_then(from_unix_ms))
    }
}
