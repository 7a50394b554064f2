//! Three runners with 1 to 100 workers each, and a target of 10 s. The loads' times are divided by [`SPEED`].

use std::collections::VecDeque;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use crossbeam_channel::{Sender, unbounded};
use harness::bench::report::{self, Goal, STAGE_LIMIT, number};
use harness::loads::{Arrival, DURATION, Workload, needed_workers};
use harness::{Server, wait_until};
use taskrunner::runner::{Builder, Client, Context, Load, Task, TaskRunner};

const SPEED: u32 = 20;
const TARGET: Duration = Duration::from_secs(10);
const RUNNERS: u32 = 3;
const MAX_WORKERS: u32 = 100;

/// When the task was dispatched, since the trial began, and how long it takes.
type Payload = (Duration, Duration);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Sizing {
    Autoscale,
    /// The runners are replaced 30 s apart, each while it leads, from the middle of the load on.
    AutoscaleWithDeploy,
    /// The target is ten times as long.
    AutoscaleWithLongTarget,
    /// 1.5 times what the work needs on average.
    Fixed,
    /// A policy of `length × average / target`.
    Proportional,
}

struct Outcome {
    late_percent: f64,
    /// The average pool, as a multiple of what the work needs.
    pool: f64,
    /// How many decisions the last leader published while tasks arrived.
    resizes: f64,
}

/// The six loads run side by side, each on its own server.
pub(crate) fn print_loads() -> Result<()> {
    let all = [
        Sizing::Autoscale,
        Sizing::AutoscaleWithDeploy,
        Sizing::AutoscaleWithLongTarget,
        Sizing::Fixed,
        Sizing::Proportional,
    ];
    let mut steady_resizes = 0.0;
    for sizing in all.into_iter().filter(|sizing| sizing.is_autoscale() || !report::is_quick()) {
        let trials = Workload::ALL.map(|load| (load, thread::spawn(move || trial(load, sizing))));
        report::header(&[&format!("{sizing:?}"), "% late", "pool ÷ need", "resizes"]);
        for (load, trial) in trials {
            let Outcome { late_percent, pool, resizes } = trial.join().expect("the trial does not panic")?;
            let cell =
                |has_goal, most, value| if has_goal { Goal::AtMost(most).cell(value) } else { number(value) };
            let late = cell(sizing.is_autoscale(), 1.0, late_percent);
            let pool = cell(sizing.is_autoscale() && load != Workload::Bursts, 1.5, pool);
            if (sizing, load) == (Sizing::Autoscale, Workload::Steady) {
                steady_resizes = resizes;
            }
            let is_calm = (sizing, load) == (Sizing::AutoscaleWithLongTarget, Workload::Steady);
            report::row(&format!("{load:?}"), [late, pool, cell(is_calm, steady_resizes / 4.0, resizes)]);
        }
    }
    Ok(())
}

/// 1,000 tasks of 2 s may start at 10 a second. The time counts from their dispatch to an idle group.
pub(crate) fn print_rate_limit() -> Result<()> {
    const TASKS: u32 = 1000;
    // Each start takes a trip to Redis, and those cannot be sped up.
    let speed = 5;
    let period = Duration::from_secs(1) / speed;
    // The burst that this rate has by default at its real speed.
    let task = Task::<()>::new("limited").rate_limit(10, period).burst(1);
    let server = Server::start();
    let (started, starts) = unbounded();
    let runners = Result::<Vec<_>, _>::from_iter((0..RUNNERS).map(|_| {
        let started = started.clone();
        let handler = move |context: &Context, ()| {
            started.send(()).ok();
            context.sleep(2 * period)
        };
        TaskRunner::builder(server.url(), "bench")
            .autoscale(1..=MAX_WORKERS, TARGET / speed)
            .decide_every(5 * period)
            .task(&task, handler)
            .start()
    }))?;
    wait_until(|| workers(&runners) == RUNNERS);

    let began = Instant::now();
    Result::<Vec<_>, _>::from_iter(task.dispatch_many(runners[0].client(), [(); TASKS as usize]))?;
    (0..TASKS).try_for_each(|_| starts.recv_timeout(STAGE_LIMIT))?;
    let percent = 100.0 * (period * TASKS / 10).div_duration_f64(began.elapsed());
    report::header(&["", "% of the rate"]);
    report::row("a rate-limited backlog", [Goal::AtLeast(90.0).cell(percent)]);
    Ok(())
}

/// One runner gets 2,000 tasks of 1 ms each second, for 60 decisions.
pub(crate) fn print_flood() -> Result<()> {
    let on_one = flood(&["queue"])?;
    let on_four = flood(&["queue", "second", "third", "fourth"])?;
    report::header(&["average pool", "one queue", "four queues"]);
    report::row("a flood of short tasks", [number(on_one), Goal::AtMost(1.5 * on_one).cell(on_four)]);
    Ok(())
}

/// Returns the average pool.
fn flood(queues: &[&str]) -> Result<f64> {
    const ROUNDS: u32 = 1500;
    const ROUND: Duration = Duration::from_millis(10);
    const TASKS_PER_ROUND: usize = 20;
    let server = Server::start();
    let builder = Sizing::Autoscale
        .builder(&server, 0.0)
        .task("job", |context: &Context, (): ()| context.sleep(Duration::from_millis(1)));
    let runner = queues[1..].iter().fold(builder, |builder, queue| builder.add_queue(*queue)).start()?;
    let clients =
        Result::<Vec<_>, _>::from_iter(queues.iter().map(|queue| runner.client().for_queue(queue)))?;

    let began = Instant::now();
    let mut workers = 0;
    for round in 0..ROUNDS {
        thread::sleep((ROUND * round).saturating_sub(began.elapsed()));
        for client in &clients {
            Result::<Vec<_>, _>::from_iter(
                client.dispatch_many("job", vec![(); TASKS_PER_ROUND / queues.len()]),
            )?;
        }
        workers += runner.activity().workers;
    }
    Ok(f64::from(workers) / f64::from(ROUNDS))
}

impl Sizing {
    fn is_autoscale(self) -> bool {
        matches!(self, Self::Autoscale | Self::AutoscaleWithDeploy | Self::AutoscaleWithLongTarget)
    }

    fn target(self) -> Duration {
        if self == Self::AutoscaleWithLongTarget { 10 * TARGET / SPEED } else { TARGET / SPEED }
    }

    /// `need` is how many workers the whole group needs on average.
    fn builder(self, server: &Server, need: f64) -> Builder {
        let builder = TaskRunner::builder(server.url(), "bench")
            .decide_every(Duration::from_secs(5) / SPEED)
            .measure_every(Duration::from_secs(60) / SPEED);
        match self {
            Self::Autoscale | Self::AutoscaleWithDeploy | Self::AutoscaleWithLongTarget => {
                builder.autoscale(1..=MAX_WORKERS, self.target())
            }
            Self::Fixed => builder.workers((1.5 * need / f64::from(RUNNERS)).round() as u32),
            Self::Proportional => builder.max_workers(MAX_WORKERS).capacity(|load: &Load| {
                let workers = load.length as f64 * load.average.div_duration_f64(TARGET / SPEED);
                (workers / f64::from(load.instances)).ceil() as u32
            }),
        }
    }
}

fn trial(load: Workload, sizing: Sizing) -> Result<Outcome> {
    let tasks = load.tasks(1);
    let need = needed_workers(&tasks);
    let server = Server::start();
    let (waited, waits) = unbounded();
    let began = Instant::now();
    let start = || with_handler(sizing.builder(&server, need), began, waited.clone()).start();
    let mut runners = Result::<Vec<_>, _>::from_iter((0..RUNNERS).map(|_| start()))?;

    let mut deploys = VecDeque::new();
    if sizing == Sizing::AutoscaleWithDeploy {
        deploys.extend((0..RUNNERS).map(|step| (DURATION / 2 + Duration::from_secs(30) * step) / SPEED));
    }
    let mut pools = Vec::new();
    thread::scope(|scope| {
        let producer = scope.spawn(|| produce(&server, &tasks, began));
        while !producer.is_finished() {
            if deploys.front().is_some_and(|at| *at <= began.elapsed()) {
                deploys.pop_front();
                let leader = runners.iter().position(TaskRunner::is_leader).unwrap_or(0);
                let old = std::mem::replace(&mut runners[leader], start()?);
                scope.spawn(move || old.stop(STAGE_LIMIT).expect("it stops"));
            }
            pools.push(f64::from(workers(&runners)));
            thread::sleep(Duration::from_secs(1) / SPEED);
        }
        producer.join().expect("the producer does not panic")
    })?;

    let resizes = match sizing {
        Sizing::Fixed => 0.0,
        _ => server.command(&["HGET", "taskrunner:bench:capacity", "sequence"]).text().parse()?,
    };

    // A task that has not started after this is late.
    thread::sleep(sizing.target());
    let in_time = waits.try_iter().filter(|wait| *wait <= sizing.target()).count();
    ensure!(in_time <= tasks.len(), "a task ran twice");
    if sizing.is_autoscale() {
        // An idle group returns to its minimum.
        wait_until(|| workers(&runners) == RUNNERS);
    }
    for runner in runners {
        runner.stop(STAGE_LIMIT)?;
    }
    Ok(Outcome {
        late_percent: 100.0 * (tasks.len() - in_time) as f64 / tasks.len() as f64,
        pool: pools.iter().sum::<f64>() / pools.len() as f64 / need,
        resizes,
    })
}

/// Its tasks report their wait, and finish during a stop.
fn with_handler(builder: Builder, began: Instant, waited: Sender<Duration>) -> Builder {
    builder.task("job", move |_: &Context, (dispatched, takes): Payload| {
        waited.send(began.elapsed() - dispatched)?;
        thread::sleep(takes);
        anyhow::Ok(())
    })
}

/// Dispatches each task at its time.
fn produce(server: &Server, mut tasks: &[Arrival], began: Instant) -> Result<()> {
    let client = Client::builder(server.url(), "bench").connect()?;
    let job = Task::<Payload>::new("job");
    while let Some(next) = tasks.first() {
        thread::sleep((next.at / SPEED).saturating_sub(began.elapsed()));
        let now = began.elapsed();
        let (due, later) = tasks.split_at(tasks.partition_point(|task| task.at / SPEED <= now));
        Result::<Vec<_>, _>::from_iter(
            job.dispatch_many(&client, due.iter().map(|task| (now, task.takes / SPEED))),
        )?;
        tasks = later;
    }
    Ok(())
}

fn workers(runners: &[TaskRunner]) -> u32 {
    runners.iter().map(|runner| runner.activity().workers).sum()
}
