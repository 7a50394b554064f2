//! The pages. Each reads what it shows, changes nothing, and has its template beside it.

mod crontab;
pub(crate) mod dead;
pub(crate) mod dialogs;
pub(crate) mod election;
pub(crate) mod overview;
pub(crate) mod queue;
pub(crate) mod schedules;
pub(crate) mod search;
pub(crate) mod shards;
pub(crate) mod task;
pub(crate) mod tasks;

use std::time::SystemTime;

use askama::Template;

use super::access::Visitor;
use super::error::PageError;
use super::link::Link;
use super::problems::Tone;
use super::text;
use crate::cli::http::Response;

pub(crate) type PageResult = Result<Response, PageError>;

/// What every page needs to know about its request.
pub(crate) struct Frame {
    pub(crate) visitor: Visitor,
    pub(crate) here: Link,
    pub(crate) server_name: String,
    pub(crate) notice: Option<Notice>,
    /// Differs for each page that is sent, so that a form which is submitted twice acts once.
    pub(crate) form_token: String,
    pub(crate) hides_payloads: bool,
}

impl Frame {
    fn time(&self) -> String {
        text::date_and_time(SystemTime::now())
    }

    /// The link of an action that returns to this page, if it is a list.
    fn returning(&self, action: &Link) -> Link {
        action.with_some("back", self.here.is_list().then(|| self.here.without("search")))
    }
}

/// The result of an action.
#[derive(Clone)]
pub(crate) struct Notice {
    tone: Tone,
    pub(crate) text: String,
}

impl Notice {
    pub(crate) fn done(text: impl Into<String>) -> Self {
        Self { tone: Tone::Good, text: text.into() }
    }

    pub(crate) fn warning(text: impl Into<String>) -> Self {
        Self { tone: Tone::Warning, text: text.into() }
    }

    /// For example `Deleted 3 tasks.` An action that has found nothing to do is no success.
    pub(crate) fn count(verb: &str, count: u64, noun: &str) -> Self {
        let text = format!("{verb} {}.", text::counted(count, noun));
        if count == 0 { Self::warning(text) } else { Self::done(text) }
    }

    pub(crate) fn failure(error: &PageError) -> Self {
        Self { tone: Tone::Critical, text: format!("The action did not complete: {}", error.detail) }
    }
}

fn render(status: &'static str, page: &impl Template) -> Response {
    match page.render() {
        Ok(html) => Response::new(status, "text/html; charset=utf-8", html),
        Err(error) => Response::text("500 Internal Server Error", format!("cannot render the page: {error}")),
    }
}
