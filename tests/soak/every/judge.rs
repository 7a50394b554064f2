//! Checks that runs do not overlap, and that each period has one success. All times are Unix microseconds.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use harness::Stalls;
use harness::stalls::us;

use super::fleet::{Event, Line};
use super::{PERIOD, TTL, period_of};

/// What a few round trips may take, without the machine's stalls: to start a run, to store its result, or to hand over.
const ROUND_TRIPS: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Figures {
    runs: usize,
    killed_runs: usize,
    interrupted_runs: usize,
    successes_after_term: usize,
    periods_with_one_success: usize,
    repeats_after_kill: usize,
    repeats_after_stall: usize,
    empty_without_leader: usize,
    empty_after_stall: usize,
    overlaps_after_stall: usize,
}

#[derive(Debug)]
struct Run {
    pid: u32,
    /// It is also the time of the term's win.
    token: u64,
    began: u64,
    /// The line that ended it.
    end: Line,
    /// When its process was killed, if ever.
    killed: Option<u64>,
}

impl Run {
    fn has_succeeded(&self) -> bool {
        matches!(self.end.event, Event::Succeeded { .. })
    }
}

/// Panics if a promise was broken.
pub(super) fn judge(journal: &[Line], periods: Range<u64>, stalls: &Stalls) -> Figures {
    let runs = runs(journal);
    let count = |event| runs.iter().filter(|run| run.end.event == event).count();
    let mut figures = Figures {
        runs: runs.len(),
        killed_runs: count(Event::Killed),
        interrupted_runs: count(Event::Interrupted),
        successes_after_term: count(Event::Succeeded { is_leading: false }),
        ..Figures::default()
    };

    for pair in runs.windows(2).filter(|pair| pair[1].began < pair[0].end.at) {
        let may_overlap = pair[0].pid != pair[1].pid && may_lose_lease(stalls, pair[0].began..pair[1].began);
        assert!(may_overlap, "two runs overlap: {pair:?}");
        figures.overlaps_after_stall += 1;
    }

    let successes = count_successes(&runs, stalls, &mut figures);
    for period in periods {
        let span = period * us(PERIOD)..(period + 1) * us(PERIOD);
        match successes.get(&period) {
            Some(1) => figures.periods_with_one_success += 1,
            Some(_) => {}
            None if idle_time(span.clone(), &runs, journal, stalls) < ROUND_TRIPS => {
                figures.empty_without_leader += 1;
            }
            None => {
                let nearby = runs.iter().filter(|run| period_of(run.began).abs_diff(period) <= 1);
                let nearby = Vec::from_iter(nearby);
                assert!(
                    may_lose_lease(stalls, span.clone()),
                    "no success in {span:?}; runs nearby: {nearby:?}"
                );
                figures.empty_after_stall += 1;
            }
        }
    }
    figures
}

fn runs(journal: &[Line]) -> Vec<Run> {
    let runs = journal.iter().enumerate().filter_map(|(index, &Line { at, pid, event })| {
        let Event::Began { token } = event else { return None };
        let killed = journal.iter().find(|line| line.pid == pid && line.event == Event::Killed);
        // A process can write a little more after the test has noted its kill.
        let end = journal[index..].iter().find(|line| {
            line.pid == pid && matches!(line.event, Event::Succeeded { .. } | Event::Interrupted)
        });
        let end = *end.or(killed).unwrap_or_else(|| panic!("process {pid} has exited during a run"));
        Some(Run { pid, token, began: at, end, killed: killed.map(|line| line.at) })
    });
    runs.collect()
}

/// Returns the number of successes in each period. Panics if one was repeated although its result could be stored.
fn count_successes(runs: &[Run], stalls: &Stalls, figures: &mut Figures) -> BTreeMap<u64, usize> {
    let mut counts = BTreeMap::new();
    let mut next: Option<(u64, &Run)> = None;
    for run in runs.iter().rev().filter(|run| run.has_succeeded()) {
        let mut period = period_of(run.began);
        if let Some((taken, repeat)) = next.filter(|(taken, _)| *taken <= period) {
            let is_elsewhere = repeat.pid != run.pid;
            let boundary = taken * us(PERIOD);
            if is_elsewhere && run.killed.is_some_and(|at| stalls.time_without(run.end.at, at) < ROUND_TRIPS)
            {
                figures.repeats_after_kill += 1;
            } else if is_elsewhere && may_lose_lease(stalls, run.began..run.end.at + us(TTL)) {
                figures.repeats_after_stall += 1;
            } else {
                // A run that Redis started at the very end of a period writes its first line in the next one.
                let may_be_earlier =
                    run.token < boundary && stalls.time_without(boundary, run.began) < ROUND_TRIPS;
                assert!(may_be_earlier, "a period has a second success: {run:?} and {repeat:?}");
                period = taken - 1;
            }
        }
        *counts.entry(period).or_default() += 1;
        next = Some((period, run));
    }
    counts
}

/// The longest time in this span for which an instance could have started a run, and none did.
fn idle_time(span: Range<u64>, runs: &[Run], journal: &[Line], stalls: &Stalls) -> Duration {
    let kills = journal.iter().filter(|line| line.event == Event::Killed);
    let mut busy = Vec::from_iter(kills.map(|kill| (kill.at, kill.at + us(TTL))));
    for (index, run) in runs.iter().enumerate() {
        // Only a kill or a stop explains a run that does not succeed.
        if run.has_succeeded() || runs[index + 1..].iter().all(|later| later.pid != run.pid) {
            busy.push((run.began, run.end.at));
        }
    }
    busy.push((span.end, span.end));
    busy.sort_unstable();

    let (mut longest, mut free_from) = (Duration::ZERO, span.start);
    for (from, to) in busy.into_iter().filter(|(from, _)| *from <= span.end) {
        if from > free_from {
            longest = longest.max(stalls.time_without(free_from, from));
        }
        free_from = free_from.max(to);
    }
    longest
}

/// Whether the machine stalled for so long that a lease may have been lost during this span. A renewal has half a ttl.
pub(super) fn may_lose_lease(stalls: &Stalls, span: Range<u64>) -> bool {
    let window = us(TTL / 2);
    let mut starts = (span.start - us(TTL)..span.end).step_by(10_000);
    starts.any(|from| stalls.within(from, from + window) > window * 3 / 4)
}

impl Figures {
    /// Whether the faults have ended a run in each way.
    pub(super) fn has_evidence(&self) -> bool {
        ![self.killed_runs, self.interrupted_runs, self.successes_after_term].contains(&0)
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "runs: {}", self.runs)?;
        writeln!(f, "of them killed: {}", self.killed_runs)?;
        writeln!(f, "of them interrupted: {}", self.interrupted_runs)?;
        writeln!(f, "of them successful after their term: {}", self.successes_after_term)?;
        writeln!(f, "periods with exactly one success: {}", self.periods_with_one_success)?;
        writeln!(
            f,
            "repeats, since a process died before its result was stored: {}",
            self.repeats_after_kill
        )?;
        writeln!(f, "repeats after a stall of the machine: {}", self.repeats_after_stall)?;
        writeln!(f, "periods without a success, since nobody could lead: {}", self.empty_without_leader)?;
        writeln!(f, "periods without a success after a stall: {}", self.empty_after_stall)?;
        write!(f, "overlaps after a stall: {}", self.overlaps_after_stall)
    }
}
