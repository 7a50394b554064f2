//! The events that a process reported about its terms, and whether they agree with each other and with its readings.

use std::collections::BTreeMap;

use super::line::Reading;
use super::proofs::{Gaps, Proven};
use super::{HOLE_US, slack_us};

/// An event of a process; `at_us` is when the process noticed it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    pub(super) at_us: u64,
    pub(super) kind: EventKind,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum EventKind {
    Started,
    Promoted { token: u64 },
    Demoted { token: u64, reason: Reason, ended_us: u64 },
    Missed,
    Stopped,
    Other,
}

impl Event {
    /// Whether it is the last event of its process.
    pub(super) fn is_stopped(&self) -> bool {
        matches!(self.kind, EventKind::Stopped)
    }
}

/// Why a term ended, according to its process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reason {
    Expired,
    Lost,
    RenewError,
    /// The leader gave up leadership: `stepped_down`, `lead_ended` or `stopped`.
    GivenUp,
}

impl Reason {
    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "expired" => Self::Expired,
            "lost" => Self::Lost,
            "renew_error" => Self::RenewError,
            "stepped_down" | "lead_ended" | "stopped" => Self::GivenUp,
            _ => return None,
        })
    }
}

/// When a process noticed that it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Promotion {
    pub token: u64,
    pub at_us: u64,
    /// The process was paused just before, so it may have noticed the promotion long after it happened.
    pub(super) late: bool,
}

/// A term of one process, as far as its beginning and end are known.
#[derive(Debug, Clone, Default)]
pub(super) struct Term {
    pub(super) promoted_us: Option<u64>,
    pub(super) demoted: Option<Demotion>,
    /// From the first to the last true reading.
    pub(super) read: Option<(u64, u64)>,
    /// Readings contradict the events.
    doubtful: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Demotion {
    pub(super) reason: Reason,
    pub(super) ended_us: u64,
    at_us: u64,
}

impl Demotion {
    fn slack_us(&self) -> u64 {
        slack_us(self.ended_us, self.at_us)
    }
}

impl Term {
    /// The period in which the process says that it led, unless readings contradict it. The first reading
    /// replaces a missing end. The last reading replaces a missing beginning, if it is close to the end.
    pub(super) fn claim(&self) -> Option<(u64, u64)> {
        if self.doubtful {
            return None;
        }
        let ended_us = self.demoted.map(|it| it.ended_us.saturating_sub(it.slack_us()));
        let (from_us, to_us) = match (self.promoted_us, ended_us, self.read) {
            (Some(from_us), Some(to_us), _) => (from_us, to_us),
            (Some(from_us), None, Some((read_us, _))) => (from_us, read_us),
            (None, Some(to_us), Some((_, read_us))) if to_us.saturating_sub(read_us) <= HOLE_US => {
                (read_us, to_us)
            }
            _ => return None,
        };
        (from_us < to_us).then_some((from_us, to_us))
    }
}

/// Goes through the events in the order in which they were printed, with their line numbers.
pub(super) fn follow(
    events: &[(usize, Event)],
    gaps: &Gaps,
    faults: &mut Vec<String>,
) -> (Vec<Promotion>, BTreeMap<u64, Term>) {
    let mut promotions = Vec::new();
    let mut terms: BTreeMap<u64, Term> = BTreeMap::new();
    let mut leading: Option<u64> = None;
    // After missed events, the next one may be of either kind.
    let mut missed = false;
    let mut last_us = 0;
    for (index, &(line, Event { at_us, kind })) in events.iter().enumerate() {
        let mut fault = |text: String| faults.push(format!("line {line}: {text}, at {at_us}"));
        if at_us + slack_us(0, 0) < last_us {
            fault(format!("an event of an earlier time than the one before it, {last_us}"));
        }
        last_us = last_us.max(at_us);
        match kind {
            EventKind::Started if index > 0 => fault("started after other events".to_owned()),
            EventKind::Promoted { token } => {
                if let (Some(before), false) = (leading, missed) {
                    fault(format!("promoted twice in a row, to token {token} from {before}"));
                }
                promotions.push(Promotion { token, at_us, late: gaps.explain(at_us) });
                terms.entry(token).or_default().promoted_us.get_or_insert(at_us);
                (leading, missed) = (Some(token), false);
            }
            EventKind::Demoted { token, reason, ended_us } => {
                if leading != Some(token) && !missed {
                    fault(format!("demoted from token {token}, a term it did not have"));
                }
                if ended_us > at_us + slack_us(0, 0) {
                    fault(format!("demoted from token {token} ahead of the end, {ended_us}"));
                }
                terms.entry(token).or_default().demoted.get_or_insert(Demotion { reason, ended_us, at_us });
                (leading, missed) = (None, false);
            }
            EventKind::Missed => missed = true,
            EventKind::Stopped => {
                if let (Some(token), false) = (leading, missed) {
                    fault(format!("stopped while leading under token {token}"));
                }
                leading = None;
            }
            EventKind::Started | EventKind::Other => {}
        }
    }
    (promotions, terms)
}

/// Compares the terms with the readings, which are sorted by time, and adds the terms that only readings show.
pub(super) fn compare(
    terms: &mut BTreeMap<u64, Term>,
    proven: &[Proven],
    readings: &[Reading],
    events: &[(usize, Event)],
    faults: &mut Vec<String>,
) {
    let any = |is: fn(&EventKind) -> bool| events.iter().any(|(_, event)| is(&event.kind));
    // If events were missed, they may have been both the beginning and the end of a term. If the output breaks off,
    // the last term may not have been reported yet.
    let missed = any(|kind| matches!(kind, EventKind::Missed));
    let stopped = any(|kind| matches!(kind, EventKind::Stopped));
    let last_reported = terms.keys().next_back().copied();
    for proof in proven {
        let (from_us, to_us) = proof.bounds();
        let term = terms.entry(proof.token).or_default();
        let read = term.read.unwrap_or((from_us, to_us));
        term.read = Some((read.0.min(from_us), read.1.max(to_us)));
        let Some(demoted) = term.demoted else { continue };
        if !term.doubtful && proof.to_us > demoted.ended_us + demoted.slack_us() {
            term.doubtful = true;
            faults.push(format!(
                "read true at {}, after the end at {}, under token {}",
                proof.to_us, demoted.ended_us, proof.token
            ));
        }
    }
    let samples: Vec<_> = readings.iter().filter_map(Reading::sample).collect();
    for (token, term) in terms {
        if let (None, None, Some((from_us, _))) = (term.promoted_us, term.demoted, term.read)
            && !missed
            && (stopped || last_reported.is_some_and(|last| last > *token))
        {
            faults.push(format!("read true from {from_us} on without any event of token {token}"));
        }
        let (Some(from_us), Some(demoted)) = (term.promoted_us, term.demoted) else { continue };
        let to_us = demoted.ended_us.saturating_sub(demoted.slack_us());
        let within = samples.partition_point(|(at_us, ..)| *at_us < from_us);
        let other = samples[within..]
            .iter()
            .take_while(|(_, done_us, _)| *done_us < to_us)
            .find(|(_, _, read)| *read != Some(*token));
        if let Some((at_us, _, read)) = other {
            term.doubtful = true;
            let read = read.map_or("false".to_owned(), |read| format!("true of token {read}"));
            faults.push(format!("read {read} at {at_us}, within the term of token {token}"));
        }
    }
}
