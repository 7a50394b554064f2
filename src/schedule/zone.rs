//! Looks up time zones.

use jiff::tz::{self, TimeZone, TimeZoneDatabase};

/// The built-in zone of this name, or else the machine's.
///
/// jiff's own lookup prefers the machine's files as soon as any crate of the program turns on its default features.
/// Without those, it has only the built-in zones.
pub(crate) fn time_zone(name: &str) -> Option<TimeZone> {
    TimeZoneDatabase::bundled().get(name).or_else(|_| tz::db().get(name)).ok()
}
