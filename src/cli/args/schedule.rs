//! The options that give `taskrunner run` a schedule.

use std::time::{Duration, SystemTime};

use clap::{ArgGroup, ValueEnum};

use super::local_zone::LocalZone;
use super::values::{duration, retries, retry_delay, shell_mistake, with_hint};
use crate::cli::output::secrets::is_secret;
use crate::cli::output::{CliError, usage};
use crate::jobs::planner::Timetable;
use crate::schedule::{Missed, Schedule, parse_duration, time_zone};

/// Set on each option, because a conflict with a group names all its members, given or not.
const OTHER_MODES: [&str; 5] = ["restart", "once_per", "on_failure", "try_once", "try_for"];

#[derive(clap::Args)]
#[command(group(ArgGroup::new("timing").args(["cron", "every"])))]
pub(crate) struct ScheduleOptions {
    /// Stay up, and run the command on one machine at the times of a cron expression
    #[arg(long, value_name = "EXPRESSION")]
    #[arg(conflicts_with_all = OTHER_MODES)]
    cron: Option<String>,

    /// Time zone for --cron, such as Europe/Berlin; required if this machine's zone gives other times than UTC
    #[arg(long, value_name = "ZONE", requires = "cron", conflicts_with = "every")]
    #[arg(conflicts_with_all = OTHER_MODES)]
    zone: Option<String>,

    /// Stay up, and run the command on one machine at every multiple of this interval
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[arg(conflicts_with_all = OTHER_MODES)]
    every: Option<Duration>,

    /// What to do about due times that pass without a leader, or during a run
    #[arg(long, value_enum, value_name = "POLICY", default_value_t = OnMissed::Once, requires = "timing")]
    #[arg(conflicts_with_all = OTHER_MODES)]
    missed: OnMissed,

    /// Skip a missed run that would start more than this long after its due time
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "timing")]
    #[arg(conflicts_with_all = OTHER_MODES)]
    max_late: Option<Duration>,

    /// With a schedule, how often to try a failed or timed-out run again
    #[arg(long, value_name = "COUNT", default_value = "0", value_parser = retries, requires = "timing")]
    #[arg(conflicts_with_all = OTHER_MODES)]
    retries: u32,

    /// The pause before each retry
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = retry_delay, requires = "retries")]
    #[arg(conflicts_with_all = OTHER_MODES)]
    retry_delay: Duration,

    /// With a schedule, do not report that the machines have different commands
    #[arg(long, requires = "timing")]
    #[arg(conflicts_with_all = OTHER_MODES)]
    pub(crate) commands_differ: bool,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum OnMissed {
    /// Run once for all of them
    Once,
    /// Wait for the next due time
    Skip,
    /// Run each of them, oldest first
    All,
}

impl From<OnMissed> for Missed {
    fn from(missed: OnMissed) -> Self {
        match missed {
            OnMissed::Once => Self::Once,
            OnMissed::Skip => Self::Skip,
            OnMissed::All => Self::All,
        }
    }
}

impl ScheduleOptions {
    pub(crate) fn is_set(&self) -> bool {
        self.cron.is_some() || self.every.is_some()
    }

    pub(crate) fn parse(&self) -> Result<Option<Timetable>, CliError> {
        let zone = self.zone.as_deref().unwrap_or("UTC").trim();
        let zone_alone = Schedule::cron("* * * * *", zone);
        let (option, schedule) = match (&self.cron, self.every) {
            // The parser's message may quote a part of the value, which masking would miss.
            (Some(cron), _) if is_secret(cron) => return Err(usage("--cron: not a cron expression")),
            (Some(_), _) if zone_alone.validate(SystemTime::now()).is_err() => ("--zone", zone_alone),
            (Some(cron), _) => ("--cron", Schedule::cron(cron, zone)),
            (None, Some(interval)) => ("--every", Schedule::every(interval)),
            (None, None) => return Ok(None),
        };
        let warning = schedule.validate(SystemTime::now()).map_err(|error| {
            let hint = self.cron.iter().chain(&self.zone).find_map(|value| shell_mistake(value.trim()));
            usage(with_hint(format!("{option}: {error}"), hint))
        })?;
        if let Some(difference) = self.difference_from_cron(&schedule) {
            return Err(usage(format!("--cron: {difference}")));
        }
        if let Some(warning) = warning.or_else(|| zone_warning(&schedule, zone)) {
            log::warn!("{option}: {warning}");
        }
        let missed = self.missed.into();
        let Self { max_late, retries, retry_delay, .. } = *self;
        Ok(Some(Timetable { schedule, missed, max_late, retries, retry_delay }))
    }

    /// Why the same expression would be due at other times in a crontab, and how to choose between the two.
    fn difference_from_cron(&self, schedule: &Schedule) -> Option<String> {
        // An expression may begin with `CRON_TZ=UTC`.
        let names_zone = self.zone.is_some() || self.cron.as_ref().is_some_and(|cron| cron.contains("TZ="));
        if names_zone { None } else { LocalZone::find().missing_zone(schedule, "--zone ") }
    }
}

/// A warning if the zone looks as if it would shift an interval's due times.
pub(crate) fn zone_warning(schedule: &Schedule, zone: &str) -> Option<String> {
    let interval = parse_duration(schedule.timing().strip_prefix("every ")?).ok()?;
    let offset = time_zone(zone)?.to_offset(jiff::Timestamp::now()).seconds().unsigned_abs();
    (!(u128::from(offset) * 1000).is_multiple_of(interval.as_millis())).then(|| {
        format!("@every counts from the Unix epoch in UTC, and ignores {zone}; for local times, write five time fields")
    })
}
