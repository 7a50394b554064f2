//! Parsers for option values. Their errors do not repeat the value, which may be a misplaced secret.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::cli::output::secrets::{MASK, is_pem, is_secret, may_be_secret};
use crate::records::Standby;
use crate::schedule::parse_duration;

pub(super) const PEM_TEXT: &str = "expected the path of a PEM file, not its contents";

/// Shorter periods would keep a core busy reading the clock.
const SHORTEST_SAMPLE: Duration = Duration::from_micros(100);
const LONGEST_SAMPLE: Duration = Duration::from_secs(24 * 60 * 60);
/// Practically forever, yet small enough to pass to the keeper as 64 bits of nanoseconds.
const LONGEST_GRACE: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);

pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).map_err(|cause| format!("{cause}; write a duration like 5s or 250ms"))
}

pub(super) fn grace_period(text: &str) -> Result<Duration, String> {
    Ok(duration(text)?.min(LONGEST_GRACE))
}

pub(crate) fn retries(text: &str) -> Result<u32, String> {
    // They are counted in the history, which has 50 runs.
    text.trim()
        .parse()
        .ok()
        .filter(|count| *count <= 20)
        .ok_or_else(|| "expected a number from 0 to 20".to_owned())
}

pub(crate) fn retry_delay(text: &str) -> Result<Duration, String> {
    grace_period(text)
}

pub(crate) fn timeout(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|it| !it.is_zero()).ok_or_else(|| "must be greater than zero".to_owned())
}

pub(super) fn sample_period(text: &str) -> Result<Duration, String> {
    let period = duration(text)?;
    if period < SHORTEST_SAMPLE || period > LONGEST_SAMPLE {
        return Err(format!("must be between {SHORTEST_SAMPLE:?} and one day"));
    }
    Ok(period)
}

pub(super) fn replica_count(text: &str) -> Result<u32, &'static str> {
    text.trim().parse().map_err(|_| "expected the number of replicas, such as 2, or 0 for a single server")
}

pub(super) fn standby_count(text: &str) -> Result<usize, String> {
    let most = Standby::MAX_LISTED;
    let count = text.trim().parse().ok().filter(|count| *count <= most);
    count.ok_or_else(|| {
        format!("expected a number from 0 to {most}, because at most {most} standbys are listed")
    })
}

/// The name is stored in Redis and shown on other people's terminals, so it may hold neither secrets nor control
/// characters.
pub(super) fn instance_name(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err("the name is empty");
    }
    if text.chars().any(char::is_control) {
        return Err("a name cannot contain control characters");
    }
    Ok(if is_secret(text) { MASK } else { text }.to_owned())
}

/// Accepts `HOST:PORT` or `http://HOST:PORT/`, and returns `HOST:PORT`.
pub(super) fn listen_address(text: &str) -> Result<String, String> {
    let text = text.trim();
    if text.starts_with("https://") {
        return Err("HTTPS is not supported; write HOST:PORT to serve plain HTTP".to_owned());
    }
    let address = text.strip_prefix("http://").unwrap_or(text).trim_end_matches('/');
    let (host, port) = address.rsplit_once(':').unwrap_or(("", address));
    let is_host = !may_be_secret(host) && !host.contains(['/', '$', '"', '\'', ' ']);
    match port.parse::<u16>() {
        // The endpoints have no authentication, so the user decides who can reach them.
        Ok(port) if matches!(host, "" | "*") => Err(format!(
            "the host is missing; write 127.0.0.1:{port} for this machine only, or 0.0.0.0:{port} for all interfaces"
        )),
        Ok(_) if is_host => Ok(address.to_owned()),
        Err(_) if port.parse::<i64>().is_ok() => Err("the port must be between 0 and 65535".to_owned()),
        _ => Err("expected just HOST:PORT to listen on, such as 127.0.0.1:9300".to_owned()),
    }
}

/// Checks that the file of a TLS option can be read.
pub(super) fn check_pem_file(option: &str, path: &Path) -> Result<(), String> {
    // Reading a pipe or the standard input here would leave nothing for the store.
    let checked = match fs::metadata(path) {
        Ok(metadata) if metadata.is_file() => fs::File::open(path).map(drop),
        Ok(metadata) if !metadata.is_dir() => Ok(()),
        _ => fs::read(path).map(drop),
    };
    checked.map_err(|error| {
        let path = path.to_string_lossy();
        if is_pem(&path) {
            return format!("{option}: {PEM_TEXT}");
        }
        // A password or a base64-encoded key rarely has a dot or a leading slash.
        let is_path = !may_be_secret(&path) && (path.contains('.') || path.starts_with('/'));
        let shown = if is_path { &path } else { "the file" };
        with_hint(format!("{option}: {shown} cannot be read: {error}"), shell_mistake(&path))
    })
}

/// Recognizes what an editor, an env file or the lack of a shell has left in a rejected value.
pub(crate) fn shell_mistake(value: &str) -> Option<&'static str> {
    Some(match value.chars().next()? {
        _ if value.contains('\r') => "it contains a carriage return: check for Windows (CRLF) line endings",
        '"' | '\'' | '“' | '”' | '„' | '‘' | '’' => "the quotes are part of the value: remove them",
        '–' | '—' | '−' => "it starts with a typographic dash: options start with two hyphens",
        '~' => "the ~ was not expanded: write the full path",
        _ if value.starts_with('$') || value.contains(":$") => {
            "it looks like a variable that was not expanded"
        }
        _ if value.trim() != value => "it has leading or trailing whitespace",
        _ => return None,
    })
}

pub(crate) fn with_hint(message: String, hint: Option<&str>) -> String {
    match hint {
        Some(hint) => format!("{message}; {hint}"),
        None => message,
    }
}
