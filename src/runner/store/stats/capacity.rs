//! The leader's decision on how many workers each instance runs.

use std::time::Duration;

use redis::{Value, cmd};

use crate::base::millis;
use crate::base::text::counted;
use crate::runner::error::Error;
use crate::runner::store::reply::{int, list, text};
use crate::runner::store::{ChoreError, ChoreFence, Script, Session, script};

const PUBLISH_CAPACITY: Script = script!("stats/publish_capacity");
const SHARE_CAPACITY: Script = script!("stats/share_capacity");

/// How many workers each instance runs, as a leader decided and published it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CapacityDecision {
    /// The token of the leader's term.
    pub(crate) token: u64,
    /// The number of the decision within the term.
    pub(crate) sequence: u64,
    /// `None` if each instance runs the number that it is configured with.
    pub(crate) workers: Option<u32>,
}

impl CapacityDecision {
    /// Reads the values of the fields `token`, `sequence` and `workers`.
    fn from_values(values: &[Value]) -> Option<Self> {
        let [token, sequence, workers] = values else { return None };
        let workers = match text(workers)? {
            "none" => None,
            number => Some(number.parse().ok()?),
        };
        Some(Self { token: text(token)?.parse().ok()?, sequence: text(sequence)?.parse().ok()?, workers })
    }

    /// The field `workers`.
    fn workers_text(workers: Option<u32>) -> String {
        workers.map_or_else(|| "none".to_owned(), |workers| workers.to_string())
    }

    /// Whether it replaces the decision that was read before it: any of another term, and an earlier one of its own.
    ///
    /// Tokens are not compared, since a token that no leader had, written by hand, would then stay for ever. The server
    /// never replaces a later term's decision by an earlier term's.
    pub(crate) fn replaces(&self, earlier: &Self) -> bool {
        self.token != earlier.token || self.sequence > earlier.sequence
    }
}

/// The leader's decision on the group's capacity.
pub(crate) struct CapacityStore<'a> {
    pub(in crate::runner::store) session: Session<'a>,
}

impl CapacityStore<'_> {
    /// Reads the latest decision, if there is a valid one.
    pub(crate) fn read(&mut self) -> Result<Option<CapacityDecision>, Error> {
        let key = &self.session.keys.capacity;
        let read = cmd("HMGET").arg(key).arg("token").arg("sequence").arg("workers").take();
        let values = self.session.send(key, &read);
        let values =
            values.map_err(|error| Error::call("read the capacity that the leader decided", error))?;
        Ok(list(values).and_then(|values| CapacityDecision::from_values(&values)))
    }

    /// Publishes a decision, or withdraws the last one if `workers` is `None`. Returns `false` if `sequence` was too
    /// low to replace the stored decision.
    pub(crate) fn publish(
        &mut self,
        fence: &ChoreFence<'_>,
        sequence: u64,
        workers: Option<u32>,
    ) -> Result<bool, ChoreError> {
        let keys = self.session.keys;
        let mut eval = fence.eval(PUBLISH_CAPACITY, &[&keys.capacity]);
        eval.arg(sequence).arg(CapacityDecision::workers_text(workers)).arg(keys.capacity_channel());
        let action = || match workers {
            Some(workers) => format!("publish that each instance runs {}", counted(workers, "worker")),
            None => format!("withdraw an earlier leader's decision in {:?}", keys.capacity),
        };
        let reply = fence.send(&mut self.session, &keys.capacity, &eval, action)?;
        Ok(int(&reply) == Some(1))
    }

    /// Reads the number of workers in the key that is shared with Go instances, if it has a valid one.
    pub(crate) fn read_shared(&mut self) -> Result<Option<u32>, Error> {
        let key = self.session.keys.shared_capacity();
        let reply = self.session.send(&key, cmd("GET").arg(&key));
        let reply =
            reply.map_err(|error| Error::call(format!("read the number of workers in {key:?}"), error))?;
        Ok(text(&reply).and_then(|workers| workers.parse().ok()))
    }

    /// Writes the number of workers to that key, which expires after `lasts`.
    pub(crate) fn share_with_go(
        &mut self,
        fence: &ChoreFence<'_>,
        workers: u32,
        lasts: Duration,
    ) -> Result<(), ChoreError> {
        let key = self.session.keys.shared_capacity();
        let mut eval = fence.eval(SHARE_CAPACITY, &[&key]);
        eval.arg(workers).arg(millis(lasts));
        fence.send(&mut self.session, &key, &eval, || format!("write the number of workers to {key:?}"))?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::tests::bulk;

    #[test]
    fn a_decision_replaces_those_of_other_terms_and_earlier_ones_of_its_own() {
        let of = |token, sequence| CapacityDecision { token, sequence, workers: Some(1) };
        assert!(of(8, 1).replaces(&of(7, 9)) && of(8, 1).replaces(&of(u64::MAX, 9)));
        assert!(of(7, 10).replaces(&of(7, 9)));
        assert!(!of(7, 9).replaces(&of(7, 9)) && !of(7, 8).replaces(&of(7, 9)));
    }

    #[test]
    fn what_is_decided_is_read_and_nothing_else() {
        let read = |fields: [&str; 3]| CapacityDecision::from_values(&fields.map(bulk));
        let of = |workers| Some(CapacityDecision { token: 7, sequence: 2, workers });
        assert_eq!(read(["7", "2", "30"]), of(Some(30)));
        assert_eq!(read(["7", "2", "none"]), of(None));
        for odd in [
            ["7", "2", "x"],
            ["-7", "2", "30"],
            ["7", "2", "4294967296"],
            ["7", "2", ""],
            ["7", "none", "none"],
        ] {
            assert_eq!(read(odd), None, "{odd:?}");
        }
        assert_eq!(CapacityDecision::from_values(&[Value::Nil, Value::Nil, Value::Nil]), None);
    }
}
