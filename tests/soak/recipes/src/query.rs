//! A Postgres query, with a checkpoint after it.

use postgres::{Config, NoTls};
use taskrunner::election::{Leadership, WorkResult};

pub fn send_reports(database: &Config, leadership: &Leadership, send: impl Fn(String)) -> WorkResult {
    let mut client = database.connect(NoTls)?;
    let token = client.cancel_token();
    let mut next: i64 = client.query_one("SELECT next FROM checkpoint", &[])?.get(0);
    let mut work = || -> WorkResult {
        loop {
            leadership.alive();
            let query = || client.query_one("SELECT build_report($1)", &[&next]);
            let row = leadership.interruptible(query, || _ = token.cancel_query(NoTls))??;
            send(row.get(0));
            next += 1;
        }
    };
    let result = work();

    // Not on `client`, where a late cancellation could hit it.
    database.connect(NoTls)?.execute("UPDATE checkpoint SET next = GREATEST(next, $1)", &[&next])?;
    result
}
