//! What `terms.lua` and `turn.lua` do, for the embedded store and the simulation. Times are Unix times.

use std::sync::Arc;
use std::time::Duration;

use crate::election::model::{InstanceId, Rank};
use crate::election::rules::succession::{SHORT_TERM, TERMS_PER_TURN, UNSTABLE_PERIOD, UNSTABLE_TERMS};
use crate::election::store::record::KEPT;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PastTerms {
    /// The newest first. Shared, because the simulation copies a group's keys at every step.
    terms: Arc<Vec<PastTerm>>,
    pub(crate) has_runs: bool,
    /// How many terms have begun since a successor was last named.
    pub(super) since_named: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PastTerm {
    pub(super) leader: InstanceId,
    pub(super) rank: Rank,
    since: Duration,
    /// How many there were when it began.
    standbys: usize,
    released_at: Option<Duration>,
    ending: &'static str,
}

impl PastTerms {
    pub(super) fn begin(&mut self, leader: InstanceId, rank: Rank, since: Duration, standbys: usize) {
        let terms = Arc::make_mut(&mut self.terms);
        terms.insert(0, PastTerm { leader, rank, since, standbys, released_at: None, ending: "open" });
        terms.truncate(KEPT as usize);
        self.since_named = self.since_named.map(|count| count + 1).filter(|count| *count < TERMS_PER_TURN);
    }

    /// Records why the latest term has ended, unless it was released already.
    pub(super) fn end(&mut self, ending: &'static str, released_at: Option<Duration>) {
        if let Some(term) = Arc::make_mut(&mut self.terms).first_mut().filter(|it| it.released_at.is_none()) {
            (term.ending, term.released_at) = (ending, released_at);
        }
    }

    pub(super) fn withdraw(&mut self) {
        self.terms = Arc::new(self.terms.iter().skip(1).cloned().collect());
        self.since_named = self.since_named.map(|count| count.saturating_sub(1));
    }

    /// The latest term, if an outage may have ended it.
    pub(super) fn cut_off(&self) -> Option<&PastTerm> {
        self.terms.first().filter(|term| matches!(term.ending, "open" | "expired" | "lost" | "renew_error"))
    }

    /// If a turn is due, the priority that a standby must be below to get it.
    pub(super) fn turn_below(&self, now: Duration) -> Option<i64> {
        self.terms.first().filter(|term| term.ending == "stepped_down" && self.since_named.is_none())?;
        let counts = |term: &&PastTerm| term.is_recent(now) && (term.has_failed() || term.is_short());
        let in_a_row = self.terms.iter().take_while(counts).count();
        let mut latest = (UNSTABLE_TERMS..=in_a_row).map(|count| &self.terms[..count]);
        let terms = latest.find(|terms| has_repeated_leader(terms) || outnumber_instances(terms))?;
        terms.iter().map(|term| term.rank.priority).min()
    }

    pub(super) fn is_unstable(&self, now: Duration, only_failures: bool) -> bool {
        let is_short = |term: &PastTerm| {
            !self.has_runs
                && !only_failures
                && !matches!(term.ending, "stepped_down" | "resigned")
                && term.is_short()
        };
        let counts = |term: &&PastTerm| term.is_recent(now) && (term.has_failed() || is_short(term));
        let in_a_row = self.terms.iter().take_while(counts).count();
        let mut latest = (UNSTABLE_TERMS..=in_a_row).map(|count| &self.terms[..count]);
        latest.any(|terms| terms.iter().all(PastTerm::has_failed) || !may_be_deploy(terms))
    }
}

impl PastTerm {
    fn has_failed(&self) -> bool {
        matches!(self.ending, "open" | "lead_ended" | "silent")
    }

    fn is_recent(&self, now: Duration) -> bool {
        now < self.since + UNSTABLE_PERIOD
    }

    fn is_short(&self) -> bool {
        self.released_at.is_some_and(|at| at < self.since + SHORT_TERM)
    }
}

/// A deploy may raise the priority.
fn may_be_deploy(terms: &[PastTerm]) -> bool {
    terms[1..].iter().all(|term| term.rank < terms[0].rank) || !outnumber_instances(terms)
}

/// A deploy stops each instance once: the standbys, the leader, and one that is restarting.
fn outnumber_instances(terms: &[PastTerm]) -> bool {
    terms.iter().all(|term| terms.len() > term.standbys + 2)
}

fn has_repeated_leader(terms: &[PastTerm]) -> bool {
    (1..terms.len()).any(|at| terms[..at].iter().any(|later| later.leader == terms[at].leader))
}
