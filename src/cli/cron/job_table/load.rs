//! Replaces the table's jobs with those of a file.

use std::time::SystemTime;

use super::JobTable;
use super::slot::{Slot, SlotState};
use crate::base::escape_controls;
use crate::cli::cron::crontab::{CronJob, Crontab};
use crate::cli::cron::open_files::make_room;
use crate::cli::cron::scheduled_job::ScheduledJob;
use crate::cli::output::report;
use crate::jobs::crontab::catalog::Listing;
use crate::jobs::crontab::edition::LoadCause;

impl JobTable<'_> {
    /// The file takes effect with the first poll that has recorded it in Redis.
    pub(crate) fn load(&mut self, crontab: Crontab, load: LoadCause) {
        self.catalog_sync.load(&crontab, load, self.options.commands_differ);
        self.pending = Some(crontab);
        self.poll();
    }

    /// Tells the group that this machine has not loaded its edited file. The error may quote a password, so only its
    /// place is stored.
    pub(crate) fn record_refusal(&mut self, error: &str) {
        let path = self.options.file.display();
        let line = error
            .strip_prefix(&format!("{path}:"))
            .and_then(|rest| rest.split(':').next()?.parse::<usize>().ok());
        let place = line.map_or_else(|| path.to_string(), |line| format!("{path}:{line}"));
        let refusal = format!("{place}: the machine's log says why, and so does taskrunner cron --check");
        self.catalog_sync.refusal = Some(escape_controls(&refusal));
        self.poll();
    }

    /// Contends for the file's jobs, and gives up all others. Runs in progress go on.
    pub(super) fn apply(&mut self, crontab: Crontab, server_now: SystemTime) {
        if let Err(error) = self.shards.set_names(crontab.names()) {
            report(&error.to_string());
        }
        self.reserve_open_files(crontab.jobs.len());
        for line in &crontab.jobs {
            self.reschedule_background(line, server_now);
        }

        for slot in self.slots.values_mut() {
            slot.line = None;
        }
        for line in crontab.jobs {
            let name = line.name.clone();
            let mut slot = self.slots.remove(&name).unwrap_or_else(|| self.new_slot(&line));
            slot.set_line(line);
            self.slots.insert(name, slot);
        }
        self.forget_removed();
    }

    fn reserve_open_files(&mut self, job_count: usize) {
        self.max_running = make_room(job_count + self.running_count(), self.options);
        if self.max_running < job_count {
            report(&format!(
                "the limit on open files lets only {} jobs run at once; raise it with ulimit -n or LimitNOFILE",
                self.max_running
            ));
        }
    }

    /// A run's background processes may go on until the job's next due time, which a new schedule moves.
    fn reschedule_background(&self, new: &CronJob, server_now: SystemTime) {
        if let Some(slot) = self.slots.get(&new.name)
            && let Some(old) = &slot.line
            && old.timetable.schedule.timing() != new.timetable.schedule.timing()
            && let SlotState::Busy(busy) = &slot.state
            && let Some(background) = &busy.background
        {
            background.make_way_for(&new.timetable.schedule, server_now, server_now);
        }
    }

    fn new_slot(&self, line: &CronJob) -> Slot {
        let definition = self.definition(line, &Listing::default());
        let prefix = format!("{}: ", line.name);
        let log = self.log.of_job(&line.name);
        Slot::new(ScheduledJob::new(definition, prefix, self.options.lease.ttl, log))
    }
}
