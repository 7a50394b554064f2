//! Runs ordinary tests under a lease prefix, if `TEST_LEASE_PREFIX` is set. `tests/soak.sh prefix` does that.
//!
//! Each server then limits its default user to the prefix, so a key or a channel outside it fails the test.

use std::env;
use std::sync::LazyLock;

/// The name and password of the user for a test's own commands, who may use every key.
pub const ADMIN: &str = "admin";

pub fn lease_prefix() -> Option<&'static str> {
    static PREFIX: LazyLock<Option<String>> = LazyLock::new(|| env::var("TEST_LEASE_PREFIX").ok());
    PREFIX.as_deref()
}

/// The arguments with which a server creates its two users. Sentinels find each other through a channel of the server.
pub fn server_arguments() -> Vec<String> {
    let Some(prefix) = lease_prefix() else { return Vec::new() };
    let line = format!(
        "--user default on nopass resetkeys resetchannels ~{prefix}* &{prefix}* &__sentinel__:hello +@all \
         --user {ADMIN} on >{ADMIN} ~* resetchannels &* +@all"
    );
    line.split(' ').map(str::to_owned).collect()
}

/// Moves the election's patterns in ACL rules to the prefix.
pub fn acl(rules: &str) -> String {
    let Some(prefix) = lease_prefix() else { return rules.to_owned() };
    rules.replace("{taskrunner:leader:", prefix).replace("taskrunner:leader:", prefix)
}

/// The URL for a test's own connection to its data.
pub fn unrestricted(url: &str) -> String {
    if lease_prefix().is_none() || url.contains('@') {
        return url.to_owned();
    }
    url.replace("//", &format!("//{ADMIN}:{ADMIN}@"))
}
