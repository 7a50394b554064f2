//! `taskrunner dashboard`: web pages for all groups on a server.
//!
//! `routes` checks each request with `access`, then passes it to `pages` or `actions`, which reach Redis through
//! `source`. All HTML comes from the templates in `pages`, and no value is ever marked as safe.

mod access;
mod actions;
mod chart;
mod error;
mod link;
mod outages;
mod pages;
mod problems;
mod recent;
mod routes;
mod search;
mod source;
mod survey;
mod text;

use std::io;
use std::net::{TcpListener, ToSocketAddrs};
use std::sync::Arc;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use self::access::{Policy, SignIn};
use self::routes::Site;
use super::args::{DashboardOptions, PASSWORD_VARIABLE};
use super::http::HttpServer;
use super::output::{CliError, io_error, print, usage};
use crate::election::RedisStore;

/// How many requests can use Redis at once.
const WORKERS: usize = 4;

/// Serves until it is dropped.
pub(crate) struct Dashboard {
    url: String,
    _server: HttpServer,
}

pub(crate) fn run(options: &DashboardOptions) -> Result<(), CliError> {
    let sign_in = match (options.password()?, options.no_auth) {
        (None, false) => SignIn::new_secret(),
        (None, true) => SignIn::Off,
        (Some(password), false) => SignIn::Password(password),
        (Some(_), true) => {
            return Err(usage(format!(
                "--no-auth: a password is set too; drop the flag, or --password-file and {PASSWORD_VARIABLE}"
            )));
        }
    };
    let policy = Policy {
        sign_in,
        hosts: options.allow_host.clone(),
        allows_changes: options.allow_changes,
        hides_payloads: options.hide_payloads,
    };
    let mut signals =
        Signals::new([SIGINT, SIGTERM]).map_err(|error| io_error("cannot listen for signals", &error))?;
    let server = text::server_name(&options.server.redis);
    let dashboard =
        Dashboard::serve(options.server.store()?, &server, &options.listen, &options.path_prefix, policy)?;
    let mode = if options.allow_changes { "changes allowed" } else { "read-only" };
    print(format!("serving the dashboard for {server} ({mode}) at {}", dashboard.url()))?;
    signals.forever().next();
    Ok(())
}

/// Serves a dashboard for the demo: changes are allowed, and its address has a secret.
pub(crate) fn start(store: RedisStore, listen: &str) -> Result<Dashboard, CliError> {
    Dashboard::serve(
        store,
        "demo",
        listen,
        "",
        Policy {
            sign_in: SignIn::new_secret(),
            hosts: Vec::new(),
            allows_changes: true,
            hides_payloads: false,
        },
    )
}

impl Dashboard {
    /// The address to open. Without a password it has the secret, so it belongs in no log.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    fn serve(
        store: RedisStore,
        name: &str,
        listen: &str,
        prefix: &str,
        mut policy: Policy,
    ) -> Result<Self, CliError> {
        let cannot_listen =
            |error: io::Error| usage(format!("--listen: cannot listen on {listen:?}: {error}"));
        let addresses: Vec<_> = listen.to_socket_addrs().map_err(cannot_listen)?.collect();
        if !policy.sign_in.is_password() && !addresses.iter().all(|it| it.ip().to_canonical().is_loopback()) {
            return Err(usage(format!(
                "--listen: other machines can reach {listen}, so it needs a password; \
                 use --password-file or set {PASSWORD_VARIABLE}"
            )));
        }
        let listener = TcpListener::bind(&*addresses).map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        policy.hosts.extend(listen.rsplit_once(':').map(|(host, _)| host.to_owned()));
        // A browser never sends the fragment, so no proxy can log it.
        let fragment = match &policy.sign_in {
            SignIn::Secret { secret, .. } => format!("#secret={secret}"),
            SignIn::Password(_) | SignIn::Off => String::new(),
        };
        let site = Arc::new(Site::new(store, name, prefix, policy));
        let server = HttpServer::start(listener, WORKERS, move |request| site.handle(&request))
            .map_err(|error| io_error("cannot start the HTTP server", &error))?;
        // Browsers refuse 0.0.0.0.
        let host = if address.ip().is_unspecified() {
            format!("localhost:{}", address.port())
        } else {
            address.to_string()
        };
        Ok(Self { url: format!("http://{host}{prefix}/{fragment}"), _server: server })
    }
}
