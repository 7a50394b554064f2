//! A candidate that uses `Elector`. On request it is also built against an earlier commit, so it uses no other file.
//!
//! It logs if `RUST_LOG` is set, has a job that blocks if [`BLOCKS`] is, and uses the three channels if [`READS`] is.
//! With [`SHARDS`], it wins that many shards instead.

use std::io::Read;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::{Duration, SystemTime};
use std::{env, io, process, thread};

use rustix::event::{PollFd, PollFlags, poll};
use signal_hook::consts::SIGTERM;
use taskrunner::crossbeam_channel::select;
use taskrunner::election::{Elector, Leadership, Shards, WorkResult};

// The names of environment variables.
pub(crate) const BLOCKS: &str = "CANDIDATE_BLOCKS";
pub(crate) const READS: &str = "CANDIDATE_READS";
pub(crate) const SHARDS: &str = "CANDIDATE_SHARDS";

pub(crate) fn main() {
    let [.., port, group] = &Vec::from_iter(env::args())[..] else { panic!("expected a port and a group") };
    let signal = termination();
    if env::var_os("RUST_LOG").is_some() {
        env_logger::init();
    }

    let url = format!("redis://127.0.0.1:{port}");
    if let Ok(count) = env::var(SHARDS) {
        return hold_shards(&url, group, count.parse().expect("a count"), &signal);
    }

    let mut builder = Elector::builder(url, group);
    if env::var_os(BLOCKS).is_some() {
        builder = builder.lead(block);
    }
    let reads = env::var_os(READS).is_some();
    if !reads {
        // The parent fails on an unexpected line.
        builder = builder.on_error(|error| println!("error: {error}"));
        builder = builder.on_promote(|_| announce_promotion()).on_demote(|_| {});
    }
    let elector = builder.start().expect("the elector starts");
    if reads {
        start_reader(&elector);
    }
    let events = elector.events();
    while elector.status().leader.is_none() && !wait_for_input(&signal, Some(Duration::ZERO)) {
        // A timeout only repeats the checks.
        events.recv_timeout(Duration::from_secs(1)).ok();
    }
    drop(events);
    println!("ready {}", elector.key());
    wait_for_input(&signal, None);
    elector.stop().expect("the elector stops");
}

fn hold_shards(url: &str, group: &str, count: usize, signal: &UnixStream) {
    let (promoted, promotions) = crossbeam_channel::unbounded();
    let builder = Shards::builder(url, group, (0..count).map(|number| format!("customer-{number}")));
    let shards = builder.on_promote(move |_, _| _ = promoted.send(())).start().expect("valid options");
    for _ in 0..count {
        promotions.recv_timeout(Duration::from_secs(60)).expect("every shard is acquired");
    }
    println!("ready");
    wait_for_input(signal, None);
    shards.stop().expect("a clean stop");
}

/// The Go original's example, with its reader on a thread of its own.
fn start_reader(elector: &Elector) {
    let (promotions, demotions, errors) = (elector.on_promote(), elector.on_demote(), elector.on_error());
    let read = move || {
        select! {
            recv(promotions) -> leadership => leadership.map(|_| announce_promotion()),
            recv(demotions) -> demotion => demotion.map(drop),
            recv(errors) -> error => error.map(|error| println!("error: {error}")),
        }
    };
    thread::spawn(move || while read().is_ok() {});
}

fn block(leadership: Leadership) -> WorkResult {
    let (socket, _silent_peer) = UnixStream::pair()?;
    leadership.interruptible(|| (&socket).read_exact(&mut [0]), || _ = socket.shutdown(Shutdown::Both))??;
    Ok(())
}

/// The wall clock, which all candidates share with Redis.
pub(crate) fn unix_ms() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().expect("the clock is past 1970").as_secs_f64() * 1e3
}

pub(crate) fn announce_promotion() {
    println!("promoted {} {}", process::id(), unix_ms());
}

/// A socket that SIGTERM makes readable.
pub(crate) fn termination() -> UnixStream {
    let (reader, writer) = UnixStream::pair().expect("a socket pair");
    signal_hook::low_level::pipe::register(SIGTERM, writer).expect("a signal handler");
    reader
}

/// Waits for input, its end or the signal. Returns false after the timeout.
pub(crate) fn wait_for_input(signal: &UnixStream, timeout: Option<Duration>) -> bool {
    let (input, timeout) = (io::stdin(), timeout.map(|it| it.try_into().expect("a few seconds")));
    poll(&mut [PollFd::new(&input, PollFlags::IN), PollFd::new(signal, PollFlags::IN)], timeout.as_ref())
        != Ok(0)
}
