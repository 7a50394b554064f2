//! Checks each request, and picks the page or action that handles it.

use std::sync::Arc;
use std::time::Duration;

use super::access::{Access, DIRECTORY_MARK, Policy};
use super::actions::Action;
use super::error::PageError;
use super::link::Link;
use super::outages::Outages;
use super::pages::{self, Frame, Notice, PageResult, dialogs};
use super::recent::{Recent, random_token};
use super::search::Searches;
use super::source::Source;
use crate::cli::http::{Reply, Request, Response};
use crate::election::RedisStore;

const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

const ASSETS: [(&str, &str, &str); 4] = [
    ("style.css", "text/css; charset=utf-8", include_str!("assets/style.css")),
    ("live.js", "text/javascript; charset=utf-8", include_str!("assets/live.js")),
    ("sign_in.js", "text/javascript; charset=utf-8", include_str!("assets/sign_in.js")),
    ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
];

pub(crate) struct Site {
    prefix: String,
    server_name: String,
    outages: Outages,
    access: Access,
    source: Source,
    searches: Searches,
    /// Where each form that was submitted lately has redirected to.
    submitted: Recent<String>,
    /// The results of actions. A URL carries only the key, so nobody can forge a result.
    notices: Recent<Notice>,
}

impl Site {
    pub(crate) fn new(store: RedisStore, server_name: &str, prefix: &str, policy: Policy) -> Self {
        Self {
            prefix: prefix.to_owned(),
            server_name: server_name.to_owned(),
            outages: Outages::new(),
            source: Source::new(store, policy.hides_payloads),
            access: Access::new(policy),
            searches: Searches::new(),
            submitted: Recent::new(300, Duration::from_secs(60)),
            notices: Recent::new(300, Duration::from_secs(600)),
        }
    }

    /// Never blocks. Only requests that pass every check get a worker and reach Redis.
    pub(crate) fn handle(self: &Arc<Self>, request: &Request) -> Reply {
        match self.route(request) {
            Reply::Now(response) => Reply::Now(secured(response)),
            Reply::Later { work, on_timeout } => {
                Reply::Later { work: Box::new(|| secured(work())), on_timeout: secured(on_timeout) }
            }
        }
    }

    fn route(self: &Arc<Self>, request: &Request) -> Reply {
        // A probe knows neither the password nor, as a rule, the host name and the prefix.
        if request.is_read()
            && request
                .path
                .strip_prefix(&self.prefix)
                .into_iter()
                .chain([&*request.path])
                .any(|it| it == "/livez")
        {
            return Reply::Now(Response::text("200 OK", "ok"));
        }
        let (directory, page) = match self.locate(request) {
            Ok(found) => found,
            Err(response) => return Reply::Now(response),
        };
        if let Some((_, content_type, body)) = ASSETS.iter().find(|(name, ..)| *name == page) {
            return Reply::Now(Response::new("200 OK", content_type, *body));
        }
        let link = Link::parse(page, request.query.as_bytes());
        let visitor = self.access.visitor(request);
        // It is shown once, since it may no longer be true after a reload.
        let key = link.get("notice").filter(|_| visitor.may_read && page != "ping");
        let notice = key.and_then(|key| self.notices.take(key));
        let frame = Frame {
            visitor,
            here: link.without("notice"),
            notice,
            form_token: random_token(),
            hides_payloads: self.source.hides_payloads,
            server_name: self.server_name.clone(),
        };
        if !request.is_read() {
            self.post(request, directory, frame)
        } else if page == "metrics" {
            self.metrics(request, &frame)
        } else if frame.visitor.may_read {
            self.later(move |site| {
                site.outages.track(site.get(&frame)).unwrap_or_else(|error| dialogs::error(&frame, &error))
            })
        } else {
            Reply::Now(dialogs::sign_in(&frame, None))
        }
    }

    /// The private directory that a request names, if any, and the page. Any such directory is served, so that the tabs of
    /// an earlier start get the sign-in form.
    fn locate<'a>(&self, request: &'a Request) -> Result<(Option<&'a str>, &'a str), Response> {
        if !self.access.allows_host(request) {
            let text = "this host name is not allowed; start the dashboard with --allow-host NAME";
            return Err(Response::text("421 Misdirected Request", text));
        }
        if !request.is_read() && request.method != "POST" {
            let response = Response::text("405 Method Not Allowed", "this method is not supported");
            return Err(response.header("Allow", "GET, HEAD, POST"));
        }
        let root = format!("{}/", self.prefix);
        match request.path.strip_prefix(&root).map(|path| (path, path.rsplit_once('/'))) {
            Some((page, None)) => Ok((None, page)),
            Some((_, Some((directory, page))))
                if directory.starts_with(DIRECTORY_MARK) && !directory.contains('/') =>
            {
                Ok((Some(directory), page))
            }
            Some((path, _)) if path.starts_with(DIRECTORY_MARK) => {
                Err(Response::text("404 Not Found", "no such page"))
            }
            _ if request.path == self.prefix => Err(Response::redirect(&root)),
            _ => {
                Err(Response::text("404 Not Found", format!("the dashboard is at {root}; see --path-prefix")))
            }
        }
    }

    fn get(&self, frame: &Frame) -> PageResult {
        match Action::named(&frame.here.page) {
            Some(_) if !frame.visitor.may_change => Err(read_only()),
            Some(action) => {
                Ok(dialogs::confirm(frame, &action.describe(&self.source, &self.searches, &frame.here)?))
            }
            None => show(&self.source, &self.searches, frame),
        }
    }

    fn post(self: &Arc<Self>, request: &Request, directory: Option<&str>, mut frame: Frame) -> Reply {
        let form = Link::parse("", &request.body);
        if form.get("password").is_some() {
            // The form was made without a session, even if the browser has one here.
            frame.visitor = self.access.stranger();
        }
        // The secret proves more than the token does, and its form may be from before a restart.
        let has_secret = form.get("password").is_some_and(|guess| self.access.is_secret(guess));
        if !has_secret && let Err(error) = frame.visitor.check_form(request, form.get("csrf")) {
            return Reply::Now(dialogs::refused_form(&frame, &error));
        }
        // The sign-in form is shown in place of the requested page, and posts to the same address.
        Reply::Now(match (form.get("password"), Action::named(&frame.here.page)) {
            (Some(guess), _) => match self.access.check_guess(guess) {
                Ok(()) => self.sign_in(request, directory, &frame.here),
                Err(error) => dialogs::sign_in(&frame, Some(&error)),
            },
            _ if frame.here.page == "sign-out" => {
                self.access.sign_out(request);
                Response::redirect("./")
            }
            _ if !frame.visitor.may_read => dialogs::sign_in(&frame, None),
            _ if !frame.visitor.may_change => dialogs::error(&frame, &read_only()),
            (_, Some(action)) => return self.perform(action, frame.here, form.get("once")),
            (_, None) => dialogs::error(&frame, &PageError::invalid("This page has no action.")),
        })
    }

    /// Starts a session for a visitor who has the password or the secret, and returns to the page.
    fn sign_in(&self, request: &Request, directory: Option<&str>, page: &Link) -> Response {
        if let Some(private) = self.access.private_directory().filter(|it| directory != Some(it)) {
            // The browser sends the form again, and so gets its cookie in the private directory.
            let root = if directory.is_some() { ".." } else { "." };
            return Response::text("307 Temporary Redirect", "")
                .header("Location", &format!("{root}/{private}/{page}"));
        }
        let response = Response::redirect(&page.to_string());
        // A second session would break the forms of the open tabs, and leave the first one behind at a sign-out.
        if self.access.visitor(request).has_session {
            return response;
        }
        response.header("Set-Cookie", &self.access.sign_in(request))
    }

    /// Redirects even after a failure or a timeout, so that reloading shows the result and never repeats the action.
    fn perform(self: &Arc<Self>, action: Action, link: Link, form_token: Option<&str>) -> Reply {
        let form = form_token.map(|token| format!("{token} {link}"));
        if let Some(back) = form.as_ref().and_then(|form| self.submitted.get(form)) {
            return Reply::Now(Response::redirect(&back));
        }
        let key =
            self.notices.add(Notice::warning("The dashboard was too busy to start the action. Try again."));
        let (site, back) = (Arc::clone(self), action.origin(&link).with("notice", &key).to_string());
        form.into_iter().for_each(|form| self.submitted.insert(&form, back.clone()));
        let on_timeout = Response::redirect(&back);
        let work = Box::new(move || {
            site.notices
                .insert(&key, Notice::warning("The action is still running. Reload to see its result."));
            let (level, notice) = match action.perform(&site.source, &site.searches, &link) {
                Ok(notice) => (log::Level::Info, notice),
                Err(error) => (log::Level::Warn, Notice::failure(&error)),
            };
            // A search can have personal data.
            log::log!(level, "dashboard action {}: {}", link.without("back").without("q"), notice.text);
            site.notices.insert(&key, notice);
            Response::redirect(&back)
        });
        Reply::Later { work, on_timeout }
    }

    fn metrics(self: &Arc<Self>, request: &Request, frame: &Frame) -> Reply {
        let credentials = request.header("Authorization").and_then(|value| value.split_once(' '));
        let allowed = match credentials {
            _ if frame.visitor.may_read || self.access.has_open_metrics() => Ok(()),
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("Bearer") => self.access.check_guess(token),
            _ => Err(PageError::new("401 Unauthorized", "Send the password as a bearer token", "")),
        };
        if let Err(error) = allowed {
            return Reply::Now(
                Response::text(error.status, error.title).header("WWW-Authenticate", "Bearer"),
            );
        }
        self.later(|site| match site.outages.track(site.source.monitor.metrics().map_err(PageError::from)) {
            Ok(text) => Response::metrics(text),
            // Anybody may be asking, so only the log has the details.
            Err(error) => Response::text("503 Service Unavailable", error.title),
        })
    }

    fn later(self: &Arc<Self>, work: impl FnOnce(&Self) -> Response + Send + 'static) -> Reply {
        let site = Arc::clone(self);
        let on_timeout = Response::text("504 Gateway Timeout", "reading from Redis took too long; try again");
        Reply::Later { work: Box::new(move || work(&site)), on_timeout }
    }
}

fn show(source: &Source, searches: &Searches, frame: &Frame) -> PageResult {
    match frame.here.page.as_str() {
        "" => pages::overview::show(source, frame),
        "election" => pages::election::show(source, frame),
        "shards" => pages::shards::show(source, frame),
        "queue" => pages::queue::show(source, frame),
        "schedules" => pages::schedules::show(source, frame),
        "tasks" => pages::tasks::show(source, frame),
        "search" => pages::search::show(source, searches, frame),
        "task" => pages::task::show(source, frame),
        "dead" => pages::dead::show(source, frame),
        "ping" => source.ping(frame.here.get("group")).map(|()| Response::text("200 OK", "ok")),
        _ => Err(PageError::not_found("No such page", "Check the address.")),
    }
}

fn read_only() -> PageError {
    PageError::new(
        "403 Forbidden",
        "This dashboard is read-only",
        "Start it with --allow-changes to enable actions.",
    )
}

fn secured(response: Response) -> Response {
    response
        .header("Content-Security-Policy", CONTENT_SECURITY_POLICY)
        .header("Cross-Origin-Resource-Policy", "same-origin")
        .header("Referrer-Policy", "same-origin")
        .header("X-Content-Type-Options", "nosniff")
}
