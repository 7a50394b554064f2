//! A TCP server that tells each client the total of the sales.

use std::io::{self, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use taskrunner::election::Leadership;

use crate::Result;
use crate::tasks::Shop;

/// How often an idle server checks for a client.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

pub struct ReportServer(JoinHandle<()>);

impl ReportServer {
    /// Returns once the port is open.
    pub fn start(address: &str, shop: Arc<Shop>, leadership: Leadership) -> Result<Self> {
        let listener = TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        log::info!("reporting sales on {}", listener.local_addr()?);

        // If the thread panics, this guard makes another instance take over.
        let guard = leadership.hold_release()?;
        let thread = thread::Builder::new().spawn(move || {
            let _guard = guard;
            if let Err(error) = serve(&listener, &shop, &leadership) {
                leadership.fail(error);
            }
        })?;
        Ok(Self(thread))
    }

    /// Returns once the port is closed, so that the next leader can open it.
    pub fn shutdown(self) -> Result<()> {
        self.0.join().or(Err("the report server has panicked".into()))
    }
}

/// Answers clients until the term ends.
fn serve(listener: &TcpListener, shop: &Shop, leadership: &Leadership) -> Result<()> {
    loop {
        leadership.check()?;
        match listener.accept() {
            Ok((mut client, _)) => {
                let cents = shop.database.total_sales()?;
                if let Err(error) = writeln!(client, "{cents} cents") {
                    log::info!("a client has left without its report: {error}");
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => leadership.sleep(ACCEPT_PAUSE)?,
            Err(error) => return Err(error.into()),
        }
    }
}
