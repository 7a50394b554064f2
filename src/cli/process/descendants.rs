//! The processes below this one: its children, their children, and so on.

use std::collections::HashSet;
use std::time::Duration;
use std::{fs, io};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, getpid, kill_process, test_kill_process, wait};

use crate::records::are_idle;

/// How long to wait between two attempts to kill what is left.
pub(crate) const KILL_INTERVAL: Duration = Duration::from_millis(2);

/// How many processes a message names.
const MAX_NAMED: usize = 5;
// Indexes into the result of `stat`: the field numbers of proc_pid_stat(5), minus 3.
const STATE: usize = 0;
const PARENT: usize = 1;
const SESSION: usize = 3;
const THREADS: usize = 17;
const EXIT_CODE: usize = 49;

/// Makes this process the parent of every process below it that loses its own, so that none of them gets away. Only Linux
/// can do that.
pub(crate) fn adopt_orphans() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::set_child_subreaper(Some(getpid()))?;
    Ok(())
}

/// All processes below this one, except `others` and those below them. Without `/proc`, as on macOS, there are none.
pub(crate) fn below_this_one(others: &[Pid]) -> Vec<Pid> {
    below(getpid(), others)
}

fn below(root: Pid, others: &[Pid]) -> Vec<Pid> {
    // The lists of children are much faster than a look at each process, so that few processes can fork meanwhile. Not every
    // kernel has them.
    let parents = if children(getpid()).is_some() { Vec::new() } else { parents() };
    let mut found = vec![root];
    let mut next = 0;
    while next < found.len() {
        let parent = found[next];
        let listed = children(parent).into_iter().flatten();
        let children = listed.chain(parents.iter().filter(|(_, of)| *of == parent).map(|(pid, _)| *pid));
        found.extend(children.filter(|pid| !others.contains(pid)));
        next += 1;
    }
    found.split_off(1)
}

/// All processes below this one but `except`, whose children are included.
fn all_but(except: Option<Pid>) -> Vec<Pid> {
    let mut pids = below_this_one(&[]);
    pids.retain(|pid| Some(*pid) != except);
    pids
}

/// The processes below this one that have not ended, apart from `except`.
pub(crate) fn running_but(except: Option<Pid>) -> HashSet<Pid> {
    // One look can miss a process that is being adopted.
    (0..2).flat_map(|_| all_but(except)).filter(|pid| !is_zombie(*pid)).collect()
}

/// A process also has the state `Z` if only its main thread has ended.
fn is_zombie(pid: Pid) -> bool {
    let stat = stat(pid.as_raw_nonzero().get());
    stat.get(THREADS).is_some_and(|threads| stat[STATE] == "Z" && matches!(threads.as_str(), "0" | "1"))
}

/// Whether a process is gone, or only waits to be reaped.
pub(crate) fn has_ended(pid: Pid) -> bool {
    is_zombie(pid) || test_kill_process(pid) == Err(Errno::SRCH)
}

/// Whether a process below this one is still in its session, which a daemon leaves.
pub(crate) fn has_background(except: Option<Pid>) -> bool {
    let own = session(getpid());
    // One look can miss a process that is being adopted.
    (0..2).any(|_| all_but(except).into_iter().any(|pid| session(pid) == own && !is_zombie(pid)))
}

/// Whether a process below this keeper has left our session, and is not known to be idle.
pub(crate) fn has_working_daemon(keeper: Pid) -> bool {
    let own = session(getpid());
    let is_working_daemon = |pid: Pid| {
        session(pid).is_some_and(|it| Some(it) != own) && !is_zombie(pid) && !are_idle(&describe(pid))
    };
    // One look can miss a process that is being adopted.
    (0..2).any(|_| below(keeper, &[]).into_iter().any(is_working_daemon))
}

fn session(pid: Pid) -> Option<String> {
    stat(pid.as_raw_nonzero().get()).into_iter().nth(SESSION)
}

/// Whether a process below this one has a child that has not ended. A process that `/proc` hides may be one.
pub(crate) fn has_running_child(parent: Pid) -> bool {
    let is_child = |pid: Pid| match stat(pid.as_raw_nonzero().get()).get(PARENT) {
        Some(found) => *found == parent.as_raw_nonzero().to_string(),
        None => test_kill_process(pid) != Err(Errno::SRCH),
    };
    running_but(Some(parent)).into_iter().any(is_child)
}

/// The children of a process, as the kernel lists them for each of its threads. `None` if there is no such list.
fn children(of: Pid) -> Option<Vec<Pid>> {
    let threads = fs::read_dir(format!("/proc/{}/task", of.as_raw_nonzero())).ok()?;
    let lists =
        threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    let lists: Vec<_> = lists.collect();
    let pids = lists.iter().flat_map(|list| list.split_whitespace());
    (!lists.is_empty()).then(|| pids.filter_map(|pid| Pid::from_raw(pid.parse().ok()?)).collect())
}

/// All processes, each with its parent.
fn parents() -> Vec<(Pid, Pid)> {
    let mut parents = Vec::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let parent = stat(pid).get(PARENT).and_then(|parent| parent.parse().ok());
        parents.extend(Pid::from_raw(pid).zip(parent.and_then(Pid::from_raw)));
    }
    parents
}

/// A file in `/proc/PID`. Empty if the process has ended.
fn read(pid: i32, file: &str) -> String {
    // The name of a process can contain any bytes.
    String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default()).into_owned()
}

/// The fields that follow the name in "PID (NAME) STATE PARENT ...".
fn stat(pid: i32) -> Vec<String> {
    let stat = read(pid, "stat");
    stat.rsplit(") ").next().unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

/// The signal that has suspended a process. Older kernels give 0.
pub(crate) fn suspended_by(pid: Pid) -> Option<i32> {
    let stat = stat(pid.as_raw_nonzero().get());
    stat.get(EXIT_CODE).filter(|_| stat[STATE] == "T")?.parse().ok()
}

/// Returns a test for whether a process ignores a signal.
pub(crate) fn ignored_signals(pid: Pid) -> impl Fn(i32) -> bool {
    let status = read(pid.as_raw_nonzero().get(), "status");
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
    move |signal| mask >> (signal - 1) & 1 == 1
}

/// Names a process for a message. Its arguments may hold secrets, so they are left out.
pub(crate) fn describe(pid: Pid) -> String {
    let pid = pid.as_raw_nonzero().get();
    format!("{:?} (pid {pid})", read(pid, "comm").trim_end())
}

/// Names the processes below this one that have not ended.
pub(crate) fn describe_all(except: Option<Pid>) -> String {
    let mut pids = all_but(except);
    pids.retain(|pid| !is_zombie(*pid));
    let named = pids.iter().copied().take(MAX_NAMED).map(describe).collect::<Vec<_>>().join(", ");
    match pids.len() {
        0 => "the remaining processes".to_owned(),
        1..=MAX_NAMED => named,
        count => format!("{named} and {} more", count - MAX_NAMED),
    }
}

/// Sends a signal to these processes.
pub(crate) fn signal_all(pids: &[Pid], signal: Signal) {
    for pid in pids {
        // It may have ended meanwhile.
        kill_process(*pid, signal).ok();
    }
}

/// What has become of the children.
pub(crate) enum Children {
    /// This one has ended.
    Ended(Pid, WaitStatus),
    /// This one was suspended by this signal.
    Suspended(Pid, i32),
    /// None has ended since the last call.
    Alive,
    /// There are none.
    None,
}

pub(crate) fn reap() -> io::Result<Children> {
    match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
        Ok(Some((pid, status))) => Ok(match status.stopping_signal() {
            Some(signal) => Children::Suspended(pid, signal),
            None => Children::Ended(pid, status),
        }),
        Ok(None) => Ok(Children::Alive),
        Err(Errno::CHILD) => Ok(Children::None),
        Err(error) => Err(error.into()),
    }
}
