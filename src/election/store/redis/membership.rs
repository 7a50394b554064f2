//! Membership records in Redis.
//!
//! A sharded group's record has an expiring *entry* for each instance. An entry refers to two *texts* by their digests:
//! the instance's shard names and its state. A text is sent only to a side that lacks it.

use redis::{Cmd, Value};

use super::codec::explain_wrong_type;
use crate::base::Instant;
use crate::election::model::{Group, keys};
use crate::election::store::membership::{
    MemberEntry, MembershipReply, MembershipRequest, MembershipSession,
};
use crate::redis::{CallError, Connection, Deadline, Lookups, Request};

const SCRIPT: &str = script!("membership.lua");

pub(super) struct RedisMembership(pub(super) Connection);

impl MembershipSession for RedisMembership {
    fn exchange(
        &mut self,
        group: &Group,
        request: &MembershipRequest,
        until: Instant,
    ) -> Result<MembershipReply, CallError> {
        let key = keys::membership(group.lease());
        let command = command(&key, group, request);
        let deadline = Deadline::new(until, &self.0.waker());
        let reply =
            self.0.call(&Request::one(&key, &command), &deadline).pop().expect("one reply for each command");
        let reply = reply
            .map_err(|error| explain_wrong_type(error, format!("the key {key} must be a hash; delete it")))?;

        let Some(reply) = parse_reply(&reply) else {
            // After an invalid reply, later replies on this connection might not match their commands.
            self.0.disconnect();
            return Err(self.0.unexpected_reply());
        };
        Ok(reply)
    }

    fn lookups(&self) -> Lookups {
        self.0.lookups()
    }
}

/// The call of `membership.lua` for the record at this key. If the request has no entry, the script only reads.
fn command(key: &str, group: &Group, request: &MembershipRequest) -> Cmd {
    let known_digests = request.known.join(" ");
    let mut command = redis::cmd("EVAL");
    let Some((entry, lifetime)) = &request.entry else {
        let keys = [key];
        command.arg(SCRIPT).arg(keys.len()).arg(&keys[..]).arg(known_digests);
        return command;
    };

    let channel = changes_channel(group);
    // A write also updates the roster, which keeps the group's shard names after its last member has left.
    let roster = keys::roster(group.lease());
    let keys = [key, roster.as_str()];
    command.arg(SCRIPT).arg(keys.len()).arg(&keys[..]);

    command.arg(known_digests).arg(group.name()).arg(channel);
    command.arg(&entry.id).arg(lifetime.as_millis().to_string()).arg(&entry.digests[..]);
    for digest in &entry.digests {
        // An empty text means that the store should have it already.
        command.arg(request.texts.get(digest).map_or("", |text| &**text));
    }
    command
}

/// The channel on which members hear that the record has changed.
///
/// Members use the listener for release notifications, so this is the release channel of a pseudo-group.
fn changes_channel(group: &Group) -> String {
    let pseudo_group = group.membership_changes();
    keys::release_channel(pseudo_group.lease())
}

/// Parses the reply of `membership.lua`. `None` if it is invalid.
fn parse_reply(reply: &Value) -> Option<MembershipReply> {
    match reply.as_sequence()? {
        // The script has written nothing, because it lacks a text that the request has omitted.
        [] => Some(MembershipReply::TextMissing),
        [entry_rows, text_rows] => {
            let mut entries = Vec::new();
            for [id, names_digest, state_digest] in rows(entry_rows)? {
                entries.push(MemberEntry { id, digests: [names_digest, state_digest] });
            }
            // `MembershipReply::Members` promises this order.
            entries.sort_by(|one, two| one.id.cmp(&two.id));

            let texts = rows(text_rows)?.into_iter().map(|[digest, text]| (digest, text.into()));
            Some(MembershipReply::Members(entries, texts.collect()))
        }
        _ => None,
    }
}

/// Parses a list of rows that have `N` strings each.
fn rows<const N: usize>(value: &Value) -> Option<Vec<[String; N]>> {
    let row = |row| redis::from_redis_value_ref::<Vec<String>>(row).ok()?.try_into().ok();
    value.as_sequence()?.iter().map(row).collect()
}
