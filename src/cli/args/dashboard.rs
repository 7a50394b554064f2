//! The options of `taskrunner dashboard`.

use std::path::PathBuf;
use std::{env, io};

use super::RedisOptions;
use super::values::listen_address;
use crate::base::read_limited;
use crate::cli::output::{CliError, usage};
use crate::cli::text::decoded;

pub(crate) const PASSWORD_VARIABLE: &str = "TASKRUNNER_DASHBOARD_PASSWORD";

#[derive(clap::Args)]
pub(crate) struct DashboardOptions {
    /// Address to listen on; anything but loopback needs a password
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:8080", value_parser = listen_address)]
    pub(crate) listen: String,

    /// Enable actions such as requeue, delete, cancel, pause and resign
    #[arg(long)]
    pub(crate) allow_changes: bool,

    /// Keep payloads, headers, results, checkpoints and jobs' output out of every page and search
    #[arg(long)]
    pub(crate) hide_payloads: bool,

    /// Require the password in this file
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,

    /// Let everybody in, without a password or a secret; only behind a proxy that signs users in
    #[arg(long)]
    pub(crate) no_auth: bool,

    /// Host name that browsers may use, besides localhost and IP addresses; repeatable
    #[arg(long, value_name = "NAME", value_parser = host_name)]
    pub(crate) allow_host: Vec<String>,

    /// Serve under this path, for a proxy that does not strip it
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = path_prefix)]
    pub(crate) path_prefix: String,

    #[command(flatten)]
    pub(crate) server: RedisOptions,
}

impl DashboardOptions {
    pub(crate) fn password(&self) -> Result<Option<String>, CliError> {
        let (source, bytes) = match (&self.password_file, env::var_os(PASSWORD_VARIABLE)) {
            (Some(path), _) => ("--password-file", read_limited(path)),
            (None, Some(value)) => (PASSWORD_VARIABLE, Ok(value.into_encoded_bytes())),
            (None, None) => return Ok(None),
        };
        // The message omits the path, in case it is the password itself.
        let bytes = bytes.map_err(|error| usage(format!("{source}: cannot read the file: {error}")))?;
        let text = io::read_to_string(decoded(&bytes[..]))
            .map_err(|_| usage(format!("{source}: invalid UTF-8; save the password in that encoding")))?;
        match text.trim() {
            "" => Err(usage(format!("{source}: the password is empty"))),
            password if password.contains(char::is_control) => {
                Err(usage(format!("{source}: the password must be a single line without control characters")))
            }
            password => Ok(Some(password.to_owned())),
        }
    }
}

fn is_plain(text: &str) -> bool {
    text.contains(|it| it != '.') && text.chars().all(|it| it.is_ascii_alphanumeric() || "-._~".contains(it))
}

fn host_name(text: &str) -> Result<String, &'static str> {
    let name = is_plain(text).then(|| text.to_owned());
    name.ok_or("expected one host name without a scheme, port or wildcard, such as ops.example.com")
}

/// Returns the path with a leading slash and no trailing one, so the root is empty.
fn path_prefix(text: &str) -> Result<String, &'static str> {
    let segments = text.split('/').filter(|it| !it.is_empty());
    let path: Option<String> = segments.map(|it| is_plain(it).then(|| format!("/{it}"))).collect();
    path.ok_or("expected a path of letters, digits and -._~, such as /ops/tasks")
}

pub(super) const NOTES: &str = "\
Open the address that the dashboard prints. It has a secret that signs you in,
and changes at every start. To use a password instead, pass --password-file or
set TASKRUNNER_DASHBOARD_PASSWORD.

The dashboard is read-only unless you pass --allow-changes. It serves plain
HTTP, so put a TLS proxy in front of it on an untrusted network.

/metrics has the figures of all groups, and no payloads or errors. It is open
unless you set a password, which you then send as a bearer token.
/livez answers without a password, and without calling Redis.

Exit status:
  0  stopped by SIGTERM or SIGINT
  1  the server could not start, or the output could not be written
  2  invalid option, URL, address or password";
