//! Who may see and change things: host names, the password, sessions and CSRF tokens.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use super::error::PageError;
use super::recent::{Recent, random_token, same_secret};
use crate::cli::http::Request;

const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const MAX_SESSIONS: usize = 1000;
/// After this many wrong passwords within the window, none is checked. The count is global, because all clients of a
/// proxy have the same address.
const MAX_GUESSES: usize = 10;
const GUESS_WINDOW: Duration = Duration::from_secs(30);

pub(crate) struct Policy {
    pub(crate) password: Option<String>,
    /// The allowed host names, besides `localhost`.
    pub(crate) hosts: Vec<String>,
    pub(crate) allows_changes: bool,
    pub(crate) hides_payloads: bool,
}

pub(crate) struct Access {
    policy: Policy,
    /// The CSRF token of visitors without a session.
    anonymous_token: String,
    /// The CSRF token of each session.
    sessions: Recent<String>,
    wrong_guesses: Recent<()>,
}

/// The sender of a request.
pub(crate) struct Visitor {
    pub(crate) may_read: bool,
    pub(crate) may_change: bool,
    pub(crate) has_session: bool,
    pub(crate) csrf_token: String,
}

impl Access {
    pub(crate) fn new(policy: Policy) -> Self {
        Self {
            policy,
            anonymous_token: random_token(),
            sessions: Recent::new(MAX_SESSIONS, SESSION_LIFETIME),
            wrong_guesses: Recent::new(MAX_GUESSES, GUESS_WINDOW),
        }
    }

    /// Prevents DNS rebinding, in which another site points its own name at this address. That takes a name, so any IP
    /// address is safe.
    pub(crate) fn allows_host(&self, request: &Request) -> bool {
        let (name, _) = host_and_port(request);
        let ipv6 = name.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let mut names = self.policy.hosts.iter().map(String::as_str).chain(["localhost"]);
        name.parse::<Ipv4Addr>().is_ok()
            || ipv6.is_some_and(|it| it.parse::<Ipv6Addr>().is_ok())
            || names.any(|it| it.eq_ignore_ascii_case(name))
    }

    pub(crate) fn visitor(&self, request: &Request) -> Visitor {
        let token = session_ids(request).find_map(|id| self.sessions.get(id));
        let may_read = token.is_some() || self.policy.password.is_none();
        Visitor {
            may_read,
            may_change: may_read && self.policy.allows_changes,
            has_session: token.is_some(),
            csrf_token: token.unwrap_or_else(|| self.anonymous_token.clone()),
        }
    }

    pub(crate) fn check_password(&self, guess: &str) -> Result<(), PageError> {
        if self.wrong_guesses.is_full() {
            return Err(PageError::new(
                "429 Too Many Requests",
                "Too many wrong passwords",
                "Try again in 30 seconds.",
            ));
        }
        if self.policy.password.as_ref().is_some_and(|password| same_secret(password, guess.trim())) {
            return Ok(());
        }
        self.wrong_guesses.add(());
        log::warn!("refused a wrong dashboard password");
        Err(PageError::new("401 Unauthorized", "Wrong password", "Try again."))
    }

    /// Starts a session, and returns the value for `Set-Cookie`.
    pub(crate) fn sign_in(&self, request: &Request) -> String {
        let is_https = request.header("Origin").is_some_and(|origin| origin.starts_with("https://"));
        let secure = if is_https { "; Secure" } else { "" };
        // Without `Path`, the browser limits the cookie to the dashboard's directory, even if a proxy has stripped that.
        format!(
            "{}={}; HttpOnly; SameSite=Lax{secure}",
            cookie_name(request),
            self.sessions.add(random_token())
        )
    }

    pub(crate) fn sign_out(&self, request: &Request) {
        session_ids(request).for_each(|id| self.sessions.remove(id));
    }
}

impl Visitor {
    /// Checks that a form was sent from one of the dashboard's own pages.
    pub(crate) fn check_form(&self, request: &Request, token: Option<&str>) -> Result<(), PageError> {
        let is_same_origin = request.header("Sec-Fetch-Site").is_none_or(|site| site == "same-origin");
        if is_same_origin && token.is_some_and(|token| same_secret(token, &self.csrf_token)) {
            return Ok(());
        }
        let detail = "The form has expired or came from another site, so nothing was changed.";
        Err(PageError::new("403 Forbidden", "Request refused", detail))
    }
}

fn host_and_port(request: &Request) -> (&str, &str) {
    let host = request.header("Host").unwrap_or_default();
    host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).unwrap_or((host, ""))
}

/// Browsers share cookies between ports, so two dashboards on one host need different names.
fn cookie_name(request: &Request) -> String {
    format!("taskrunner_session{}", host_and_port(request).1)
}

fn session_ids(request: &Request) -> impl Iterator<Item = &str> {
    let start = cookie_name(request) + "=";
    request
        .header("Cookie")
        .unwrap_or_default()
        .split(';')
        .filter_map(move |it| it.trim().strip_prefix(&start))
}
