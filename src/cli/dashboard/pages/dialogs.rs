//! Signing in, confirmations and errors.

use askama::Template;

use super::{Frame, render};
use crate::cli::dashboard::actions::{Action, Confirmation};
use crate::cli::dashboard::error::PageError;
use crate::cli::dashboard::link::Link;
use crate::cli::http::Response;

/// The parameters that a confirmation shows, with their labels.
const SCOPE: [(&str, &str); 6] = [
    ("group", "Group"),
    ("queue", "Queue"),
    ("q", "Search"),
    ("task", "Task"),
    ("pattern", "Error"),
    ("id", "Task id"),
];

#[derive(Template)]
#[template(path = "sign_in.html", config = "src/cli/dashboard/askama.toml")]
struct SignInPage<'a> {
    frame: &'a Frame,
    error: Option<&'a PageError>,
}

#[derive(Template)]
#[template(path = "confirm.html", config = "src/cli/dashboard/askama.toml")]
struct ConfirmPage<'a> {
    frame: &'a Frame,
    confirmation: &'a Confirmation,
    scope: Vec<(&'a str, &'a str)>,
}

#[derive(Template)]
#[template(path = "error.html", config = "src/cli/dashboard/askama.toml")]
struct ErrorPage<'a> {
    frame: &'a Frame,
    error: &'a PageError,
    /// The page of a form that was refused.
    back: Option<Link>,
}

pub(crate) fn sign_in(frame: &Frame, error: Option<&PageError>) -> Response {
    render(error.map_or("401 Unauthorized", |error| error.status), &SignInPage { frame, error })
}

pub(crate) fn confirm(frame: &Frame, confirmation: &Confirmation) -> Response {
    let scope = SCOPE.iter().filter_map(|(name, label)| Some((*label, confirmation.target.get(name)?)));
    render("200 OK", &ConfirmPage { frame, confirmation, scope: scope.collect() })
}

pub(crate) fn error(frame: &Frame, error: &PageError) -> Response {
    render(error.status, &ErrorPage { frame, error, back: None })
}

/// Reloading would send the same form again, so this links to its page, which asks for the password if it has to.
pub(crate) fn refused_form(frame: &Frame, error: &PageError) -> Response {
    let back = match Action::named(&frame.here.page) {
        Some(action) => action.origin(&frame.here),
        None if frame.here.page == "sign-out" => Link::new(""),
        None => frame.here.clone(),
    };
    render(error.status, &ErrorPage { frame, error, back: Some(back) })
}
