//! A task never starts over while it runs on a healthy instance, however long the servers were away.

use std::collections::BTreeMap;

use harness::stalls::us;

use super::Verdict;
use super::exceptions::{self, Exception};
use super::losses::Losses;
use crate::chaos::instance::{QUEUES, RECLAIM_DELAY};
use crate::chaos::record::{Event, Kind, Line, Payload, Span};
use crate::chaos::schedule::{Act, OnInstance, OnNetwork, OnServer};
use crate::chaos::servers::Topology;

/// One run of a long task, from its start until it was last seen.
struct Run<'a> {
    instance: &'a str,
    span: Span,
    /// The longest time in which its thread has not run.
    longest_pause: u64,
}

/// Returns how many runs have met an outage that outlasted the reclaim delay.
pub(super) fn judge(lines: &[Line], losses: &Losses, verdict: &mut Verdict) -> usize {
    let runs = long_runs(lines);
    for (task, runs) in &runs {
        for (index, later) in runs.iter().enumerate() {
            let at = later.span.from;
            for run in runs[..index].iter().filter(|run| run.span.to > at) {
                let what = format!(
                    "started over: {task:?} on {} at {at}, while it ran on {}",
                    later.instance, run.instance
                );
                verdict.broken(excuse(run, at, lines, losses), what);
            }
        }
    }

    let is_outage = |act| {
        matches!(act, Act::Blackout | Act::Server(OnServer::Freeze | OnServer::CutOff | OnServer::Restart))
    };
    let outages = Vec::from_iter(
        faults(lines).filter(|(act, _, span)| is_outage(*act) && span.length() > us(RECLAIM_DELAY)),
    );
    runs.values().flatten().filter(|run| outages.iter().any(|(.., span)| span.meets(run.span))).count()
}

fn long_runs(lines: &[Line]) -> BTreeMap<&Payload, Vec<Run<'_>>> {
    let mut runs = BTreeMap::<_, Vec<Run<'_>>>::new();
    for &Line { at, ref by, ref event } in lines {
        match event {
            Event::Started { task, .. } if task.kind == Kind::Long => {
                let span = Span { from: at, to: at };
                runs.entry(task).or_default().push(Run { instance: by, span, longest_pause: 0 });
            }
            Event::Running { task } => {
                let own = runs.get_mut(task).and_then(|runs| runs.iter_mut().rfind(|run| run.instance == by));
                if let Some(run) = own {
                    run.longest_pause = run.longest_pause.max(at - run.span.to);
                    run.span.to = at;
                }
            }
            _ => {}
        }
    }
    runs
}

/// Why another run may start at this time.
fn excuse(run: &Run<'_>, at: u64, lines: &[Line], losses: &Losses) -> Option<Exception> {
    // The task may have waited for a worker on both instances.
    let fetched = Span { from: run.span.from.saturating_sub(us(RECLAIM_DELAY)), to: run.span.from };
    let recently = Span { from: at.saturating_sub(2 * us(RECLAIM_DELAY)), to: at };

    for (act, target, _) in faults(lines).filter(|(.., span)| span.meets(recently)) {
        let is_own = run.instance.starts_with(target);
        match act {
            Act::Deploy => return Some(exceptions::STOPPED_INSTANCE),
            Act::Instance(OnInstance::Stop) if is_own => return Some(exceptions::STOPPED_INSTANCE),
            Act::Network(OnNetwork::Reset | OnNetwork::Close) => {}
            Act::Instance(_) | Act::Network(_) if is_own => return Some(exceptions::SILENT_INSTANCE),
            Act::Partition | Act::Sentinel(_) => return Some(exceptions::SILENT_INSTANCE),
            _ => {}
        }
    }

    let may_lack_delivery = losses.failovers(QUEUES[0]).any(|failover| failover.writes.meets(fetched));
    if run.longest_pause > us(RECLAIM_DELAY) / 4 {
        // The machine is too busy to run the instance.
        Some(exceptions::SILENT_INSTANCE)
    } else if losses.erasures(QUEUES[0]).any(|it| it.meets(Span { to: at, ..fetched })) {
        Some(exceptions::ERASED_TASK)
    } else if losses.interrupted_moves(QUEUES[0]).any(|it| it.meets(Span { to: at, ..fetched })) {
        Some(exceptions::INTERRUPTED_MOVE)
    } else {
        (losses.topology != Topology::Single && may_lack_delivery).then_some(exceptions::LOST_DELIVERY)
    }
}

fn faults(lines: &[Line]) -> impl Iterator<Item = (Act, &str, Span)> {
    lines.iter().filter_map(|line| match &line.event {
        Event::Fault { act, target, since } => Some((*act, &**target, Span { from: *since, to: line.at })),
        _ => None,
    })
}
