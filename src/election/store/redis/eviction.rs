//! Warns at the start if the server's eviction policy can delete leases or tasks.

use redis::{FromRedisValue, Value};

use crate::base::log::{self, WarnOnce};
use crate::redis::shortened;

/// If the server evicts keys, `eviction.lua` wraps an acquire's reply with the policy. Replaces such a `reply` with the
/// acquire's own, and warns once per server. Any other reply stays as it is.
pub(super) fn unwrap_and_warn_of_eviction(group: &str, reply: &mut Value) {
    static REPORTED: WarnOnce = WarnOnce::new();
    let wrapper = <(String, String, String, Value)>::from_redis_value_ref(reply);
    let Ok((tag, policy, server_id, inner_reply)) = wrapper else { return };
    if tag != "evicts" {
        return;
    }

    *reply = inner_reply;
    if REPORTED.is_first(&server_id) {
        log::warn!(
            "the Redis server of group {group:?} has maxmemory-policy {}: when its memory is full it can evict \
             {}; set maxmemory-policy to noeviction, also in the configuration, but first move any cache to another \
             server, because a full server then refuses every program's writes",
            shortened(&policy).escape_debug(),
            endangered(&policy),
        );
    }
}

/// What this policy can evict. The `volatile` policies evict only keys with an expiry, which tasks do not have.
fn endangered(policy: &str) -> &'static str {
    match policy.starts_with("volatile") {
        true => "leases, the locks of unique tasks, and batches and results",
        false => "leases, the records of groups, and queued or delayed tasks, which are then lost",
    }
}
