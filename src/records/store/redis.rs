//! Records on a Redis server.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;
use std::{io, mem, slice};

use redis::{Cmd, FromRedisValue, ToRedisArgs, Value, cmd};

use super::session::{ChangedServer, LeaseScan, RawRecord, RecordSession};
use crate::base::{Instant, PerProcess, log};
use crate::election::Leadership;
use crate::election::model::{holder_text, keys};
use crate::lua::lua;
use crate::records::fields::{NAME, STOPPED};
use crate::redis::{
    CallError, Connection, Deadline, Endpoint, ErrorClass, ErrorCode, Outcome, Reply, Request, ServerFacts,
    ServerQuestion, Usage, slot,
};

const READ: &str = lua!("records/store/scripts/read_record.lua");
const WRITE: &str = lua!("records/store/scripts/write_record.lua");
const WRITE_AS_HOLDER: &str = lua!("records/store/scripts/write_as_holder.lua");
#[cfg(feature = "runner")]
const FORGET: &str = lua!("records/store/scripts/forget.lua");
#[cfg(feature = "cli")]
const END_PARKING: &str = lua!("records/store/scripts/end_parking.lua");

const CALL_LIMIT: Duration = Duration::from_secs(2);
/// A call that fails sooner than this was refused, and has not timed out.
const PROMPT_FAILURE: Duration = Duration::from_millis(500);
/// How many scripts that each read one group go into one round trip.
const BATCH: usize = 100;
/// How many groups one script reads. With 32 standbys each and the longest metadata, their reply has under 3 MB.
const GROUPS_PER_SCRIPT: usize = 50;
/// How many groups such scripts read in one round trip.
const GROUPS_PER_REQUEST: usize = 10 * GROUPS_PER_SCRIPT;

static USAGE: Usage = Usage {
    longest_reply: 4 << 20,
    rights: &[
        ("'scan'", "listing groups needs +scan"),
        ("'cluster", "listing the groups of a cluster needs +cluster|slots"),
        (
            "can't run this command",
            "the scripts need get, pttl, hmget and time, and to write also hset and hdel",
        ),
        (" key", "the user needs the keys ~taskrunner:leader:* and ~{taskrunner:leader:*"),
    ],
};

pub(super) fn open(endpoint: &Endpoint) -> io::Result<Box<dyn RecordSession>> {
    Ok(Box::new(RedisRecords {
        connection: PerProcess::new(endpoint.connection(&USAGE)?),
        is_cluster: endpoint.is_cluster(),
        lease_prefix: endpoint.key_prefix().map(str::to_owned),
        deadline: Instant::NEVER,
        fallback: None,
    }))
}

struct RedisRecords {
    connection: PerProcess<Connection>,
    is_cluster: bool,
    lease_prefix: Option<String>,
    deadline: Instant,
    fallback: Option<Fallback>,
}

/// A server to scan.
struct Primary {
    /// A key that it serves.
    route: String,
    /// One of its ranges of slots.
    slots: RangeInclusive<i64>,
    /// Its host and port, if a cluster has named them.
    address: Option<(String, i64)>,
}

/// The election's connection. It can outlast a login, so a leader may have it and be unable to open another.
struct Fallback {
    leadership: Leadership,
    /// Whether the last read has needed it. The write that follows then does too.
    is_in_use: bool,
    /// When the first of the reads that have timed out in a row ended.
    slow_since: Option<Instant>,
    warning: log::WarningFlag,
}

impl Fallback {
    /// Repeats a failed read, unless Redis may hang. If that fails too, the first error stands.
    fn complete_read(&mut self, query: RecordQuery<'_>, reply: Reply, took: Duration) -> Reply {
        let was_in_use = mem::take(&mut self.is_in_use);
        let slow_since = self.slow_since.take();
        let Err(error) = reply else { return reply };
        if error.code().is_none() && took >= PROMPT_FAILURE {
            // A timeout would close the election's connection, which may be the last one that works. So a renewal
            // must first show that only new connections hang.
            let slow_since = *self.slow_since.insert(slow_since.unwrap_or_else(Instant::now));
            if !self.leadership.has_renewed_since(slow_since) {
                return Err(error);
            }
        }
        let Some(value) = self.call(READ, query.arguments()) else { return Err(error) };

        self.is_in_use = true;
        // One failed connect is not worth a mail from cron.
        if (was_in_use || error.class() == ErrorClass::Permanent) && self.warning.is_first() {
            log::warn!("runs are recorded over the election's connection, because a new one fails: {error}");
        }
        Ok(value)
    }

    fn call(&self, text: &'static str, arguments: impl ToRedisArgs) -> Option<Value> {
        self.leadership.relay(text, arguments.to_redis_args())
    }
}

/// What to read of each group.
#[derive(Clone, Copy)]
struct RecordQuery<'a> {
    fields: &'a [String],
    for_update: bool,
}

impl RecordQuery<'_> {
    fn command(self, leases: &[String]) -> Cmd {
        let mut command = cmd("EVAL");
        command.arg(READ).arg(2 * leases.len());
        for lease in leases {
            command.arg(lease).arg(keys::term(lease));
        }
        command.arg(self.arguments());
        command
    }

    fn arguments(self) -> impl ToRedisArgs {
        (u8::from(self.for_update), self.fields)
    }
}

impl RecordSession for RedisRecords {
    fn read(
        &mut self,
        leases: &[String],
        fields: &[String],
        for_update: bool,
    ) -> Vec<Result<RawRecord, CallError>> {
        let query = RecordQuery { fields, for_update };
        let mut records = self.read_together(leases, query);
        records.resize_with(leases.len(), || None);

        let unread = leases.iter().zip(&records).filter(|(_, record)| record.is_none());
        let unread = Vec::from_iter(unread.map(|(lease, _)| lease.clone()));
        let mut others = self.read_each(&unread, query).into_iter();
        records.into_iter().filter_map(|record| record.map(Ok).or_else(|| others.next())).collect()
    }

    fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    #[cfg(feature = "cli")]
    fn fall_back_on(&mut self, leadership: &Leadership) {
        self.fallback = Some(Fallback {
            leadership: leadership.clone(),
            is_in_use: false,
            slow_since: None,
            warning: log::WarningFlag::default(),
        });
    }

    fn read_hashes(&mut self, keys: &[String], fields: &[String]) -> Result<Vec<RawRecord>, CallError> {
        let mut request = Request::about(&keys[0]);
        for key in keys {
            request.add(cmd("HMGET").arg(key).arg(fields));
        }
        let replies = self.send(&request).into_iter();
        replies.map(|reply| Ok(record_of(fields, self.parse(reply)?))).collect()
    }

    fn write(
        &mut self,
        lease: &str,
        token: u64,
        revision: &str,
        fields: &[(String, String)],
    ) -> Result<bool, CallError> {
        let arguments = (token, revision, fields);
        if let Some(fallback) = self.fallback_for(lease).filter(|fallback| fallback.is_in_use)
            && let Some(reply) = fallback.call(WRITE, arguments)
        {
            return self.parse(Ok(reply));
        }
        // The revision makes it safe to repeat the write.
        self.call_confirmed(lease, script(WRITE, lease).arg(arguments))
    }

    fn write_as_holder(
        &mut self,
        lease: &str,
        token: u64,
        field: &(String, String),
        holder_field: &str,
    ) -> Result<bool, CallError> {
        self.call_confirmed(lease, script(WRITE_AS_HOLDER, lease).arg(token).arg(field).arg(holder_field))
    }

    fn set(&mut self, lease: &str, fields: &[(String, String)]) -> Result<(), CallError> {
        self.call_confirmed(lease, cmd("HSET").arg(keys::term(lease)).arg(fields))
    }

    fn sharded_name(&mut self, lease: &str) -> Result<Option<String>, CallError> {
        let records = self.read_hashes(&shard_records(lease), &[NAME.name.into(), STOPPED.name.into()])?;
        Ok(records.iter().filter(|it| it.get(STOPPED) != Some(true)).find_map(|it| it.get(NAME)))
    }

    #[cfg(feature = "runner")]
    fn forget(&mut self, lease: &str) -> Result<bool, CallError> {
        let mut keys = vec![lease.to_owned(), keys::term(lease)];
        keys.extend(shard_records(lease).into_iter().filter(|_| !keys::is_shard(lease)));
        self.call_confirmed(
            lease,
            cmd("EVAL").arg(FORGET).arg(keys.len()).arg(keys).arg(keys::is_custom(lease).then_some(1)),
        )
    }

    #[cfg(feature = "cli")]
    fn end_parking(&mut self, lease: &str) -> Result<bool, CallError> {
        let deadline = self.call_deadline();
        let mut response = self.connection_mut().call_and_wait(&Request::identify(lease), None, &deadline);
        response.replies.remove(0)?;
        let server = response.server.and_then(|server| server.id);
        self.call_confirmed(lease, script(END_PARKING, lease).arg(server.as_ref().map(|id| &*id.0)))
    }

    #[cfg(feature = "runner")]
    fn routes(&mut self, lease: &str) -> Vec<String> {
        // The ACL may need more of the lease key than its prefix. A hash tag would put all routes on one node.
        let before_tag = lease.find('{').unwrap_or(lease.len());
        let prefix = self.lease_prefix.as_ref().and_then(|prefix| lease.get(..before_tag.max(prefix.len())));
        self.primaries(prefix).into_iter().flatten().map(|node| node.route).collect()
    }

    fn leases(&mut self) -> Result<LeaseScan, CallError> {
        let prefix = self.lease_prefix.clone();
        let nodes = self.primaries(prefix.as_deref())?;
        let mut scan = LeaseScan::default();
        for node @ Primary { slots, .. } in &nodes {
            if let Err(error) = self.scan_node(node, &mut scan) {
                scan.missed
                    .push((format!("(those in cluster slots {}-{})", slots.start(), slots.end()), error));
            }
        }
        match scan.missed.first() {
            Some((_, error)) if scan.missed.len() == nodes.len() => Err(error.clone()),
            _ => Ok(scan),
        }
    }
}

impl RedisRecords {
    /// Reads many groups with each script, since the script and the names of the fields are far longer than most records.
    ///
    /// A group that this leaves out has to be read alone: one key that is forbidden or has the wrong type fails the whole
    /// script, and a sharded proxy may refuse it, or run it on the first key's server, where the other groups look empty.
    fn read_together(&mut self, leases: &[String], query: RecordQuery<'_>) -> Vec<Option<RawRecord>> {
        let is_in_other_slot = |lease: &String| slot(lease.as_bytes()) != slot(leases[0].as_bytes());
        let mut records = Vec::new();
        if leases.len() < 2 || self.is_cluster && leases.iter().any(is_in_other_slot) {
            return records;
        }

        let unless_empty =
            |record: RawRecord| (record.exists() || !record.fields.is_empty()).then_some(record);
        for batch in leases.chunks(GROUPS_PER_REQUEST) {
            let mut request = Request::about(&batch[0]).in_any_order();
            for groups in batch.chunks(GROUPS_PER_SCRIPT) {
                request.add(&query.command(groups));
            }
            let (replies, server) = self.send_query(request, query);
            for (groups, reply) in batch.chunks(GROUPS_PER_SCRIPT).zip(replies) {
                match self.parse_records(reply, groups, &server) {
                    Ok(found) => records.extend(found.into_iter().map(unless_empty)),
                    Err(error) if error.outcome() == Outcome::Refused => {
                        records.extend(groups.iter().map(|_| None));
                    }
                    Err(_) => return records,
                }
            }
        }
        records
    }

    /// Reads each group with a script of its own, so that each has its own error.
    fn read_each(&mut self, leases: &[String], query: RecordQuery<'_>) -> Vec<Result<RawRecord, CallError>> {
        let mut records = Vec::with_capacity(leases.len());
        for batch in leases.chunks(if self.is_cluster { 1 } else { BATCH }) {
            let mut request = Request::about(&batch[0]).in_any_order();
            for group in batch.chunks(1) {
                request.add(&query.command(group));
            }
            let began = Instant::now();
            let (replies, server) = self.send_query(request, query);
            for (lease, mut reply) in batch.iter().zip(replies) {
                if let Some(fallback) = self.fallback_for(lease) {
                    reply = fallback.complete_read(query, reply, began.elapsed());
                }
                records.push(
                    self.parse_records(reply, slice::from_ref(lease), &server)
                        .map(|mut found| found.remove(0)),
                );
            }
            // A server that does not answer would cost the time limit again for every batch.
            if let Some(Err(error)) = records.last()
                && error.outcome() != Outcome::Refused
            {
                let error = error.clone();
                records.resize_with(leases.len(), || Err(error.clone()));
                break;
            }
        }
        records
    }

    /// Returns the replies to a query, and for a reader what their server says about itself.
    fn send_query(&mut self, request: Request, query: RecordQuery<'_>) -> (Vec<Reply>, ServerFacts) {
        let question =
            if query.for_update { ServerQuestion::Nothing } else { ServerQuestion::RecentIdentity };
        let deadline = self.call_deadline();
        let response = self.connection_mut().call_and_wait(&request.then_asking(question), None, &deadline);
        (response.replies, response.server.unwrap_or_default())
    }

    fn fallback_for(&mut self, lease: &str) -> Option<&mut Fallback> {
        self.fallback.as_mut().filter(|it| it.leadership.group().is_some_and(|group| group.lease() == lease))
    }

    fn scan_node(&mut self, node: &Primary, scan: &mut LeaseScan) -> Result<(), CallError> {
        let route = &node.route;
        let mut by_address = None;
        // SCAN has no key and is never redirected, so this finds the node for it.
        if self.is_cluster
            && let Err(error) = self.call::<Value>(route, cmd("PTTL").arg(route))
        {
            // The ACL may allow only some of the keys under a lease prefix.
            let is_denied = self.lease_prefix.is_some() && error.code() == Some(ErrorCode::NoKeyPermission);
            by_address = Some(node.address.as_ref().filter(|_| is_denied).ok_or(error)?);
        }

        let (pattern, mut cursor) = (keys::scan_pattern(self.lease_prefix.as_deref()), "0".to_owned());
        loop {
            scan.steps += 1;
            let keys: Vec<Vec<u8>>;
            let mut step = cmd("SCAN");
            step.arg(&[&cursor, "MATCH", &pattern, "COUNT", "1000"]);
            (cursor, keys) = match by_address {
                Some((host, port)) => {
                    let deadline = self.call_deadline();
                    let reply = self.connection_mut().call_node(host, *port, &step, &deadline);
                    self.parse(reply)?
                }
                None => self.call(route, &step)?,
            };
            let texts = keys.iter().filter_map(|key| str::from_utf8(key).ok());
            for key in texts.filter_map(|key| keys::recognize(self.lease_prefix.as_deref(), key)) {
                scan.add(key);
            }
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    /// The primaries that can have keys with this prefix.
    fn primaries(&mut self, prefix: Option<&str>) -> Result<Vec<Primary>, CallError> {
        let route = |label: &str| keys::route(prefix, label);
        let single = vec![Primary { route: route(""), slots: 0..=16383, address: None }];
        // A prefix with a hash tag puts all groups on one node, which its route finds if the ACL allows that.
        let only_slot = prefix
            .filter(|prefix| keys::has_hash_tag(prefix))
            .map(|prefix| i64::from(slot(prefix.as_bytes())));
        if !self.is_cluster || only_slot.is_some() && !self.is_denied(&route(""))? {
            return Ok(single);
        }
        let mut ask = |key: &str| self.call::<Vec<Vec<Value>>>(key, cmd("CLUSTER").arg("SLOTS"));
        let mut ranges = match ask(&route("")) {
            // A sharded proxy has no such command, and scans all its shards itself.
            Err(error)
                if matches!(
                    error.code(),
                    Some(ErrorCode::UnknownCommand | ErrorCode::Unsupported | ErrorCode::Generic)
                ) =>
            {
                return Ok(single);
            }
            // That node may be down. The node of an unused slot is unknown, so this goes to any that answers.
            Err(error) if error.outcome() != Outcome::Refused => ask(&route("any"))?,
            ranges => ranges?,
        };
        if ranges.is_empty() {
            // That node has left the cluster. A command with a key finds one that has not.
            let key = route("");
            self.call::<Value>(&key, cmd("PTTL").arg(&key))?;
            ranges = self.call(&key, cmd("CLUSTER").arg("SLOTS"))?;
        }
        let mut nodes = BTreeMap::new();
        for range in &ranges {
            match &range[..] {
                [Value::Int(first @ 0..16384), Value::Int(last), primary, ..] if first <= last => {
                    let slots = *first..=*last;
                    if only_slot.is_none_or(|slot| slots.contains(&slot)) {
                        nodes.insert(format!("{primary:?}"), (slots, address_of(primary)));
                    }
                }
                _ => return Err(self.connection().unexpected_reply()),
            }
        }
        let keys = (0..u32::MAX).map(|number| route(&number.to_string()));
        let found = nodes.into_values().filter_map(|(slots, address)| {
            let route = keys.clone().find(|key| slots.contains(&i64::from(slot(key.as_bytes()))))?;
            Some(Primary { route, slots, address })
        });
        Ok(found.collect())
    }

    fn is_denied(&mut self, key: &str) -> Result<bool, CallError> {
        match self.call::<Value>(key, cmd("PTTL").arg(key)) {
            Err(error) if error.code() == Some(ErrorCode::NoKeyPermission) => Ok(true),
            reply => reply.map(|_| false),
        }
    }

    /// The reply to a [`RecordQuery`] for these groups.
    fn parse_records(
        &self,
        reply: Reply,
        leases: &[String],
        server: &ServerFacts,
    ) -> Result<Vec<RawRecord>, CallError> {
        type GroupReply = (Option<Vec<u8>>, i64, Vec<(String, Vec<u8>)>, Option<Vec<u8>>);
        let (time, groups): (Option<u64>, Vec<Value>) = self.parse(reply)?;
        if groups.len() != leases.len() {
            return Err(self.connection().unexpected_reply());
        }
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let parse_group = |(group, lease): (Value, &String)| {
            let (holder, left, fields, recorded_on): GroupReply = self.parse(Ok(group))?;
            let remaining = u64::try_from(left).ok().map(Duration::from_millis);
            let fields = fields.into_iter().map(|(name, value)| (name, text(value))).collect();
            let holder = holder.map(|value| holder_text(lease, &value));
            let has_changed =
                recorded_on.zip(server.id.as_ref()).is_some_and(|(recorded, id)| recorded != id.0.as_bytes());
            let changed_server = has_changed
                .then_some(ChangedServer { uptime: server.uptime, may_be_promoted: !server.has_first_id });
            Ok(RawRecord { time, holder, remaining, changed_server, fields })
        };
        groups.into_iter().zip(leases).map(parse_group).collect()
    }

    fn call<T: FromRedisValue>(&mut self, key: &str, command: &Cmd) -> Result<T, CallError> {
        let reply = self.send(&Request::one(key, command)).pop().expect("one reply for each command");
        self.parse(reply)
    }

    /// Like [`call`](Self::call), and succeeds only once the replicas have the write.
    fn call_confirmed<T: FromRedisValue>(&mut self, key: &str, command: &Cmd) -> Result<T, CallError> {
        // A wait that the deadline cut short would never give up on a dead replica.
        let deadline = self.deadline;
        let reply = self
            .connection_mut()
            .write_repeatable(key, &[command], || deadline.time_left().min(CALL_LIMIT))
            .remove(0);
        self.parse(reply)
    }

    fn send(&mut self, request: &Request) -> Vec<Reply> {
        let deadline = self.call_deadline();
        self.connection_mut().call(request, &deadline)
    }

    fn connection(&self) -> &Connection {
        self.connection.get_or(Connection::after_fork)
    }

    fn connection_mut(&mut self) -> &mut Connection {
        self.connection.get_mut_or(Connection::after_fork)
    }

    fn call_deadline(&self) -> Deadline {
        Deadline::new(self.deadline.min(Instant::now() + CALL_LIMIT), &self.connection().waker())
    }

    fn parse<T: FromRedisValue>(&self, reply: Reply) -> Result<T, CallError> {
        T::from_redis_value(reply?).map_err(|_| self.connection().unexpected_reply())
    }
}

/// The host and the port of a node in the reply to `CLUSTER SLOTS`. The host is empty if the node does not know it.
fn address_of(node: &Value) -> Option<(String, i64)> {
    let [host, Value::Int(port), ..] = node.as_sequence()? else { return None };
    let host = Option::<String>::from_redis_value_ref(host).ok()?;
    Some((host.unwrap_or_default(), *port))
}

/// A record with the fields that have a value.
fn record_of(names: &[String], values: Vec<Option<String>>) -> RawRecord {
    let fields = names.iter().zip(values).filter_map(|(name, value)| Some((name.clone(), value?)));
    RawRecord { fields: fields.collect(), ..RawRecord::default() }
}

fn script(text: &str, lease: &str) -> Cmd {
    let mut command = cmd("EVAL");
    command.arg(text).arg(2).arg(lease).arg(keys::term(lease));
    command
}

/// A group's membership record and its roster.
fn shard_records(lease: &str) -> [String; 2] {
    [keys::membership(lease), keys::roster(lease)]
}
