//! A win counts only if the server is still the one that its caller took it for. This file does no I/O.
//!
//! The scripts do not ask the server who it is, which would cost more than all the rest of a renewal. They believe the
//! caller's *claim*, from the last sighting over the same socket. So the server is asked after a win, and a win by a wrong
//! claim is withdrawn. The term key keeps what was claimed, so the next attempt sees the difference and parks the lease.
//!
//! A script that has to date a loss, or finds a lease expired, needs a fresh sighting. Without one it changes nothing, and is called again with one.

use super::evaluation::Evaluation;
use crate::election::model::{Answer, LeaseOperation, LeaseScript, ScriptReply};
use crate::redis::{CallError, ClaimedAges, ErrorClass, ErrorCode, Outcome, ServerChange};

/// When the first claim of a batch says since when the server is unchanged. Only an attempt waits longer for a late date.
pub(crate) fn first_ages(batch: &[LeaseOperation]) -> ClaimedAges {
    let scripts = || batch.iter().map(|operation| &operation.script);
    if scripts().any(|script| matches!(script, LeaseScript::Acquire { .. })) {
        ClaimedAges::IfEarliest
    } else if scripts().all(|script| matches!(script, LeaseScript::Renew { .. })) {
        // A renewal only has to end the parking on a new server.
        let longest_ttl = batch.iter().map(LeaseOperation::known_ttl).max();
        ClaimedAges::Never { needs_id_for: longest_ttl.unwrap_or_default() }
    } else {
        ClaimedAges::IfFresh
    }
}

/// The result of a script that needs the ages which its claim lacks.
pub(crate) fn undated() -> CallError {
    let message = "the server may have lost the lease, and could not be asked since when it is unchanged";
    CallError::new(Outcome::Refused, ErrorClass::Transient, message).with_code(ErrorCode::Undated)
}

pub(crate) fn is_undated(reply: &Result<ScriptReply, CallError>) -> bool {
    reply.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::Undated))
}

/// Returns what becomes of a win that does not count. `change` is what has happened to the server since the claim, or why
/// that is unknown.
pub(crate) fn reject_win(
    operation: &LeaseOperation,
    reply: &ScriptReply,
    change: &Result<ServerChange, CallError>,
) -> Option<Evaluation> {
    let Answer::Won { .. } = reply.answer else { return None };
    let cause = match change {
        Ok(ServerChange::None) => return None,
        // A flush or an eviction cannot have made an existing record outdated.
        Ok(ServerChange::LostKeys) if !reply.is_new_group => return None,
        Ok(ServerChange::LostKeys) => "it was flushed or has evicted keys".to_owned(),
        Ok(ServerChange::NewId) => "it has restarted or was promoted".to_owned(),
        Err(error) => format!("it could not be asked who it is: {error}"),
    };
    let message = format!("the server may have lost another instance's lease, because {cause}");
    let error = CallError::new(Outcome::Unknown, ErrorClass::Transient, message);
    Some(Evaluation::unproven(operation, reply.answer.clone(), error))
}
