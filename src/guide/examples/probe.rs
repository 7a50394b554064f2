//! A task whose timeout ends a read.

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::{io::Read, sync::mpsc, time::Duration};
use taskrunner::runner::{Context, Task, TaskResult, TaskRunner};

fn read_greeting(context: &Context, address: SocketAddr) -> TaskResult {
    let stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
    let mut greeting = [0; 4];
    context
        .interruptible(|| (&stream).read_exact(&mut greeting), || _ = stream.shutdown(Shutdown::Both))??;
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let probe = Task::<SocketAddr>::new("probe").timeout(Duration::from_secs(1));
    let runner = TaskRunner::builder(&url, "probes").task(&probe, read_greeting).start()?;
    let silent_peer = TcpListener::bind("127.0.0.1:0")?;
    probe.dispatch(runner.client(), &silent_peer.local_addr()?)?; // The log shows its timeout.
    signals.recv()?;
    Ok(runner.stop(Duration::from_secs(5))?)
}
