//! Coalescing: a keyed concurrency limit of 1, under which a new task ends the one that waits with its key.
//!
//! | the key's last task | the new task |
//! |---|---|
//! | is in the key's line | replaces it there |
//! | is in the line of a later limit | takes its permits and its place in that line |
//! | is in the stream, and no instance has it | takes its permits, and is appended to the stream |
//! | waits for the time of a retry | ends it, and starts like the key's first task, after any postponement |
//! | is running | waits in the key's line; if the running one fails or keeps crashing, it is not retried |
//!
//! An entry cannot be changed, so each replacement in the stream goes to the back, where a busy key would stay for ever.
//! The lane therefore keeps the `place` of the first entry. Once the group has read past that, the task counts as running.
//! Until then, the queue's statistics count its wait from there, if its entry is the first that waits.
//!
//! `rules.lua` has these rules, and `swap.lua` a shortcut for the first and the third.
//!
//! # Order
//!
//! `supersedes` in `order.lua` decides which of two tasks survives. A task's id tells when the server accepted its dispatch,
//! and it keeps the id through delays, retries and dead letters.
//!
//! Delayed and requeued tasks reach their key through the stream, where a newer one can overtake them and end first. So the
//! lane keeps the order of the `newest` task that has run, until the entries from before `ended_at` have ended.
//! A dead letter can come back much later, so `dead_keys.lua` keeps its key's newest success for as long as it exists.
//!
//! A member's record names its `open_batch`, and it waits behind the tasks from outside that batch. The batch may be in another
//! slot, so the client that seals it tells the members' queues.
//!
//! # Keyless tasks
//!
//! A task that reaches its key through the stream may meet an instance that cannot read its payload. It then leaves the stream
//! for the retries, with its key still unknown. To keep its order, it carries its `first_refusal` in its counts.
//!
//! The queue's history notes each such refusal. The keys of that name then keep their `newest` for as long as the queue has
//! unfinished entries or retries, within the bounds in `keyless.lua`.
//!
//! # Waits
//!
//! The lane has no room before `quiet_until` (see `debounce.lua`) and `postponed_until`, and the timers of rate limits wake it.

pub(super) mod refusals;

use super::settle::command::eval_ending;
use crate::lua::constants::KEYLESS_WAIT_MS;
use crate::runner::error::Error;
use crate::runner::model::UNKNOWN_TASK_WAIT;
use crate::runner::store::{Script, Session, script};

pub(super) const DISPATCH: Script = script!("coalesce/dispatch");
pub(super) const READ_WAIT: Script = script!("coalesce/read_wait");
const SEAL: Script = script!("coalesce/seal");

// A key must remember its last run for as long as a keyless task can come back.
const _: () = assert!(KEYLESS_WAIT_MS as u128 == 2 * UNKNOWN_TASK_WAIT.as_millis());

/// How many members one script looks at.
const MAX_MEMBERS: usize = 100;

/// The coalescing keys of a queue.
pub(crate) struct CoalescingStore<'a> {
    pub(super) session: Session<'a>,
}

impl CoalescingStore<'_> {
    /// Lets these members of a sealed batch replace the older tasks of their keys. While the batch was open, they only
    /// waited behind those.
    pub(crate) fn seal_members(&mut self, batch: &str, ids: &[String]) -> Result<(), Error> {
        // A task that is replaced may have a result that only the runners know of, so use their registered options.
        let served = self.session.registry().with_registered_options()?;

        let mut remaining = ids;
        while !remaining.is_empty() {
            let part = &remaining[..remaining.len().min(MAX_MEMBERS)];
            let mut eval = eval_ending(&served, SEAL, &[]);
            // The script may handle fewer members than it was given.
            let handled: usize = self
                .session
                .query(&served.keys.stream, eval.arg(batch).arg(part))
                .map_err(|error| Error::call(format!("coalesce the members of batch {batch}"), error))?;
            remaining = &remaining[handled.clamp(1, part.len())..];
        }
        Ok(())
    }
}
