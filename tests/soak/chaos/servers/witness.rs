//! Records what a server says about its role and its replicas. From that, the judge knows when writes could be lost.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Sender, bounded};
use harness::stalls::now_us;
use harness::{Admin, CAP, Reply};

use super::Topology;
use crate::chaos::MS;
use crate::chaos::network::HOST;
use crate::chaos::record::{Event, Recorder};

pub(super) struct Witness {
    primary_since: Arc<AtomicU64>,
    thread: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Witness {
    pub(super) fn start(topology: Topology, server: usize, socket: &Path, recorder: &Recorder) -> Self {
        let (socket, recorder, set) = (socket.to_owned(), recorder.clone(), topology.set_of(server));
        let (primary_since, (stop, stopped)) = (Arc::new(AtomicU64::new(0)), bounded(0));
        let shared = Arc::clone(&primary_since);
        let thread = thread::spawn(move || {
            // When it was last asked, and for a primary an id that changes with each restart or promotion.
            let mut last: Option<(u64, Option<String>)> = None;
            // A time, and the offset that the replicas need in order to have all writes before it.
            let mut awaited: Option<(u64, u64)> = None;
            let mut admin: Option<Admin> = None;
            while stopped.recv_timeout(200 * MS).is_err_and(|error| error.is_timeout()) {
                let now = now_us();
                admin = admin.or_else(|| Admin::unix(&socket, CAP).ok());
                let Some(Ok(Reply::Text(info))) =
                    admin.as_mut().map(|it| it.try_command(&["INFO", "server", "replication"]))
                else {
                    admin = None;
                    continue;
                };
                let id = (field(&info, "role:") == "master")
                    .then(|| [field(&info, "run_id:"), field(&info, "master_replid2:")].concat());
                match last.replace((now, id.clone())) {
                    _ if id.is_none() => {
                        shared.store(0, Ordering::Relaxed);
                        continue;
                    }
                    Some((since, old)) if old != id => {
                        recorder.add(Event::Primary { set, server, since });
                        shared.store(now, Ordering::Relaxed);
                        awaited = None;
                    }
                    _ => {}
                }
                let offset = field(&info, "master_repl_offset:").parse().expect("an offset");
                // A replica that has left stays listed for a while, so it has to confirm something new.
                let (before, needed) = *awaited.get_or_insert((now, offset));
                if replica_offsets(&info).filter(|it| *it > needed).count() >= topology.replicas() {
                    recorder.add(Event::Replicated { set, before });
                    shared.store(now, Ordering::Relaxed);
                    awaited = Some((now, offset));
                }
            }
        });
        Self { primary_since, thread: Some((stop, thread)) }
    }

    /// When the server was last promoted or confirmed by all replicas; zero for a replica.
    pub(super) fn primary_since(&self) -> u64 {
        self.primary_since.load(Ordering::Relaxed)
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            thread.join().ok(); // Its panic has been printed.
        }
    }
}

fn field<'a>(info: &'a str, name: &str) -> &'a str {
    info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default()
}

/// What each of the set's own replicas has confirmed, according to `INFO replication`.
pub(super) fn replica_offsets(info: &str) -> impl Iterator<Item = u64> {
    let members = info.lines().filter(|line| line.contains(&format!("ip={HOST},")));
    members.filter_map(|line| line.split_once("state=online,offset=")?.1.split(',').next()?.parse().ok())
}
