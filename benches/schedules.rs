//! What 100,000 stored schedules cost beside 1,000, and how soon 10,000 that are due together are dispatched.
//!
//! `cargo bench --features cli --bench schedules` prints the figures, and `-- --quick` uses fewer schedules.

#![allow(clippy::print_stdout, reason = "a benchmark prints what it has measured")]

use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{env, thread};

use harness::bench::proxy;
use harness::bench::report::{self, Goal, STAGE_LIMIT, median, number, percentile};
use harness::calendar::distant_cron;
use harness::dashboard::Dashboard;
use harness::fleet::wait_for_stop;
use harness::{CAP, Process, Reply, Server, eventually, procfs, wait_until};
use taskrunner::election::{Elector, RedisStore, group_status};
use taskrunner::runner::{Client, Context, Schedule, TaskRunner};

const GROUP: &str = "bench";
const STREAM: &str = "bench:queue";
const TASK: &str = "report";
/// Has the server's URL in a process that is to be an idle leader.
const LEADER_VARIABLE: &str = "BENCH_IDLE_LEADER";

/// For a cost with many schedules, as a multiple of that with few.
const SIZE_GOAL: Goal = Goal::AtMost(1.5);
/// For the time to dispatch due schedules with Redis 1 ms away, as a multiple of that on loopback.
const DISTANCE_GOAL: Goal = Goal::AtMost(2.0);
/// For the longest command or script, in ms.
const BLOCKING_GOAL: Goal = Goal::AtMost(20.0);

const LAST_COLUMNS: [&str; 2] = ["ratio (lowest to highest)", "longest script, ms (worst trial)"];
/// How many calls a trial of a quick operation makes.
const CALLS: usize = 100;

fn main() -> ExitCode {
    if let Ok(url) = env::var(LEADER_VARIABLE) {
        lead(&url);
        return ExitCode::SUCCESS;
    }
    report::refuse_own_arguments();
    compare_sizes();
    compare_distances();
    report::verdict()
}

fn compare_sizes() {
    let (counts, pairs) = if report::is_quick() { ([1000, 5000], 3) } else { ([1000, 100_000], 21) };
    let groups = counts.map(|count| Group::fill(count, &distant()));
    report::setup(&groups[0].server);
    let [few, many] = counts.map(|count| number(count as f64));
    report::header(&[&["stored schedules", &few, &many][..], &LAST_COLUMNS].concat());
    let compare = |label: &str, measure: &dyn Fn(usize) -> f64| {
        print_row(label, &alternate(pairs, |side| groups[side].trial(|| measure(side))), SIZE_GOAL);
    };

    compare_idle_leaders(&groups);
    compare("a change of leader, ms", &|side| groups[side].change_leader());

    let _leaders = groups.each_ref().map(Group::start_leader);
    compare("setting one, µs", &|side| groups[side].set_new());
    let dashboards = groups.each_ref().map(|group| Dashboard::start(&group.server.url(), None, &[]));
    compare("the dashboard's first page, ms", &|side| load_page(&dashboards[side], 0));
    compare("a page in the middle, ms", &|side| load_page(&dashboards[side], counts[side] / 2));
}

/// Neither figure depends on the machine's speed, so both sides run at once.
fn compare_idle_leaders(groups: &[Group; 2]) {
    let (pairs, seconds) = if report::is_quick() { (1, 5) } else { (3, 10) };
    let (mut traffic, mut memory) = (Vec::new(), Vec::new());
    for _ in 0..pairs {
        let [few, many] = thread::scope(|scope| {
            let threads = groups.each_ref().map(|group| scope.spawn(move || group.idle(seconds)));
            threads.map(|thread| thread.join().expect("the trial succeeds"))
        });
        traffic.push([few.0, many.0]);
        memory.push([few.1, many.1]);
    }
    print_row("an idle leader's traffic, bytes/s", &traffic, SIZE_GOAL);
    print_row("an idle leader's memory, kB", &memory, SIZE_GOAL);
}

fn compare_distances() {
    let (count, pairs) = if report::is_quick() { (1000, 1) } else { (10_000, 5) };
    let group = Group::fill(count, &Schedule::cron("*/5 * * * * *", "Europe/Berlin"));
    group.client.inspector().pause("queue").expect("it is paused");
    let delay = proxy::calibrate(&group.server, Duration::from_millis(1)).expect("the proxy answers");
    let proxy = proxy::start(&group.server, delay);
    let urls = [group.server.url(), format!("redis://{}?ephemeral=true", proxy.address)];

    report::header(&[&["ms until all are dispatched", "loopback", "1 ms away"][..], &LAST_COLUMNS].concat());
    let trials = alternate(pairs, |side| group.trial(|| group.dispatch_due(&urls[side])));
    print_row(&format!("{} that are due together", number(count as f64)), &trials, DISTANCE_GOAL);
}

struct Trial {
    figure: f64,
    longest_script_ms: f64,
}

/// Measures sides 0 and 1 in pairs, whose order alternates.
fn alternate(pairs: usize, trial: impl Fn(usize) -> Trial) -> Vec<[Trial; 2]> {
    Vec::from_iter((0..pairs).map(|pair| {
        let first = pair % 2;
        let mut trials = [trial(first), trial(1 - first)];
        trials.rotate_left(first);
        trials
    }))
}

fn print_row(label: &str, pairs: &[[Trial; 2]], goal: Goal) {
    let of_pairs = |value: fn(&[Trial; 2]) -> f64| Vec::from_iter(pairs.iter().map(value));
    let longest = of_pairs(|[one, other]| one.longest_script_ms.max(other.longest_script_ms));
    let cells = [
        number(median(&of_pairs(|pair| pair[0].figure))),
        number(median(&of_pairs(|pair| pair[1].figure))),
        report::ratio_cell(&of_pairs(|pair| pair[1].figure / pair[0].figure), Some(goal)),
        format!("{} ({})", BLOCKING_GOAL.cell(median(&longest)), number(percentile(&longest, 100))),
    ];
    report::row(label, cells);
}

/// A server with `count` stored schedules.
struct Group {
    server: Server,
    client: Client,
    count: usize,
}

impl Group {
    fn fill(count: usize, timing: &Schedule) -> Self {
        const THREADS: usize = 4;
        let server = Server::with(&["--slowlog-log-slower-than", "100", "--slowlog-max-len", "10000"]);
        let builder = Client::builder(server.url(), GROUP).task(TASK).call_limit(CAP);
        let client = builder.connect().expect("valid options");
        thread::scope(|scope| {
            for first in 0..THREADS {
                let client = &client;
                scope.spawn(move || {
                    for customer in (first..count).step_by(THREADS) {
                        let schedule = timing.clone().name(name(customer));
                        client.set_schedule(TASK, &customer, schedule).expect("it is set");
                    }
                });
            }
        });
        Self { server, client, count }
    }

    fn trial(&self, measure: impl FnOnce() -> f64) -> Trial {
        self.server.command(&["SLOWLOG", "RESET"]);
        let figure = measure();
        let log = self.server.command(&["SLOWLOG", "GET", "10000"]);
        // Only the benchmark's own commands use the Unix socket.
        let entries = log.list().iter().map(Reply::list).filter(|entry| !entry[4].text().contains('/'));
        let micros = entries.map(|entry| entry[2].int()).max().unwrap_or(0);
        Trial { figure, longest_script_ms: micros as f64 / 1000.0 }
    }

    /// The µs to set a new schedule. The new names are spread among the others, and removed afterwards.
    fn set_new(&self) -> f64 {
        let names = Vec::from_iter((0..CALLS).map(|call| name(call * self.count / CALLS) + "-new"));
        let timing = distant();
        let began = Instant::now();
        for name in &names {
            self.client.set_schedule(TASK, &0, timing.clone().name(name)).expect("it is set");
        }
        let took = began.elapsed();
        for name in &names {
            assert!(self.client.remove_schedule(name).expect("it is removed"));
        }
        took.as_secs_f64() * 1e6 / CALLS as f64
    }

    fn start_leader(&self) -> Process {
        let mut command = Command::new(env::current_exe().expect("the benchmark has a file"));
        let leader = Process::capture(command.env(LEADER_VARIABLE, self.server.url()).stdin(Stdio::piped()));
        leader.prints("leading");
        leader
    }

    /// A leader's bytes a second in both directions, and its memory in kB.
    fn idle(&self, seconds: u32) -> (Trial, Trial) {
        let mut leader = self.start_leader();
        // It first sends its scripts in full.
        thread::sleep(Duration::from_secs(3));
        let traffic = self.trial(|| {
            self.server.command(&["CONFIG", "RESETSTAT"]);
            thread::sleep(Duration::from_secs(seconds.into()));
            let stats = self.server.command(&["INFO", "stats"]);
            let bytes = |name| report::field(stats.text(), name).and_then(|text| text.parse::<f64>().ok());
            let both = ["total_net_input_bytes", "total_net_output_bytes"].map(bytes);
            both.into_iter().sum::<Option<f64>>().expect("INFO has the traffic") / f64::from(seconds)
        });
        let memory = Trial { figure: procfs::memory_kb(leader.pid()) as f64, ..traffic };
        leader.finish();
        (traffic, memory)
    }

    /// The ms from the stop of a leader until its successor runs an overdue schedule. That leader is a plain elector, so
    /// it cannot run the schedule itself.
    fn change_leader(&self) -> f64 {
        let store = RedisStore::open(&self.server.url()).expect("a valid URL");
        let leader = Elector::builder(self.server.url(), GROUP).start().expect("it starts");
        leader.wait_for_leadership(CAP).expect("it leads");
        harness::electors::pose_as_runner(&self.server, &leader);
        let probe = Schedule::every(Duration::from_millis(10)).name("probe");
        self.client.set_schedule(TASK, &0, probe).expect("it is set");
        let (ran, runs) = crossbeam_channel::unbounded();
        let successor = TaskRunner::builder(self.server.url(), GROUP)
            .task(TASK, move |_: &Context, _: usize| ran.send(Instant::now()))
            .start()
            .expect("it starts");
        wait_until(|| group_status(&store, GROUP).is_ok_and(|status| !status.standbys.is_empty()));
        // The probe becomes due, and the successor completes its start.
        thread::sleep(Duration::from_millis(100));

        let began = Instant::now();
        leader.stop().expect("it stops");
        let took = runs.recv_timeout(CAP).expect("the schedule runs").checked_duration_since(began);

        self.client.remove_schedule("probe").expect("it is removed");
        wait_until(|| self.server.command(&["XLEN", STREAM]).int() == 0);
        successor.stop(CAP).expect("it stops");
        took.expect("only the successor runs it").as_secs_f64() * 1000.0
    }

    /// The ms from the schedules' due time until the last one's task is in the stream. The queue is paused.
    fn dispatch_due(&self, url: &str) -> f64 {
        let next_of_last = || {
            let last = self.client.schedule(&name(self.count - 1)).expect("the server answers");
            last.and_then(|schedule| schedule.next).expect("it has a next time")
        };
        let runner = TaskRunner::builder(url, GROUP).declare(TASK).start().expect("it starts");
        // The leader must have started and caught up before the occurrence that counts.
        let due = eventually(STAGE_LIMIT, || {
            let next = next_of_last();
            (next > SystemTime::now() + Duration::from_secs(1)).then_some(next).ok_or("the leader is behind")
        });
        eventually(STAGE_LIMIT, || {
            thread::sleep(Duration::from_millis(100));
            (next_of_last() > due).then_some(()).ok_or("the schedules do not run")
        });
        runner.stop(CAP).expect("it stops");

        let due = due.duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
        let entries = self.server.command(&["XRANGE", STREAM, &due.to_string(), "+"]);
        let entries = entries.list().iter().map(Reply::list);
        let tasks = Vec::from_iter(entries.filter(|entry| entry[1].list()[3].text().parse() == Ok(due)));
        assert_eq!(tasks.len(), self.count, "each schedule adds one task");
        self.server.command(&["XTRIM", STREAM, "MAXLEN", "0"]);
        let (added, _) = tasks[self.count - 1][0].text().split_once('-').expect("an id");
        (added.parse::<u128>().expect("a time") - due) as f64
    }
}

/// The `main` of an idle leader's process.
fn lead(url: &str) {
    let runner = TaskRunner::builder(url, GROUP).declare(TASK).start().expect("it starts");
    wait_until(|| runner.is_leader());
    println!("leading");
    wait_for_stop();
    runner.stop(CAP).expect("it stops");
}

/// The ms to load the page that begins with this customer's schedule.
fn load_page(dashboard: &Dashboard, first: usize) -> f64 {
    let path = match first {
        0 => format!("/queue?group={GROUP}&queue=queue"),
        _ => format!("/schedules?group={GROUP}&queue=queue&from={}", name(first)),
    };
    let began = Instant::now();
    let page = dashboard.get(&path);
    let took = began.elapsed();
    assert!(page.text.contains(&name(first)), "{page:?}");
    took.as_secs_f64() * 1000.0
}

fn distant() -> Schedule {
    Schedule::cron(&distant_cron(), "Europe/Berlin")
}

fn name(customer: usize) -> String {
    format!("customer-{customer:06}")
}
