//! The time zone in which this machine's cron would read a crontab.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{env, fs, iter};

use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::base::since_epoch;
use crate::schedule::{Schedule, time_zone};

const LOCALTIME: &str = "/etc/localtime";
/// A zone's file has a few kB.
const MAX_FILE_BYTES: u64 = 1 << 20;
const DAY_SECONDS: i64 = 24 * 60 * 60;
/// Two years of daylight saving time.
const COMPARED_TRANSITIONS: usize = 4;

pub(crate) struct LocalZone {
    name: String,
    zone: TimeZone,
    /// The answers of [`moves`](Self::moves) by a schedule's timing, which many jobs of a crontab share.
    answers: RefCell<HashMap<String, bool>>,
    /// The zone of `/etc/localtime`, if this one is from `TZ`.
    system: Option<Box<Self>>,
}

impl LocalZone {
    /// `TZ` comes first. Whatever it says, the system's cron may still have followed `/etc/localtime`.
    pub(crate) fn find() -> Self {
        match (zone_in_variable(), zone_in_file(Path::new(LOCALTIME))) {
            (Some(own), system) => Self { system: system.map(Box::new), ..own },
            (None, system) => system.unwrap_or_else(|| Self::new("UTC".to_owned(), TimeZone::UTC)),
        }
    }

    /// Why a schedule that names no zone needs one, if it does. `setting` is the text that goes before a zone's name.
    pub(crate) fn missing_zone(&self, schedule: &Schedule, setting: &str) -> Option<String> {
        let local = &self.name;
        let name = if time_zone(local).is_some() { local } else { "AREA/CITY" };
        if !self.moves(schedule) {
            return self.system.as_ref()?.missing_zone(schedule, setting);
        }
        Some(format!(
            "no time zone is named, and this machine's cron would use {local}; add {setting}{name} to run at the \
             same times as cron, or {setting}UTC to keep the times in UTC"
        ))
    }

    /// Whether this schedule would be due at other times in this zone than in its own.
    pub(crate) fn moves(&self, schedule: &Schedule) -> bool {
        let timing = schedule.timing();
        let Some((expression, own)) = timing.rsplit_once(' ').filter(|_| !schedule.is_interval()) else {
            return false;
        };
        let compare = || {
            // The machine's rules for a zone may be older than ours.
            !own.eq_ignore_ascii_case(&self.name)
                && time_zone(own).is_some_and(|own| !has_same_times(expression, &own, &self.zone))
                && schedule.next_after(SystemTime::now()).is_some()
        };
        *self.answers.borrow_mut().entry(timing.to_owned()).or_insert_with(compare)
    }

    fn new(name: String, zone: TimeZone) -> Self {
        Self { name, zone, answers: RefCell::default(), system: None }
    }

    fn unless_utc(self) -> Option<Self> {
        offsets(&self.zone).iter().any(|(_, offset)| *offset != 0).then_some(self)
    }
}

/// As in the C library, an empty or unknown `TZ` means UTC.
fn zone_in_variable() -> Option<LocalZone> {
    let setting = env::var("TZ").ok()?;
    let name = setting.strip_prefix(':').unwrap_or(&setting);
    if name.starts_with('/') {
        return zone_in_file(Path::new(name));
    }

    let zone = time_zone(name).or_else(|| TimeZone::posix(name).ok())?;
    LocalZone::new(name.to_owned(), zone).unless_utc()
}

/// The contents decide, because a container may have the host's zone mounted over a file that is named UTC.
fn zone_in_file(path: &Path) -> Option<LocalZone> {
    path.metadata().ok().filter(|file| file.is_file() && file.len() <= MAX_FILE_BYTES)?;
    let zone = TimeZone::tzif("local", &fs::read(path).ok()?).ok()?;

    let target = fs::read_link(path).unwrap_or_else(|_| path.to_owned());
    let name = match target.to_string_lossy().split_once("zoneinfo/") {
        Some((_, name)) if !name.ends_with("UTC") => name.to_owned(),
        _ => format!("the zone in {}", path.display()),
    };
    LocalZone::new(name, zone).unless_utc()
}

/// A zone's offsets in seconds from now on, each with the time at which it begins. The present one has none.
fn offsets(zone: &TimeZone) -> Vec<(Option<Timestamp>, i64)> {
    let now = Timestamp::now();
    let later = zone.following(now).take(COMPARED_TRANSITIONS).map(|it| (Some(it.timestamp()), it.offset()));
    let all = iter::once((None, zone.to_offset(now))).chain(later);
    let mut offsets = Vec::from_iter(all.map(|(at, offset)| (at, i64::from(offset.seconds()))));
    // A zone's file may have a transition that changes nothing.
    offsets.dedup_by_key(|(_, offset)| *offset);
    offsets
}

/// Whether a cron expression is due at the same times in both zones.
fn has_same_times(expression: &str, first: &TimeZone, second: &TimeZone) -> bool {
    let (first, second) = (offsets(first), offsets(second));
    if first == second {
        return true;
    }

    let fields = match expression {
        "@hourly" => vec!["0", "*", "*", "*", "*"],
        _ => expression.split(' ').collect(),
    };
    // With more than five fields, the first has the seconds.
    let [minute, hour, days @ ..] = &fields[usize::from(fields.len() > 5)..] else { return false };
    // A fixed time of day runs only once in an hour that the clocks repeat.
    let is_fixed = !minute.starts_with('*') && !hour.starts_with('*');
    let has_clock_changes = first.len() > 1 || second.len() > 1;
    if is_fixed && has_clock_changes || days.iter().any(|field| !["*", "?"].contains(field)) {
        return false;
    }

    let times = seconds_of_day(expression);
    let shifts = BTreeSet::from_iter(first.iter().chain(&second).map(|(_, offset)| offset - first[0].1));
    shifts
        .iter()
        .all(|shift| times.iter().all(|time| times.contains(&(time + shift).rem_euclid(DAY_SECONDS))))
}

/// The times of an expression that is due every day.
fn seconds_of_day(expression: &str) -> BTreeSet<i64> {
    let schedule = Schedule::cron(expression, "UTC");
    let times =
        iter::successors(Some(UNIX_EPOCH), |time| schedule.next_after(*time)).skip(1).map(since_epoch);
    let day = Duration::from_secs(DAY_SECONDS.unsigned_abs());
    times.take_while(|time| *time <= day).map(|time| time.as_secs().cast_signed() % DAY_SECONDS).collect()
}
