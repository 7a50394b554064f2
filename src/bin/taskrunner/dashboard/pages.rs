//! The pages. Each reads what it shows, changes nothing, and has its template beside it.

mod dead;
pub(super) mod dialogs;
mod election;
mod overview;
mod queue;
mod shards;
mod task;
mod tasks;

use askama::Template;

use super::access::Visitor;
use super::error::PageError;
use super::link::Link;
use super::problems::Tone;
use super::source::Source;
use crate::http::Response;

pub(super) type PageResult = Result<Response, PageError>;

/// What every page needs to know about its request.
pub(super) struct Frame {
    pub(super) visitor: Visitor,
    pub(super) here: Link,
    pub(super) notice: Option<Notice>,
}

/// The result of an action.
#[derive(Clone)]
pub(super) struct Notice {
    tone: Tone,
    pub(super) text: String,
}

pub(super) fn show(source: &Source, frame: &Frame) -> PageResult {
    match frame.here.page.as_str() {
        "" => overview::show(source, frame),
        "election" => election::show(source, frame),
        "shards" => shards::show(source, frame),
        "queue" => queue::show(source, frame),
        "tasks" => tasks::show(source, frame),
        "task" => task::show(source, frame),
        "dead" => dead::show(source, frame),
        _ => Err(PageError::not_found("No such page", "Check the address.")),
    }
}

impl Notice {
    pub(super) fn done(text: impl Into<String>) -> Self {
        Self { tone: Tone::Good, text: text.into() }
    }

    pub(super) fn warning(text: impl Into<String>) -> Self {
        Self { tone: Tone::Warning, text: text.into() }
    }

    pub(super) fn failure(error: &PageError) -> Self {
        Self {
            tone: Tone::Critical,
            text: format!("The action did not complete. {}: {}", error.title, error.detail),
        }
    }
}

fn render(status: &'static str, page: &impl Template) -> Response {
    match page.render() {
        Ok(html) => Response::new(status, "text/html; charset=utf-8", html),
        Err(error) => Response::text("500 Internal Server Error", format!("cannot render the page: {error}")),
    }
}
