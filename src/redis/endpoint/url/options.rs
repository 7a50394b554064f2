//! The query and the fragment of a URL that names hosts.

use std::collections::HashSet;

use crate::redis::endpoint::server::Credentials;

#[derive(Default)]
pub(super) struct UrlOptions {
    pub(super) database: Option<u32>,
    pub(super) insecure: bool,
    pub(super) is_ephemeral: bool,
    pub(super) sentinel_login: Option<Credentials>,
}

/// Whether this parameter only tunes the pool, the timeouts or the replies of another client that shares the URL.
pub(super) fn is_for_other_clients(name: &str) -> bool {
    const NAMES: &str = "client_name conn_max_idle_time conn_max_lifetime connect_timeout connection_timeout \
        decode_responses dial_timeout encoding encoding_errors health_check_interval idle_timeout max_active_conns \
        max_connections max_idle_conns max_retries max_retry_backoff min_idle_conns min_retry_backoff pool_fifo pool_size \
        pool_timeout read_timeout read_write_timeout retry_on_timeout socket_connect_timeout socket_keepalive \
        socket_timeout timeout write_timeout";
    NAMES.split(' ').any(|known| known == name)
}

/// Reads the value of the parameter `ephemeral`.
pub(super) fn parse_ephemeral(value: &str) -> Result<bool, &'static str> {
    value.to_ascii_lowercase().parse().map_err(|_| "has an ephemeral other than true or false")
}

impl UrlOptions {
    /// Reads the URL from its `?` or `#` on. An unknown parameter is an error: ignoring it could select the wrong
    /// database or drop a security setting.
    pub(super) fn parse(text: &str, tls: bool) -> Result<Self, &'static str> {
        // A plus sign is common in passwords, and must not turn into a space.
        let url = redis::parse_redis_url(&format!("redis://host/{}", text.replace('+', "%2B")))
            .ok_or("has parameters that cannot be parsed")?;
        let mut verifies = match url.fragment() {
            None => None,
            Some("insecure") => Some(false),
            Some(_) => {
                return Err("has a fragment other than #insecure, which must come last; write # as %23");
            }
        };
        let mut options = Self::default();
        let mut user = None;
        let mut password = None;
        let mut seen = HashSet::new();
        for (name, value) in url.query_pairs() {
            if !seen.insert(name.clone()) {
                return Err("has the same parameter twice");
            }
            if value.contains(char::REPLACEMENT_CHARACTER) {
                return Err("has a parameter that is not UTF-8; write % as %25");
            }
            match (&*name, &*value.to_ascii_lowercase()) {
                ("db", number) => {
                    let number = number.parse::<i32>().ok().and_then(|number| u32::try_from(number).ok());
                    options.database =
                        Some(number.ok_or("has a db parameter that is not a database number")?);
                }
                ("ephemeral", value) => options.is_ephemeral = parse_ephemeral(value)?,
                // For ioredis, this picks IPv4 or IPv6. We try all of a host's addresses.
                ("family", "0" | "4" | "6") => {}
                ("family", _) => return Err("has a family other than 0, 4 or 6"),
                // The handshake negotiates the protocol.
                ("protocol", "2" | "3" | "resp2" | "resp3") => {}
                ("protocol", _) => return Err("has a protocol other than resp2 or resp3"),
                ("ssl_cert_reqs", mode) => {
                    let wanted = match mode.strip_prefix("cert_").unwrap_or(mode) {
                        "none" => false,
                        "required" | "optional" => true,
                        _ => return Err("has an ssl_cert_reqs other than required or none"),
                    };
                    if *verifies.get_or_insert(wanted) != wanted {
                        return Err("has both #insecure and an ssl_cert_reqs that asks for verification");
                    }
                }
                ("ssl" | "tls", value) if value.parse() == Ok(tls) => {}
                ("ssl" | "tls", _) => {
                    return Err("sets TLS in a parameter; begin it with rediss for TLS, or redis for none");
                }
                ("sentinel_username", _) => user = Some(value).filter(|user| !user.is_empty()),
                ("sentinel_password", _) => password = Some(value).filter(|password| !password.is_empty()),
                ("ssl_ca_certs" | "ssl_certfile" | "ssl_keyfile", _) => {
                    return Err(
                        "names a certificate file; use --tls-ca, --tls-cert and --tls-key, or RedisStore::with_tls",
                    );
                }
                ("user" | "username" | "pass" | "password" | "auth", _) => {
                    return Err("has its login in a parameter; user and password go before the host");
                }
                (name, _) if is_for_other_clients(name) => {}
                _ => {
                    return Err(
                        "has an unknown parameter; supported are db, ephemeral, family, protocol, ssl_cert_reqs, sentinel_username and sentinel_password",
                    );
                }
            }
        }
        if verifies.is_some() && !tls {
            return Err("has #insecure or ssl_cert_reqs but does not use TLS; begin it with rediss");
        }
        options.insecure = verifies == Some(false);
        options.sentinel_login = match (user, password) {
            (Some(_), None) => return Err("has a sentinel_username without a sentinel_password"),
            (user, password) => password.map(|password| Credentials::new(user.as_deref(), &password)),
        };
        Ok(options)
    }
}
