//! Statistics and Markdown output, shared by all benchmarks.

#![allow(dead_code, reason = "not every benchmark uses all of it")]

use std::time::Duration;
use std::{env, fs, process, thread};

use crate::server::Server;

/// The limit for each stage of a benchmark.
pub(crate) const STAGE_LIMIT: Duration = Duration::from_secs(300);

/// Whether `--quick` was given. Exits on an unknown argument, rather than starting a run that takes minutes.
pub(crate) fn is_quick() -> bool {
    // `cargo bench` passes `--bench`.
    if let Some(unknown) = env::args().skip(1).find(|arg| arg != "--quick" && arg != "--bench") {
        eprintln!("unknown argument {unknown:?}; the only option is --quick");
        process::exit(2);
    }
    env::args().any(|arg| arg == "--quick")
}

/// Prints the hardware and the server's version.
pub(crate) fn setup(server: &Server) {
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
pub(crate) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut fields = text.lines().filter_map(|line| line.split_once(':'));
    fields.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim())
}

/// Starts a table.
pub(crate) fn header(columns: &[&str]) {
    println!("\n| {} |\n|{}", columns.join(" | "), "---|".repeat(columns.len()));
}

pub(crate) fn row(label: &str, cells: impl IntoIterator<Item = String>) {
    println!("| {label} | {} |", Vec::from_iter(cells).join(" | "));
}

/// The percentile by nearest rank, which is always one of the values.
pub(crate) fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values[(values.len() * percent).div_ceil(100).saturating_sub(1)]
}

pub(crate) fn median(values: &[f64]) -> f64 {
    percentile(values, 50)
}

/// At most three significant digits and two decimals, with thousands separators.
pub(crate) fn number(value: f64) -> String {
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
