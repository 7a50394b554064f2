//! Statistics and Markdown output, shared by all benchmarks.

mod goal;
mod options;

use std::time::Duration;
use std::{fs, thread};

pub use goal::{Goal, mark, verdict};
pub use options::{exit_with_usage, is_quick, own_arguments, refuse_own_arguments};

use crate::server::Server;

/// The limit for each stage of a benchmark.
pub const STAGE_LIMIT: Duration = Duration::from_secs(300);

/// Prints the hardware and the server's version.
pub fn setup(server: &Server) {
    let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = field(&cpus, "model name").unwrap_or("an unknown CPU");
    let cores = thread::available_parallelism().expect("the number of cores is known");
    let info = server.command(&["INFO", "server"]);
    let version = match field(info.text(), "valkey_version") {
        Some(version) => format!("Valkey {version}"),
        None => format!("Redis {}", field(info.text(), "redis_version").expect("INFO has the version")),
    };
    println!("Measured on {cores} cores of {model}, with {version}.");
}

/// The value of a `name: value` line, as in `INFO` and `/proc`.
pub fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
}

/// Starts a table.
pub fn header(columns: &[&str]) {
    println!("\n| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
}

pub fn row(label: &str, cells: impl IntoIterator<Item = String>) {
    println!("| {label} | {} |", Vec::from_iter(cells).join(" | "));
}

/// The percentile by nearest rank, which is always one of the values.
pub fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values[(values.len() * percent).div_ceil(100).saturating_sub(1)]
}

pub fn median(values: &[f64]) -> f64 {
    percentile(values, 50)
}

/// The median of these ratios and their range, with a mark if the median misses the goal.
pub fn ratio_cell(ratios: &[f64], goal: Option<Goal>) -> String {
    let [lowest, ratio, highest] = [0, 50, 100].map(|percent| percentile(ratios, percent));
    let mark = goal.map(|goal| goal.mark(ratio)).unwrap_or_default();
    format!("{ratio:.2} ({lowest:.2} to {highest:.2}){mark}")
}

/// At most three significant digits and two decimals, with thousands separators.
pub fn number(value: f64) -> String {
    match value {
        ..10.0 => format!("{value:.2}"),
        ..100.0 => format!("{value:.1}"),
        _ => {
            let unit = 10_f64.powf(value.log10().floor() - 2.0);
            let mut digits = format!("{:.0}", (value / unit).round() * unit);
            for at in (1..digits.len() - 2).rev().step_by(3) {
                digits.insert(at, ',');
            }
            digits
        }
    }
}
