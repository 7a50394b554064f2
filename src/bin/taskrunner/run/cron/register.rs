//! Keeps this machine's file and the crontab's record in step.

use std::collections::VecDeque;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use taskrunner::cli::{CrontabMachine, CrontabRecord, Listed, MachineFailure, MachineState};
use taskrunner::election::{Error, RunLog, Shards};

use super::crontab::{CronJob, Crontab};
use crate::output::report;
use crate::run::invocation::short_digest;
use crate::run::planner::Catalog;

const HEARTBEAT: Duration = Duration::from_secs(10);
/// How many removed jobs one poll looks at.
const RETIRED_AT_ONCE: usize = 20;

pub(super) struct Register<'a> {
    log: RunLog,
    shards: &'a Shards,
    file: Vec<Listed>,
    digest: String,
    /// `None` until the record has this file.
    loaded_at: Option<SystemTime>,
    /// As last read, with its edition.
    catalog: Option<(String, Catalog)>,
    is_catalog_new: bool,
    to_retire: VecDeque<(String, SystemTime)>,
    disagrees: bool,
}

impl<'a> Register<'a> {
    pub(super) fn new(log: RunLog, shards: &'a Shards) -> Self {
        let (file, digest, loaded_at, catalog, is_catalog_new, to_retire, disagrees) = Default::default();
        Self { log, shards, file, digest, loaded_at, catalog, is_catalog_new, to_retire, disagrees }
    }

    /// The next successful poll records the file. Comments and the order of the jobs do not count.
    pub(super) fn load(&mut self, crontab: &Crontab, commands_differ: bool) {
        let listed = |job: &CronJob| Listed {
            name: job.name.clone(),
            command: short_digest(job.text().as_bytes()),
            timing: short_digest(job.timetable.schedule.timing().as_bytes()),
        };
        let mut digests = Vec::from_iter(crontab.jobs.iter().map(|job| job.digest(!commands_differ)));
        digests.sort();
        (self.file, self.digest) =
            (crontab.jobs.iter().map(listed).collect(), short_digest(digests.concat().as_bytes()));
        (self.loaded_at, self.is_catalog_new) = (None, true);
    }

    /// The catalog, if it or the file has changed since the last call.
    pub(super) fn take_catalog(&mut self) -> Option<&Catalog> {
        self.catalog.as_ref().filter(|_| std::mem::take(&mut self.is_catalog_new)).map(|(_, catalog)| catalog)
    }

    /// One read, unless the catalog has changed or a heartbeat is due.
    pub(super) fn poll(
        &mut self,
        state: MachineState,
        failure: Option<MachineFailure>,
    ) -> Result<CrontabRecord, Error> {
        let mut record = self.log.read_crontab(false)?;
        if self.catalog.as_ref().is_none_or(|(edition, _)| *edition != record.edition) {
            record = self.log.read_crontab(true)?;
            // If Redis has lost the catalog, this machine's copy replaces it.
            if let Some(entries) = record.catalog.take() {
                self.note(&record.edition, Catalog(entries));
            }
        }
        let is_heartbeat_due = self.renew_entry(&mut record, state);
        record.failures.retain(|it| it.machine != self.shards.id());
        record.failures.extend(failure);
        let all_agree = record.machines.iter().all(|machine| machine.file == self.digest);
        // The file that was loaded last counts, for as long as any machine has it.
        let is_orphaned = !record.machines.iter().any(|machine| record.edition.starts_with(&machine.file));
        // With `--commands-differ`, an edited command leaves the digest as it was.
        let is_recorded = || {
            record.edition.starts_with(&self.digest)
                && self.catalog.as_ref().is_some_and(|(_, catalog)| catalog.has_file(&self.file))
        };
        if is_orphaned || self.loaded_at.is_none() && !is_recorded() {
            let catalog = match &self.catalog {
                Some((_, catalog)) => catalog.with_file(&self.file, record.now),
                None => Catalog::first(&self.file),
            };
            let micros = record.now.duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
            (record.edition, record.catalog) = (format!("{} {micros}", self.digest), Some(catalog.0.clone()));
            self.log.write_crontab(&record)?;
            self.note(&record.edition, catalog);
        } else if is_heartbeat_due {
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
        // A machine of an older release has no entry, and may still have the job.
        if all_agree
            && !self.to_retire.is_empty()
            && (1..=record.machines.len()).contains(&self.shards.status().members)
        {
            self.retire_removed();
        }
        Ok(record)
    }

    fn note(&mut self, edition: &str, catalog: Catalog) {
        self.to_retire = catalog.removed().collect();
        (self.catalog, self.is_catalog_new) = (Some((edition.to_owned(), catalog)), true);
    }

    /// Returns whether the stored entry is out of date.
    fn renew_entry(&self, record: &mut CrontabRecord, state: MachineState) -> bool {
        let (id, file, now) = (self.shards.id().to_owned(), self.digest.clone(), record.now);
        let stored = record.machines.extract_if(.., |it| it.id == id).last().filter(|it| it.file == file);
        let loaded_at = stored.as_ref().map(|it| it.loaded_at).or(self.loaded_at).unwrap_or(now);
        record.machines.push(CrontabMachine { id, file, loaded_at, seen_at: now, state });
        stored.is_none_or(|it| it.state != state || now >= it.seen_at + HEARTBEAT)
    }

    fn retire_removed(&mut self) {
        for _ in 0..self.to_retire.len().min(RETIRED_AT_ONCE) {
            let (name, removed_at) = &self.to_retire[0];
            match self.log.of_job(name).retire(*removed_at) {
                Ok(true) => _ = self.to_retire.pop_front(),
                Ok(false) => self.to_retire.rotate_left(1),
                Err(_) => return self.to_retire.rotate_left(1),
            }
        }
    }
}
