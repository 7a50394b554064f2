//! A TCP server that tells each client the total of the sales.

use std::io::{self, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use taskrunner::election::Leadership;

use crate::Result;
use crate::tasks::Shop;

/// How often an idle server checks for a client.
const ACCEPT_PAUSE: Duration = Duration::from_millis(20);

/// Returns once the port is open. It is closed again before the next leader starts.
pub fn start(address: &str, shop: Arc<Shop>, leadership: &Leadership) -> Result<()> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    log::info!("reporting sales on {}", listener.local_addr()?);

    leadership.spawn(move |leadership| serve(&listener, &shop, &leadership));
    Ok(())
}

/// Answers clients until the term ends.
fn serve(listener: &TcpListener, shop: &Shop, leadership: &Leadership) -> Result<()> {
    loop {
        leadership.check()?;
        leadership.alive(); // A busy server never sleeps.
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
