//! At most one leader, at most one job, and increasing tokens.

use std::collections::BTreeMap;

use harness::stalls::us;

use super::Verdict;
use super::exceptions::{self, Exception};
use super::losses::Losses;
use crate::chaos::MS;
use crate::chaos::instance::{JOBS, Job};
use crate::chaos::record::{Event, Line, Span};

/// The terms of all rounds, by job and in the order in which they began.
#[derive(Default)]
pub(super) struct Terms(BTreeMap<String, Vec<Term>>);

#[derive(Debug)]
pub(super) struct Term {
    by: String,
    /// It is also the time of its win, since no clock is set back here.
    pub(super) token: u64,
    /// When its job found it valid.
    pub(super) valid: Span,
    /// Its end according to `on_demote`.
    ended: Option<u64>,
    /// The last deadline that its job has seen.
    deadline: u64,
    /// When its job had cleaned up. A killed job never does.
    cleaned_up: Option<u64>,
    pub(super) has_failed: bool,
    /// Whether it ended because its lease could not be renewed.
    has_lapsed: bool,
    /// Whether it began in this round.
    is_new: bool,
}

impl Terms {
    pub(super) fn read(&mut self, lines: &[Line]) {
        self.0.values_mut().flatten().for_each(|term| term.is_new = false);
        for Line { at, by, event } in lines {
            let (Event::Led { job, token, .. }
            | Event::Demoted { job, token, .. }
            | Event::CleanedUp { job, token, .. }) = event
            else {
                continue;
            };
            let terms = self.0.entry(job.clone()).or_default();
            match (event, terms.iter_mut().rfind(|term| (&term.by, &term.token) == (by, token))) {
                (Event::Led { span, deadline, .. }, Some(term)) if term.valid.from == span.from => {
                    (term.valid, term.deadline) = (*span, *deadline);
                }
                (Event::Led { span, deadline, .. }, _) => {
                    let (by, token) = (by.clone(), *token);
                    terms.push(Term {
                        by,
                        token,
                        valid: *span,
                        ended: None,
                        deadline: *deadline,
                        cleaned_up: None,
                        has_failed: false,
                        has_lapsed: false,
                        is_new: true,
                    });
                }
                (Event::Demoted { ended, reason, .. }, Some(term)) => {
                    (term.ended, term.has_failed) =
                        (Some(*ended), reason == "WorkFailed" || reason == "Silent");
                    term.has_lapsed = reason == "Expired" || reason == "RenewError";
                }
                (Event::CleanedUp { deadline, .. }, Some(term)) => {
                    term.cleaned_up = Some(*at);
                    term.deadline = term.deadline.max(*deadline);
                }
                // It ended before its job began.
                _ => {}
            }
        }
        self.0.values_mut().for_each(|terms| terms.sort_by_key(|term| term.valid.from));
    }

    pub(super) fn of(&self, job: &str) -> &[Term] {
        self.0.get(job).map_or(&[], Vec::as_slice)
    }

    pub(super) fn count(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }
}

impl Term {
    /// The end comes from another clock, so it may be a millisecond off.
    pub(super) fn span(&self) -> Span {
        Span { to: self.valid.to.max(self.ended.map_or(0, |ended| ended - us(MS))), ..self.valid }
    }

    /// Whether its lease had ended by this time, or its next renewal failed. A starved machine can cause that without a fault.
    pub(super) fn lost_lease_around(&self, at: u64, job: &Job) -> bool {
        self.deadline <= at || self.has_lapsed && self.span().to <= at + us(job.ttl)
    }

    /// Until when no other job may start while this one is still cleaning up.
    fn protected_until(&self, job: &Job) -> u64 {
        self.deadline.min(self.span().to + us(job.time_to_clean_up()))
    }
}

pub(super) fn judge(all: &Terms, losses: &Losses, verdict: &mut Verdict) {
    for (job, name) in JOBS.iter().flat_map(|job| job.names().into_iter().map(move |name| (job, name))) {
        let terms = all.of(&name);
        for (index, term) in terms.iter().enumerate() {
            if term.ended.is_some_and(|ended| term.valid.to > ended + us(MS)) {
                verdict.broken(None, format!("valid after its end: {name}: {term:?}"));
            }
            for earlier in terms[..index].iter().filter(|_| term.is_new) {
                let what = |wrong: &str| format!("{wrong}: {name}: {earlier:?} and {term:?}");
                let both = Span { from: term.valid.from, to: term.span().to.min(earlier.span().to) };
                if term.token == earlier.token {
                    verdict.broken(None, what("repeated token"));
                } else if both.from < earlier.span().to {
                    verdict.broken(two_leases(job, both, losses), what("two leaders"));
                } else if term.token < earlier.token {
                    // If two leases overlap, the older term's job can start later, but only within its ttl.
                    let both = Span { from: earlier.valid.from, to: term.valid.from };
                    let exception = two_leases(job, both, losses).filter(|_| both.length() < us(job.ttl));
                    verdict.broken(exception, what("smaller token"));
                } else if let Some(end) = earlier.cleaned_up.filter(|end| both.from < *end) {
                    let both = Span { to: end.min(earlier.protected_until(job)), ..both };
                    let exception = match both.length() {
                        0 => Some(exceptions::LONG_CLEAN_UP),
                        _ => two_leases(job, both, losses),
                    };
                    verdict.broken(exception, what("two jobs"));
                }
            }
        }
    }
}

/// Why two instances may have held the lease throughout this span.
fn two_leases(job: &Job, both: Span, losses: &Losses) -> Option<Exception> {
    let covers = |cause: Span| cause.from <= both.from && both.to <= cause.to + us(job.ttl);
    (!job.is_strict && losses.interrupted_moves(job.group).any(covers))
        .then_some(exceptions::INTERRUPTED_MOVE)
}
