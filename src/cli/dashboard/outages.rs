//! Logs failed reads, and remembers since when Redis has been unavailable.

use std::sync::Mutex;
use std::time::Duration;

use super::error::PageError;
use super::recent::Recent;
use super::text;
use crate::base::{Instant, locked};

pub(crate) struct Outages {
    since: Mutex<Option<Instant>>,
    /// Each kind of error is logged at most once a minute.
    logged: Recent<()>,
}

impl Outages {
    pub(crate) fn new() -> Self {
        Self { since: Mutex::default(), logged: Recent::new(8, Duration::from_secs(60)) }
    }

    /// Adds the length of an outage to its error.
    pub(crate) fn track<T>(&self, mut result: Result<T, PageError>) -> Result<T, PageError> {
        if let Err(error) = &result
            && error.is_server_error()
            && self.logged.get(error.title).is_none()
        {
            self.logged.insert(error.title, ());
            log::warn!("{}: {}", error.title, error.detail);
        }
        let mut since = locked(&self.since);
        match &mut result {
            Ok(_) => *since = None,
            Err(error) if error.is_outage() => {
                let length = since.get_or_insert_with(Instant::now).elapsed();
                error.detail += &format!(" (first seen {} ago)", text::duration(length));
            }
            Err(_) => {}
        }
        result
    }
}
