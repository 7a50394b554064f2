//! An async job that only the leader runs, until a signal arrives. The docs of `Leadership::ended` show its core.

use std::error::Error;
use std::time::Duration;
use std::{env, io};

use taskrunner::election::{Elector, Leadership};
use tokio::sync::mpsc;
use tokio::time::sleep;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let url = env::var("REDIS_URL").unwrap_or("redis://127.0.0.1:6379".to_owned());
    let (signal, mut signals) = mpsc::unbounded_channel();
    ctrlc::set_handler(move || _ = signal.send(()))?;
    let runtime = tokio::runtime::Handle::current();
    let elector = Elector::builder(&url, "invoices")
        .safety_margin(Duration::from_secs(1)) // Covers the clean-up if Redis is unreachable.
        .heartbeat(Duration::from_secs(10))
        .lead(move |leadership| {
            runtime.block_on(async {
                let result = tokio::select! {
                    () = leadership.ended() => Ok(()),
                    result = send_invoices_forever(&leadership) => result,
                };
                flush_and_close().await;
                result?;
                Ok(leadership.check()?) // A cancelled job has not succeeded.
            })
        })
        .start()?;
    signals.recv().await;
    tokio::task::spawn_blocking(move || elector.stop()).await??;
    Ok(())
}

async fn send_invoices_forever(leadership: &Leadership) -> io::Result<()> {
    loop {
        leadership.alive();
        println!("sending the invoices that are due");
        sleep(Duration::from_secs(1)).await;
    }
}

async fn flush_and_close() {
    sleep(Duration::from_millis(500)).await;
    println!("cleaned up");
}
