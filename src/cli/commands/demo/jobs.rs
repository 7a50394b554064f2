//! The sample system's election, shards and scheduled jobs.

use std::error::Error;
use std::time::{Duration, SystemTime};

use rand::random_range;

use crate::election::{Elector, Leadership, RedisStore, Shards, WorkResult};
use crate::jobs::RunLog;
use crate::records::RunOutcome;

const MACHINES: [&str; 3] = ["app-1", "app-2", "app-3"];
const REGIONS: [&str; 9] = ["au", "br", "ca", "de", "fr", "in", "jp", "uk", "us"];
/// Each job's group, its period in seconds, and how its runs end.
const JOBS: [(&str, u64, RunOutcome, &str); 2] =
    [("sitemap", 30, RunOutcome::Succeeded, ""), ("backup", 600, RunOutcome::Failed, "exit status 1")];

/// They run until the result is dropped.
pub(super) fn start(store: &RedisStore) -> Result<(Vec<Elector>, Vec<Shards>), Box<dyn Error>> {
    let (mut electors, mut shards) = (Vec::new(), Vec::new());
    for machine in MACHINES {
        shards.push(Shards::builder(store.clone(), "price-feeds", REGIONS).name(machine).start()?);
        let elector = |group| Elector::builder(store.clone(), group).name(machine);
        electors.push(elector("search-indexer").lead(take_turn).start()?);
        for (group, seconds, outcome, detail) in JOBS {
            let (log, period) = (RunLog::open(store, group)?, Duration::from_secs(seconds));
            let job = elector(group).lead(move |leadership| {
                loop {
                    let due = SystemTime::now();
                    let run = log.start(&leadership, Some(due))?;
                    leadership.sleep(Duration::from_millis(random_range(500..1500)))?;
                    log.finish(&run, outcome, detail)?;
                    log.set_due(&leadership, Some(due), Some(SystemTime::now() + period))?;
                    leadership.sleep(period)?;
                }
            });
            electors.push(job.start()?);
        }
    }
    Ok((electors, shards))
}

/// Hands over now and then, so that the timeline has several terms.
fn take_turn(leadership: Leadership) -> WorkResult {
    leadership.sleep(Duration::from_secs(random_range(15..60)))?;
    leadership.step_down();
    Ok(())
}
