//! Judges each round by its history alone: what the processes have recorded, and the faults.

mod availability;
mod exceptions;
mod leaders;
mod losses;
mod once;
mod order;
mod periods;
mod progress;
mod queue;
mod takeovers;

use std::collections::BTreeMap;
use std::fmt;

use self::exceptions::Exception;
use self::leaders::Terms;
use self::losses::Losses;
use self::once::ExactlyOnce;
use self::order::Notices;
use self::periods::Successes;
use super::record::{Event, Line};
use super::schedule::Act;
use super::servers::Topology;

pub(super) struct Judge {
    losses: Losses,
    terms: Terms,
    successes: Successes,
    notices: Notices,
    /// Set if nothing fails in the run. The judge then grants no exception.
    exactly_once: Option<ExactlyOnce>,
    pub(super) figures: Figures,
}

/// What one round has shown.
#[derive(Default)]
struct Verdict {
    wrong: Vec<String>,
    granted: Vec<Exception>,
    grants_nothing: bool,
}

impl Verdict {
    /// Notes a broken promise, which is wrong unless the guide has an exception for it.
    fn broken(&mut self, exception: Option<Exception>, what: String) {
        match exception {
            Some(exception) if !self.grants_nothing => self.granted.push(exception),
            _ => self.wrong.push(what),
        }
    }
}

/// How much was tried in all rounds. Times are in microseconds.
#[derive(Default)]
pub(super) struct Figures {
    time_with_faults: u64,
    faults: BTreeMap<Act, usize>,
    new_primaries: usize,
    terms: usize,
    clean_ups: usize,
    periodic_runs: usize,
    accepted_writes: usize,
    refused_writes: usize,
    tasks: usize,
    durable_tasks: usize,
    runs_through_outages: usize,
    results: usize,
    batches: usize,
    longest_gap: u64,
    longest_calm_gap: u64,
    longest_drain: u64,
    granted: BTreeMap<Exception, usize>,
}

impl Judge {
    pub(super) fn new(topology: Topology) -> Self {
        Self {
            losses: Losses::new(topology),
            terms: Terms::default(),
            successes: Successes::default(),
            notices: Notices::default(),
            exactly_once: None,
            figures: Figures::default(),
        }
    }

    /// A judge for planned operations on a cluster.
    pub(super) fn without_exceptions() -> Self {
        Self { exactly_once: Some(ExactlyOnce::default()), ..Self::new(Topology::Cluster) }
    }

    /// Whether the rounds so far have given each check something to check.
    pub(super) fn has_evidence(&self) -> bool {
        let Figures {
            new_primaries,
            clean_ups,
            periodic_runs,
            accepted_writes,
            refused_writes,
            durable_tasks,
            results,
            batches,
            ..
        } = self.figures;
        ![clean_ups, periodic_runs, accepted_writes, durable_tasks, results, batches].contains(&0)
            // Without a fault, hardly any write comes late.
            && (refused_writes > 0 || self.exactly_once.is_some())
            && (new_primaries > 0 || self.losses.topology == Topology::Single)
    }

    /// Returns everything that is wrong with the next round. Its lines are sorted by time.
    pub(super) fn round(&mut self, lines: &[Line]) -> Vec<String> {
        let Self { losses, terms, successes, notices, exactly_once, figures } = self;
        let mut verdict = Verdict { grants_nothing: exactly_once.is_some(), ..Verdict::default() };
        if let Some(exactly_once) = exactly_once {
            exactly_once.judge(lines, &mut verdict);
            availability::judge(lines, &mut verdict);
        }
        losses.read(lines);
        terms.read(lines);
        leaders::judge(terms, losses, &mut verdict);
        successes.judge(lines, terms, losses, &mut verdict);
        notices.judge(lines, &mut verdict);
        queue::judge(lines, losses, &mut verdict);
        figures.runs_through_outages += takeovers::judge(lines, losses, &mut verdict);
        progress::judge(lines, terms, successes, losses, figures, &mut verdict);
        for Line { at, by, event } in lines {
            match event {
                Event::Error { kind, message } if ["Permanent", "System", "Crashed"].contains(&&**kind) => {
                    verdict.broken(None, format!("lasting error: {by} at {at}: {message}"));
                }
                Event::Trouble(what) => verdict.broken(None, format!("trouble: at {at}: {what}")),
                Event::Wrote { token, replaced, .. } if *replaced > Some(*token) => {
                    verdict.broken(None, format!("stale write: {by} at {at}: {event:?}"));
                }
                Event::Wrote { .. } => figures.accepted_writes += 1,
                Event::FencedOff => figures.refused_writes += 1,
                Event::CleanedUp { .. } => figures.clean_ups += 1,
                Event::Completed { .. } => figures.periodic_runs += 1,
                Event::Fault { act, .. } => *figures.faults.entry(*act).or_default() += 1,
                Event::Healed { since } => figures.time_with_faults += at - since,
                Event::Result { .. } => figures.results += 1,
                Event::Counted { .. } => figures.batches += 1,
                Event::Primary { .. } => figures.new_primaries += 1,
                Event::Dispatched { task, .. } => {
                    figures.tasks += 1;
                    figures.durable_tasks += usize::from(task.is_durable);
                }
                _ => {}
            }
        }
        figures.terms = terms.count();
        verdict.granted.iter().for_each(|exception| *figures.granted.entry(*exception).or_default() += 1);
        verdict.wrong
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |us: u64| us as f64 / 1e6;
        writeln!(f, "seconds with faults: {:.0}", seconds(self.time_with_faults))?;
        writeln!(f, "faults: {} {:?}", self.faults.values().sum::<usize>(), self.faults)?;
        writeln!(f, "promotions and restarts of a primary: {}", self.new_primaries)?;
        writeln!(f, "terms: {}", self.terms)?;
        writeln!(f, "clean-ups: {}", self.clean_ups)?;
        writeln!(f, "successful runs of every: {}", self.periodic_runs)?;
        writeln!(f, "fenced writes: {} accepted, {} refused", self.accepted_writes, self.refused_writes)?;
        writeln!(f, "tasks and batches: {}", self.tasks)?;
        writeln!(f, "of them durable: {}", self.durable_tasks)?;
        writeln!(f, "long runs that met a long outage: {}", self.runs_through_outages)?;
        writeln!(f, "results: {}", self.results)?;
        writeln!(f, "final tasks: {}", self.batches)?;
        writeln!(f, "longest without a working leader: {:.1} s", seconds(self.longest_gap))?;
        writeln!(f, "longest once Redis had recovered: {:.1} s", seconds(self.longest_calm_gap))?;
        writeln!(f, "longest drain: {:.1} s", seconds(self.longest_drain))?;
        self.granted.iter().try_for_each(|(exception, count)| writeln!(f, "allowed by {exception}: {count}"))
    }
}
