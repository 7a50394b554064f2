//! Commands, traffic, CPU and memory while the leader does not change.
//!
//! Memory is the anonymous memory of the whole process, which excludes shared code. The followers' commands vary by about a
//! fifth between runs.

use std::time::Duration;
use std::{fs, thread};

use harness::Server;
use harness::bench::report::{self, Goal, field, number};

use crate::candidate::{Kind, TTL};
use crate::group::Group;

/// By then, every instance has sent its scripts. It ends halfway between two renewals, so that none falls on an edge of the
/// window.
pub(crate) const WARM_UP: Duration = Duration::from_millis(TTL.as_millis() as u64 * 9 / 4);
const BYTES_PER_SECOND: Goal = Goal::AtMost(3000.0);

pub(crate) fn measure(quick: bool) {
    let window = if quick { TTL } else { TTL * 3 };
    report::header(&[
        "at rest",
        "followers",
        "bytes/s sent, whole group",
        "commands/s, whole group",
        "with those inside scripts",
        "CPU per process, µs/s",
        "memory per process, kB",
    ]);
    thread::scope(|scope| {
        let running = [0, 10].map(|followers| {
            let start = |kind| (kind, followers, scope.spawn(move || observe(kind, followers, window)));
            Vec::from_iter(Kind::all().into_iter().map(start))
        });
        for (kind, followers, thread) in running.into_iter().flatten() {
            let figures = thread.join().expect("the group can be observed");
            let mut cells = figures.map(number);
            if kind == Kind::Elector {
                cells[0] = BYTES_PER_SECOND.cell(figures[0]);
            }
            report::row(kind.name(), [followers.to_string()].into_iter().chain(cells));
        }
    });
}

fn observe(kind: Kind, followers: usize, window: Duration) -> [f64; 5] {
    const END: &str = "end-of-window";
    let server = Server::start();
    let group = Group::start(&server, kind, followers);
    let pids = group.pids();
    let mean = |read: fn(u32) -> f64| pids.iter().copied().map(read).sum::<f64>() / pids.len() as f64;
    thread::sleep(WARM_UP);

    let (mut monitor, mut admin) = (server.admin(), server.admin());
    let bytes_before = admin.bytes_received();
    assert_eq!(monitor.command(&["MONITOR"]).text(), "OK");
    let cpu_before = mean(cpu_us);
    thread::sleep(window);
    let cpu = mean(cpu_us) - cpu_before;
    server.command(&["ECHO", END]);
    let bytes = admin.bytes_received() - bytes_before;

    let lines = std::iter::repeat_with(|| monitor.read().expect("MONITOR reports every command"));
    let executed: Vec<_> = lines.take_while(|line| !line.text().contains(END)).collect();
    let sent = executed.iter().filter(|line| !line.text().contains("[0 lua]")).count();
    let seconds = window.as_secs_f64();
    [
        bytes as f64 / seconds,
        sent as f64 / seconds,
        executed.len() as f64 / seconds,
        cpu / seconds,
        mean(memory_kb),
    ]
}

/// The CPU time of the live threads. The 10 ms ticks of `/proc/PID/stat` are too coarse for an idle process.
pub(crate) fn cpu_us(pid: u32) -> f64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the process runs");
    let stats = threads.map(|thread| fs::read_to_string(thread?.path().join("schedstat")));
    stats.map(|stat| first_number(&stat.expect("the kernel has scheduler statistics")) / 1e3).sum()
}

/// Heap, stacks and written data, without the code that all processes share.
pub(crate) fn memory_kb(pid: u32) -> f64 {
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).expect("the process runs");
    first_number(field(&rollup, "Anonymous").expect("the kernel reports it"))
}

fn first_number(text: &str) -> f64 {
    text.split_whitespace().next().and_then(|word| word.parse().ok()).expect("a number")
}
