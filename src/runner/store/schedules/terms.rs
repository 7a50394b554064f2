//! What the term key tells a new leader about the occurrences that its predecessors have left.

use redis::{Value, cmd};

use super::ScheduleStore;
use crate::election::store::handover::LedPeriod;
use crate::runner::error::Error;
use crate::runner::store::reply::{text, unsigned};
use crate::runner::store::script::FenceCheck;
use crate::runner::store::{ChoreFence, Script, script};
use crate::schedule::Missed;

const NOTE_FULL: Script = script!("schedules/note_full");

/// The field that says when a leader last found a server too full for a periodic task, in Unix ms.
const FULL_AT: &str = "full";

impl ScheduleStore<'_> {
    /// Reads when the group has had a working leader, up to this term. See [`LedPeriod::up_to`].
    /// Times are in Unix ms.
    pub(crate) fn led_periods(
        &mut self,
        fence: &ChoreFence<'_>,
        standby_since: u64,
        now: u64,
    ) -> Result<Vec<LedPeriod>, Error> {
        let key = fence.group.term();
        let mut values: Vec<Value> = self
            .session
            .query(key, cmd("HMGET").arg(key).arg(LedPeriod::fields()).arg(FULL_AT))
            .map_err(|error| Error::call(format!("read the earlier terms in {key:?}"), error))?;

        // Nothing records when memory was freed. So if a server was full recently, we inherit nothing, as after a crash.
        let full_at = values.pop().as_ref().and_then(unsigned);
        if full_at.is_some_and(|at| at > Missed::until(0, now)) {
            return Ok(Vec::new());
        }

        Ok(LedPeriod::up_to(fence.leadership.token(), standby_since, values.iter().filter_map(text)))
    }

    /// Records that the server is out of memory at this time, in Unix ms. It does nothing if the term has ended.
    pub(crate) fn note_full(&mut self, fence: &ChoreFence<'_>, now: u64) -> Result<(), Error> {
        let term = fence.group.term();
        // The term key is beside the lease, even on a cluster.
        let check = FenceCheck::Lease {
            lease: fence.group.lease(),
            term,
            id: fence.id.as_str(),
            token: &fence.token,
        };
        let mut eval = NOTE_FULL.eval_behind(check, &[]);
        let reply = self.session.send(term, eval.arg(FULL_AT).arg(now));
        reply.map(drop).map_err(|error| Error::call(format!("record the lack of memory in {term:?}"), error))
    }
}
