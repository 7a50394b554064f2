//! An instance in a process of its own: this test binary again. It reads orders, writes reports, and stops gracefully
//! when its input ends.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::process::Stdio;
use std::sync::Mutex;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select};
use harness::fleet::child_command;
use harness::{CAP, Process};
use serde::{Deserialize, Serialize};
use taskrunner::runner::{Context, Error, ErrorKind, Schedule, Task, TaskRunner};

use super::app::{HOUR, Job, Kind, QUEUES, RunResult, TICKS, Verdict, Version, YEAR, final_task, queue};
use super::expected::Event;

/// The process runs this test, which calls [`serve`] when it finds its arguments.
const TEST: &str = "tasks::model::random_operations_on_two_groups_follow_the_rules_of_the_queue";
/// Sets the reports apart from what the test harness prints.
const MARKER: &str = "report: ";

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Report {
    pub(super) event: Event,
    pub(super) id: String,
    pub(super) attempt: u32,
    pub(super) checkpoint: Option<u64>,
}

/// What the test tells a running task to do.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Order {
    Save(u64),
    Then(Job),
    End(Verdict),
}

pub(super) struct Instance {
    process: Process,
    reader: JoinHandle<()>,
}

/// An instance's host name, which is also the beginning of its id.
pub(super) fn host(number: usize) -> String {
    format!("host-{number}-x")
}

impl Instance {
    pub(super) fn start(
        url: &str,
        group: &str,
        number: usize,
        version: Version,
        reports: Sender<(usize, Report)>,
    ) -> Self {
        let mut command = child_command(TEST, (url, group, number, version));
        let mut process = Process::spawn(command.stdout(Stdio::piped()));
        let output = BufReader::new(process.take_stdout());
        let reader = thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if let Some((_, report)) = line.split_once(MARKER) {
                    // The test may have failed already.
                    reports.send((number, serde_json::from_str(report).expect("a report"))).ok();
                }
            }
        });
        Self { process, reader }
    }

    pub(super) fn order(&self, task: usize, order: &Order) {
        let line = serde_json::to_string(&(task, order)).expect("JSON");
        writeln!(self.process.stdin(), "{line}").expect("it reads");
    }

    pub(super) fn stop(mut self) {
        self.process.finish();
        self.reader.join().expect("all reports are valid");
    }

    pub(super) fn kill(self) {
        drop(self.process);
        self.reader.join().expect("all reports are valid");
    }
}

/// Where the running tasks of this process get their orders.
static RUNNING: Mutex<BTreeMap<usize, Sender<Order>>> = Mutex::new(BTreeMap::new());

/// The `main` of such a process.
pub(super) fn serve(url: String, group: String, number: usize, version: Version) {
    log::set_logger(&PauseLog).expect("the only logger");
    log::set_max_level(log::LevelFilter::Info);
    let mut builder = TaskRunner::builder(url, group)
        .queue(queue(QUEUES[0]))
        .add_queue(queue(TICKS))
        .host(host(number))
        .workers(16)
        .interrupt_after(Duration::ZERO)
        .call_limit(CAP)
        .election(move |elector| elector.name(host(number)).ttl(HOUR).wait(Duration::from_millis(500)))
        .task(final_task(), |context: &Context, number| {
            let batch = context.finished_batch().unwrap_or_default();
            report(context, Event::BatchFinished(number, [batch.succeeded, batch.dead, batch.cancelled]))
        })
        .task(Task::new("tick").queue(TICKS), |context: &Context, (name, version)| {
            report(context, Event::Fired(name, version))
        });
    let (input_open, input_closed) = bounded::<()>(0);
    for kind in Kind::ALL.into_iter().chain([Kind::Debounced]).filter(|kind| version.runs(*kind)) {
        let input_closed = input_closed.clone();
        let run =
            move |context: &Context, job: Job| run(context, job.clone(), &input_closed).map(|()| job.number);
        builder = match kind.has_result() {
            true => builder.task_with_result(kind.task().returning(HOUR), run),
            false => builder.task(kind.task(), move |context: &Context, job| run(context, job).map(drop)),
        };
    }
    if version.serves(1) {
        builder = builder.add_queue(queue(QUEUES[1]));
    }
    if version == Version::Old {
        builder = builder.task(Kind::Changed.name(), |_: &Context, _: u32| Verdict::GiveUp.result());
    }
    for name in version.schedules() {
        builder = builder.periodic("tick", &(name, version), Schedule::every(YEAR).name(name));
    }
    let runner = builder.start().expect("it starts");
    for line in io::stdin().lines() {
        let (task, order) = serde_json::from_str(&line.expect("text")).expect("an order");
        RUNNING.lock().expect("no panic")[&task].send(order).expect("the task is running");
    }
    drop(input_open);
    runner.stop(CAP).expect("it stops");
}

fn run(context: &Context, mut job: Job, input_closed: &Receiver<()>) -> RunResult {
    let (number, (sender, orders)) = (job.number, bounded(1));
    RUNNING.lock().expect("no panic").insert(number, sender);
    // With the queue and the headers that it really has, which the model compares.
    let queue = QUEUES.iter().position(|name| *name == context.queue()).unwrap_or(usize::MAX);
    (job.queue, job.headers) = (queue, context.headers().clone());
    report(context, Event::Started(job))?;
    if let Some(verdict) = obey(context, &orders, context.cancelled())? {
        return verdict.result();
    }
    let error = context.sleep(HOUR).expect_err("it should end");
    if error.kind() == ErrorKind::Cancelled {
        // It keeps running, so that other operations meet a cancelled task that has not ended.
        report(context, Event::SawCancellation(number))?;
        if let Some(verdict) = obey(context, &orders, input_closed)? {
            return verdict.result();
        }
    }
    Err(error.into())
}

/// Carries out orders until one ends the run, or `until` disconnects.
fn obey(context: &Context, orders: &Receiver<Order>, until: &Receiver<()>) -> Result<Option<Verdict>, Error> {
    loop {
        let order = select! {
            recv(orders) -> order => order.ok(),
            recv(until) -> _ => None,
        };
        match order {
            Some(Order::Save(cursor)) => {
                context.save_checkpoint(&cursor).and(context.report_progress(cursor, 0))?;
            }
            Some(Order::Then(job)) => context.then(job.kind.task().queue(QUEUES[job.queue]), &job)?,
            Some(Order::End(verdict)) => return Ok(Some(verdict)),
            None => return Ok(None),
        }
    }
}

fn report(context: &Context, event: Event) -> io::Result<()> {
    let checkpoint = context.checkpoint().map_err(io::Error::other)?;
    write(&Report { event, id: context.id().to_owned(), attempt: context.attempt(), checkpoint })
}

fn write(report: &Report) -> io::Result<()> {
    writeln!(io::stdout(), "{MARKER}{}", serde_json::to_string(report)?)
}

/// Reports when this instance learns of a pause or its end, which only its log shows.
struct PauseLog;

impl log::Log for PauseLog {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        for (state, is_paused) in [("paused", true), ("resumed", false)] {
            let is_about = |name| record.args().to_string().ends_with(&format!("queue {name:?} is {state}"));
            if let Some(queue) = QUEUES.iter().position(is_about) {
                write(&Report {
                    event: Event::SawPause(queue, is_paused),
                    id: String::new(),
                    attempt: 0,
                    checkpoint: None,
                })
                .expect("the test reads");
            }
        }
    }

    fn flush(&self) {}
}
