//! Reading all the groups on a server over shared connections.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::unheld::UnheldShards;
use crate::base::{Instant, locked};
use crate::election::{self, GroupKind, RedisStore};
use crate::records::groups::count_job_standbys;
use crate::records::{GroupKeyList, GroupStatus};
use crate::runner::{Client, Error, ErrorKind, ServerQueues, Stats};

/// A scan that took more requests than this is not repeated at once.
const QUICK_SCAN_STEPS: u32 = 20;
/// The pause after such a scan, as a multiple of its duration.
const SCAN_PAUSE_FACTOR: u32 = 100;
const LONGEST_SCAN_PAUSE: Duration = Duration::from_secs(5 * 60);

/// Reads every group on a server: elections, jobs, shards and queues. `taskrunner dashboard` is built on it.
///
/// It has no background threads, and its few connections are shared by all groups and all clones.
///
/// # Examples
///
/// ```no_run
/// use taskrunner::election::RedisStore;
/// use taskrunner::runner::Monitor;
///
/// let monitor = Monitor::new(RedisStore::open("redis://127.0.0.1/")?);
/// for group in monitor.groups()? {
///     for (queue, stats) in monitor.queues(&group)? {
///         println!("{:?} {queue}: {} waiting", group.name, stats?.waiting);
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Monitor {
    pub(super) server: ServerQueues,
    /// The result of the last slow scan, and when to scan again.
    scanned: Arc<Mutex<Option<(GroupKeyList, Instant)>>>,
    pub(super) unheld: Arc<Mutex<UnheldShards>>,
    /// When a snapshot last found Redis unavailable. A server that has only hung shows no trace of that.
    pub(super) unavailable_at: Arc<Mutex<Option<Instant>>>,
}

impl Monitor {
    /// A monitor for this server or cluster. It connects on first use.
    #[must_use]
    pub fn new(store: RedisStore) -> Self {
        Self {
            server: ServerQueues::new(store.keeping_sessions()),
            scanned: Arc::default(),
            unheld: Arc::default(),
            unavailable_at: Arc::default(),
        }
    }

    /// The store to pass to [`election::history`], [`election::inspect_shards`] and the like, so that they reuse the
    /// monitor's connections.
    #[must_use]
    pub fn store(&self) -> &RedisStore {
        self.server.redis()
    }

    /// Like [`election::groups`], for frequent calls. Every status is current, but in a database of more than about
    /// 20,000 keys, a new group can take up to five minutes to appear. Groups that cannot be read are included, with
    /// their [`error`](GroupStatus::error). So is each cluster node that does not answer, with its slots for a key.
    ///
    /// # Errors
    ///
    /// Why the server did not answer.
    pub fn groups(&self) -> Result<Vec<GroupStatus>, election::Error> {
        let mut groups = self.group_keys()?.read(self.store())?;
        count_job_standbys(self.store(), &mut groups);
        Ok(groups)
    }

    /// Scans for groups, unless a slow scan was recent.
    pub(crate) fn group_keys(&self) -> Result<GroupKeyList, election::Error> {
        let last_scan = || locked(&self.scanned);
        let began = Instant::now();
        if let Some((keys, expires)) = &*last_scan()
            && began < *expires
        {
            return Ok(keys.clone());
        }
        let (keys, steps) = GroupKeyList::scan(self.store())?;
        let took = began.elapsed();
        let expires = Instant::now() + (took * SCAN_PAUSE_FACTOR).min(LONGEST_SCAN_PAUSE);
        *last_scan() = (steps > QUICK_SCAN_STEPS && keys.is_worth_keeping()).then(|| (keys.clone(), expires));
        Ok(keys)
    }

    /// A client for a group's default queue, with default options. Creating it does no I/O.
    ///
    /// # Errors
    ///
    /// [`Permanent`](ErrorKind::Permanent) for an invalid name.
    pub fn client(&self, group: &str) -> Result<Client, Error> {
        self.server.client(group)
    }

    /// The statistics of each queue that a group has registered, by name, within 4 s in total. A queue that cannot be
    /// read has its own error. The queues are found even if a plain elector leads the group.
    ///
    /// # Errors
    ///
    /// Those of [`Client::stats`], if the list of queues cannot be read.
    pub fn queues(&self, group: &GroupStatus) -> Result<BTreeMap<String, Result<Stats, Error>>, Error> {
        read_queues(group, |name| self.server.stats(name, group.lease.leader.as_ref()))
    }
}

/// Passes the group's name to `read`, unless the group cannot have queues.
pub(super) fn read_queues<T>(
    group: &GroupStatus,
    read: impl FnOnce(&str) -> Result<BTreeMap<String, T>, Error>,
) -> Result<BTreeMap<String, T>, Error> {
    let Some(name) = group.name.as_ref().filter(|_| group.kind != Some(GroupKind::Shards)) else {
        return Ok(BTreeMap::new());
    };
    match read(name) {
        // A plain election needs neither a name that suits a queue nor the permissions for one.
        Err(error) if error.kind() == ErrorKind::Permanent && group.kind != Some(GroupKind::Queue) => {
            Ok(BTreeMap::new())
        }
        queues => queues,
    }
}
