//! Warns at the start if the server's eviction policy can delete leases or tasks.

use std::sync::Mutex;

use redis::{Arg, Cmd, FromRedisValue, Value};

use crate::election::store::strict::ScriptCall;
use crate::log;
use crate::panics::locked;
use crate::redis::{Reply, shortened};

const FIRST_ACQUIRE: &str = script!("first_acquire.lua");
const FIRST_ACQUIRE_STRICT: &str = script!("first_acquire_strict.lua");

/// Reads the policy within a session's first acquire, so that it costs no round trip.
#[derive(Debug, Default)]
pub(super) struct EvictionCheck {
    is_done: bool,
    /// The position in the current batch of the command that asks.
    asking: Option<usize>,
}

impl EvictionCheck {
    /// Extends the script of the command at this position of a batch, if the policy is still unknown.
    pub(super) fn extend(&mut self, position: usize, call: &ScriptCall, command: Cmd) -> Cmd {
        if self.is_done || self.asking.is_some() {
            return command;
        }
        let (usual, first) = match call {
            ScriptCall::Acquire { strict: None, .. } => (super::codec::ACQUIRE, FIRST_ACQUIRE),
            ScriptCall::Acquire { .. } => (super::codec::ACQUIRE_STRICT, FIRST_ACQUIRE_STRICT),
            _ => return command,
        };
        self.asking = Some(position);
        let mut extended = Cmd::new();
        for (index, argument) in command.args_iter().enumerate() {
            let Arg::Simple(argument) = argument else { continue };
            if index == 1 {
                // A test may have put a planted bug before the script.
                let planted = argument.strip_suffix(usual.as_bytes()).unwrap_or_default();
                extended.arg([planted, first.as_bytes()].concat());
            } else {
                extended.arg(argument);
            }
        }
        extended
    }

    /// Logs the warning, and restores the reply that the script alone would have given.
    pub(super) fn read(&mut self, group: &str, replies: &mut [Reply]) {
        let Some(Ok(reply)) = self.asking.take().and_then(|position| replies.get_mut(position)) else {
            return;
        };
        self.is_done = true;
        if let Ok((word, policy, server, own)) =
            <(String, String, String, Value)>::from_redis_value_ref(reply)
            && word == "evicts"
        {
            *reply = own;
            if is_first_report(server) {
                log::warn!(
                    "the Redis server of group {group:?} has maxmemory-policy {}: when its memory is full it can evict \
                     {}; set maxmemory-policy to noeviction",
                    shortened(&policy).escape_debug(),
                    endangered(&policy),
                );
            }
        }
    }
}

/// The `volatile` policies evict only keys with an expiry, which tasks do not have.
fn endangered(policy: &str) -> &'static str {
    match policy.starts_with("volatile") {
        true => {
            "leases, which allows two leaders at once, the locks of unique tasks, and batches and results"
        }
        false => "leases, which allows two leaders at once, and queued or delayed tasks, which are then lost",
    }
}

fn is_first_report(server: String) -> bool {
    const REMEMBERED: usize = 256;
    static REPORTED: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let mut reported = locked(&REPORTED);
    let is_first = !reported.contains(&server);
    if is_first && reported.len() < REMEMBERED {
        reported.push(server);
    }
    is_first
}
