//! A candidate that uses `Elector`. On request it is also built against an earlier commit, so it uses no other file.
//!
//! It logs if `RUST_LOG` is set, and has a job that blocks if [`BLOCKS`] is.

use std::io::Read;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::{Duration, SystemTime};
use std::{env, io, process};

use rustix::event::{PollFd, PollFlags, poll};
use signal_hook::consts::SIGTERM;
use taskrunner::election::{Elector, Leadership, WorkResult};

/// The name of an environment variable.
pub(crate) const BLOCKS: &str = "CANDIDATE_BLOCKS";

pub(crate) fn main() {
    let [.., port, group] = &Vec::from_iter(env::args())[..] else { panic!("expected a port and a group") };
    let signal = termination();
    if env::var_os("RUST_LOG").is_some() {
        env_logger::init();
    }

    let mut builder = Elector::builder(format!("redis://127.0.0.1:{port}"), group);
    if env::var_os(BLOCKS).is_some() {
        builder = builder.lead(block);
    }
    let elector = builder
        .on_promote(|_| announce_promotion())
        .on_demote(|_| {})
        // The parent fails on an unexpected line.
        .on_error(|error| println!("error: {error}"))
        .start()
        .expect("the elector starts");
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
