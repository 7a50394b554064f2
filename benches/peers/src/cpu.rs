//! How busy the whole machine is.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result};

pub struct CpuMeter {
    since: Instant,
    idle_before: f64,
}

impl CpuMeter {
    pub fn start() -> Result<Self> {
        Ok(Self { since: Instant::now(), idle_before: idle_seconds()? })
    }

    /// How many cores were in use since the start, on average.
    pub fn busy_cores(&self) -> Result<f64> {
        Ok(cores()? - (idle_seconds()? - self.idle_before) / self.since.elapsed().as_secs_f64())
    }
}

pub fn cores() -> Result<f64> {
    Ok(fs::read_to_string("/proc/stat")?.matches("\ncpu").count() as f64)
}

/// The CPU time that a process's main thread has used.
pub fn seconds_of(pid: u32) -> Result<f64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/schedstat"))?;
    Ok(stat.split(' ').next().context("no CPU time")?.parse::<f64>()? / 1e9)
}

/// Summed over all cores.
fn idle_seconds() -> Result<f64> {
    Ok(fs::read_to_string("/proc/uptime")?.split_whitespace().nth(1).context("no idle time")?.parse()?)
}
