//! What only a monitor reads of a sharded group.

use super::entries::parse_time;
use super::streak::FailedTerms;
use crate::election::error::Error;
use crate::election::key::Group;
use crate::election::shards::ShardInspection;
use crate::election::store::{LeaseStore, lend_records};

/// How many shards one pipeline reads.
const BATCH: usize = 500;

/// Whether a sharded group has this name. False if that cannot be read.
pub(crate) fn has_shards(store: &impl LeaseStore, group: &str) -> bool {
    let read = || lend_records(store).ok()?.sharded_name(Group::new(group).ok()?.lease()).ok()?;
    read().is_some()
}

/// The shards whose terms have failed, by name. The jobs of a crontab are left out, since they record their runs.
pub(crate) fn failed_shards(
    store: &impl LeaseStore,
    group: &str,
    shards: &[ShardInspection],
) -> Result<Vec<(String, FailedTerms)>, Error> {
    let (mut session, mut failed) = (lend_records(store).map_err(Error::session)?, Vec::new());
    for shards in shards.chunks(BATCH) {
        let keys = Vec::from_iter(shards.iter().map(|shard| format!("{}:term", shard.key)));
        let rows = session.read_hashes(&keys, &["streak", "since", "schedule"]);
        let rows = rows.map_err(|error| Error::reading("list the shards of", group, error))?;
        for (shard, row) in shards.iter().zip(rows) {
            if let [Some(streak), since, None] = &row[..] {
                let since = shard.leader.as_ref().and(since.as_deref()).and_then(parse_time);
                failed.extend(FailedTerms::parse(streak, since).map(|terms| (shard.name.clone(), terms)));
            }
        }
    }
    Ok(failed)
}
