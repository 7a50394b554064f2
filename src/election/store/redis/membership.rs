//! Membership records in Redis.

use redis::Value;

use super::codec::explain_wrong_type;
use crate::base::Instant;
use crate::election::model::Group;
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
        let key = Group::membership_of(group.lease());
        let mut command = redis::cmd("EVAL");
        let roster = request.entry.as_ref().map(|_| Group::roster_of(group.lease()));
        command.arg(SCRIPT).arg(1 + roster.iter().len()).arg(&key).arg(roster).arg(request.known.join(" "));
        if let Some((entry, lifetime)) = &request.entry {
            command.arg(group.name()).arg(format!("{}:wake", group.membership_changes().lease()));
            command.arg(&entry.id).arg(lifetime.as_millis().to_string()).arg(&entry.digests[..]);
            for digest in &entry.digests {
                command.arg(request.texts.get(digest).map_or("", |text| &**text));
            }
        }
        let mut replies = self.0.call(&Request::one(&key, &command), &Deadline::new(until, &self.0.waker()));
        let explain = |error| explain_wrong_type(error, format!("the key {key} must be a hash; delete it"));
        let reply = replies.pop().transpose().map_err(explain)?;
        reply.as_ref().and_then(parse_reply).ok_or_else(|| {
            self.0.disconnect();
            self.0.unexpected_reply()
        })
    }

    fn lookups(&self) -> Lookups {
        self.0.lookups()
    }
}

fn parse_reply(reply: &Value) -> Option<MembershipReply> {
    let (entries, texts) = match reply.as_sequence()? {
        [] => return Some(MembershipReply::TextMissing),
        [entries, texts] => (rows(entries)?, rows(texts)?),
        _ => return None,
    };
    let entry = |[id, names, state]: [String; 3]| MemberEntry { id, digests: [names, state] };
    let mut entries: Vec<_> = entries.into_iter().map(entry).collect();
    entries.sort_by(|one, two| one.id.cmp(&two.id));
    Some(MembershipReply::Members(
        entries,
        texts.into_iter().map(|[digest, text]| (digest, text.into())).collect(),
    ))
}

fn rows<const N: usize>(value: &Value) -> Option<Vec<[String; N]>> {
    let row = |row| redis::from_redis_value_ref::<Vec<String>>(row).ok()?.try_into().ok();
    value.as_sequence()?.iter().map(row).collect()
}
