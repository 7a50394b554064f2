//! A candidate that uses `Elector`. On request it is also built against an earlier commit, so it uses no other file.

use std::os::unix::net::UnixStream;
use std::time::{Duration, SystemTime};
use std::{env, io, process};

use rustix::event::{PollFd, PollFlags, poll};
use signal_hook::consts::SIGTERM;
use taskrunner::election::Elector;

pub(crate) fn main() {
    let [.., port, group] = &Vec::from_iter(env::args())[..] else { panic!("expected a port and a group") };
    let signal = termination();
    let elector = Elector::builder(format!("redis://127.0.0.1:{port}"), group)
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
