//! Routine work on a server: a backup, and a replica that is added and removed.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use harness::Server;

use super::Servers;
use crate::chaos::{MS, SECOND};

impl Servers {
    /// Downloads a snapshot as `redis-cli --rdb` does, slowed down to about this long. Returns `None` if none arrives.
    pub(in crate::chaos) fn back_up(&self, node: usize, lasts: Duration) -> Option<()> {
        let server = self.claim(node)?;
        let keys = self.ask(node, &["DBSIZE"]).ok()?.int().max(1) as u32;
        let set_delay = |delay: Duration| {
            server.command(&["CONFIG", "SET", "rdb-key-save-delay", &delay.as_micros().to_string()]);
        };
        set_delay(lasts / keys);
        let stream = TcpStream::connect(server.address()).and_then(request_snapshot);
        // The process that writes the snapshot has started by then, and keeps its delay.
        thread::sleep(200 * MS);
        set_delay(Duration::ZERO);
        // A Sentinel may have made the server save the delay.
        server.command(&["CONFIG", "REWRITE"]);
        drop(server);

        let (mut stream, end) = (stream.ok()?, Instant::now() + lasts + SECOND);
        stream.set_read_timeout(Some(lasts + SECOND)).ok()?;
        let (mut snapshot, mut buffer) = (Vec::new(), [0; 4096]);
        while Instant::now() < end
            && let Ok(length @ 1..) = stream.read(&mut buffer)
        {
            snapshot.extend_from_slice(&buffer[..length]);
        }
        snapshot.trim_ascii_start().starts_with(b"$").then_some(())
    }

    /// Attaches one more replica for this long, and then shuts it down. Returns `None` if it has not synced by then.
    ///
    /// It confirms writes like the others, but neither Sentinel nor the cluster can promote it.
    pub(in crate::chaos) fn add_and_remove_replica(&self, primary: usize, lasts: Duration) -> Option<()> {
        let (began, announced) = (Instant::now(), self.network.dead_end().to_string());
        let replica = Server::with(&[
            "--replicaof",
            "127.0.0.1",
            &self.port(primary),
            "--replica-announce-port",
            &announced,
        ]);
        thread::sleep(lasts.saturating_sub(began.elapsed()));
        replica.command(&["INFO", "replication"]).text().contains("master_link_status:up").then_some(())
    }
}

fn request_snapshot(mut stream: TcpStream) -> io::Result<TcpStream> {
    stream.set_read_timeout(Some(2 * SECOND))?;
    stream.write_all(b"REPLCONF capa eof rdb-only 1\r\n")?;
    // The server refuses SYNC while it owes a reply.
    stream.read_exact(&mut [0; "+OK\r\n".len()])?;
    stream.write_all(b"SYNC\r\n")?;
    Ok(stream)
}
