//! A TCP proxy that delays both directions without limiting the bytes in flight, so that pipelining works.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::report::median;
use crate::{Admin, Relay, Server};

/// The most that the proxy adds to a round trip by itself. More than that comes from a busy spell of the machine.
const MAX_OVERHEAD: Duration = Duration::from_micros(300);

/// Starts a proxy with this one-way delay.
pub fn start(server: &Server, delay: Duration) -> Relay {
    Relay::start(server, move |client, server| link(&client, &server, delay))
}

/// Finds the one-way delay that gives this round trip, allowing for the proxy's own overhead. A busy moment only adds to
/// that, so the lowest of many measurements counts.
pub fn calibrate(server: &Server, round_trip: Duration) -> io::Result<Duration> {
    let (proxy, mut fastest_ms) = (start(server, round_trip / 2), f64::MAX);
    for _ in 0..20 {
        fastest_ms = fastest_ms.min(round_trip_ms(proxy.address.port())?);
    }
    let overhead = Duration::from_secs_f64(fastest_ms / 1e3).saturating_sub(round_trip);
    Ok(round_trip.saturating_sub(overhead.min(MAX_OVERHEAD)) / 2)
}

/// The median time of a `PING`.
pub fn round_trip_ms(port: u16) -> io::Result<f64> {
    let mut connection = Admin::tcp(port, Duration::from_secs(10))?;
    let ping = |_| {
        let from = Instant::now();
        connection.try_command(&["PING"]).map(|_| from.elapsed().as_secs_f64() * 1e3)
    };
    Ok(median(&(0..51).map(ping).collect::<io::Result<Vec<_>>>()?))
}

fn link(client: &TcpStream, server: &TcpStream, delay: Duration) -> io::Result<()> {
    for (from, to) in [(client, server), (server, client)] {
        let (from, to) = (from.try_clone()?, to.try_clone()?);
        thread::spawn(move || {
            // Connections are reset at the end of a trial. Before that, the client sees any failure as a disconnect.
            forward(&from, &to, delay).ok();
            to.shutdown(Shutdown::Both).ok();
        });
    }
    Ok(())
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, delay: Duration) -> io::Result<()> {
    let mut in_flight = VecDeque::<(Instant, Vec<u8>)>::new();
    let mut buffer = vec![0; 256 * 1024];
    loop {
        let timeout = in_flight.front().map(|(due, _)| {
            Timespec::try_from(due.saturating_duration_since(Instant::now())).expect("a short delay")
        });
        if poll(&mut [PollFd::new(from, PollFlags::IN)], timeout.as_ref())? > 0 {
            match from.read(&mut buffer)? {
                0 => return in_flight.iter().try_for_each(|(_, bytes)| to.write_all(bytes)),
                length => in_flight.push_back((Instant::now() + delay, buffer[..length].to_vec())),
            }
        }
        let now = Instant::now();
        for (_, bytes) in in_flight.drain(..in_flight.partition_point(|(due, _)| *due <= now)) {
            to.write_all(&bytes)?;
        }
    }
}
