//! What operators ask of a scheduled command, and what its instances tell each other. Anybody may write these fields.

use std::time::{Duration, SystemTime};

use super::entries::{encode_time, parse_time};
use crate::election::Leader;
use crate::election::store::record::RawRecord;

/// A standby repeats its disagreement three times as often.
const DISAGREEMENT_LASTS: Duration = Duration::from_secs(30);

/// For the command line: the rest of a job's record.
#[doc(hidden)]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobState {
    /// The next due time, which an unscheduled run does not clear.
    pub announced: Option<SystemTime>,
    /// A digest of the command, and the id of the leader that has declared it and the schedule.
    pub declared: Option<(String, String)>,
    pub resumed_at: Option<SystemTime>,
    pub is_run_requested: bool,
    /// Whether its leader has found that the last run hangs.
    pub is_hung: bool,
    pub is_abort_requested: bool,
}

impl JobState {
    /// A leader of an older release declares nothing, and ignores all requests.
    pub(crate) fn is_obeyed_by(&self, leader: Option<&Leader>) -> bool {
        leader.is_none_or(|leader| self.declared.as_ref().is_some_and(|(_, id)| *id == leader.id))
    }
}

impl RawRecord {
    pub(crate) fn job_state(&self) -> JobState {
        let text = |name| self.field(name).map(str::to_owned);
        // A request names the last run, so the start of the next one answers it.
        let is_open = |name| self.field(name) == Some(&self.last_start());
        JobState {
            announced: self.time_in("next_due").or(self.time_in("announced")),
            declared: text("command").zip(text("declared_by")),
            resumed_at: self.time_in("resumed").filter(|at| *at <= self.now()),
            is_run_requested: is_open("run_request"),
            is_hung: is_open("hung"),
            is_abort_requested: is_open("abort"),
        }
    }

    /// The field is `SINCE SEEN TEXT`.
    pub(crate) fn disagreement(&self) -> Option<(SystemTime, String)> {
        let mut words = self.field("disagreement")?.splitn(3, ' ');
        let (since, seen, text) = (parse_time(words.next()?)?, parse_time(words.next()?)?, words.next()?);
        self.now()
            .duration_since(seen)
            .is_ok_and(|age| age < DISAGREEMENT_LASTS)
            .then(|| (since, text.to_owned()))
    }

    pub(crate) fn last_start(&self) -> String {
        encode_time(self.last_run().map(|run| run.started_at))
    }
}
