//! The sample system's election, shards and scheduled jobs.

use std::env;
use std::error::Error;
use std::process::Command;
use std::time::Duration;

use rand::random_range;

use super::server::PrivateServer;
use crate::election::{Elector, Leadership, RedisStore, Shards, WorkResult};
use crate::jobs::{JobControl, control_job};

const MACHINES: [&str; 3] = ["app-1", "app-2", "app-3"];
const REGIONS: [&str; 9] = ["au", "br", "ca", "de", "fr", "in", "jp", "uk", "us"];
/// Each job's group, its interval and its script.
const JOBS: [(&str, &str, &str); 2] = [("sitemap", "30s", "sleep 1"), ("backup", "10m", BACKUP)];
const BACKUP: &str = "echo 'dumping table customers'; echo 'dumping table orders'; sleep 1
echo 'cannot write /backups/shop.sql: No space left on device'; exit 1";

/// The election and the shards run until the result is dropped, and the jobs as long as the server.
pub(super) fn start(
    server: &PrivateServer,
    store: &RedisStore,
) -> Result<(Vec<Elector>, Vec<Shards>), Box<dyn Error>> {
    let (mut electors, mut shards) = (Vec::new(), Vec::new());
    for machine in MACHINES {
        shards.push(Shards::builder(store.clone(), "price-feeds", REGIONS).name(machine).start()?);
        let elector = Elector::builder(store.clone(), "search-indexer").name(machine);
        electors.push(elector.lead(take_turn).start()?);
    }
    // These are real commands, so that the dashboard has their output, and its buttons work.
    for machine in &MACHINES[..2] {
        for (group, interval, script) in JOBS {
            let mut run = Command::new(env::current_exe()?);
            run.args(["run", "--group", group, "--name", machine, "--every", interval, "--capture"]);
            run.args(["--", "/bin/sh", "-c", script]);
            // The user's settings are meant for another server.
            run.env_clear().envs(env::var_os("PATH").map(|path| ("PATH", path)));
            server.spawn(run.env("REDIS_URL", server.ephemeral_url()))?;
        }
    }
    Ok((electors, shards))
}

/// Makes the backup fail now, rather than at its first due time. Returns false while its command is still starting.
pub(super) fn request_backup(store: &RedisStore) -> bool {
    control_job(store, "backup", JobControl::RunNow).is_ok()
}

/// Hands over now and then, so that the timeline has several terms.
fn take_turn(leadership: Leadership) -> WorkResult {
    leadership.sleep(Duration::from_secs(random_range(15..60)))?;
    leadership.step_down();
    Ok(())
}
