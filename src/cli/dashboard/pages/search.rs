//! The tasks that match a search, and their errors grouped by cause.

use std::cmp::Reverse;
use std::time::Duration;

use askama::Template;

use super::{Frame, PageResult, render};
use crate::cli::dashboard::link::Link;
use crate::cli::dashboard::search::{Search, Searches};
use crate::cli::dashboard::source::Source;
use crate::cli::dashboard::text;
use crate::cli::http::Response;
use crate::runner::TaskState;

/// How long one request searches. The page then asks again by itself.
const SEARCH_LIMIT: Duration = Duration::from_millis(150);

#[derive(Template)]
#[template(path = "search.html", config = "src/cli/dashboard/askama.toml")]
struct SearchPage<'a> {
    frame: &'a Frame,
    search: &'a Search,
    /// The task name, the error pattern and the count, the most frequent first.
    causes: Vec<(&'a str, &'a str, u64)>,
    /// The same search, from the start.
    again: Link,
    /// This very search, for its next step and its actions.
    resume: Link,
}

pub(crate) fn show(source: &Source, searches: &Searches, frame: &Frame) -> PageResult {
    let carry_on = |search: &mut Search| (!search.is_finished()).then(|| step(source, search, frame));
    if let Some(page) = searches.with(&frame.here, carry_on) {
        return page;
    }

    let mut search = Search::new(source, &frame.here)?;
    let id = frame.here.get("q").filter(|_| frame.notice.is_none());
    if let Some(task) = id.and_then(|id| search.look_up(id.trim())) {
        return Ok(Response::redirect(&task.to_string()));
    }
    let page = step(source, &mut search, frame)?;
    searches.keep(search);
    Ok(page)
}

/// Reads on for a moment, and shows what has been found.
fn step(source: &Source, search: &mut Search, frame: &Frame) -> PageResult {
    search.advance(source, SEARCH_LIMIT)?;
    let mut causes =
        Vec::from_iter(search.causes.iter().map(|((task, pattern), count)| (&**task, &**pattern, *count)));
    causes.sort_by_key(|(.., count)| Reverse(*count));
    let (again, resume) = (frame.here.without("search"), search.name_in(&frame.here));
    Ok(render("200 OK", &SearchPage { frame, search, causes, again, resume }))
}

impl SearchPage<'_> {
    /// For example `Failing tasks named “mail” with “ada@”`.
    fn heading(&self) -> String {
        let quoted = |name, words| {
            self.frame.here.get(name).map(|it| format!(" {words} “{}”", text::excerpt(it, 100)))
        };
        let state = self.frame.here.get("state").map(|state| format!("{state} ")).unwrap_or_default();
        let filters = String::from_iter([quoted("task", "named"), quoted("q", "with")].into_iter().flatten());
        text::capitalized(format!("{state}tasks{filters}"))
    }

    fn has_selection(&self, only_failing: bool) -> bool {
        self.search.is_finished() && !self.search.selection(only_failing).is_empty()
    }
}
