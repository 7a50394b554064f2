//! Who may see and change things: host names, the password or secret, sessions and CSRF tokens.
//!
//! Browsers send a cookie to every port of its host, and any user of the machine can listen on one. So a session that the
//! secret starts is limited to a *private directory*, whose name only those who have signed in know. It has the same pages
//! as the root, and gives no access by itself.

use std::time::Duration;

use url::{Host, Url};

use super::error::PageError;
use super::recent::{Recent, random_token, same_secret};
use crate::cli::http::Request;

const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const MAX_SESSIONS: usize = 1000;
/// After this many wrong passwords within the window, none is checked. The count is global, because all clients of a
/// proxy have the same address.
const MAX_GUESSES: usize = 10;
const GUESS_WINDOW: Duration = Duration::from_secs(30);

/// How the name of a private directory begins.
pub(crate) const DIRECTORY_MARK: char = '~';

pub(crate) struct Policy {
    pub(crate) sign_in: SignIn,
    /// The allowed host names, besides `localhost`.
    pub(crate) hosts: Vec<String>,
    pub(crate) allows_changes: bool,
    pub(crate) hides_payloads: bool,
}

/// What a visitor must know.
pub(crate) enum SignIn {
    Password(String),
    /// Both are made at the start.
    Secret {
        secret: String,
        directory: String,
    },
    Off,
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
    /// Whether the secret signs in, rather than a password.
    pub(crate) uses_secret: bool,
    pub(crate) csrf_token: String,
}

impl SignIn {
    pub(crate) fn new_secret() -> Self {
        Self::Secret { secret: random_token(), directory: format!("{DIRECTORY_MARK}{:.20}", random_token()) }
    }

    pub(crate) fn is_password(&self) -> bool {
        matches!(self, Self::Password(_))
    }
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
        let mut names = self.policy.hosts.iter().map(String::as_str).chain(["localhost"]);
        match origin(request).as_ref().and_then(Url::host) {
            Some(Host::Domain(name)) => names.any(|it| it.eq_ignore_ascii_case(name)),
            Some(Host::Ipv4(_) | Host::Ipv6(_)) => true,
            None => false,
        }
    }

    pub(crate) fn visitor(&self, request: &Request) -> Visitor {
        self.with_session(session_ids(request).find_map(|id| self.sessions.get(id)))
    }

    /// A visitor without a session.
    pub(crate) fn stranger(&self) -> Visitor {
        self.with_session(None)
    }

    fn with_session(&self, csrf_token: Option<String>) -> Visitor {
        let may_read = csrf_token.is_some() || matches!(self.policy.sign_in, SignIn::Off);
        Visitor {
            may_read,
            may_change: may_read && self.policy.allows_changes,
            has_session: csrf_token.is_some(),
            uses_secret: self.private_directory().is_some(),
            csrf_token: csrf_token.unwrap_or_else(|| self.anonymous_token.clone()),
        }
    }

    /// Prometheus cannot know a secret that changes at every start.
    pub(crate) fn has_open_metrics(&self) -> bool {
        !self.policy.sign_in.is_password()
    }

    pub(crate) fn private_directory(&self) -> Option<&str> {
        match &self.policy.sign_in {
            SignIn::Secret { directory, .. } => Some(directory),
            SignIn::Password(_) | SignIn::Off => None,
        }
    }

    /// Checks the password or the secret.
    pub(crate) fn check_guess(&self, guess: &str) -> Result<(), PageError> {
        match &self.policy.sign_in {
            SignIn::Password(password) => self.check_password(password, guess),
            // It is too long to guess, so a limit would only let others lock its owner out.
            SignIn::Secret { .. } if self.is_secret(guess) => Ok(()),
            SignIn::Secret { .. } | SignIn::Off => {
                Err(PageError::new("401 Unauthorized", "Wrong secret", "It changes at every start."))
            }
        }
    }

    /// Whether this is the secret of the printed address.
    pub(crate) fn is_secret(&self, guess: &str) -> bool {
        // Somebody may have pasted the whole address.
        let guess = guess.trim().rsplit("#secret=").next().unwrap_or_default();
        matches!(&self.policy.sign_in, SignIn::Secret { secret, .. } if same_secret(secret, guess))
    }

    fn check_password(&self, password: &str, guess: &str) -> Result<(), PageError> {
        if self.wrong_guesses.is_full() {
            return Err(PageError::new(
                "429 Too Many Requests",
                "Too many wrong passwords",
                "Try again in 30 seconds.",
            ));
        }
        if same_secret(password, guess.trim()) {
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
        // Without `Path`, the browser limits the cookie to the request's directory, even if a proxy has stripped a part.
        format!(
            "{}={}; HttpOnly; SameSite=Lax{secure}",
            cookie_name(request),
            self.sessions.add(random_token())
        )
    }

    pub(crate) fn sign_out(&self, request: &Request) {
        for id in session_ids(request) {
            self.sessions.take(id);
        }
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

/// The `Host` header, parsed.
fn origin(request: &Request) -> Option<Url> {
    Url::parse(&format!("http://{}", request.header("Host")?)).ok()
}

/// Browsers share cookies between ports, so two dashboards on one host need different names.
fn cookie_name(request: &Request) -> String {
    format!("taskrunner_session{}", origin(request).and_then(|url| url.port()).unwrap_or_default())
}

fn session_ids(request: &Request) -> impl Iterator<Item = &str> {
    let start = cookie_name(request) + "=";
    request
        .header("Cookie")
        .unwrap_or_default()
        .split(';')
        .filter_map(move |it| it.trim().strip_prefix(&start))
}
