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
    /// The last request whose answer the lease's end has cut short. It gets one more try.
    postponed_request: String,
    /// How long the session's first successful call took, which had to connect too.
    first_call: Option<Duration>,
}

impl Volunteer {
    /// Notes how long a successful call has taken.
    pub(super) fn note_call(&mut self, took: Duration) {
        self.first_call.get_or_insert(took);
    }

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

        // A new connection that hangs delays the next attempt. So it gets half of the call's time, unless connecting is
        // always slow here, and it never delays a takeover after a crash.
        let limit = (deadline.at().time_left() / 2).max(2 * self.first_call.unwrap_or_default());
        let lease_left = time_left_on_lease(acquire, reply).unwrap_or(limit);
        let deadline = deadline.at_most(limit.min(lease_left));

        let (_time, key) = request.split_once(' ').unwrap_or_default();
        let result = answer(acquire, key, connection.another(), &deadline);
        let was_cut_short = lease_left < limit && deadline.remaining().is_none();
        if was_cut_short && request != self.postponed_request {
            // That says nothing about this standby, and its next attempt may have more time.
            self.postponed_request = request;
            return;
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Instant;
    use crate::election::model::{Action, Group, Rank};
    use crate::election::store::redis::{RedisStore, USAGE};
    use crate::redis::tests::{CAP, bulk, listen};

    #[test]
    fn an_answer_that_the_leases_end_cuts_short_gets_one_more_try() {
        let (_silent, url) = listen();
        let store = RedisStore::open(&url).expect("a good URL");
        let connection = store.endpoint.connection(&USAGE).expect("descriptors");
        let action = Action::Acquire {
            attempt: 1,
            floor: 0,
            wait: CAP,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        };
        let acquire = LeaseOperation::new(&Group::new("shop").expect("a good name"), action.into());

        let mut volunteer = Volunteer::default();
        for (request, gives_up) in [("1 ", false), ("1 ", true), ("2 ", false), ("2 ", true)] {
            // The lease has no time left.
            let held = Value::Array(vec![bulk("held"), bulk("leader"), Value::Int(0), bulk("7")]);
            let mut reply = Value::Array(vec![bulk("locked_out"), bulk(request), held]);
            let deadline = Deadline::new(Instant::now() + CAP, &connection.waker());
            volunteer.unwrap_and_answer(&acquire, &mut reply, &connection, &deadline);
            assert_eq!(volunteer.last_request == request, gives_up, "{request:?}");
        }
        assert!(volunteer.is_locked_out);
    }
}
