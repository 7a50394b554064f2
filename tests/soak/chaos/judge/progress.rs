//! Once the servers have recovered, every job runs, the queues drain, and no outdated problem is reported.

use std::time::Duration;

use harness::stalls::us;

use super::leaders::{Term, Terms};
use super::losses::Losses;
use super::periods::Successes;
use super::{Figures, Verdict, exceptions};
use crate::chaos::instance::{HEARTBEAT, JOBS, Job, PERIOD, RUN, SLOWEST_START};
use crate::chaos::record::{Event, Line, Span};
use crate::chaos::recovery::STUCK_AFTER;
use crate::chaos::{MS, SECOND};

/// How long the queues may take to drain. Meanwhile one instance breaks, and the batches that lost a member are cancelled.
const DRAIN: Duration = Duration::from_secs(45);

/// Guarantee 8: a hung job's lease expires, strict mode may park it, and a healthy candidate takes over.
fn takeover(job: &Job) -> Duration {
    let parked = if job.is_strict { job.longest_ttl(1) } else { Duration::ZERO };
    (HEARTBEAT + job.ttl) + parked + (job.ttl + job.wait() + 550 * MS) + start_and_stop(job) + rest(job)
}

/// A job of `every` can hang only once its next run is due.
fn rest(job: &Job) -> Duration {
    if job.is_periodic() { PERIOD - RUN } else { Duration::ZERO }
}

/// When the job has worked, in order. A term without any work is an empty span.
fn work(job: &Job, terms: &[Term], successes: &Successes) -> Vec<Span> {
    let mut spans = Vec::from_iter(terms.iter().map(|term| term.valid));
    if job.is_periodic() {
        // It also leads between its runs, so only their successes count.
        spans.retain(|span| span.length() == 0);
        spans.extend(successes.spans());
        spans.sort_by_key(|span| span.from);
    }
    spans
}

/// What a service adds to each handover. The other jobs start and clean up within the bound.
fn start_and_stop(job: &Job) -> Duration {
    if job.is_service() { SLOWEST_START + job.clean_up() } else { Duration::ZERO }
}

pub(super) fn judge(
    lines: &[Line],
    terms: &Terms,
    successes: &Successes,
    losses: &Losses,
    figures: &mut Figures,
    verdict: &mut Verdict,
) {
    let calm = lines.iter().find(|line| line.event == Event::Calm).expect("a round ends calmly").at;
    let end = lines[lines.len() - 1].at;
    let mut check = |name: &str, span: Span, bound: Duration, wrong: String| {
        let is_late = |span: Span| span.length() > us(bound) + stalled(lines, span);
        if is_late(span) {
            // A busy machine can cause a failover at any time. The bound then counts from its end.
            let failovers = losses.failovers(name).filter(|it| it.promoted > calm && it.writes.meets(span));
            let from = failovers.map(|it| it.writes.to).max().filter(|&from| !is_late(Span { from, ..span }));
            verdict.broken(from.map(|_| exceptions::NO_PRIMARY), format!("{wrong} in {span:?}"));
        }
    };
    for (job, name) in JOBS.iter().flat_map(|job| job.names().into_iter().map(move |name| (job, name))) {
        let (mut worked, mut broken_terms) = (0, 0);
        let spans = work(job, terms.of(&name), successes).into_iter();
        for span in spans.chain([Span { from: end, to: u64::MAX }]) {
            if span.length() == 0 {
                broken_terms += u32::from(span.from > calm);
                continue;
            }
            if worked > 0 {
                figures.longest_gap = figures.longest_gap.max(span.from.saturating_sub(worked));
            }
            let gap = Span { from: worked.max(calm), to: span.from };
            figures.longest_calm_gap = figures.longest_calm_gap.max(gap.length());
            // "Each term that a broken instance wins first adds its own length", and only one is broken.
            let bound = takeover(job) + broken_terms.min(1) * (HEARTBEAT + job.ttl + start_and_stop(job));
            check(job.group, gap, bound, format!("no working leader: {name}"));
            (worked, broken_terms) = (worked.max(span.to), 0);
        }
    }
    for line in lines {
        if line.event == Event::Drained {
            let span = Span { from: calm, to: line.at };
            figures.longest_drain = figures.longest_drain.max(span.length());
            check("the queues", span, DRAIN, "not drained".to_owned());
        }
    }
    for line in lines {
        if let Event::Problem { kind, group, text, since } = &line.event {
            let job =
                JOBS.iter().find(|job| kind.starts_with("Failing") && group.as_deref() == Some(job.group));
            // Any success of `every` ends its streak of failures.
            let job = job.filter(|job| !job.is_periodic());
            let names = job.into_iter().flat_map(Job::names).filter(|name| text.contains(name));
            let holds =
                names.map(|name| is_unproven(terms, &name, *since)).reduce(|a, b| a && b) == Some(true);
            verdict.broken(holds.then_some(exceptions::RECENT_FAILURES), format!("outdated problem: {text}"));
        }
    }
}

fn stalled(lines: &[Line], within: Span) -> u64 {
    let stalls = lines.iter().filter_map(|line| match line.event {
        Event::Stalled { since } => Some(Span { from: since.max(within.from), to: line.at.min(within.to) }),
        _ => None,
    });
    stalls.map(Span::length).sum()
}

/// Whether the job's term was too young at this time to end its streak of failures. Redis may have missed the last few of those.
fn is_unproven(terms: &Terms, job: &str, at: u64) -> bool {
    let terms = terms.of(job);
    let failed = terms.iter().enumerate().filter(|(_, term)| term.has_failed);
    let lengths = failed.rev().take(5).map(|(index, term)| recorded_length(term, terms.get(index + 1)));
    lengths.max().zip(terms.last()).is_some_and(|(failed, term)| {
        Span { to: at.min(term.valid.to), ..term.valid }.length() <= us(STUCK_AFTER).max(2 * failed)
    })
}

/// The most that Redis can have recorded as the length of a failed term. It counts from the win until it hears of the
/// failure, which a fault can delay until the next term begins.
fn recorded_length(term: &Term, next: Option<&Term>) -> u64 {
    Span { from: term.token, to: term.span().to.max(next.map_or(0, |next| next.valid.from)) }.length()
}

#[test]
fn a_report_of_failures_holds_until_a_term_is_twice_as_long_as_redis_has_seen_the_failed_one() {
    let (job, seconds) = ("work", |count: u32| us(count * SECOND));
    let led = |won, from, to| {
        let span = Span { from: seconds(from), to: seconds(to) };
        Event::Led { job: job.into(), token: seconds(won), span, deadline: span.to, is_working: true }
    };
    let failure = Event::Demoted {
        job: job.into(),
        token: seconds(1),
        ended: seconds(11),
        reason: "WorkFailed".into(),
    };
    let verdict_after = |age: u32| {
        let (text, since) = (job.to_owned(), seconds(13 + age));
        let problem = Event::Problem { kind: "Failing".into(), group: Some(job.into()), text, since };
        // The job has run for 9 s. Redis has counted up to 12 s, from the win at 1 s until the next term at 13 s.
        let events = [led(1, 2, 11), failure.clone(), led(13, 13, 60), Event::Calm, problem];
        let lines = events.map(|event| Line { at: seconds(60), by: "m0-0".into(), event });
        let (mut terms, mut verdict) = (Terms::default(), Verdict::default());
        terms.read(&lines);
        let losses = Losses::new(crate::chaos::Topology::Single);
        judge(&lines, &terms, &Successes::default(), &losses, &mut Figures::default(), &mut verdict);
        verdict.wrong
    };
    assert_eq!(verdict_after(24), [""; 0]);
    assert_eq!(verdict_after(25), ["outdated problem: work"]);
}
