//! Four queues: a backlog of empty tasks in one, and a trickle in each of the others. The producers are near Redis.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::Server;
use harness::bench::report::{self, median};
use peers::ledger::Ledger;

use crate::link::start_proxy;
use crate::queues::{CONTENDERS, Payload, Producer, QUEUE, Queue};
use crate::trial::{BULK, Scenario, TIMEOUT, wait_for};
use crate::{goals, tables};

/// The first has the backlog.
const QUEUES: [&str; 4] = [QUEUE, "first", "second", "third"];
/// Between the tasks of one trickle: 600 a second.
const INTERVAL: Duration = Duration::from_micros(1667);

pub fn scenarios() -> Vec<Scenario> {
    let name = "four queues, 1 ms away";
    vec![Scenario { name, workers: 100, padding: 0, round_trip_ms: Some(1), work: None }]
}

struct Figures {
    /// Of the backlog, in tasks per second.
    drain_rate: f64,
    /// The median for the tasks of the trickles that were dispatched meanwhile.
    wait_ms: f64,
}

/// Prints two tables.
pub fn measure(scenarios: &[Scenario], rounds: usize, scale: f64) -> Result<()> {
    for &scenario in scenarios {
        let fitted =
            CONTENDERS.iter().map(|(name, queue)| fit_backlog(*queue, scenario, scale).context(*name));
        let backlogs = fitted.collect::<Result<Vec<_>>>()?;

        let mut rates = vec![Vec::new(); CONTENDERS.len()];
        let mut waits = rates.clone();
        for round in 0..rounds {
            for index in (0..CONTENDERS.len()).map(|index| (index + round) % CONTENDERS.len()) {
                let (name, queue) = CONTENDERS[index];
                let figures = trial(queue, scenario, backlogs[index]).context(name)?;
                rates[index].push(figures.drain_rate);
                waits[index].push(figures.wait_ms);
            }
        }

        tables::header_with_ratio("a backlog beside three trickles, tasks/s");
        let ratio = goals::ratio_to_best_peer(&rates, goals::EMPTY_TASKS);
        report::row(&scenario.to_string(), tables::rate_cells(&rates).into_iter().chain([ratio]));
        tables::header("the trickles' median wait, ms");
        report::row(&scenario.to_string(), tables::medians(&waits, f64::min));
    }
    Ok(())
}

/// Runs unreported trials to find a backlog that takes about `scale` seconds to drain.
fn fit_backlog(queue: &dyn Queue, scenario: Scenario, scale: f64) -> Result<usize> {
    let mut backlog = 3 * BULK;
    loop {
        let rate = trial(queue, scenario, backlog)?.drain_rate;
        if backlog as f64 / rate > scale / 3.0 {
            // ChasquiMQ trims its stream at a million entries.
            return Ok(((rate * scale) as usize).next_multiple_of(BULK).clamp(3 * BULK, 500_000));
        }
        backlog *= 3;
    }
}

fn trial(queue: &dyn Queue, scenario: Scenario, backlog: usize) -> Result<Figures> {
    let server = Server::start();
    let mut admin = server.admin();
    let proxy = start_proxy(&server, scenario.round_trip_ms.context("the row has a distance")?)?;
    let near = server.url();

    let producer = queue.producer(&near, QUEUE)?;
    for first in (0..backlog).step_by(BULK) {
        producer.dispatch_many((first..first + BULK).map(payload).collect())?;
    }

    // There is room for trickles that last twice as long as the drain may.
    let ledger = Arc::new(Ledger::new(backlog + 3 * 2 * TIMEOUT.div_duration_f64(INTERVAL) as usize, 0));
    let trickles = Trickles { next_id: backlog.into(), is_over: false.into() };
    let (stop, drained, dispatched) = thread::scope(|scope| {
        let (trickles, near) = (&trickles, &near);
        let threads = Vec::from_iter(
            QUEUES[1..]
                .iter()
                .map(|name| scope.spawn(move || trickles.produce(&*queue.producer(near, name)?))),
        );

        let stop = queue.start_workers(&proxy.url(), &QUEUES, scenario.workers, Arc::clone(&ledger));
        let is_drained = || (queue.unfinished(&mut admin, QUEUE) == 0).then(Instant::now);
        let drain = stop.and_then(|stop| Ok((stop, wait_for("the backlog to drain", is_drained)?)));
        trickles.is_over.store(true, Ordering::SeqCst);

        let (stop, drained) = drain?;
        let joined = threads.into_iter().map(|thread| thread.join().expect("a producer does not panic"));
        anyhow::Ok((stop, drained, joined.collect::<Result<Vec<_>>>()?.concat()))
    })?;

    let is_empty = || QUEUES.iter().all(|name| queue.unfinished(&mut admin, name) == 0).then_some(());
    wait_for("the last acknowledgement", is_empty)?;
    stop()?;
    ledger.verify_first(backlog + dispatched.len())?;

    let first_start = (0..backlog).filter_map(|id| ledger.start_of(id)).min().context("no task ran")?;
    let meanwhile = dispatched.into_iter().filter(|(_, at)| (first_start..drained).contains(at));
    let waits =
        Vec::from_iter(meanwhile.filter_map(|(id, at)| Some((ledger.start_of(id)? - at).as_secs_f64())));
    ensure!(!waits.is_empty(), "the backlog was gone before a trickle's first task");
    let drain_rate = backlog as f64 / (drained - first_start).as_secs_f64();
    Ok(Figures { drain_rate, wait_ms: median(&waits) * 1e3 })
}

fn payload(id: usize) -> Payload {
    Payload { id, padding: String::new() }
}

/// What the producers of the trickles share.
struct Trickles {
    next_id: AtomicUsize,
    is_over: AtomicBool,
}

impl Trickles {
    /// Dispatches at a steady pace. Returns each task's id, and when it was dispatched.
    fn produce(&self, producer: &dyn Producer) -> Result<Vec<(usize, Instant)>> {
        let mut next = Instant::now();
        let mut dispatched = Vec::new();
        while !self.is_over.load(Ordering::SeqCst) {
            // After a slow call, all due tasks go together, so that a busy server gets the same load.
            let now = Instant::now();
            let due = 1 + (now - next).div_duration_f64(INTERVAL) as usize;
            let first = self.next_id.fetch_add(due, Ordering::SeqCst);
            producer.dispatch_many((first..first + due).map(payload).collect())?;
            dispatched.extend((first..first + due).map(|id| (id, now)));

            next += INTERVAL * due as u32;
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        Ok(dispatched)
    }
}
