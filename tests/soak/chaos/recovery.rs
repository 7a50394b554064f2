//! The end of a round: waits for the jobs, the queues and the problems, and records what it sees for the judge.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use harness::CAP;
use harness::stalls::{now_us, us};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use taskrunner::election::RedisStore;
use taskrunner::runner::{Monitor, ProblemKind, Severity};

use super::instance::{GROUP, Health, JOBS, Job, Order, PRODUCERS, QUEUES};
use super::network::INSTANCES;
use super::record::{Event, Line, Reader};
use super::schedule::Round;
use super::setup::{Deployment, Setup};
use super::{MS, SECOND};

/// Replaces the minute for which `problems` waits before it reports stuck work, or trusts work that had failed.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(3);

pub(super) fn run(setup: &Setup, round: &Round, history: &mut Reader) {
    (0..INSTANCES).for_each(|machine| setup.order(machine, Order::Dispatch(false)));
    setup.servers.wait_until_healthy();
    setup.recorder.add(Event::Calm);
    wait_for_jobs(setup, history);
    break_a_leader(setup, round.seed, history);
    wait_for_rest(setup, history);
}

/// Waits until the producers have paused, the queues are empty and all instances agree. Then it records the problems.
pub(super) fn wait_for_rest(setup: &Setup<impl Deployment>, history: &mut Reader) {
    let monitor = Monitor::new(RedisStore::open(&setup.servers.url()).expect("a valid URL"));
    let paused = |lines: &[Line]| lines.iter().filter(|line| line.event == Event::Paused).count();
    expect(setup, "the producers do not pause", || paused(history.lines()) == INSTANCES * PRODUCERS);
    let (mut left, mut empty_polls) = (Vec::new(), 0);
    wait(setup, || {
        // One poll can miss a task that moves between two keys.
        left = work_left(&monitor, empty_polls >= 3).unwrap_or_else(|error| vec![error.to_string()]);
        empty_polls = if left.is_empty() { empty_polls + 1 } else { 0 };
        empty_polls > 3
    });
    setup.recorder.add(Event::Drained);
    if !left.is_empty() {
        setup.recorder.add(Event::Trouble(format!("work is left: {left:?}")));
    }
    wait_for_agreement(setup, history);
    record_problems(setup, &monitor);
    (0..INSTANCES).for_each(|machine| drop(setup.claim(machine)));
}

/// Waits until every job has done some new work.
pub(super) fn wait_for_jobs(setup: &Setup<impl Deployment>, history: &mut Reader) {
    let since = now_us();
    expect(setup, "a job does not run", || {
        let working = BTreeSet::from_iter(workers(history.lines(), since).map(|(job, _)| job));
        working.len() == JOBS.iter().flat_map(Job::names).count()
    });
}

/// Waits until all instances name the same leaders.
fn wait_for_agreement(setup: &Setup<impl Deployment>, history: &mut Reader) {
    let since = now_us();
    expect(setup, "the instances disagree on the leaders", || {
        let views = BTreeMap::from_iter(history.lines().iter().filter_map(|line| match &line.event {
            Event::Knows(tokens) if line.at > since => Some((&line.by, tokens)),
            _ => None,
        }));
        let agree = views.len() == INSTANCES
            && views.values().all(|it| !it.contains(&None) && Some(it) == views.values().next());
        (0..INSTANCES).filter(|_| !agree).for_each(|machine| setup.order(machine, Order::NameLeaders));
        agree
    });
}

/// The jobs that have worked after this time, each with a line that shows it.
fn workers(lines: &[Line], since: u64) -> impl Iterator<Item = (&String, &Line)> {
    lines.iter().filter_map(move |line| match &line.event {
        Event::Led { job, span, is_working: true, .. } if span.to > since => Some((job, line)),
        _ => None,
    })
}

/// Breaks a leader until others have taken its jobs. No other fault can end its terms now.
fn break_a_leader(setup: &Setup, seed: u64, history: &mut Reader) {
    let mut dice = StdRng::seed_from_u64(seed);
    let health = if dice.random() { Health::Failing } else { Health::Hanging };
    let job = JOBS.iter().flat_map(Job::names).choose(&mut dice).expect("there are jobs");
    let last = workers(history.lines(), 0).filter(|it| *it.0 == job).max_by_key(|(_, line)| line.at);
    let leads = |machine: &usize| last.is_some_and(|(_, line)| line.by.starts_with(&format!("m{machine}-")));
    let Some(machine) = (0..INSTANCES).find(leads) else { return };
    setup.order(machine, Order::Be(health));
    thread::sleep(SECOND / 2);
    wait_for_jobs(setup, history);
    setup.order(machine, Order::Be(Health::Working));
}

/// The work left in the queues. If `cancels`, it cancels the batches that still wait, as the guide advises for lost members.
fn work_left(monitor: &Monitor, cancels: bool) -> Result<Vec<String>, Box<dyn Error>> {
    let mut left = Vec::new();
    for queue in QUEUES {
        let client = monitor.client(GROUP)?.for_queue(queue)?;
        let it = client.stats()?;
        let permits: u64 = it.limits.iter().map(|limit| limit.admitted).sum();
        if [permits, it.length, it.pending, it.failing, it.limited, it.delayed, it.outbox, it.dead_letters]
            != [0; 8]
        {
            left.push(format!("{it:?}"));
        }
        if cancels && left.is_empty() {
            // A batch whose producer died before sealing it stays for a day.
            for batch in client.unfinished_batches(10_000)?.iter().filter(|batch| batch.total.is_some()) {
                if !batch.is_cancelled {
                    client.cancel_batch(&batch.id)?;
                }
                left.push(format!("{batch:?}"));
            }
        }
    }
    Ok(left)
}

fn record_problems(setup: &Setup<impl Deployment>, monitor: &Monitor) {
    let (mut found, mut since) = (Ok(Vec::new()), 0);
    wait(setup, || {
        since = now_us();
        found = monitor.snapshot().map(|snapshot| snapshot.stuck_after(STUCK_AFTER).problems());
        let Ok(problems) = &mut found else { return false };
        problems.retain(|problem| problem.severity == Severity::Critical);
        // A job's failures can rightly stay a problem for minutes. The judge checks those.
        problems.iter().all(|it| {
            it.queue.is_none() && matches!(it.kind, ProblemKind::Failing | ProblemKind::FailingShards)
        })
    });
    match found {
        Ok(problems) => problems.into_iter().for_each(|it| {
            let text = format!("{}. {}", it.summary, it.cause);
            let kind = format!("{:?}", it.kind);
            setup.recorder.add(Event::Problem { kind, group: it.group, text, since });
        }),
        Err(error) => setup.recorder.add(Event::Trouble(format!("the problems cannot be read: {error}"))),
    }
}

fn expect(setup: &Setup<impl Deployment>, otherwise: &str, holds: impl FnMut() -> bool) {
    if !wait(setup, holds) {
        setup.recorder.add(Event::Trouble(otherwise.to_owned()));
    }
}

/// Waits for a condition, for longer than any bound of the judge. Records when the machine stalls meanwhile.
fn wait(setup: &Setup<impl Deployment>, mut holds: impl FnMut() -> bool) -> bool {
    let began = Instant::now();
    while began.elapsed() < 2 * CAP {
        if holds() {
            return true;
        }
        let since = now_us();
        thread::sleep(250 * MS);
        if now_us() > since + us(300 * MS) {
            setup.recorder.add(Event::Stalled { since });
        }
    }
    false
}
