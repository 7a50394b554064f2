//! Many producers in one process that share a client, as the handlers of a web server do.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::Server;
use harness::bench::report::{self, Goal};

use crate::link::start_proxy;
use crate::queues::{CONTENDERS, QUEUE, Queue};
use crate::trial::Scenario;
use crate::{goals, tables};

const WARM_UP: Duration = Duration::from_millis(200);
const WINDOW: Duration = Duration::from_secs(1);

/// Its workers are the producers.
pub fn scenarios() -> Vec<Scenario> {
    vec![Scenario {
        name: "producers, 1 ms away",
        workers: 64,
        padding: 0,
        round_trip_ms: Some(1),
        work: None,
    }]
}

/// Prints a table.
pub fn measure(scenarios: &[Scenario], rounds: usize, scale: f64) -> Result<()> {
    tables::header_with_ratio("single dispatches/s");
    for &scenario in scenarios {
        let mut rates = vec![Vec::new(); CONTENDERS.len()];
        let mut order = Vec::from_iter(0..CONTENDERS.len());
        for _ in 0..rounds {
            for &index in &order {
                let (name, queue) = CONTENDERS[index];
                rates[index].push(trial(queue, scenario, WINDOW.mul_f64(scale)).context(name)?);
            }
            order.rotate_left(1);
        }
        let ratio = goals::ratio_to_best_peer(&rates, Goal::AtLeast(1.0));
        report::row(&scenario.to_string(), tables::rate_cells(&rates).into_iter().chain([ratio]));
    }
    Ok(())
}

fn trial(queue: &dyn Queue, scenario: Scenario, window: Duration) -> Result<f64> {
    let server = Server::start();
    let proxy = scenario.round_trip_ms.map(|ms| start_proxy(&server, ms)).transpose()?;
    let port = proxy.as_ref().map_or(server.port(), |proxy| proxy.address.port());
    let producer = queue.producer(&format!("redis://127.0.0.1:{port}"), QUEUE)?;

    let warm_up = producer.dispatch_concurrently(scenario.workers, Instant::now() + WARM_UP)?;
    let from = Instant::now();
    let dispatched = producer.dispatch_concurrently(scenario.workers, from + window)?;
    let rate = dispatched as f64 / from.elapsed().as_secs_f64();

    let stored = queue.unfinished(&mut server.admin(), QUEUE);
    ensure!(stored as usize == warm_up + dispatched, "Redis has {stored} of {} tasks", warm_up + dispatched);
    Ok(rate)
}
