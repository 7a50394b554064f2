//! Reads the evidence of whether Redis has lost a queue's stored schedules.

use std::time::Duration;

use redis::{Value, cmd};

use super::{ScheduleStore, not_read};
use crate::election::store::handover::LedPeriod;
use crate::runner::error::Error;
use crate::runner::store::reply::{decode, text, unsigned};
use crate::runner::store::{Script, script};

const PROBE_STORED: Script = script!("schedules/probe_stored");
/// The first of these fields lasts only while the lease is parked.
const LOSS_FIELDS: [&str; 2] = ["lost_at", "last_loss"];

/// The state of a queue's stored schedules at one time.
#[derive(Clone, Default)]
pub(crate) struct StoredProbe {
    /// The name of one schedule, if there is any. It stays the same while that schedule exists.
    pub(crate) sample: Option<String>,
    /// A key that lacks its part of the schedules.
    pub(crate) damaged_key: Option<String>,
    /// The tokens of the group's last terms.
    tokens: Vec<String>,
    /// When the election last noticed that the group's record may have lost a term.
    lost_at: Option<u64>,
    /// On a cluster, how often the connections to the queue's node were interrupted.
    interruptions: u64,
}

impl StoredProbe {
    /// Whether the earlier sample has vanished, and probably not by a removal.
    ///
    /// A removal leaves no trace, but a server that loses its data also forgets the group's terms, unless the leader puts its own
    /// back. On a cluster those can be on another node, so an interruption counts too if no schedule is left.
    pub(crate) fn shows_loss_since(&self, earlier: &Self) -> bool {
        let has_vanished = earlier.sample.is_some() && self.sample != earlier.sample;
        let was_restored = self.lost_at > earlier.lost_at;
        let knows_terms = !was_restored && self.tokens.iter().any(|token| earlier.tokens.contains(token));
        let may_have_restarted = self.sample.is_none() && self.interruptions != earlier.interruptions;
        has_vanished && (!knows_terms || may_have_restarted)
    }
}

impl ScheduleStore<'_> {
    /// Makes two calls, each within `limit`.
    pub(crate) fn probe_stored(
        &mut self,
        term_key: &str,
        earlier: &StoredProbe,
        limit: Duration,
    ) -> Result<StoredProbe, Error> {
        let limit = limit.min(self.session.call_limit());
        let keys = self.stored_keys();
        let mut eval = PROBE_STORED.eval(&keys.each_ref().map(String::as_str));
        eval.arg(earlier.sample.as_deref().unwrap_or_default());
        let reply = self.session.connection.send_within(limit, &keys[0], &eval);
        let (sample, damaged_key) = reply.and_then(decode).map_err(|error| not_read(&keys[0], error))?;

        let read_terms = cmd("HMGET").arg(term_key).arg(LedPeriod::fields()).arg(&LOSS_FIELDS).take();
        let reply = self.session.connection.send_within(limit, term_key, &read_terms);
        let mut terms: Vec<Value> = reply
            .and_then(decode)
            .map_err(|error| Error::call(format!("read the terms in {term_key:?}"), error))?;
        let lost_at =
            terms.drain(terms.len().saturating_sub(LOSS_FIELDS.len())..).filter_map(|at| unsigned(&at)).max();
        let tokens =
            terms.iter().filter_map(|term| Some(text(term)?.split_once(' ')?.0.to_owned())).collect();

        let interruptions = if self.session.keys.is_cluster { self.session.store.interruptions() } else { 0 };
        Ok(StoredProbe { sample, damaged_key, tokens, lost_at, interruptions })
    }
}
