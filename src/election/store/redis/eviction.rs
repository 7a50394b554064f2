//! Warns at the start if the server's eviction policy can delete leases or tasks.

use crate::base::log::{self, WarnOnce};
use crate::redis::{ServerFacts, evicts_only_expiring_keys, shortened};

/// Warns once for each server that evicts keys.
pub(super) fn warn_of_eviction(group: &str, server: &ServerFacts) {
    static REPORTED: WarnOnce = WarnOnce::new();
    let Some(policy) = &server.eviction_policy else { return };
    if REPORTED.is_first(server.id.as_ref().map_or("", |id| id.process())) {
        log::warn!(
            "the Redis server of group {group:?} has maxmemory-policy {}: when its memory is full it can evict \
             {}; set maxmemory-policy to noeviction, also in the configuration, but first move any cache to another \
             server, because a full server then refuses every program's writes",
            shortened(policy).escape_debug(),
            endangered(policy),
        );
    }
}

/// What this policy can evict. The `volatile` policies evict only keys with an expiry, which tasks do not have.
fn endangered(policy: &str) -> &'static str {
    match evicts_only_expiring_keys(policy) {
        true => "leases, the locks of unique tasks, and batches and results",
        false => "leases, the records of groups, and queued or delayed tasks, which are then lost",
    }
}
