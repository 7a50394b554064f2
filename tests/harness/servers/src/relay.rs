//! A proxy whose forwarding the test writes itself. For faults of the network, use [`Proxy`](crate::Proxy).

use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, mem, thread};

use crate::Server;

/// It accepts connections until it is dropped.
pub struct Relay {
    pub address: SocketAddr,
    is_dropped: Arc<AtomicBool>,
}

impl Relay {
    /// Calls `serve(client, server)` on a new thread for each connection. Its errors only end that thread.
    pub fn start(
        server: &Server,
        serve: impl Fn(TcpStream, TcpStream) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        let relay = Self { address: listener.local_addr().expect("an address"), is_dropped: Arc::default() };

        let target = server.address();
        let serve = Arc::new(serve);
        let is_dropped = Arc::clone(&relay.is_dropped);
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !is_dropped.load(Ordering::SeqCst)).flatten() {
                let serve = Arc::clone(&serve);
                thread::spawn(move || {
                    let server = TcpStream::connect(target)?;
                    client.set_nodelay(true)?;
                    server.set_nodelay(true)?;
                    serve(client, server)
                });
            }
        });
        relay
    }

    pub fn url(&self) -> String {
        format!("redis://{}?ephemeral=true", self.address)
    }

    /// Lets it accept connections until the process ends, and returns its URL.
    pub fn detach(self) -> String {
        let url = self.url();
        mem::forget(self);
        url
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::SeqCst);
        // This wakes the thread that accepts.
        TcpStream::connect(self.address).ok();
    }
}

/// Forwards one direction unchanged on a new thread, including its end.
pub fn pass(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    let mut from = from.try_clone()?;
    let mut to = to.try_clone()?;
    thread::spawn(move || {
        // A reset is one way for a connection to end.
        io::copy(&mut from, &mut to).ok();
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}
