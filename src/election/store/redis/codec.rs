//! Turns an operation into a script's command, and the script's reply into an answer. No I/O.

use std::time::Duration;

use redis::{Cmd, Value};

use crate::base::log::{self, WarnOnce};
use crate::base::millis;
use crate::election::model::{
    Action, Answer, CountedReplicas, DataSetId, HeldLease, InstanceId, LeaseOperation, PARKED_PREFIX,
    ScriptReply, StrictHolder, Strictness, parse_token,
};
use crate::redis::{CallError, ErrorCode, Reply, shortened};

#[cfg(test)]
thread_local! {
    /// Lua code that this thread puts before each script. With it, a test plants a bug in the scripts.
    pub(crate) static PLANTED_BUG: std::cell::RefCell<String> = const { std::cell::RefCell::new(String::new()) };
}

/// The script for an operation. With `reads_policy`, an acquire also reads the server's eviction policy.
fn script_of(operation: &LeaseOperation, reads_policy: bool) -> &'static str {
    match (operation.action, operation.strict) {
        (Action::Acquire { .. }, None) if reads_policy => script!("first_acquire.lua"),
        (Action::Acquire { .. }, None) => script!("acquire.lua"),
        (Action::Renew { .. }, None) => script!("renew.lua"),
        (Action::Release { .. }, _) => script!("release.lua"),
        (Action::Announce { .. }, _) => script!("announce.lua"),
        (Action::Look, _) => script!("look.lua"),
        (Action::Resign, _) => script!("resign.lua"),
        (Action::RecordFailure { .. }, _) => script!("record_failure.lua"),

        (Action::Acquire { .. }, Some(_)) if reads_policy => script!("first_acquire_strict.lua"),
        (Action::Acquire { .. }, Some(_)) => script!("acquire_strict.lua"),
        (Action::Renew { .. }, Some(_)) => script!("renew_strict.lua"),
        (Action::Withdraw { .. }, _) => script!("withdraw.lua"),
        (Action::ConfirmParked, _) => script!("confirm_parked.lua"),
        (Action::ForgetReplica { .. }, _) => script!("forget_replica.lua"),
    }
}

/// The command that calls an operation's script.
pub(crate) fn command(operation: &LeaseOperation, reads_policy: bool) -> Cmd {
    let script = script_of(operation, reads_policy);
    #[cfg(test)]
    let script = PLANTED_BUG.with_borrow(|bug| format!("{bug}{script}"));
    let LeaseOperation { group, strict, .. } = operation;
    let id = operation.id.as_str();
    let ttl = millis(operation.ttl);
    // Without strict mode these three are `None`, which adds no argument.
    let longest = strict.map(|strict| millis(strict.longest));
    let replicas = strict.map(|strict| strict.replicas);
    let data_set = strict.map(|_| operation.data_set.as_ref().map_or("", DataSetId::as_str));

    let mut command = redis::cmd("EVAL");
    command.arg(script).arg(2).arg(group.lease()).arg(group.term());
    match operation.action {
        Action::Acquire { attempt, floor, wait, rank, after_outage } => {
            // `follow.lua` describes these arguments. The `=` distinguishes empty metadata from none.
            let metadata = operation.id.metadata().map_or_else(String::new, |text| format!("={text}"));
            let rank = format!("{rank}{}", if after_outage { "!" } else { "" });
            command.arg(id).arg(ttl).arg(floor).arg(attempt).arg(rank).arg(millis(wait)).arg(metadata);
            command.arg(group.name()).arg(group.kind().as_str()).arg(longest).arg(replicas)
        }
        Action::Renew { token } => command.arg(id).arg(token).arg(ttl).arg(replicas).arg(data_set),
        Action::Release { token } => {
            command.arg(id).arg(token).arg(u8::from(operation.notifies())).arg(operation.reason_name())
        }
        Action::Announce { token } => command.arg(token),
        Action::Look => &mut command,
        Action::Resign => command.arg(id),
        Action::RecordFailure { token } => {
            command.arg(id).arg(token).arg(operation.reason_name()).arg(operation.error_text())
        }
        Action::Withdraw { token } => command.arg(id).arg(token),
        Action::ConfirmParked => command.arg(id).arg(data_set).arg(longest).arg(replicas),
        Action::ForgetReplica { missing_since } => command.arg(millis(missing_since)).arg(replicas),
    };
    command
}

/// Reads the reply to an operation. `None` if its script never replies that.
pub(super) fn read_reply(operation: &LeaseOperation, reply: Reply) -> Option<Result<ScriptReply, CallError>> {
    match reply {
        Ok(reply) => parse_reply(operation, &reply).map(Ok),
        Err(error) => {
            let lease = operation.group.lease();
            let term = operation.group.term();
            let advice = format!(
                "the lease key {lease} must be a string and the term key {term} a hash; delete the one that has another type"
            );
            Some(Err(explain_wrong_type(error, advice)))
        }
    }
}

/// If a key has the wrong type, puts the advice before the error.
pub(super) fn explain_wrong_type(error: CallError, advice: String) -> CallError {
    if error.code() != Some(ErrorCode::WrongType) {
        return error;
    }
    CallError::new(error.outcome(), error.class(), advice).with_source(error)
}

/// Parses the reply to a script call. `None` if the script never replies that.
pub(super) fn parse_reply(operation: &LeaseOperation, reply: &Value) -> Option<ScriptReply> {
    let Value::Array(items) = reply else { return None };
    let (word, rest) = items.split_first()?;
    let is_strict = operation.strict.is_some();
    match (operation.action, text(word)?, rest) {
        (Action::Acquire { floor, .. }, "won", [token, time, data_set @ ..]) => {
            with_data_set(parse_win(token, time, floor)?, data_set, is_strict)
        }
        (Action::Acquire { .. }, "parked", [holder, left, data_set @ ..]) if is_strict => {
            // It names a data set only if that must be confirmed.
            with_data_set(parse_parked(operation, holder, left)?, data_set, !data_set.is_empty())
        }
        (
            Action::Acquire { .. } | Action::RecordFailure { .. } | Action::ForgetReplica { .. },
            "ghost",
            [],
        ) => Some(Answer::Outdated.into()),
        (Action::Renew { .. }, word @ ("renewed" | "resign"), [left, data_set @ ..]) => {
            // If somebody removed the expiry, the lease has got one again.
            let left = parse_remaining(left)?.unwrap_or(operation.ttl);
            with_data_set(Answer::Renewed { left, resign: word == "resign" }, data_set, is_strict)
        }
        (Action::Release { .. }, "handed", []) => Some(Answer::HandedOver.into()),
        (Action::Release { .. } | Action::Withdraw { .. }, "released", []) => Some(Answer::Released.into()),
        (Action::Release { .. }, "released", [error]) => {
            warn_of_failed_publish(operation.group.name(), text(error)?);
            Some(Answer::Released.into())
        }
        (Action::RecordFailure { .. } | Action::ForgetReplica { .. }, "recorded", []) => {
            Some(Answer::Recorded.into())
        }
        (Action::Acquire { .. }, "vacant", []) => None,
        (_, "vacant", []) => Some(Answer::Vacant.into()),
        (_, "held", details) => Some(parse_held(operation, details)?.into()),
        _ => None,
    }
}

/// Parses the token of a win, and the server's time in microseconds.
fn parse_win(token: &Value, time: &Value, floor: u64) -> Option<Answer> {
    let token = parse_token(text(token)?)?;
    let time_us = parse_token(text(time)?)?;
    // Even if the server has lost its data, the script returns a larger token than this instance has seen.
    if token <= floor {
        return None;
    }
    Some(Answer::Won { token, ahead: Duration::from_micros(token.saturating_sub(time_us)) })
}

/// Parses a lease that this attempt has parked. `None` if it names another instance.
fn parse_parked(operation: &LeaseOperation, holder: &Value, left: &Value) -> Option<Answer> {
    let lease = parse_lease(operation, holder, left)?;
    let is_own = lease.holder.as_str().strip_prefix(PARKED_PREFIX) == Some(operation.id.as_str());
    is_own.then_some(Answer::Held(lease))
}

/// Parses the rest of a `held` reply, which `held.lua` describes.
fn parse_held(operation: &LeaseOperation, details: &[Value]) -> Option<Answer> {
    let [holder, left, token, optional @ ..] = details else { return None };
    let (settings, metadata) = match optional {
        [settings @ .., Value::Array(metadata)] => (settings, metadata.first().and_then(text)),
        settings => (settings, None),
    };

    let mut lease = parse_lease(operation, holder, left)?;
    lease.holder = lease.holder.with_metadata(metadata);
    // The token of a Go instance is empty. An invalid token counts as missing, too.
    lease.token = text(token).and_then(parse_token);
    lease.strict = match settings {
        [] => None,
        [replicas, longest, ttl] => parse_strict_holder(replicas, longest, ttl),
        _ => return None,
    };
    Some(Answer::Held(lease))
}

fn warn_of_failed_publish(group: &str, error: &str) {
    static REPORTED: WarnOnce = WarnOnce::new();
    if REPORTED.is_first(group) {
        let error = shortened(error);
        log::warn!(
            "group {group:?}: the lease was released, but PUBLISH failed, so followers notice it later: {error}"
        );
    }
}

/// Parses the lease's value and its PTTL.
fn parse_lease(operation: &LeaseOperation, holder: &Value, left: &Value) -> Option<HeldLease> {
    let Value::BulkString(holder) = holder else { return None };
    let own_id = operation.id.as_str().as_bytes();
    // Any value is possible here, and a long one is shortened. Only the own id must stay complete.
    let holder = if holder == own_id {
        operation.id.clone()
    } else if holder.strip_prefix(PARKED_PREFIX.as_bytes()) == Some(own_id) {
        InstanceId::from(&*format!("{PARKED_PREFIX}{}", operation.id))
    } else {
        InstanceId::from(&*shortened(&String::from_utf8_lossy(holder)))
    };
    Some(HeldLease { holder, token: None, remaining: parse_remaining(left)?, strict: None })
}

/// Parses the holder's strict settings. `None` if they are missing or not numbers.
fn parse_strict_holder(replicas: &Value, longest: &Value, ttl: &Value) -> Option<StrictHolder> {
    let duration = |millis: &Value| text(millis)?.parse().ok().map(Duration::from_millis);
    let settings = Strictness { replicas: text(replicas)?.parse().ok()?, longest: duration(longest)? };
    Some(StrictHolder { settings, ttl: duration(ttl)? })
}

/// Completes an answer with the `rest` of its reply, where strict mode names the data set. `None` if that is invalid.
fn with_data_set(answer: Answer, rest: &[Value], expects_data_set: bool) -> Option<ScriptReply> {
    if !expects_data_set {
        return rest.is_empty().then(|| answer.into());
    }
    let (id, counted) = match rest {
        // The group counts more replicas than are configured.
        [Value::Array(items)] => {
            let (id, counted) = items.split_first()?;
            (id, Some(parse_counted(counted)?))
        }
        [id] => (id, None),
        _ => return None,
    };
    Some(ScriptReply { answer, data_set: Some(DataSetId::from(text(id)?)), counted })
}

/// Parses the number of replicas. If one is missing, the time since then follows.
fn parse_counted(items: &[Value]) -> Option<CountedReplicas> {
    let [Value::Int(replicas), rest @ ..] = items else { return None };
    let missing_since = match rest {
        [] => None,
        [Value::Int(millis)] => Some(Duration::from_millis(u64::try_from(*millis).ok()?)),
        _ => return None,
    };
    Some(CountedReplicas { replicas: u32::try_from(*replicas).ok()?, missing_since })
}

pub(super) fn text(value: &Value) -> Option<&str> {
    match value {
        Value::BulkString(bytes) => std::str::from_utf8(bytes).ok(),
        _ => None,
    }
}

/// Parses the reply to `PTTL`: milliseconds, or -1 for a key without expiry. The outer `None` means that it is invalid.
fn parse_remaining(value: &Value) -> Option<Option<Duration>> {
    match value {
        Value::Int(-1) => Some(None),
        Value::Int(millis) => Some(Some(Duration::from_millis(u64::try_from(*millis).ok()?))),
        _ => None,
    }
}
