//! A TCP server that only the leader serves.

#![allow(clippy::print_stdout, reason = "an example prints")]

use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::{io, sync::mpsc, time::Duration};
use taskrunner::election::{Elector, Leadership, WorkResult};

pub(crate) fn serve(address: SocketAddr, leadership: &Leadership) -> WorkResult {
    let listener = TcpListener::bind(address)?;
    let address = listener.local_addr()?;
    let wake = || _ = TcpStream::connect_timeout(&address, Duration::from_millis(100));
    loop {
        let (client, _) = leadership.interruptible(|| listener.accept(), wake)??;
        leadership.spawn(move |leadership| echo(&client, &leadership)); // Does nothing after the term.
    }
}

fn echo(client: &TcpStream, leadership: &Leadership) -> WorkResult {
    let (mut reader, mut writer) = (client, client);
    let copy = || io::copy(&mut reader, &mut writer);
    if let Err(error) = leadership.interruptible(copy, || _ = client.shutdown(Shutdown::Both))? {
        println!("lost a client: {error}"); // Returning this error would cause a handover.
    }
    Ok(())
}

pub(crate) fn main() -> Result<(), Box<dyn std::error::Error>> {
    env_logger::init_from_env(env_logger::Env::default().default_filter_or("warn"));
    let (signal, signals) = mpsc::channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let url = std::env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".into());
    let address = std::env::var("ADDRESS").unwrap_or("127.0.0.1:7070".into()).parse()?;
    let elector =
        Elector::builder(&url, "echo").lead(move |leadership| serve(address, &leadership)).start()?;
    signals.recv()?;
    Ok(elector.stop()?)
}
