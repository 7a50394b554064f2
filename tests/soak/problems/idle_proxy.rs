//! A TCP proxy that closes idle connections, as HAProxy does.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use harness::{Relay, Server};

const CHECK_EVERY: Duration = Duration::from_millis(200);

/// Accepts connections until it is dropped. A connection's threads end when it is closed.
pub(super) struct IdleProxy {
    relay: Relay,
    timeouts: Arc<AtomicU64>,
}

struct Link {
    client: TcpStream,
    server: TcpStream,
    used_at: Mutex<Instant>,
    timeout: Duration,
    timeouts: Arc<AtomicU64>,
}

impl IdleProxy {
    pub(super) fn start(server: &Server, timeout: Duration) -> Self {
        let timeouts = Arc::default();
        let count = Arc::clone(&timeouts);
        let relay = Relay::start(server, move |client, server| {
            let used_at = Mutex::new(Instant::now());
            Link { client, server, used_at, timeout, timeouts: Arc::clone(&count) }.run();
            Ok(())
        });
        Self { relay, timeouts }
    }

    pub(super) fn url(&self) -> String {
        self.relay.url()
    }

    /// How often it has found a connection idle for too long.
    pub(super) fn timeouts(&self) -> u64 {
        self.timeouts.load(Ordering::SeqCst)
    }
}

impl Link {
    fn run(&self) {
        thread::scope(|scope| {
            for (from, to) in [(&self.client, &self.server), (&self.server, &self.client)] {
                scope.spawn(move || {
                    // However one direction ends, the connection is over.
                    self.forward(from, to).ok();
                    from.shutdown(Shutdown::Both).ok();
                    to.shutdown(Shutdown::Both).ok();
                });
            }
        });
    }

    fn forward(&self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        from.set_read_timeout(Some(CHECK_EVERY))?;
        let used_at = || self.used_at.lock().expect("no panic");
        let mut buffer = [0; 16 << 10];
        while used_at().elapsed() < self.timeout {
            match from.read(&mut buffer) {
                Ok(0) => return Ok(()),
                Ok(count) => {
                    *used_at() = Instant::now();
                    to.write_all(&buffer[..count])?;
                }
                Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
                Err(error) => return Err(error),
            }
        }
        self.timeouts.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
}
