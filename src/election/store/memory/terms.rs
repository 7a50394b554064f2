//! What `terms.lua`, `stability.lua` and `turn.lua` do, for the embedded store and the simulation. Times are Unix times.
//!
//! The history of terms decides two exceptions to the ranking of standbys. `rules/succession.rs` has the rules.
//!
//! - A group is *unstable* if its terms keep failing or ending early. Ranks are then ignored, so that a broken instance
//!   with a high priority does not win every time.
//! - If leaders keep stepping down, a standby with a lower priority gets a *turn* as leader, in case they cannot work.
//!   The store gives the turn by *naming* that standby as the successor, as a request to resign can.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::election::model::{InstanceId, Rank};
use crate::election::rules::succession::{SHORT_TERM, TERMS_PER_TURN, UNSTABLE_PERIOD, UNSTABLE_TERMS};
use crate::lua::constants::RING_SIZE;

/// A group's latest terms, including the current one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PastTerms {
    /// The newest first. Shared, because the simulation copies a group's keys at every step.
    terms: Arc<Vec<PastTerm>>,
    /// Whether the group records the runs of a job.
    pub(crate) has_runs: bool,
    /// How many terms have begun since a successor was last named. `None` if a turn is allowed again.
    pub(super) since_named: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PastTerm {
    pub(super) leader: InstanceId,
    pub(super) rank: Rank,
    since: Duration,
    /// How many standbys the group had when the term began.
    standbys: usize,
    released_at: Option<Duration>,
    /// The name of the reason why the term ended, or `open` if none was recorded.
    ending: &'static str,
}

impl PastTerms {
    /// Adds a term that began at `since`, and forgets the oldest if the history is full. `standbys` is how many the
    /// group had then, which later shows how many short terms a rolling deploy explains.
    pub(super) fn begin(&mut self, leader: InstanceId, rank: Rank, since: Duration, standbys: usize) {
        let terms = Arc::make_mut(&mut self.terms);
        terms.insert(0, PastTerm { leader, rank, since, standbys, released_at: None, ending: "open" });
        terms.truncate(RING_SIZE as usize);

        self.count_term_towards_next_turn();
    }

    /// Allows a turn again once `TERMS_PER_TURN` terms have begun since a successor was last named.
    fn count_term_towards_next_turn(&mut self) {
        let Some(earlier_terms) = self.since_named else { return };
        let terms = earlier_terms + 1;
        self.since_named = if terms < TERMS_PER_TURN { Some(terms) } else { None };
    }

    /// Records why the latest term has ended, unless it was released already. `released_at` is `None` for a failure,
    /// which is recorded ahead of the release.
    pub(super) fn end(&mut self, ending: &'static str, released_at: Option<Duration>) {
        if let Some(term) = Arc::make_mut(&mut self.terms).first_mut().filter(|it| it.released_at.is_none()) {
            term.ending = ending;
            term.released_at = released_at;
        }
    }

    /// Removes the latest term, because its win was withdrawn. Nobody has led, so the term must neither
    /// look like a crash nor count towards the next turn.
    pub(super) fn withdraw(&mut self) {
        self.terms = Arc::new(self.terms.iter().skip(1).cloned().collect());
        self.since_named = self.since_named.map(|count| count.saturating_sub(1));
    }

    /// The latest term, if an outage may have ended it. Its leader may then be about to return.
    pub(super) fn latest_if_cut_off(&self) -> Option<&PastTerm> {
        self.terms.first().filter(|term| matches!(term.ending, "open" | "expired" | "lost" | "renew_error"))
    }

    /// The priority that a standby must be below to get a turn as leader, or `None` if no turn is due.
    ///
    /// A turn is due when a step-down ends a streak of short or failed terms. The limit is the lowest priority of any
    /// leader in that streak, so the turn goes to an instance that all those leaders outrank.
    pub(super) fn priority_limit_for_turn(&self, now: Duration) -> Option<i64> {
        let has_stepped_down = self.terms.first()?.ending == "stepped_down";
        let was_successor_named_recently = self.since_named.is_some();
        if !has_stepped_down || was_successor_named_recently {
            return None;
        }

        let mut streaks = self.streaks(now, |term| term.has_failed() || term.is_short());
        // Take the shortest streak that a rolling deploy cannot explain. A deploy ends only one term per instance.
        let streak = streaks.find(|terms| has_repeated_leader(terms) || outnumber_instances(terms))?;
        streak.iter().map(|term| term.rank.priority).min()
    }

    /// Whether the latest [`UNSTABLE_TERMS`] terms are recent, and have all failed.
    pub(super) fn keep_failing(&self, now: Duration) -> bool {
        self.streaks(now, PastTerm::has_failed).next().is_some()
    }

    /// Whether more terms in a row have failed or been cut short than a rolling deploy explains.
    pub(super) fn keep_ending_early(&self, now: Duration) -> bool {
        // If the group records the outcome of each run of its job, a short term may be just a quick run. Only failures
        // count then, and the caller checks those with `keep_failing`.
        if self.has_runs {
            return false;
        }
        let has_ended_early = |term: &PastTerm| {
            let was_voluntary = matches!(term.ending, "stepped_down" | "resigned");
            term.has_failed() || (term.is_short() && !was_voluntary)
        };
        self.streaks(now, has_ended_early).any(|terms| !may_be_deploy(terms))
    }

    /// Yields each streak of recent, unhealthy terms that includes the latest term. The first streak has
    /// [`UNSTABLE_TERMS`] terms, and each further one adds an older term.
    ///
    /// Callers try each length, because a rolling deploy may explain a short streak but not a longer one.
    fn streaks(
        &self,
        now: Duration,
        is_unhealthy: impl Fn(&PastTerm) -> bool,
    ) -> impl Iterator<Item = &[PastTerm]> {
        let longest = self.terms.iter().take_while(|term| term.is_recent(now) && is_unhealthy(term)).count();
        (UNSTABLE_TERMS..=longest).map(|length| &self.terms[..length])
    }
}

impl PastTerm {
    /// Whether its leader has crashed and left it open, or its job has failed or hung.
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

/// Whether a rolling deploy explains these short terms, which are sorted newest first.
fn may_be_deploy(terms: &[PastTerm]) -> bool {
    let newest = &terms[0];
    // A deploy that raises the priority ends with a leader that outranks all those before it.
    let has_raised_rank = terms[1..].iter().all(|earlier| earlier.rank < newest.rank);
    has_raised_rank || !outnumber_instances(terms)
}

/// Whether there are more terms than instances. A deploy cannot cause that many, because it stops each instance once.
fn outnumber_instances(terms: &[PastTerm]) -> bool {
    // The instances are the standbys, the leader, and one that is restarting.
    let instances_during = |term: &PastTerm| term.standbys + 2;
    terms.iter().all(|term| terms.len() > instances_during(term))
}

/// Whether an instance has led in more than one of these terms, which a deploy does not explain.
fn has_repeated_leader(terms: &[PastTerm]) -> bool {
    let leaders: BTreeSet<_> = terms.iter().map(|term| term.leader.as_str()).collect();
    leaders.len() < terms.len()
}
