//! Synchronizes this machine's file with the crontab's record in Redis: its catalog of jobs, and its list of machines.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime};

use super::crontab::{CronJob, Crontab};
use crate::base::Instant;
use crate::cli::output::report;
use crate::cli::process::short_digest;
use crate::election::{Error, Shards, instance_name};
use crate::jobs::RunLog;
use crate::jobs::crontab::CrontabRecord;
use crate::jobs::crontab::absences::Absences;
use crate::jobs::crontab::catalog::{Catalog, Listing};
use crate::jobs::crontab::edition::{LoadCause, LoadedFile};
use crate::records::crontab::{
    CrontabMachine, Edition, Listed, Loads, MachineFailure, MachineState, Refusal,
};

const HEARTBEAT: Duration = Duration::from_secs(10);
/// How many removed jobs one poll looks at.
const RETIRED_AT_ONCE: usize = 20;

pub(super) struct CatalogSync<'a> {
    log: RunLog,
    shards: &'a Shards,
    /// Until `loaded_at` is set, its time is by this machine's clock.
    file: LoadedFile,
    /// `None` until the record has this file.
    loaded_at: Option<SystemTime>,
    /// As last read, with its edition.
    catalog: Option<(Option<Edition>, Catalog)>,
    is_catalog_new: bool,
    to_retire: VecDeque<(String, SystemTime)>,
    absences: Absences,
    disagrees: bool,
    /// Whether a machine had replaced this file when the loads were last read.
    is_replaced: bool,
    /// Whether the last machine with this name had the newest file.
    had_newest: bool,
    /// Whether any machine has had the newest file since this one started.
    has_run_beside_newest: bool,
    /// Whether this machine has rolled back a dead machine's file, and has not reloaded since.
    has_guessed_rollback: bool,
    /// Whether this machine has started with a file that the group has replaced.
    pub(super) is_stale: bool,
    /// Where a later version of the file was refused.
    pub(super) refusal: Option<String>,
}

impl<'a> CatalogSync<'a> {
    pub(super) fn new(log: RunLog, shards: &'a Shards) -> Self {
        let file = LoadedFile {
            lines: Vec::new(),
            digest: String::new(),
            changed_at: SystemTime::UNIX_EPOCH,
            load: None,
        };
        Self {
            log,
            shards,
            file,
            loaded_at: None,
            catalog: None,
            is_catalog_new: false,
            to_retire: VecDeque::new(),
            absences: Absences::default(),
            disagrees: false,
            is_replaced: false,
            had_newest: false,
            has_run_beside_newest: false,
            has_guessed_rollback: false,
            is_stale: false,
            refusal: None,
        }
    }

    /// The next successful poll records the file. Comments and the order of the jobs do not count.
    pub(super) fn load(&mut self, crontab: &Crontab, load: LoadCause, commands_differ: bool) {
        let old_names = self.file.lines.iter().map(|line| &*line.name).collect();
        self.absences.note_load(&old_names, &crontab.names().collect(), crontab.completeness, Instant::now());

        let listed = |job: &CronJob| Listed {
            name: job.name.clone(),
            command: short_digest(job.text().as_bytes()),
            timing: short_digest(job.timetable.schedule.timing().as_bytes()),
        };
        let mut digests = Vec::from_iter(crontab.jobs.iter().map(|job| job.digest(!commands_differ)));
        digests.sort();
        self.file = LoadedFile {
            lines: crontab.jobs.iter().map(listed).collect(),
            digest: short_digest(digests.concat().as_bytes()),
            changed_at: crontab.changed_at.unwrap_or_else(SystemTime::now),
            load: Some(load),
        };
        (self.loaded_at, self.is_catalog_new) = (None, true);
        self.has_guessed_rollback = false;
        self.refusal = None;
    }

    /// What the catalog says about each name, if it or the file has changed since the last call.
    pub(super) fn take_listings(&mut self) -> impl Iterator<Item = (&str, Listing)> {
        let new =
            self.catalog.as_ref().zip(self.loaded_at).filter(|_| std::mem::take(&mut self.is_catalog_new));
        new.into_iter().flat_map(|((_, catalog), loaded_at)| catalog.listings(loaded_at))
    }

    /// One read, unless the catalog has changed or a heartbeat is due.
    pub(super) fn poll(
        &mut self,
        state: MachineState,
        failure: Option<MachineFailure>,
    ) -> Result<CrontabRecord, Error> {
        let mut record = self.log.read_crontab(false)?;
        let mut loads = None;
        if self.loaded_at.is_none()
            || self.succession(&record).is_some()
            || self.catalog.as_ref().is_none_or(|(edition, _)| *edition != record.edition)
        {
            record = self.log.read_crontab(true)?;
            self.is_replaced =
                loads.insert(record.loads.take().unwrap_or_default()).is_replaced(&self.file.digest);
            // If Redis has lost the catalog, this machine's copy replaces it.
            if let Some(entries) = record.catalog.take() {
                self.note(&record, Catalog(entries));
            }
        }
        let is_heartbeat_due = self.renew_entry(&mut record, state) | self.renew_refusal(&mut record);
        let newest = record.machines.iter().filter(|machine| record.is_newest(&machine.file));
        let newest_seen_at = newest.map(|machine| machine.seen_at).max();
        self.has_run_beside_newest |= self.loaded_at.is_some() && newest_seen_at > self.loaded_at;
        if let Some(failure) = failure {
            record.failures.retain(|it| it.machine != failure.machine);
            record.failures.push(failure);
        }
        let all_agree = record.machines.iter().all(|machine| machine.file == self.file.digest);
        if state == MachineState::Stopping && self.loaded_at.is_some() {
            self.record_stop(&mut record, is_heartbeat_due)?;
        } else if !self.record_file(&mut record, loads)? && is_heartbeat_due {
            // If another machine was faster, the next poll tries again.
            self.log.write_crontab(&record).ok();
        }
        self.loaded_at.get_or_insert(record.now);
        let disagreement = record.disagreement();
        if let (false, Some((_, text))) =
            (std::mem::replace(&mut self.disagrees, disagreement.is_some()), disagreement)
        {
            report(&format!(
                "for over a minute, {text}; copy the right file to every machine and reload, or add --commands-differ"
            ));
        }
        // A machine that has not written its entry yet may still have the job.
        if all_agree
            && record.is_newest(&self.file.digest)
            && !self.to_retire.is_empty()
            && (1..=record.machines.len()).contains(&self.shards.status().members)
        {
            self.retire_removed();
        }
        Ok(record)
    }

    /// Makes this machine's file the group's, if it is the newest. Returns whether it has written the record.
    fn record_file(&mut self, record: &mut CrontabRecord, loads: Option<Loads>) -> Result<bool, Error> {
        let mut file = self.file.clone();
        let name = instance_name(self.shards.id());
        if self.loaded_at.is_none() {
            let last_file = loads.as_ref().and_then(|loads| loads.last_file(name));
            self.had_newest = last_file.is_some_and(|last| record.is_newest(last));
            file.changed_at = record.now - file.changed_at.elapsed().unwrap_or_default();
        }
        // An operator's reload leaves no doubt about which file is meant.
        let is_guess = file.load != Some(LoadCause::Reload) && has_newer_file_died(record, &file);
        if self.has_swapped_file(record) {
            file.load = Some(LoadCause::Reload);
        } else if file.load != Some(LoadCause::Reload) {
            file.load = self.succession(record).or(file.load);
        }
        let known = self.catalog.as_ref().map(|(_, catalog)| catalog);
        let mut change = file.compare(record.edition.as_ref(), known, record.now);
        if let Some(((_, catalog), known)) = change.as_mut().zip(known) {
            self.absences.undo_removals(catalog, known);
            if is_guess {
                catalog.mark_missing(known);
            }
        }
        if let Some((edition, catalog)) = &change {
            (record.edition, record.catalog) = (Some(edition.clone()), Some(catalog.0.clone()));
        }
        let is_outdated = self.is_replaced && !record.is_newest(&file.digest);
        // Redis may have lost this machine's entry.
        let is_news = |last: &str| last != file.digest && self.loaded_at.is_none();
        record.loads = loads.filter(|it| !is_outdated && it.last_file(name).is_none_or(is_news));
        record.loads.iter_mut().for_each(|loads| loads.add(name, &file.digest));
        let is_changed = change.is_some() || record.loads.is_some();
        if is_changed {
            self.log.write_crontab(record)?;
        }
        if let Some((_, catalog)) = change {
            self.note(record, catalog);
        }
        // If the newer file returns, the start was no rollback after all.
        self.has_guessed_rollback |= is_guess && record.is_newest(&file.digest);
        self.is_stale =
            is_outdated && (self.is_stale || self.loaded_at.is_none() || self.has_guessed_rollback);
        if self.is_stale && self.loaded_at.is_none() {
            report(
                "this crontab is stale: copy the group's newer file here and reload; to roll back, reload this one",
            );
        }
        self.file = file;
        self.absences.note_recorded();
        Ok(is_changed)
    }

    /// How this file replaces the newest one, if the machines with that have left and this is the one to go back to.
    fn succession(&self, record: &CrontabRecord) -> Option<LoadCause> {
        if record.edition.is_none() || record.machines.iter().any(|it| record.is_newest(&it.file)) {
            return None;
        }
        if record.is_newest_withdrawn() && !self.is_replaced {
            return Some(LoadCause::Reload);
        }
        // They have died. Somebody who starts this file after that has probably rolled back a canary.
        // A machine that is running already may have started before or after their death. If it is stale, it stays so.
        let is_starting = self.loaded_at.is_none();
        let is_rollback =
            !self.has_run_beside_newest && (is_starting || self.had_newest || !self.is_replaced);
        is_rollback.then_some(LoadCause::Rollback)
    }

    /// Whether this machine had the newest file before its restart. Then somebody has given it this one, however old.
    fn has_swapped_file(&self, record: &CrontabRecord) -> bool {
        let name = instance_name(self.shards.id());
        let staying = record.machines.iter().filter(|it| it.state != MachineState::Stopping);
        self.loaded_at.is_none()
            && self.had_newest
            // Another process may have the same name.
            && staying.filter(|it| instance_name(&it.id) == name).count() == 1
    }

    /// The last machine with the newest file lets the next start replace it, as in a rollback by restarts.
    fn record_stop(&self, record: &mut CrontabRecord, is_heartbeat_due: bool) -> Result<(), Error> {
        let mut staying = record.machines.iter().filter(|it| it.state != MachineState::Stopping);
        let is_last = record.is_newest(&self.file.digest) && staying.all(|it| it.file != self.file.digest);
        let is_changed = is_last && record.edition.as_mut().and_then(|it| it.changed_at.take()).is_some();
        if is_changed || is_heartbeat_due { self.log.write_crontab(record) } else { Ok(()) }
    }

    fn note(&mut self, record: &CrontabRecord, catalog: Catalog) {
        self.to_retire = catalog.removed().collect();
        (self.catalog, self.is_catalog_new) = (Some((record.edition.clone(), catalog)), true);
    }

    /// Returns whether the stored entry is out of date.
    fn renew_entry(&self, record: &mut CrontabRecord, state: MachineState) -> bool {
        let (id, file, now) = (self.shards.id().to_owned(), self.file.digest.clone(), record.now);
        let stored = record.machines.extract_if(.., |it| it.id == id).last().filter(|it| it.file == file);
        let loaded_at = stored.as_ref().map(|it| it.loaded_at).or(self.loaded_at).unwrap_or(now);
        record.machines.push(CrontabMachine { id, file, loaded_at, seen_at: now, state });
        stored.is_none_or(|it| it.state != state || now >= it.seen_at + HEARTBEAT)
    }

    /// Returns whether the stored refusal is out of date.
    fn renew_refusal(&self, record: &mut CrontabRecord) -> bool {
        let machine = self.shards.id();
        let stored = record.refusals.extract_if(.., |it| it.machine == machine).last();
        if let Some(error) = self.refusal.clone() {
            let since = stored.as_ref().map_or(record.now, |it| it.since);
            record.refusals.push(Refusal { machine: machine.to_owned(), since, error });
        }
        stored.map(|it| it.error) != self.refusal
    }

    fn retire_removed(&mut self) {
        for _ in 0..self.to_retire.len().min(RETIRED_AT_ONCE) {
            let (name, removed_at) = &self.to_retire[0];
            if self.absences.may_return(name, Instant::now()) {
                self.to_retire.rotate_left(1);
                continue;
            }
            match self.log.of_job(name).retire(*removed_at) {
                Ok(true) => _ = self.to_retire.pop_front(),
                Ok(false) => self.to_retire.rotate_left(1),
                Err(_) => return self.to_retire.rotate_left(1),
            }
        }
    }
}

/// Whether the group's file is newer than this one, and has lost its last machine without a clean stop.
fn has_newer_file_died(record: &CrontabRecord, file: &LoadedFile) -> bool {
    let is_newer = record.edition.as_ref().is_some_and(|edition| edition.changed_at > Some(file.changed_at));
    is_newer && !record.machines.iter().any(|machine| record.is_newest(&machine.file))
}
