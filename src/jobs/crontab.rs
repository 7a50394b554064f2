//! What the machines of a crontab share, besides its jobs' records.
//!
//! `catalog` says which jobs there are, `edition` whose file is the newest, and `evidence` whether a machine is broken. They
//! decide without I/O, for `cli/cron/catalog_sync.rs`.

// Without `cli`, no public method returns these types.
#![cfg_attr(not(feature = "cli"), allow(unreachable_pub))]

#[cfg(feature = "cli")]
pub(crate) mod absences;
#[cfg(feature = "cli")]
pub(crate) mod catalog;
#[cfg(feature = "cli")]
pub(crate) mod edition;
#[cfg(feature = "cli")]
pub(crate) mod evidence;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use crate::election::{LeaseStore, instance_name, keys};
use crate::records::crontab::{
    CatalogEntry, CrontabMachine, Edition, Loads, MachineFailure, MachineState, Refusal,
};
use crate::records::fields;
use crate::records::store::{RawRecord, lend_records};

/// A machine renews its entry three times as often.
const ENTRY_LASTS: Duration = Duration::from_secs(30);
/// For how long the files may differ.
const DEPLOY: Duration = Duration::from_secs(60);

/// The record of a crontab. Some of it is public only for the integration tests.
#[doc(hidden)]
#[derive(Clone, Debug)]
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "a monitor reads only some fields"))]
pub struct CrontabRecord {
    pub now: SystemTime,
    /// When one of its jobs last got a request.
    pub(crate) requested: Option<SystemTime>,
    /// Changes with the catalog.
    pub(crate) edition: Option<Edition>,
    /// It is large, so it is read and written only on demand.
    pub catalog: Option<Vec<CatalogEntry>>,
    /// Read with the catalog.
    pub(crate) loads: Option<Loads>,
    /// The live ones.
    pub machines: Vec<CrontabMachine>,
    pub(crate) failures: Vec<MachineFailure>,
    pub(crate) refusals: Vec<Refusal>,
    /// Whether a machine that is locked out waits to hear from another.
    pub(crate) seeks_volunteer: bool,
    pub(super) revision: String,
}

/// How the jobs that the machines have differ from those of the newest file. A job counts under any of its names.
#[derive(Debug)]
pub(crate) struct JobMismatch<'a> {
    /// In that file, but on no machine.
    pub(crate) missing: Vec<&'a CatalogEntry>,
    /// On a machine, but removed from that file.
    pub(crate) removed: Vec<&'a CatalogEntry>,
}

impl<'a> JobMismatch<'a> {
    #[must_use]
    pub(crate) fn between(catalog: &'a [CatalogEntry], names: &BTreeSet<&str>) -> Self {
        let listed = Vec::from_iter(catalog.iter().filter(|entry| entry.removed_at.is_none()));
        let loaded = Vec::from_iter(catalog.iter().filter(|entry| names.contains(&*entry.line.name)));
        let without = |entries: &[&'a CatalogEntry], others: &[&CatalogEntry]| {
            let jobs = BTreeSet::from_iter(others.iter().map(|entry| entry.job));
            entries.iter().copied().filter(|entry| !jobs.contains(&entry.job)).collect()
        };
        Self { missing: without(&listed, &loaded), removed: without(&loaded, &listed) }
    }
}

/// `None` if this sharded group is not a crontab, or if that cannot be read.
pub(crate) fn read_crontab(store: &impl LeaseStore, lease: &str) -> Option<CrontabRecord> {
    let names = CrontabRecord::field_names(true);
    let record = lend_records(store).ok()?.read_one(&keys::crontab(lease), &names, false).ok()?;
    record.exists().then(|| CrontabRecord::parse(&record))
}

impl CrontabRecord {
    pub(crate) fn is_newest(&self, file: &str) -> bool {
        self.edition.as_ref().is_some_and(|edition| edition.file == file)
    }

    pub(crate) fn is_stale(&self, file: &str) -> bool {
        !self.is_newest(file) && self.loads.as_ref().is_some_and(|loads| loads.is_replaced(file))
    }

    /// Whether the newest file has lost its precedence, as when its machines have stopped cleanly.
    pub(crate) fn is_newest_withdrawn(&self) -> bool {
        self.edition.as_ref().is_some_and(|edition| edition.changed_at.is_none())
    }

    /// Since when the machines have had different files, and which, if that has outlasted a deploy.
    #[must_use]
    pub fn disagreement(&self) -> Option<(SystemTime, String)> {
        let staying = self.machines.iter().filter(|machine| machine.state != MachineState::Stopping);
        let latest = &staying.clone().max_by_key(|it| (self.is_newest(&it.file), it.loaded_at))?.file;
        let [old, new] =
            [false, true].map(|is_new| staying.clone().filter(move |it| (it.file == *latest) == is_new));
        let since = old.clone().map(|it| it.loaded_at).min()?.max(new.clone().map(|it| it.loaded_at).min()?);
        // The entry of a stopped machine stays for a while.
        let [old, new] = [old, new].map(|side| {
            let ids = side.filter(|it| it.seen_at >= since + DEPLOY).map(|it| &*it.id);
            let names = BTreeSet::from_iter(ids.map(instance_name));
            Vec::from_iter(names).join(", ")
        });
        (!old.is_empty() && !new.is_empty())
            .then(|| (since, format!("the crontab on {old} has differed from the one loaded later on {new}")))
    }

    pub(super) fn field_names(with_catalog: bool) -> Vec<String> {
        let catalog = if with_catalog { fields::of_catalog() } else { Vec::new() };
        [fields::of_crontab(), vec![fields::REVISION.name.into()], catalog].concat()
    }

    pub(super) fn parse(record: &RawRecord) -> Self {
        let (now, mut machines) = (record.now(), record.get(fields::MACHINES).unwrap_or_default());
        machines.retain(|it| now.duration_since(it.seen_at).is_ok_and(|age| age < ENTRY_LASTS));
        let mut failures = record.get(fields::FAILURES).unwrap_or_default();
        failures.retain(|failure| machines.iter().any(|it| it.id == failure.machine));
        let mut refusals = record.get(fields::REFUSALS).unwrap_or_default();
        refusals.retain(|refusal| machines.iter().any(|it| it.id == refusal.machine));
        Self {
            now,
            requested: record.get(fields::REQUESTED),
            edition: record.get(fields::EDITION),
            catalog: record.get(fields::CATALOG),
            loads: record.get(fields::LOADS),
            machines,
            failures,
            refusals,
            seeks_volunteer: record.text(fields::LOCKED_OUT).is_some_and(|request| !request.is_empty()),
            revision: record.text(fields::REVISION).unwrap_or_default().to_owned(),
        }
    }
}
