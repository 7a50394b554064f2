//! The live standbys of a group, and their metrics. No I/O.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use super::store::RawRecord;
use crate::base::{MetricsText, escaped, from_unix_ms, unix_ms};
use crate::election::model::name_in;
use crate::election::store::standbys::{StandbyEntry, slot_fields};
use crate::lua::constants::STANDBY_SLOTS;

/// A live candidate that does not lead, as listed in [`GroupStatus::standbys`](super::GroupStatus::standbys).
///
/// - A candidate is listed by its ordinary attempts to win the lease. Observers, drained instances and shards are not
///   listed, nor is an instance that pauses after a step-down or an error.
/// - Of more than 32 standbys, those with the highest priorities are listed.
/// - A standby that has gone disappears within two ttls; if the ttls differ, within its own ttl plus the shorter of its
///   `wait` and the remaining lease. Until then, each restart or failed `run --try` counts as another standby.
/// - The list can be wrong for a few ttls after Redis loses it or its clock jumps. A Redis user without `+time` judges
///   it by its own clock, which must be within a ttl of the server's.
///
/// [The guide](crate::guide::monitoring#standbys) has an alert for too few standbys.
///
/// # Examples
///
/// ```
/// use taskrunner::election::{Elector, MemoryStore, group_status};
///
/// let store = MemoryStore::new();
/// let leader = Elector::builder(store.clone(), "api").name("web-1").start()?;
/// leader.wait_for_leadership(None)?;
/// let standby = Elector::builder(store.clone(), "api").name("web-2").metadata("10.0.0.2:80").start()?;
/// # while standby.status().leader.is_none() { std::thread::sleep(std::time::Duration::from_millis(1)) }
///
/// for standby in group_status(&store, "api")?.standbys {
///     println!("{:?} at {:?}", standby.name(), standby.metadata);
/// }
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Standby {
    /// The instance id, with its name if it was given one.
    pub id: String,
    /// What the instance published with [`Builder::metadata`](crate::election::Builder::metadata).
    pub metadata: Option<String>,
    /// Its [priority](crate::election::Builder::priority).
    pub priority: i64,
    /// Whether its job has failed recently, so that it comes after the others whatever its priority.
    pub has_failed: bool,
    /// When it last tried to win the lease, by the store's clock.
    pub last_seen: SystemTime,
}

impl Standby {
    /// The most standbys that a group lists: 32.
    pub const MAX_LISTED: usize = STANDBY_SLOTS;

    /// The name that the instance was given: the part of its id before the last slash.
    #[must_use]
    pub fn name(&self) -> Option<&str> {
        name_in(&self.id)
    }
}

/// The live standbys in a record, sorted by id.
pub(super) fn live_standbys(record: &RawRecord, now: SystemTime) -> Vec<Standby> {
    let now_ms = unix_ms(now);
    let entries = slot_fields().filter_map(|[entry, rank]| {
        let entry = StandbyEntry::parse_live(record.fields.get(&entry)?, now_ms)?;
        Some((entry.rank(record.fields.get(&rank).map(String::as_str)), entry))
    });
    let standbys = entries.map(|(rank, entry)| Standby {
        priority: rank.priority,
        has_failed: rank.has_failed(),
        id: entry.id.to_owned(),
        metadata: entry.metadata.map(str::to_owned),
        last_seen: from_unix_ms(entry.seen_ms).unwrap_or(UNIX_EPOCH),
    });
    let mut standbys: Vec<Standby> = standbys.collect();
    standbys.sort_by(|a, b| a.id.cmp(&b.id));
    standbys
}

/// The metrics of `count` standbys, of which these are listed. Ids are not labels, because each restart would begin a new series.
pub(crate) fn standby_metrics(group: &str, count: usize, standbys: &[Standby]) -> String {
    // The text format can escape no control character but the newline.
    let label = |text: Option<&str>| {
        text.unwrap_or_default().replace(|it: char| it.is_control() && it != '\n', "\u{fffd}")
    };
    let mut counts: BTreeMap<(String, String, i64), usize> = BTreeMap::new();
    for standby in standbys {
        *counts
            .entry((label(standby.name()), label(standby.metadata.as_deref()), standby.priority))
            .or_default() += 1;
    }
    let (mut text, metric) = (MetricsText::new(group), "taskrunner_group_standby_instances");
    let help = "Live candidates that do not lead, up to 32. Go instances are not counted.";
    text.gauge("taskrunner_group_standbys", help, count.min(Standby::MAX_LISTED));
    text.family(metric, "gauge", "Standbys by name, metadata and any priority.");
    for ((name, metadata, priority), count) in counts {
        let mut labels = format!(",standby=\"{}\",metadata=\"{}\"", escaped(&name), escaped(&metadata));
        labels.extend((priority != 0).then(|| format!(",priority=\"{priority}\"")));
        text.sample(metric, &labels, count);
    }
    text.text
}
