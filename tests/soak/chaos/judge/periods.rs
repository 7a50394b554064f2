//! No period of `every` has a second success.

use std::time::Duration;

use harness::stalls::us;

use super::Verdict;
use super::exceptions::{self, Exception};
use super::leaders::Terms;
use super::losses::Losses;
use crate::chaos::SECOND;
use crate::chaos::instance::{Job, PERIOD};
use crate::chaos::record::{Event, Line, Span};
use crate::chaos::schedule::{Act, OnData, OnInstance, OnServer};

/// A fault that begins this long after a run cannot keep its result from Redis, even on a busy machine.
const TIME_TO_STORE: Duration = Duration::from_millis(300);

/// The successful runs of all rounds, in the order in which they ended.
#[derive(Default)]
pub(super) struct Successes(Vec<Success>);

#[derive(Debug)]
struct Success {
    by: String,
    token: u64,
    run: Span,
    /// The earliest period that it can belong to. Redis chooses that before the job begins, and a fault can delay its reply.
    period: u64,
}

impl Successes {
    pub(super) fn spans(&self) -> impl Iterator<Item = Span> {
        self.0.iter().map(|success| success.run)
    }

    /// Gives each success the earliest period that is free. If that begins after the run did, the run is a repeat.
    pub(super) fn judge(&mut self, lines: &[Line], terms: &Terms, losses: &Losses, verdict: &mut Verdict) {
        let round = Round { job: Job::periodic(), lines, terms, losses };
        for Line { at, by, event } in lines {
            let &Event::Completed { token, since, .. } = event else { continue };
            // Redis started it after the term's win, and after this process's last run.
            let previous = self.0.iter().rfind(|earlier| earlier.by == *by);
            let earliest = period_of(token.max(previous.map_or(0, |earlier| earlier.run.to)));
            let latest = period_of(since);
            let run = Span { from: since, to: *at };
            let mut success = Success { by: by.clone(), token, run, period: earliest.min(latest) };

            for earlier in self.0.iter().filter(|earlier| (earliest..=latest).contains(&earlier.period)) {
                let exception = round.why_repeated(earlier, &success);
                if earlier.period == latest {
                    let what = format!("second success: {}: {earlier:?} and {success:?}", round.job.group);
                    verdict.broken(exception, what);
                }
                if exception.is_none() && earlier.period == success.period {
                    success.period = latest.min(earlier.period + 1);
                }
            }
            self.0.push(success);
        }
    }
}

fn period_of(time: u64) -> u64 {
    time / us(PERIOD)
}

struct Round<'a> {
    job: &'a Job,
    lines: &'a [Line],
    terms: &'a Terms,
    losses: &'a Losses,
}

impl Round<'_> {
    /// Why the second run may not have known of the first. A process always knows of its own.
    fn why_repeated(&self, first: &Success, second: &Success) -> Option<Exception> {
        if first.by == second.by {
            return None;
        }
        // If two leaders overlap, the run that ended first may have begun later.
        let (earlier, later) =
            if first.run.from <= second.run.from { (first, second) } else { (second, first) };
        let between = Span { from: earlier.run.from, to: later.run.from };
        if self.may_be_unstored(earlier) {
            Some(exceptions::UNSTORED_RESULT)
        } else {
            self.may_be_lost([earlier, later], between).then_some(exceptions::LOST_RESULT)
        }
    }

    /// Whether the process died or was cut off, or its lease ended before it could store the result.
    fn may_be_unstored(&self, success: &Success) -> bool {
        let at_risk = Span { to: success.run.to + us(TIME_TO_STORE), ..success.run };
        let term = self.terms.of(self.job.group).iter().rfind(|term| term.token == success.token);
        let prevents_write = |act: Act, target: &str| match act {
            Act::Instance(OnInstance::Kill | OnInstance::Freeze) => success.by.starts_with(target),
            Act::Server(OnServer::Freeze | OnServer::Restart | OnServer::Pause) => true,
            Act::HalfMoveSlot => target == self.job.group,
            _ => false,
        };
        term.is_some_and(|term| term.lost_lease_around(success.run.to, self.job))
            || self.losses.partitions(&success.by).any(|partition| partition.meets(at_risk))
            || self.has_fault(at_risk, prevents_write)
    }

    /// Whether Redis may have lost the result, or the two runs may have used different primaries.
    fn may_be_lost(&self, successes: [&Success; 2], between: Span) -> bool {
        let (losses, group) = (self.losses, self.job.group);
        // After a loss, the old leader can go on for a ttl.
        let recent = Span { from: between.from.saturating_sub(us(self.job.ttl)), ..between };
        let failovers = losses.failovers(group).map(|failover| failover.writes);
        let mut lost = losses.erasures(group).chain(losses.interrupted_moves(group)).chain(failovers);

        // Once a partition has healed, the news needs a Sentinel's next hello and an instance's next poll.
        let unaware = Span { from: recent.from.saturating_sub(us(3 * SECOND)), ..between };
        let uses_old_primary = losses.failovers(group).any(|failover| failover.promoted < between.to)
            && successes.iter().flat_map(|it| losses.partitions(&it.by)).any(|it| it.meets(unaware));

        lost.any(|loss| loss.meets(recent))
            || uses_old_primary
            || self.has_fault(between, |act, target| act == Act::Data(OnData::DeleteTerm) && target == group)
    }

    fn has_fault(&self, during: Span, matches: impl Fn(Act, &str) -> bool) -> bool {
        self.lines.iter().any(|line| match &line.event {
            Event::Fault { act, target, since } => {
                Span { from: *since, to: line.at }.meets(during) && matches(*act, target)
            }
            _ => false,
        })
    }
}

#[test]
fn a_second_success_is_wrong_unless_a_fault_kept_the_first_from_redis() {
    // Times are in tenths of a period.
    let time = |tenths: u64| tenths * us(PERIOD) / 10;
    let success = |by: &str, won, began| Line {
        at: time(began + 2),
        by: by.into(),
        event: Event::Completed { job: Job::periodic().group.into(), token: time(won), since: time(began) },
    };
    let fault = |act, began| Line {
        at: time(began + 1),
        by: "test".into(),
        event: Event::Fault { act: Act::Instance(act), target: "m0".into(), since: time(began) },
    };
    let count_wrong = |lines: &[Line]| {
        let (losses, mut verdict) = (Losses::new(crate::chaos::Topology::Single), Verdict::default());
        Successes::default().judge(lines, &Terms::default(), &losses, &mut verdict);
        verdict.wrong.len()
    };

    let (first, repeat) = (success("m0-0", 100, 100), success("m1-1", 107, 107));
    assert_eq!(count_wrong(&[first.clone(), fault(OnInstance::Stop, 102), repeat.clone()]), 1);
    assert_eq!(count_wrong(&[first.clone(), fault(OnInstance::Kill, 105), repeat.clone()]), 1);
    assert_eq!(count_wrong(&[first.clone(), fault(OnInstance::Kill, 102), repeat]), 0);
    assert_eq!(count_wrong(&[first.clone(), fault(OnInstance::Freeze, 102), success("m0-0", 105, 105)]), 1);
    assert_eq!(count_wrong(&[first, success("m0-0", 100, 110), success("m0-0", 100, 113)]), 1);
    // The first of these can belong to the period before.
    assert_eq!(count_wrong(&[success("m0-0", 109, 110), success("m0-0", 109, 113)]), 0);
}
