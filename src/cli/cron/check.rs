//! `taskrunner cron --check`.

use std::time::SystemTime;

use jiff::Timestamp;

use super::crontab::{CronJob, Crontab};
use crate::cli::output::{CliError, Layout, print_all};
use crate::schedule::time_zone;

/// Commands are left out, since they can hold passwords.
pub(super) fn print(crontab: &Crontab) -> Result<(), CliError> {
    let row = |job: &CronJob| {
        let schedule = &job.timetable.schedule;
        let times =
            std::iter::successors(Some(SystemTime::now()), |time| schedule.next_after(*time)).skip(1).take(3);
        let local = times.filter_map(|time| {
            let local = time_zone(&job.zone)?.to_datetime(Timestamp::try_from(time).ok()?);
            Some(local.strftime("%a %F %T").to_string())
        });
        let next_runs = Vec::from_iter(local).join(", ");
        let note: &str = if schedule.timing().contains(" +") { " (both days must match)" } else { "" };
        [
            job.line.to_string(),
            job.name.clone(),
            schedule.timing().to_owned() + note,
            if next_runs.is_empty() { "never".to_owned() } else { next_runs },
        ]
    };
    // Wrapping would split the times.
    print_all(
        &Layout { width: None }.table(["LINE", "JOB", "SCHEDULE", "NEXT RUNS"], crontab.jobs.iter().map(row)),
    )
}
