//! The dashboard with a million waiting tasks, 100,000 dead letters and 100 groups.
//!
//! `cargo bench --features cli --bench dashboard` prints the figures. It marks a missed goal: a
//! page that takes 200 ms, a process of 50 MB, an open page that costs a busy queue 5 %, `keep_finished` costing tasks of 1 ms
//! 10 %, or a scrape of 10 s or 80 MB among 10,000 finished groups.
//! `-- --check` fails on those, and `-- --quick` uses less data.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

mod crowded;
mod finished;
mod system;

use std::convert::Infallible;
use std::io::{BufRead, BufReader};
use std::process::{Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use harness::bench::report::{self, Goal, STAGE_LIMIT, median, number, percentile};
use harness::{Process, Server, http};
use system::System;
use taskrunner::runner::{Context, TaskRunner, TaskState};

const PAGE_MS: Goal = Goal::AtMost(200.0);
const MEMORY_MB: Goal = Goal::AtMost(50.0);
const OPEN_PAGE_RATIO: Goal = Goal::AtLeast(0.95);
const ENDED_ID: &str = "0-1";
/// The length of one trial, in which the overview and the busy queue's page are loaded once. An open page reloads
/// only every 5 s.
const TRIAL: Duration = Duration::from_secs(4);
/// The busy queue's producer stays this many tasks ahead.
const BACKLOG: usize = 20_000;

fn main() -> ExitCode {
    report::refuse_own_arguments();
    let (waiting, dead, pairs) =
        if report::is_quick() { (20_000, 2000, 2) } else { (1_000_000, 100_000, 15) };
    let server = Server::start();
    report::setup(&server);
    crowded::measure();
    finished::compare(pairs.min(5));
    let system = System::fill(&server, waiting, dead);
    let dashboard = Dashboard::start(&server.url());

    report::header(&["page (ms)", "median of 20", "first", "slowest"]);
    for (label, path) in pages(&system) {
        let times = [(); 20].map(|()| dashboard.load(&path));
        print_times(&label, &times, PAGE_MS);
    }

    let steps = dashboard.search("nobody@example.com");
    print_times("one step of a search", &steps, PAGE_MS);
    println!("\nThe search read all tasks in {} s.", number(steps.iter().sum::<f64>() / 1000.0));

    let rates = throughput(&server, &dashboard, pairs);
    let ratios = Vec::from_iter(rates.iter().map(|[closed, open]| open / closed));
    let [closed, open] =
        [0, 1].map(|side| number(median(&Vec::from_iter(rates.iter().map(|pair| pair[side])))));
    report::header(&[&format!("{pairs} pairs"), "no page open", "overview and queue open", "ratio"]);
    report::row("no-op tasks/s", [closed, open, report::ratio_cell(&ratios, Some(OPEN_PAGE_RATIO))]);
    println!("\nPeak resident memory in MB: {}", MEMORY_MB.cell(dashboard.peak_memory_mb()));
    report::verdict()
}

fn print_times(label: &str, times: &[f64], goal: Goal) {
    report::row(label, [goal.cell(median(times)), number(times[0]), number(percentile(times, 100))]);
}

/// The label and the path of each page.
fn pages(system: &System) -> Vec<(String, String)> {
    let big = "group=big&queue=queue";
    let pages = [
        ("overview", "/".to_owned()),
        ("metrics", "/metrics".to_owned()),
        ("election with 50 runs", "/election?group=job-0".to_owned()),
        ("shards", "/shards?group=shards-0".to_owned()),
        ("queue", format!("/queue?{big}")),
        ("dead letters by cause", format!("/dead?{big}")),
        ("dead letters of one cause", format!("/dead?{big}&task=job1&pattern=order+*:+HTTP+501")),
        ("queue, last day", format!("/queue?{big}&span=day")),
        ("confirm a requeue", format!("/requeue?{big}&task=job1&pattern=order+*:+HTTP+501")),
        ("confirm a purge", format!("/purge?{big}&state=waiting")),
        ("filter by name, no match", format!("/tasks?{big}&state=waiting&task=none")),
        ("a waiting task", format!("/task?{big}&id={}", system.waiting_id)),
        ("a dead task", format!("/task?{big}&id=1-999")),
        ("an ended task", format!("/task?{big}&id={ENDED_ID}")),
    ];
    let lists =
        TaskState::ALL.iter().map(|state| (format!("{state} tasks"), format!("/tasks?{big}&state={state}")));
    pages.into_iter().map(|(label, path)| (label.to_owned(), path)).chain(lists).collect()
}

/// For each pair, the tasks per second without and with an open page. The order within a pair alternates.
fn throughput(server: &Server, dashboard: &Dashboard, pairs: usize) -> Vec<[f64; 2]> {
    static DONE: AtomicUsize = AtomicUsize::new(0);
    let count = |_: &Context, _: u32| {
        DONE.fetch_add(1, Ordering::Relaxed);
        Ok::<_, Infallible>(())
    };
    let runner = TaskRunner::builder(server.url(), "busy").task("job", count).start().expect("it starts");
    let (client, done, mut sent) = (system::client(server, "busy"), || DONE.load(Ordering::Relaxed), 0);
    let mut trial = |is_open: bool| {
        let (began, before) = (Instant::now(), done());
        thread::scope(|scope| {
            let page = is_open.then(|| {
                scope.spawn(|| ["/", "/queue?group=busy&queue=queue"].map(|path| dashboard.load(path)))
            });
            while began.elapsed() < TRIAL || page.as_ref().is_some_and(|page| !page.is_finished()) {
                if sent < done() + BACKLOG {
                    system::dispatch(&client, 500);
                    sent += 500;
                } else {
                    thread::sleep(Duration::from_millis(1));
                }
            }
        });
        (done() - before) as f64 / began.elapsed().as_secs_f64()
    };
    // Warms up.
    trial(false);
    let rates = Vec::from_iter((0..pairs).map(|pair| {
        let is_open_first = pair % 2 == 1;
        let (first, second) = (trial(is_open_first), trial(!is_open_first));
        if is_open_first { [second, first] } else { [first, second] }
    }));
    runner.stop(STAGE_LIMIT).expect("it stops");
    rates
}

struct Dashboard {
    process: Process,
    port: u16,
}

impl Dashboard {
    fn start(url: &str) -> Self {
        let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
        command.args([
            "dashboard",
            "--no-auth",
            "--allow-changes",
            "--listen",
            "127.0.0.1:0",
            "--redis",
            url,
        ]);
        let mut dashboard = Self { process: Process::spawn(command.stdout(Stdio::piped())), port: 0 };
        let mut line = String::new();
        BufReader::new(dashboard.process.take_stdout()).read_line(&mut line).expect("a line");
        let port = line.trim_end_matches(['\n', '/']).rsplit(':').next();
        dashboard.port = port.and_then(|port| port.parse().ok()).expect("the line ends with the URL");
        dashboard
    }

    /// Returns the time in milliseconds.
    fn load(&self, path: &str) -> f64 {
        let began = Instant::now();
        let (status, page) = http::get(self.port, path).expect("a response");
        assert!(status == 200 || status == 404 && path.ends_with(ENDED_ID), "{path}: {status} {page}");
        began.elapsed().as_secs_f64() * 1000.0
    }

    /// Requests a search's page until it has finished. Returns the time of each request in milliseconds.
    fn search(&self, text: &str) -> Vec<f64> {
        let mut path = format!("/search?q={text}");
        let mut steps = Vec::new();
        loop {
            let began = Instant::now();
            let (_, page) = http::get(self.port, &path).expect("a response");
            steps.push(began.elapsed().as_secs_f64() * 1000.0);
            let Some((_, next)) = page.split_once("data-next=\".") else {
                assert!(page.contains("Found 0 among"), "{page}");
                return steps;
            };
            path = next.split('"').next().expect("an address").replace("&#38;", "&");
        }
    }

    fn peak_memory_mb(&self) -> f64 {
        let status =
            fs::read_to_string(format!("/proc/{}/status", self.process.pid())).expect("it is running");
        let kb = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.trim_end_matches("kB").trim().parse::<f64>().ok());
        kb.expect("a size") * 1024.0 / 1e6
    }
}
