//! How a standby shows a leader that is locked out that it can connect. `leadership/lockout.rs` has the steps.

use std::time::Duration;

use redis::{FromRedisValue, Value, cmd};

use crate::base::log;
use crate::election::model::{Answer, LeaseOperation};
use crate::election::store::redis::codec::parse_reply;
use crate::redis::{CallError, Connection, Deadline, Request};

/// Answers each of the leader's requests once.
#[derive(Debug, Default)]
pub(super) struct Volunteer {
    /// The last request that this standby has tried to answer.
    last_request: String,
    /// Whether that attempt has failed.
    is_locked_out: bool,
}

impl Volunteer {
    /// `follow.lua` wraps the reply to an acquire with any request of the leader. Replaces such a `reply` with the
    /// acquire's own, and answers the request. Any other reply stays as it is.
    pub(super) fn unwrap_and_answer(
        &mut self,
        acquire: &LeaseOperation,
        reply: &mut Value,
        connection: &Connection,
        deadline: &Deadline,
    ) {
        let Some(request) = take_request(reply) else { return };
        if request == self.last_request {
            return;
        }

        // If the new connection hangs, that must neither time the acquire out, nor delay a takeover after a crash.
        let deadline = deadline.share(2);
        if time_left_on_lease(acquire, reply).is_some_and(|left| left < deadline.at().time_left()) {
            return;
        }

        let (_time, key) = request.split_once(' ').unwrap_or_default();
        let result = answer(acquire, key, connection.another(), &deadline);
        if !self.is_locked_out
            && let Err(error) = &result
        {
            let group = acquire.group.name();
            log::warn!(
                "group {group:?}: the leader has asked for a standby that can connect, but this one cannot: {error}"
            );
        }
        self.is_locked_out = result.is_err();
        self.last_request = request;
    }
}

/// Takes the leader's request out of a reply.
fn take_request(reply: &mut Value) -> Option<String> {
    let [Value::BulkString(tag), request, inner_reply] = reply.as_sequence()? else { return None };
    if tag != b"locked_out" {
        return None;
    }
    let request = String::from_redis_value_ref(request).ok();
    *reply = inner_reply.clone();
    request
}

fn time_left_on_lease(acquire: &LeaseOperation, reply: &Value) -> Option<Duration> {
    match parse_reply(acquire, reply)?.answer {
        Answer::Held(lease) => lease.remaining,
        _ => None,
    }
}

/// Reaches the cluster node with this key, unless the key is empty, and then records this instance as the volunteer.
fn answer(
    acquire: &LeaseOperation,
    key: &str,
    mut connection: Connection,
    deadline: &Deadline,
) -> Result<(), CallError> {
    let mut run = |script: &str, keys: &[&str], arguments: &[&str]| {
        let request = Request::one(keys[0], cmd("EVAL").arg(script).arg(keys.len()).arg(keys).arg(arguments));
        connection.call(&request, deadline).remove(0)
    };
    if !key.is_empty() {
        run("return 1", &[key], &[])?;
    }
    let LeaseOperation { group, id, .. } = acquire;
    run(script!("volunteer.lua"), &[group.lease(), group.term()], &[id.as_str(), key])?;
    Ok(())
}
