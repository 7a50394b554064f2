//! A proxy that lets a test see and change each command.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{iter, thread};

use super::Server;

/// It accepts connections until it is dropped.
pub(crate) struct CommandProxy {
    pub(crate) address: SocketAddr,
    is_dropped: Arc<AtomicBool>,
}

impl CommandProxy {
    /// `inspect` gets the words of each command. The default user loses `EVALSHA`, so that every script comes with its text.
    pub(crate) fn start(server: &Server, inspect: impl Fn(&mut [Vec<u8>]) + Send + Sync + 'static) -> Self {
        server.command(&["ACL", "SETUSER", "default", "-evalsha"]);
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let proxy = Self { address: listener.local_addr().expect("an address"), is_dropped: Arc::default() };

        let (target, inspect, is_dropped) =
            (server.address(), Arc::new(inspect), Arc::clone(&proxy.is_dropped));
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !is_dropped.load(Ordering::SeqCst)).flatten() {
                let inspect = Arc::clone(&inspect);
                thread::spawn(move || forward(client, TcpStream::connect(target)?, &*inspect));
            }
        });
        proxy
    }
}

impl Drop for CommandProxy {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::SeqCst);
        // This wakes the thread that accepts.
        TcpStream::connect(self.address).ok();
    }
}

/// Passes commands on, after showing each to `inspect`.
fn forward(client: TcpStream, mut server: TcpStream, inspect: impl Fn(&mut [Vec<u8>])) -> io::Result<()> {
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    to.set_nodelay(true).and(server.set_nodelay(true))?;
    thread::spawn(move || io::copy(&mut from, &mut to));
    let mut client = BufReader::new(client);
    for mut command in iter::from_fn(|| read_command(&mut client)) {
        inspect(&mut command);
        server.write_all(&redis::Cmd::new().arg(&command).get_packed_command())?;
    }
    server.shutdown(Shutdown::Both)
}

fn read_command(client: &mut BufReader<TcpStream>) -> Option<Vec<Vec<u8>>> {
    let read_length =
        |client: &mut BufReader<TcpStream>| client.lines().next()?.ok()?.get(1..)?.parse::<usize>().ok();
    (0..read_length(client)?)
        .map(|_| {
            let mut bytes = vec![0; read_length(client)? + 2];
            client.read_exact(&mut bytes).ok()?;
            bytes.truncate(bytes.len() - 2);
            Some(bytes)
        })
        .collect()
}
