//! How a schedule with a fixed interval is written.

/// The units of intervals, in milliseconds.
const UNITS: [(&str, u64); 5] = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

/// The text of a schedule with this interval in milliseconds, such as `every 15m`.
pub(crate) fn schedule_text(ms: u64) -> String {
    let (unit, length) =
        UNITS.into_iter().find(|(_, length)| ms.is_multiple_of(*length)).unwrap_or(("ms", 1));
    format!("every {}{unit}", ms / length)
}
