//! `LISTEN` in Postgres.

use postgres::{Config, NoTls, fallible_iterator::FallibleIterator};
use std::time::Duration;
use taskrunner::election::{Leadership, WorkResult};

pub fn listen(database: &Config, leadership: &Leadership, handle: impl Fn(&str)) -> WorkResult {
    let mut client = database.connect(NoTls)?;
    client.batch_execute("LISTEN orders")?;
    // Catch up here: notifications from before `LISTEN` are lost.
    let mut notifications = client.notifications();
    loop {
        leadership.check()?;
        leadership.alive();
        if let Some(notification) = notifications.timeout_iter(Duration::from_millis(100)).next()? {
            handle(notification.payload());
        }
    }
}
