//! Why a request failed, in words for the visitor.

use std::error::Error;

use crate::election;
use crate::runner;

const OUTAGE: &str = "Redis is unavailable";

pub(crate) struct PageError {
    pub(crate) status: &'static str,
    pub(crate) title: &'static str,
    pub(crate) detail: String,
    /// What is missing may be there in a moment, as after a restart of Redis.
    pub(crate) may_appear: bool,
}

impl PageError {
    pub(crate) fn new(status: &'static str, title: &'static str, detail: impl ToString) -> Self {
        Self { status, title, detail: detail.to_string(), may_appear: false }
    }

    pub(crate) fn invalid(detail: impl ToString) -> Self {
        Self::new("400 Bad Request", "Invalid request", detail)
    }

    pub(crate) fn not_found(title: &'static str, detail: impl ToString) -> Self {
        Self::new("404 Not Found", title, detail)
    }

    pub(crate) fn missing(title: &'static str, detail: impl ToString) -> Self {
        Self { may_appear: true, ..Self::not_found(title, detail) }
    }

    /// Whether the same request may succeed later.
    pub(crate) fn is_server_error(&self) -> bool {
        self.status.starts_with('5')
    }

    pub(crate) fn is_outage(&self) -> bool {
        self.title == OUTAGE
    }

    fn unavailable(detail: impl ToString) -> Self {
        Self::new("503 Service Unavailable", OUTAGE, detail)
    }

    pub(crate) fn failed(detail: impl ToString) -> Self {
        Self::new("500 Internal Server Error", "The request failed", detail)
    }
}

impl From<election::Error> for PageError {
    fn from(error: election::Error) -> Self {
        match error.kind() {
            election::ErrorKind::Permanent if error.source().is_none() => Self::invalid(error),
            election::ErrorKind::Permanent => Self::failed(error),
            _ => Self::unavailable(error),
        }
    }
}

impl From<runner::Error> for PageError {
    fn from(error: runner::Error) -> Self {
        match error.kind() {
            runner::ErrorKind::Transient | runner::ErrorKind::Unknown => Self::unavailable(error),
            // It was refused before anything was sent.
            runner::ErrorKind::Permanent if error.source().is_none() => Self::invalid(error),
            _ => Self::failed(error),
        }
    }
}
