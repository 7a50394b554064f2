//! Moves the legacy queue in bounded batches. Each item arrives once, whoever crashes or migrates at the same time.
//!
//! On one server, one script moves a batch. On a cluster the keys are in different slots, so it takes three, each of
//! which can be repeated: *take* stages a numbered batch in an outbox beside the source, *deliver* adds it to the target
//! unless that number has arrived before, and *confirm* empties the outbox.

use std::fmt;

use redis::Value;

use super::keys::{Migration, Part};
use super::survey::Survey;
use crate::base::millis;
use crate::base::text::counted;
use crate::runner::error::Error;
use crate::runner::model::TaskMessage;
use crate::runner::store::keys::{beside, unique_lock};
use crate::runner::store::locks::UNLOCK;
use crate::runner::store::reply::{decode, malformed, unsigned};
use crate::runner::store::script::id_seed;
use crate::runner::store::{Script, script};

/// What [`Client::migrate`](crate::runner::Client::migrate) added to the group's queue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migrated {
    /// The number of tasks, including those that wait for a retry.
    pub tasks: u64,
    /// The number of dead letters.
    pub dead_letters: u64,
}

impl fmt::Display for Migrated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} and {}", counted(self.tasks, "task"), counted(self.dead_letters, "dead letter"))
    }
}

/// What a migration may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Only what clearly belongs to the group.
    Owned,
    /// Also what may belong to it, because an operator says so.
    Claimed,
}

/// A script that the caller sends behind its fence. The first key decides on the cluster slot.
pub(super) struct FencedCall<'a> {
    pub(super) script: Script,
    /// False for a script that does not include the fence.
    pub(super) is_fenced: bool,
    pub(super) keys: &'a [&'a str],
    pub(super) arguments: &'a [&'a [u8]],
    /// For the error, see [`Error::call`].
    pub(super) action: &'a str,
}

const TAKE: Script = script!("migration/take");
const DELIVER: Script = script!("migration/deliver");
const CONFIRM: Script = script!("migration/confirm");

impl Migration<'_> {
    /// Moves a batch each of tasks, retries and dead letters, if the survey allows it, and counts them in `done`.
    /// Returns whether there may be more to move right away.
    pub(super) fn transfer<E: From<Error>>(
        &self,
        survey: &Survey,
        scope: Scope,
        done: &mut Migrated,
        mut send: impl FnMut(FencedCall<'_>) -> Result<Value, E>,
    ) -> Result<bool, E> {
        let scope = match survey.left.as_ref().filter(|left| left.used_by.is_none()) {
            Some(_) if scope == Scope::Claimed => "claimed",
            Some(left) if left.command.is_none() => "owned",
            // A staged batch has left the legacy queue, so nobody else would run it.
            _ if survey.has_staged => "staged",
            _ => return Ok(false),
        };
        let mut batch =
            |part, count: &mut u64| self.transfer_batch(part, scope, survey.is_shared, count, &mut send);
        let has_more = [
            batch(&self.tasks, &mut done.tasks)?,
            batch(&self.retries, &mut done.tasks)?,
            batch(&self.dead_letters, &mut done.dead_letters)?,
        ];
        Ok(has_more.contains(&true))
    }

    fn transfer_batch<E: From<Error>>(
        &self,
        Part { kind, source, target, outbox }: &Part,
        scope: &str,
        is_shared: bool,
        count: &mut u64,
        send: &mut impl FnMut(FencedCall<'_>) -> Result<Value, E>,
    ) -> Result<bool, E> {
        let action = &format!("migrate {source:?} to {target:?}");
        let mut run = |script, is_fenced, keys: &[&str], arguments: &[&[u8]]| {
            send(FencedCall { script, is_fenced, keys, arguments, action })
        };
        let cancelled = self.legacy.cancelled();
        // The outbox comes first: a fence beside the source would lock out the leaders of other groups.
        let mut keys: Vec<&str> =
            vec![outbox, source, if *source == self.legacy.stream { &cancelled } else { source }];
        if !self.own.is_cluster {
            keys.push(target);
        }
        let [is_shared, deletes] =
            [is_shared, self.queue.delete_on_ack].map(|flag| if flag { "1" } else { "0" });
        let [quiet, reclaim] =
            [self.quiet_period(), self.queue.reclaim_delay].map(|time| millis(time).to_string());
        let seed = id_seed().to_string();
        let arguments = [&seed, *kind, &self.own.group, scope, is_shared, deletes, &quiet, &reclaim];
        let reply = run(TAKE, true, &keys, &arguments.map(str::as_bytes))?;
        let (has_more, moved, number, batch, dropped): (
            bool,
            u64,
            Option<String>,
            Option<Vec<u8>>,
            Vec<Vec<_>>,
        ) = decode(reply).map_err(|error| Error::call(action, error))?;
        *count += moved;
        for lock in dropped.iter().filter_map(|message| TaskMessage::parse(message).ok()?.lock()) {
            // It needs no fence, since it compares the value.
            run(UNLOCK, false, &[&unique_lock(&lock.name)], &[lock.value.as_bytes()])?;
        }
        if let Some((number, batch)) = number.zip(batch) {
            let receipt = beside(target, "migrated");
            let added = run(
                DELIVER,
                true,
                &[target, &receipt],
                &[seed.as_bytes(), kind.as_bytes(), number.as_bytes(), &batch],
            )?;
            *count += unsigned(&added).ok_or_else(|| Error::call(action, malformed()))?;
            run(CONFIRM, true, &[outbox], &[number.as_bytes()])?;
        }
        Ok(has_more)
    }
}
