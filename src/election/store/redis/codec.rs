//! Turns an operation into a script's command, and the script's reply into an answer. No I/O.
//!
//! Strict mode (`store/strict.rs`) adds two things to replies. A *data set* is the server's data between two
//! restarts, failovers or full syncs. The *counted* replicas are their recorded number, if more were attached
//! than configured.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, ToRedisArgs, Value};

use crate::base::log::{self, WarnOnce};
use crate::base::millis;
use crate::election::model::{
    Answer, Checkpoint, CountedReplicas, DataSetId, FollowUpScript, Group, GroupKind, HeldLease, InstanceId,
    JobAnswer, JobScript, LeaseOperation, LeaseScript, Progress, ScriptReply, Strictness, holder_text,
    parse_token,
};
use crate::election::store::loss::undated;
use crate::redis::{CallError, ErrorClass, ErrorCode, Outcome, Reply, shortened};

#[cfg(test)]
thread_local! {
    /// Lua code that this thread puts before each script. With it, a test plants a bug in the scripts.
    pub(crate) static PLANTED_BUG: std::cell::RefCell<String> = const { std::cell::RefCell::new(String::new()) };
}

/// The command that calls an operation's script. The arguments are in the order that the script's first comment gives.
/// Those for which [`takes_claim`] holds still lack their last argument.
pub(crate) fn command(operation: &LeaseOperation) -> Cmd {
    let LeaseOperation { group, strict, .. } = operation;
    let id = operation.id.as_str();
    let ttl = millis(operation.ttl);
    match operation.script {
        LeaseScript::Acquire { attempt, floor, wait, rank, after_outage, .. } => {
            // A `!` after the rank carries `after_outage`.
            let rank = format!("{rank}{}", if after_outage { "!" } else { "" });
            eval_after_offer(script!("acquire.lua"), operation, caller(operation, floor, attempt, rank, wait))
        }
        LeaseScript::Restore { token, attempt, rank, has_lapsed, ends_parking } => {
            let caller = caller(operation, token, attempt, rank.to_string(), Duration::ZERO);
            let arguments =
                (u8::from(has_lapsed), or_empty(ends_parking), progress(&operation.progress), caller);
            eval(script!("restore.lua"), group, arguments)
        }
        LeaseScript::Renew { token } => {
            let strict_arguments = strict.map(|strict| (millis(strict.longest), strict.replicas));
            let saved = operation.progress.checkpoint.as_deref().map(Checkpoint::summary);
            let script = match saved {
                Some(_) => concat!(script!("verify_checkpoint.lua"), "\n", script!("renew.lua")),
                None => script!("renew.lua"),
            };
            eval(script, group, (id, token, ttl, strict_arguments, saved))
        }
        LeaseScript::Release { token, reason } => eval_after_offer(
            script!("release.lua"),
            operation,
            (id, token, u8::from(operation.notifies()), reason),
        ),
        LeaseScript::Look => eval_after_offer(script!("look.lua"), operation, None::<&str>),
        LeaseScript::RaiseFloor { floor } => eval(script!("raise_floor.lua"), group, floor),
        LeaseScript::Resign { ref successor, only_term } => {
            eval(script!("resign.lua"), group, (successor.as_ref().map_or("", InstanceId::as_str), only_term))
        }
        LeaseScript::Job(ref job) => job_command(group, id, job),
        LeaseScript::FollowUp(ref follow_up) => follow_up_command(operation, follow_up),
    }
}

/// Whether the operation's script gets a claim about its server.
pub(super) fn takes_claim(operation: &LeaseOperation) -> bool {
    may_note_loss(operation)
        || matches!(operation.script, LeaseScript::Renew { .. } | LeaseScript::Release { .. })
}

/// Whether the operation's script has to know if a missing record is a new group.
pub(super) fn may_note_loss(operation: &LeaseOperation) -> bool {
    use LeaseScript::{Acquire, RaiseFloor, Restore};

    operation.offer().is_some()
        || matches!(operation.script, Acquire { .. } | Restore { .. } | RaiseFloor { .. })
}

/// The arguments that `follow.lua` describes.
fn caller(
    operation: &LeaseOperation,
    floor: u64,
    attempt: u64,
    rank: String,
    wait: Duration,
) -> impl ToRedisArgs {
    let LeaseOperation { group, id, ttl, strict, .. } = operation;
    // The `=` distinguishes empty metadata from none.
    let metadata = id.metadata().map_or_else(String::new, |text| format!("={text}"));
    let strict = strict.map(|strict| (millis(strict.longest).to_string(), strict.replicas.to_string()));
    let late_after =
        if let LeaseScript::Acquire { late_after, .. } = operation.script { late_after } else { None };
    (
        id.as_str(),
        millis(*ttl),
        floor,
        attempt,
        rank,
        millis(wait),
        metadata,
        group.name(),
        group.kind().as_str(),
        millis(operation.known_ttl()),
        (strict.unwrap_or_default(), or_empty(late_after.map(millis))),
    )
}

/// The arguments that `progress.lua` describes.
fn progress(progress: &Progress) -> impl ToRedisArgs {
    let checkpoint = progress.checkpoint.as_ref().map(|it| (it.summary(), &*it.value.0));
    (checkpoint.unwrap_or_default(), or_empty(progress.period))
}

fn or_empty(number: Option<u64>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}

/// Like [`eval`], but `offer.lua` comes first if the operation has something to offer.
fn eval_after_offer(script: &str, operation: &LeaseOperation, arguments: impl ToRedisArgs) -> Cmd {
    let Some(offer) = operation.offer() else { return eval(script, &operation.group, arguments) };
    let script = format!("{}\n{script}", script!("offer.lua"));
    let caller = (operation.id.as_str(), offer.token, millis(operation.known_ttl()));
    eval(&script, &operation.group, (caller, progress(offer), arguments))
}

/// The `EVAL` of a script on the group's lease key and term key. Tuples and lists among the arguments are flattened, and
/// `None` adds no argument.
fn eval(script: &str, group: &Group, arguments: impl ToRedisArgs) -> Cmd {
    #[cfg(test)]
    let script = PLANTED_BUG.with_borrow(|bug| format!("{bug}{script}"));
    redis::cmd("EVAL").arg(script).arg(2).arg(group.lease()).arg(group.term()).arg(arguments).take()
}

fn job_command(group: &Group, id: &str, job: &JobScript) -> Cmd {
    match job {
        JobScript::RecordFailure { token, reason, error } => {
            eval(script!("record_failure.lua"), group, (id, token, reason, error))
        }
        JobScript::RecordRejection { token, error } => {
            eval(script!("record_rejection.lua"), group, (id, token, error))
        }
        JobScript::SeekVolunteer { token, lasted, unreachable_key } => {
            let key = unreachable_key.as_deref().unwrap_or_default();
            eval(script!("seek_volunteer.lua"), group, (token, millis(*lasted), key))
        }
        JobScript::RecordOverrun { token } => eval(script!("record_overrun.lua"), group, (id, token)),
        JobScript::ReadCheckpoint { token } => eval(script!("read_checkpoint.lua"), group, (id, token)),
        JobScript::SaveCheckpoint { version, value } => {
            eval(script!("save_checkpoint.lua"), group, (id, version.token, version.number, &*value.0))
        }
        JobScript::Relay { text, arguments } => eval(text, group, arguments),
    }
}

fn follow_up_command(operation: &LeaseOperation, follow_up: &FollowUpScript) -> Cmd {
    let LeaseOperation { group, strict, .. } = operation;
    let id = operation.id.as_str();
    let replicas = strict.map(|strict| strict.replicas);
    match follow_up {
        FollowUpScript::Announce { token } => eval(script!("announce.lua"), group, token),
        FollowUpScript::Withdraw { token } => eval(script!("withdraw.lua"), group, (id, token)),
        FollowUpScript::ConfirmDataSet { data_set } => {
            eval(script!("confirm_data_set.lua"), group, (data_set.as_str(), replicas))
        }
        FollowUpScript::ForgetReplica { missing_since } => {
            eval(script!("forget_replica.lua"), group, (millis(*missing_since), replicas))
        }
    }
}

/// Parses the reply to an operation. An error is passed on, with advice if a key has the wrong type. `None` if the
/// reply is invalid for the operation's script.
pub(super) fn read_reply(operation: &LeaseOperation, reply: Reply) -> Option<Result<ScriptReply, CallError>> {
    match reply {
        Ok(reply) if matches!(operation.script, LeaseScript::Job(JobScript::Relay { .. })) => {
            Some(Ok(Answer::Job(JobAnswer::Relayed(Box::new(reply))).into()))
        }
        Ok(Value::Array(items)) if matches!(&items[..], [word] if text(word) == Some("other_kind")) => {
            Some(Err(other_kind_error(operation.group.kind())))
        }
        Ok(Value::Array(items)) if matches!(&items[..], [word] if text(word) == Some("undated")) => {
            Some(Err(undated()))
        }
        Ok(reply) => parse_reply(operation, &reply).map(Ok),
        Err(error) => Some(Err(explain_wrong_key(&operation.group, error))),
    }
}

/// The error for an instance of this kind, whose group belongs to the other.
fn other_kind_error(own: GroupKind) -> CallError {
    let cause = match own {
        GroupKind::Queue => {
            "an elector or a command uses this group name, so delayed and periodic tasks do not run"
        }
        _ => "a task runner uses this group name, so this instance cannot lead",
    };
    CallError::new(
        Outcome::Refused,
        ErrorClass::Permanent,
        format!("{cause}; give the elector or command a group of its own"),
    )
    .with_code(ErrorCode::Invalid)
}

/// If the group's lease key or term key has the wrong type, says what to do.
pub(crate) fn explain_wrong_key(group: &Group, error: CallError) -> CallError {
    let lease = group.lease();
    let term = group.term();
    let advice = if group.has_custom_key() {
        format!(
            "nobody can lead, because the lease key {lease:?} is not a string or the term key {term:?} is not a hash; \
             if another program needs that key, choose another lease prefix or group name"
        )
    } else {
        format!(
            "the lease key {lease} must be a string and the term key {term} a hash; delete the one that has another type"
        )
    };
    explain_wrong_type(error, advice)
}

/// If a key has the wrong type, puts the advice before the error.
pub(super) fn explain_wrong_type(error: CallError, advice: String) -> CallError {
    if error.code() != Some(ErrorCode::WrongType) {
        return error;
    }
    CallError::new(error.outcome(), error.class(), advice).with_source(error)
}

/// Parses a script's reply: a word for the outcome, and then its details. `None` if the reply is invalid for this
/// operation. Also warns if a release reports that it could not notify the followers.
pub(super) fn parse_reply(operation: &LeaseOperation, reply: &Value) -> Option<ScriptReply> {
    let Value::Array(items) = reply else { return None };
    let (word, rest) = items.split_first()?;
    let word = text(word)?;
    // An acquire wins, parks or reserves a free lease, so it never reports one.
    let may_be_vacant = !matches!(operation.script, LeaseScript::Acquire { .. });
    match (word, rest) {
        ("held", details) => Some(parse_held(operation, details)?.into()),
        ("vacant", []) if may_be_vacant => Some(Answer::Vacant.into()),
        _ => parse_own_reply(operation, word, rest),
    }
}

/// Parses a reply that only this operation's script gives. "ghost" means that the request arrived too late to apply.
fn parse_own_reply(operation: &LeaseOperation, word: &str, rest: &[Value]) -> Option<ScriptReply> {
    match operation.script {
        LeaseScript::Acquire { floor, .. } => match (word, rest) {
            ("won" | "won_new", [token, time, data_set @ ..]) => {
                let reply = with_data_set_if_strict(operation, parse_win(token, time, floor)?, data_set)?;
                Some(ScriptReply { is_new_group: word == "won_new", ..reply })
            }
            ("lost", [left, data_set @ ..]) => {
                with_data_set_if_strict(operation, parse_lost(left)?, data_set)
            }
            ("ghost", []) => Some(Answer::Outdated.into()),
            _ => None,
        },
        LeaseScript::Renew { .. } | LeaseScript::Restore { .. } => {
            let ("renewed" | "resign", [left, data_set @ ..]) = (word, rest) else { return None };
            // "resign" is a renewal that also asks the leader to step down. `left` is the lease's time left before the
            // renewal. If somebody had removed the expiry, the full ttl stands in.
            let left = parse_remaining(left)?.unwrap_or(operation.ttl);
            let (parked_at, data_set) = match data_set {
                [Value::Int(lost_at)] => (u64::try_from(*lost_at).ok(), &[][..]),
                _ => (None, data_set),
            };
            let renewed = Answer::Renewed { left, resign: word == "resign", proved_at: None, parked_at };
            with_data_set_if_strict(operation, renewed, data_set)
        }
        LeaseScript::Release { .. } => match (word, rest) {
            ("released", [publish_error]) => {
                warn_of_failed_publish(operation.group.name(), text(publish_error)?);
                Some(Answer::Released.into())
            }
            ("released", []) => Some(Answer::Released.into()),
            ("handed", []) => Some(Answer::HandedOver.into()),
            _ => None,
        },
        LeaseScript::RaiseFloor { .. } => {
            (word == "recorded" && rest.is_empty()).then(|| Answer::Recorded.into())
        }
        LeaseScript::Look => match (word, rest) {
            ("lost", [left]) => parse_lost(left).map(ScriptReply::from),
            _ => None,
        },
        LeaseScript::Resign { .. } => None,
        LeaseScript::Job(ref job) => parse_job_reply(job, word, rest).map(ScriptReply::from),
        LeaseScript::FollowUp(ref follow_up) => {
            parse_follow_up_reply(follow_up, word, rest).map(ScriptReply::from)
        }
    }
}

fn parse_job_reply(job: &JobScript, word: &str, rest: &[Value]) -> Option<Answer> {
    use JobScript::{
        ReadCheckpoint, RecordFailure, RecordOverrun, RecordRejection, SaveCheckpoint, SeekVolunteer,
    };

    match (job, word, rest) {
        (
            RecordFailure { .. } | RecordRejection { .. } | RecordOverrun { .. } | SeekVolunteer { .. },
            "recorded",
            [],
        ) => Some(Answer::Recorded),
        (RecordFailure { .. } | RecordRejection { .. } | RecordOverrun { .. }, "ghost", []) => {
            Some(Answer::Outdated)
        }
        (SeekVolunteer { .. }, "volunteered", []) => Some(Answer::Job(JobAnswer::Volunteered)),
        (ReadCheckpoint { .. } | SaveCheckpoint { .. }, "ghost", []) => Some(Answer::Outdated),
        (ReadCheckpoint { .. }, "found", [_, Value::Nil]) => Some(Answer::Job(JobAnswer::Checkpoint(None))),
        (ReadCheckpoint { .. }, "found", [saved, Value::BulkString(value)]) => {
            let checkpoint = Checkpoint::parse(text(saved)?, value)?;
            Some(Answer::Job(JobAnswer::Checkpoint(Some(Arc::new(checkpoint)))))
        }
        (SaveCheckpoint { .. }, "saved", [at]) => {
            Some(Answer::Job(JobAnswer::Saved { at: parse_token(text(at)?)? }))
        }
        _ => None,
    }
}

fn parse_follow_up_reply(follow_up: &FollowUpScript, word: &str, rest: &[Value]) -> Option<Answer> {
    use FollowUpScript::{ConfirmDataSet, ForgetReplica, Withdraw};

    match (follow_up, word, rest) {
        (Withdraw { .. }, "released", []) => Some(Answer::Released),
        (ConfirmDataSet { .. } | ForgetReplica { .. }, "recorded", []) => Some(Answer::Recorded),
        (ConfirmDataSet { .. } | ForgetReplica { .. }, "ghost", []) => Some(Answer::Outdated),
        _ => None,
    }
}

/// Parses the token of a win, and the server's time in microseconds. `floor` is the highest token that this instance
/// has seen.
fn parse_win(token: &Value, time: &Value, floor: u64) -> Option<Answer> {
    let token = parse_token(text(token)?)?;
    // A token is normally the server's time of the win, so both have the same format and unit.
    let time_us = parse_token(text(time)?)?;
    // The script always picks a token above the floor. Accepting any other would break fencing.
    if token <= floor {
        return None;
    }
    let ahead_of_server_clock = Duration::from_micros(token.saturating_sub(time_us));
    Some(Answer::Won { token, ahead: ahead_of_server_clock })
}

/// Parses the time for which a lease is parked.
fn parse_lost(left: &Value) -> Option<Answer> {
    Some(Answer::Held(HeldLease::lost(parse_remaining(left)??)))
}

/// Parses the details of a `held` reply: the holder, the time left and the token. The holder's two strict settings
/// and its ttl may follow, and last its metadata in a list.
fn parse_held(operation: &LeaseOperation, details: &[Value]) -> Option<Answer> {
    let [holder, left, token, optional @ ..] = details else { return None };
    let (settings, metadata) = match optional {
        [settings @ .., Value::Array(metadata)] => (settings, metadata.first().and_then(text)),
        settings => (settings, None),
    };

    let mut lease = parse_lease(operation, holder, left)?;
    lease.holder = lease.holder.with_metadata(metadata);
    // The token is empty if the holder runs the Go version of this library. An invalid token counts as missing, too.
    lease.token = text(token).and_then(parse_token);
    (lease.ttl, lease.strict) = match settings {
        [] => (None, None),
        [replicas, longest, ttl] => (parse_millis(ttl), parse_strictness(replicas, longest)),
        _ => return None,
    };
    Some(Answer::Held(lease))
}

/// Warns, once per group, that a release could not notify the followers.
fn warn_of_failed_publish(group: &str, error: &str) {
    static REPORTED: WarnOnce = WarnOnce::new();
    if REPORTED.is_first(group) {
        let error = shortened(error);
        log::warn!(
            "group {group:?}: the lease was released, but PUBLISH failed, so followers notice it later: {error}"
        );
    }
}

/// Parses the lease key's value (`holder`) and its `PTTL` (`left`). The token and the settings stay `None`,
/// because they come from the term key.
fn parse_lease(operation: &LeaseOperation, holder: &Value, left: &Value) -> Option<HeldLease> {
    let Value::BulkString(holder) = holder else { return None };
    // Any program can write the key, so a long value is shortened. No instance's id is that long.
    let holder = InstanceId::from(&*shortened(&holder_text(operation.group.lease(), holder)));
    Some(HeldLease { holder, token: None, remaining: parse_remaining(left)?, ttl: None, strict: None })
}

/// Parses the holder's strict settings. `None` if they are missing or not numbers.
fn parse_strictness(replicas: &Value, longest: &Value) -> Option<Strictness> {
    Some(Strictness { replicas: text(replicas)?.parse().ok()?, longest: parse_millis(longest)? })
}

fn parse_millis(millis: &Value) -> Option<Duration> {
    text(millis)?.parse().ok().map(Duration::from_millis)
}

/// Completes an answer with the `rest` of its reply. In strict mode that is a list of a data set's id, which
/// may be empty, and any counted replicas. Otherwise there is no rest. `None` if the reply is invalid.
fn with_data_set_if_strict(
    operation: &LeaseOperation,
    answer: Answer,
    rest: &[Value],
) -> Option<ScriptReply> {
    let (id, count) = match (operation.strict, rest) {
        (None, []) => return Some(answer.into()),
        (Some(_), [Value::Array(items)]) => items.split_first()?,
        _ => return None,
    };
    let data_set = Some(text(id)?).filter(|id| !id.is_empty()).map(DataSetId::from);
    let counted = if count.is_empty() { None } else { Some(parse_counted(count)?) };
    // A win is confirmed by its data set.
    let is_complete = data_set.is_some() || !matches!(answer, Answer::Won { .. });
    is_complete.then_some(ScriptReply { data_set, counted, ..answer.into() })
}

/// Parses `[replicas]` or `[replicas, missing_since]`, where `missing_since` is the server's Unix time in milliseconds.
/// The script adds it once a counted replica has been missing long enough for `ForgetReplica` to lower the count.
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
