//! What `taskrunner cron` costs each machine while its jobs are idle.
//!
//! `cargo bench --features cli --bench cron` prints two tables with their goals. The second shows how memory grows with
//! a crontab that sets a new variable for each job. It takes about four minutes. `-- --quick`
//! watches each group for 15 s instead of a minute, so its CPU figures are rough.
//!
//! All options have their defaults. Processes, connections and memory are the highest of four samples a second.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a benchmark prints what it has measured")]

use std::collections::BTreeSet;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

use harness::bench::report::{self, Goal, STAGE_LIMIT, field, number};
use harness::{Process, Server, eventually};
use taskrunner::election::{RedisStore, inspect_shards};

const GROUP: &str = "bench";
const GOALS: Usage = Usage { processes: 1, connections: 4, memory_mib: 32.0, cpu_percent: 2.0 };
/// For ten times the jobs.
const MEMORY_GROWTH: Goal = Goal::AtMost(10.0);
/// A machine reads the record of each job that it does not hold once a minute, so a shorter window can miss that.
const WINDOW: Duration = Duration::from_secs(60);
const QUICK_WINDOW: Duration = Duration::from_secs(15);
/// The time for planning the jobs that have just moved.
const SETTLE: Duration = Duration::from_secs(5);
const SAMPLE_PAUSE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Default)]
struct Usage {
    processes: usize,
    connections: usize,
    memory_mib: f64,
    /// Of one core.
    cpu_percent: f64,
}

impl Usage {
    fn cells(&self) -> [String; 4] {
        let count =
            |count: usize, most: usize| format!("{count}{}", Goal::AtMost(most as f64).mark(count as f64));
        [
            count(self.processes, GOALS.processes),
            count(self.connections, GOALS.connections),
            Goal::AtMost(GOALS.memory_mib).cell(self.memory_mib),
            Goal::AtMost(GOALS.cpu_percent).cell(self.cpu_percent),
        ]
    }
}

fn main() -> ExitCode {
    report::refuse_own_arguments();
    let window = if report::is_quick() { QUICK_WINDOW } else { WINDOW };
    report::setup(&Server::start());
    report::header(&["idle jobs", "processes", "connections", "resident memory, MiB", "CPU, % of a core"]);
    for (jobs, machines) in [(100, 3), (1000, 3), (1000, 1)] {
        for (machine, usage) in (1..).zip(measure(jobs, machines, window)) {
            let label = format!("{}, machine {machine} of {machines}", number(jobs as f64));
            report::row(&label, usage.cells());
        }
    }
    report::row("goal: at most", GOALS.cells());

    report::header(&["jobs, each with a new variable", "peak resident memory, MiB"]);
    let [few, many] = [300, 3000].map(|jobs| {
        let memory_mib = peak_memory_with_variables(jobs);
        report::row(&number(jobs as f64), [number(memory_mib)]);
        memory_mib
    });
    report::row(&format!("ratio (goal: {MEMORY_GROWTH})"), [MEMORY_GROWTH.cell(many / few)]);
    report::verdict()
}

/// In MiB, from the start until one machine holds all jobs.
fn peak_memory_with_variables(jobs: usize) -> f64 {
    let crontab =
        String::from_iter((0..jobs).map(|job| format!("VARIABLE_{job}=value-{job}\n{}", entry(job))));
    let server = Server::start();
    let processes = start_machines(&server, &crontab, 1);
    wait_until_spread(&server, jobs, 1);
    memory_mib(processes[0].pid(), "VmHWM")
}

fn start_machines(server: &Server, crontab: &str, machines: usize) -> Vec<Process> {
    let file = server.dir().join("crontab");
    fs::write(&file, crontab).expect("a file can be written");
    Vec::from_iter((0..machines).map(|_| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_taskrunner"));
        command.args(["cron", "--group", GROUP, "--zone", "UTC", "--redis", &server.url()]).arg(&file);
        command.envs([harness::command_line::AT_HOME]);
        Process::capture(command.env_remove("RUST_LOG").stdin(Stdio::null()))
    }))
}

fn wait_until_spread(server: &Server, jobs: usize, machines: usize) {
    let store = RedisStore::open(&server.url()).expect("a valid URL");
    eventually(STAGE_LIMIT, || {
        thread::sleep(SAMPLE_PAUSE);
        check_spread(&store, jobs, machines)
    });
    thread::sleep(SETTLE);
}

fn measure(jobs: usize, machines: usize, window: Duration) -> Vec<Usage> {
    let server = Server::start();
    let processes = start_machines(&server, &String::from_iter((0..jobs).map(entry)), machines);
    wait_until_spread(&server, jobs, machines);

    let pids = Vec::from_iter(processes.iter().map(Process::pid));
    let mut usages = vec![Usage::default(); machines];
    let (from, cpu_before) = (Instant::now(), Vec::from_iter(pids.iter().copied().map(cpu_seconds)));
    while from.elapsed() < window {
        for (usage, &pid) in usages.iter_mut().zip(&pids) {
            usage.processes = usage.processes.max(count_processes(pid));
            usage.connections = usage.connections.max(count_connections(pid, server.port()));
            usage.memory_mib = usage.memory_mib.max(memory_mib(pid, "VmRSS"));
        }
        thread::sleep(SAMPLE_PAUSE);
    }
    for ((usage, &pid), before) in usages.iter_mut().zip(&pids).zip(cpu_before) {
        usage.cpu_percent = 100.0 * (cpu_seconds(pid) - before) / from.elapsed().as_secs_f64();
    }
    let store = RedisStore::open(&server.url()).expect("a valid URL");
    check_spread(&store, jobs, machines).expect("the jobs are still spread");
    assert!(usages.iter().all(|usage| usage.connections > 0), "each machine's connections are found");
    usages
}

/// A daily job that is next due in about twelve hours.
fn entry(job: usize) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
    let hour = (now.as_secs() / 3600 + 12) % 24;
    format!("# taskrunner: name=job-{job}\n{} {hour} * * * echo report {job}\n", job % 60)
}

/// Succeeds if every job has a machine, and the machines' shares differ by one at most.
fn check_spread(store: &RedisStore, jobs: usize, machines: usize) -> Result<(), String> {
    let group = inspect_shards(store, GROUP).map_err(|error| error.to_string())?;
    let shares = Vec::from_iter(group.members.iter().map(|member| member.held));
    let held = group.shards.iter().filter(|shard| shard.leader.is_some()).count();
    let is_even = shares.iter().all(|share| (jobs / machines..=jobs.div_ceil(machines)).contains(share));
    let is_spread = held == jobs && shares.len() == machines && is_even;
    is_spread.then_some(()).ok_or_else(|| format!("{held} jobs are held, in shares of {shares:?}"))
}

/// The process and all below it.
fn count_processes(pid: u32) -> usize {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let lists = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    let children = lists.collect::<Vec<_>>().join(" ");
    1 + children.split_whitespace().filter_map(|child| child.parse().ok()).map(count_processes).sum::<usize>()
}

/// The process's TCP connections to this port.
fn count_connections(pid: u32, port: u16) -> usize {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).expect("the process runs").flatten();
    let targets = Vec::from_iter(descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()));
    let table = fs::read_to_string(format!("/proc/{pid}/net/tcp")).expect("the process runs");
    let port = format!(":{port:04X}");
    // The third column is the remote address, and the tenth the inode. A table that changes can list a socket twice.
    let rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
    let sockets = rows.filter(|row| row[2].ends_with(&port)).map(|row| format!("socket:[{}]", row[9]));
    let sockets = BTreeSet::from_iter(sockets);
    sockets.iter().filter(|socket| targets.iter().any(|target| target.as_os_str() == socket.as_str())).count()
}

/// A field of the process's status. Resident memory includes the program's code.
fn memory_mib(pid: u32, name: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the process runs");
    let resident = field(&status, name).expect("the process has not ended");
    resident.trim_end_matches(" kB").parse::<f64>().expect("a number of kB") / 1024.0
}

/// The user and system time, also of threads and children that have ended.
fn cpu_seconds(pid: u32) -> f64 {
    const TICKS_PER_SECOND: f64 = 100.0;
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).expect("the process runs");
    let (_, fields) = stat.rsplit_once(')').expect("the name is in parentheses");
    let ticks =
        fields.split_whitespace().skip(11).take(4).map(|ticks| ticks.parse::<f64>().expect("a number"));
    ticks.sum::<f64>() / TICKS_PER_SECOND
}
