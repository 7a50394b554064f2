//! Which machine's file is the group's newest: the one that was changed or reloaded last. Starting later does not count.
//!
//! A machine is *stale* if both of these are true of the file that it starts with:
//!
//! - Some machine has already moved on from that file to another, by a reload or a restart.
//! - The file and any links on its path were last modified before the group's newest file.
//!
//! A start with an older file is a *rollback* if this machine had the newest file before it restarted, or if all machines with
//! that file have stopped cleanly or have been dead for 30 s. After a deploy onto new machines, no machine has moved on, so the old
//! file counts as the newest again 30 s after they have stopped cleanly.
//!
//! If they have died, a start could also be a reboot. The missing jobs are then a warning for a day, and the newer file becomes
//! current again if its machines return, unless one of them has restarted with the older file. A reload is always deliberate.

use std::time::{Duration, SystemTime};

use super::catalog::Catalog;
use crate::records::crontab::{Edition, Listed};

/// The file that this machine has loaded.
#[derive(Clone)]
pub(crate) struct LoadedFile {
    pub(crate) lines: Vec<Listed>,
    pub(crate) digest: String,
    /// By the clock of Redis.
    pub(crate) changed_at: SystemTime,
    /// Why it was loaded, until it has been compared with the group's file.
    pub(crate) load: Option<LoadCause>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LoadCause {
    Start,
    Reload,
    /// This machine has started after those with the newest file had died. They may be a canary, or only cut off.
    Rollback,
}

impl LoadedFile {
    /// Compares it with the group's file. Returns the edition and the catalog to store, if they should change.
    pub(crate) fn compare(
        &mut self,
        edition: Option<&Edition>,
        catalog: Option<&Catalog>,
        now: SystemTime,
    ) -> Option<(Edition, Catalog)> {
        // A time in the future means that the clock was set back.
        let theirs = edition.and_then(|it| it.changed_at).filter(|at| *at <= now);
        self.changed_at = self.changed_at.min(now);
        // A stored time is less precise than ours.
        let is_newer = theirs.is_none_or(|at| self.changed_at >= at + Duration::from_micros(1));
        let is_same = edition.is_some_and(|it| it.file == self.digest);
        let load = self.load.take();
        let replaces = match load {
            // Once the machines with the newest file have stopped, it still takes a load to remove their jobs.
            None => is_newer && (is_same || theirs.is_some() || edition.is_none()),
            // With `--commands-differ`, an edited command leaves the digest as it was.
            _ if is_same && catalog.is_some_and(|it| it.has_file(&self.lines)) => is_newer,
            Some(LoadCause::Start) if !is_same && !is_newer && catalog.is_some() => {
                // A name must be in the catalog before it runs, since it may be another name of a running job.
                let catalog = catalog?.with_older_file(&self.lines, now)?;
                return Some((Edition { recorded_at: now, ..edition?.clone() }, catalog));
            }
            Some(_) => true,
        };
        if !replaces {
            return None;
        }
        // A rollback is a guess, so the newer file wins again if one of its machines returns.
        if !is_newer && load != Some(LoadCause::Rollback) {
            self.changed_at = now;
        }
        let catalog =
            catalog.map_or_else(|| Catalog::first(&self.lines), |it| it.with_file(&self.lines, now));
        Some((
            Edition { file: self.digest.clone(), recorded_at: now, changed_at: Some(self.changed_at) },
            catalog,
        ))
    }
}
