//! The time zone in which this machine's cron would read a crontab.

use std::path::Path;
use std::{env, fs};

use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::schedule::time_zone;

const LOCALTIME: &str = "/etc/localtime";
/// A zone's file has a few kB.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// Why a schedule needs a zone, unless this machine is in UTC. `setting` is the text that goes before a zone's name.
pub(crate) fn missing_zone(setting: &str) -> Option<String> {
    let local = local_zone()?;
    let name = if time_zone(&local).is_some() { &local } else { "AREA/CITY" };
    Some(format!(
        "no time zone is named, and this machine's cron would use {local}; add {setting}{name} to run at the same times \
         as cron, or {setting}UTC to keep the times in UTC"
    ))
}

/// Whether this machine's cron would use the zone of this name.
pub(crate) fn is_local_zone(name: &str) -> bool {
    match local_zone() {
        Some(local) => local.eq_ignore_ascii_case(name),
        None => time_zone(name).is_some_and(|zone| !differs_from_utc(&zone)),
    }
}

/// The name of this machine's time zone, unless its times are those of UTC.
///
/// `TZ` comes first. If that means UTC, the system's cron may still have followed `/etc/localtime`.
fn local_zone() -> Option<String> {
    zone_in_variable().or_else(|| zone_in_file(Path::new(LOCALTIME)))
}

/// As in the C library, an empty or unknown `TZ` means UTC.
fn zone_in_variable() -> Option<String> {
    let setting = env::var("TZ").ok()?;
    let name = setting.strip_prefix(':').unwrap_or(&setting);
    if name.starts_with('/') {
        return zone_in_file(Path::new(name));
    }

    let zone = time_zone(name).or_else(|| TimeZone::posix(name).ok())?;
    differs_from_utc(&zone).then(|| name.to_owned())
}

/// The contents decide, because a container may have the host's zone mounted over a file that is named UTC.
fn zone_in_file(path: &Path) -> Option<String> {
    path.metadata().ok().filter(|file| file.is_file() && file.len() <= MAX_FILE_BYTES)?;
    let zone = TimeZone::tzif("local", &fs::read(path).ok()?).ok()?;
    if !differs_from_utc(&zone) {
        return None;
    }

    let target = fs::read_link(path).unwrap_or_else(|_| path.to_owned());
    match target.to_string_lossy().split_once("zoneinfo/") {
        Some((_, name)) if !name.ends_with("UTC") => Some(name.to_owned()),
        _ => Some(format!("the zone in {}", path.display())),
    }
}

/// A zone such as Europe/London differs only for part of the year.
fn differs_from_utc(zone: &TimeZone) -> bool {
    let now = Timestamp::now();
    let next_offset = zone.following(now).next().map(|transition| transition.offset());
    !zone.to_offset(now).is_zero() || next_offset.is_some_and(|offset| !offset.is_zero())
}
