//! Noticing a server on which a fetch from a missing consumer group succeeds, as on Kvrocks 2.14.
//!
//! A runner creates its group when a fetch fails for the lack of it, so there it would wait for ever.

use redis::{Value, cmd};

use crate::redis::{CallError, ErrorClass, ErrorCode, Outcome};
use crate::runner::store::reply::{list, pairs, text};
use crate::runner::store::{BoundedConnection, QueueKeys};

/// Fails if a reply to XREADGROUP lists only empty streams, and the first of them lacks the group. `streams` has the name
/// and the entries of each. Redis leaves out those without new entries, so this rarely costs a call there.
pub(super) fn check_groups(
    connection: &mut BoundedConnection,
    keys: &QueueKeys,
    streams: &[(Value, Value)],
) -> Result<(), CallError> {
    // If any stream has delivered entries, an error would lose them.
    let is_empty =
        |(_, entries): &(Value, Value)| matches!(entries, Value::Array(entries) if entries.is_empty());
    let Some(stream) = streams.first().and_then(|(name, _)| text(name)) else { return Ok(()) };
    if !streams.iter().all(is_empty) || !lacks_group(connection, stream, &keys.group) {
        return Ok(());
    }

    let what = "the server accepted XREADGROUP for a consumer group that does not exist, as Kvrocks does, so no task \
                can run; use Redis or Valkey";
    Err(CallError::new(Outcome::Refused, ErrorClass::Permanent, what))
}

/// Whether the server says that the stream has no such group. Any other failure proves nothing.
fn lacks_group(connection: &mut BoundedConnection, stream: &str, group: &str) -> bool {
    let is_ours = |info| {
        let fields = pairs(info).unwrap_or_default();
        fields.iter().any(|(field, value)| text(field) == Some("name") && text(value) == Some(group))
    };
    match connection.send(stream, cmd("XINFO").arg("GROUPS").arg(stream)) {
        Ok(groups) => list(groups).is_some_and(|groups| !groups.into_iter().any(is_ours)),
        Err(error) => error.code() == Some(ErrorCode::NoSuchKey),
    }
}
