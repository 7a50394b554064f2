//! Asks the server behind one socket who it is. [`identity`](crate::redis::identity) says what follows from the answer.

use std::io;
use std::time::Duration;

use redis::{Cmd, ServerError, Value, cmd};

use super::{Connected, Connector};
use crate::base::Instant;
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::Topology;
use crate::redis::error::{CallError, Outcome, failed};
use crate::redis::error_code::ErrorCode;
use crate::redis::identity::{ClaimedAges, ServerChange, ServerClaim, ServerFacts, ServerId, Sighting};
use crate::redis::info::Info;

/// The longest reply to `INFO` that is read, in bytes.
pub(super) const LONGEST_INFO: usize = 4 << 20;
/// A reader of records does not ask again within this time.
const RECENT: Duration = Duration::from_secs(1);
/// A socket that makes claims asks its server again after this long.
const REFRESH_AFTER: Duration = Duration::from_secs(60);

/// What is asked of a server after a request, in the same round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ServerQuestion {
    #[default]
    Nothing,
    /// Whether its replicas are still there, if it has had any and nothing else would notice a failover.
    Replicas,
    /// Who it is, unless it has just said so.
    RecentIdentity,
    Identity,
}

/// What one socket knows of its server.
#[derive(Debug, Default)]
pub(in crate::redis) struct ServerWatch {
    pub(in crate::redis) sighting: Option<Sighting>,
    /// The claim that its last request has made.
    pub(in crate::redis) claimed: Option<ServerClaim>,
    /// The question whose replies follow those of the request in flight.
    pub(in crate::redis) pending: ServerQuestion,
    /// When the server last answered the question who it is.
    asked_at: Option<Instant>,
    route: InfoRoute,
    was_denied: bool,
    /// The id in the last answer, and whether it named another process than the answer before.
    last_id: Option<(ServerId, bool)>,
    /// How many tools, such as a migration's, follow the server. `None` if it does not list its followers.
    pub(in crate::redis) tools: Option<u32>,
    /// The key of the shared record on a cluster's node, once that has been looked for.
    pub(in crate::redis) record_key: Option<Option<String>>,
}

/// How `INFO` reaches the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum InfoRoute {
    #[default]
    Direct,
    /// A proxy has refused it, or has answered for several servers at once. A script reaches the one with the key.
    InScript { has_direct_id: bool },
    /// A script has told even less, or Redis itself lacks the command.
    DirectAfterAll,
}

impl ServerWatch {
    /// Makes the claim for the next request.
    pub(in crate::redis) fn claim(&mut self, ages: ClaimedAges) -> &ServerClaim {
        let claim = self.sighting.as_ref().map(|sighting| sighting.claim(ages, Instant::now()));
        self.claimed.insert(claim.unwrap_or_default())
    }

    /// The commands that ask this. Their replies are read with `receive_answers`.
    pub(in crate::redis) fn commands(&self, question: ServerQuestion, key: &str) -> Vec<Cmd> {
        // Redis 6.2 takes one section at a time. `INFO all` would also compute the latency of every command.
        let sections: &[Option<&str>] = match question {
            ServerQuestion::Nothing => &[],
            ServerQuestion::Replicas => &[Some("replication")],
            ServerQuestion::RecentIdentity | ServerQuestion::Identity => &[None, Some("commandstats")],
        };
        let ask = |section| match self.route {
            InfoRoute::InScript { .. } => {
                cmd("EVAL").arg("return redis.call('INFO', unpack(ARGV))").arg(1).arg(key).arg(section).take()
            }
            InfoRoute::Direct | InfoRoute::DirectAfterAll => cmd("INFO").arg(section).take(),
        };
        sections.iter().map(ask).collect()
    }

    /// What has happened since the last claim.
    pub(in crate::redis) fn change(&self) -> Option<ServerChange> {
        Some(self.sighting.as_ref()?.change_since(self.claimed.as_ref()?))
    }

    fn was_asked_within(&self, time: Duration) -> bool {
        self.asked_at.is_some_and(|at| at.elapsed() < time)
    }

    /// Whether the server has refused `INFO` as such lately. An ACL logs each refusal.
    fn is_denied(&self) -> bool {
        self.was_denied && self.was_asked_within(REFRESH_AFTER)
    }

    /// Takes the socket's first answer. Returns whether another route may give a better one, and then chooses that.
    fn reroutes(&mut self, facts: &ServerFacts, info: &Info<'_>, replies: &[Value]) -> bool {
        let has_id = facts.id.is_some();
        self.route = match self.route {
            _ if self.sighting.is_some() || is_denial(replies) => return false,
            InfoRoute::Direct if !has_id || info.text("role").is_none() => {
                InfoRoute::InScript { has_direct_id: has_id }
            }
            InfoRoute::InScript { has_direct_id: true } if !has_id => InfoRoute::DirectAfterAll,
            _ => return false,
        };
        true
    }

    /// Takes the id in an answer. Only a proxy can lead one socket to two processes, and two such changes in a row are
    /// no restarts: the id is then made up for each reply.
    fn is_random(&mut self, id: &ServerId) -> bool {
        let last = self.last_id.take();
        let has_changed = last.as_ref().is_some_and(|(last, _)| last.process() != id.process());
        self.last_id = Some((id.clone(), has_changed));
        has_changed && last.is_some_and(|(_, had_changed)| had_changed)
    }
}

impl Connector {
    /// What is worth asking on this socket, if a request wants this question.
    pub(in crate::redis) fn question(
        &self,
        watch: &ServerWatch,
        wanted: ServerQuestion,
        has_claim: bool,
    ) -> ServerQuestion {
        use ServerQuestion::{Identity, Nothing, RecentIdentity, Replicas};

        let is_watched =
            || matches!(self.endpoint.topology, Topology::Server) && self.has_seen_replica(watch);
        match wanted {
            _ if watch.is_denied() => Nothing,
            RecentIdentity if watch.was_asked_within(RECENT) => Nothing,
            RecentIdentity | Identity => Identity,
            _ if has_claim && !watch.was_asked_within(REFRESH_AFTER) => Identity,
            Replicas if is_watched() => Replicas,
            Replicas | Nothing => Nothing,
        }
    }

    pub(in crate::redis) fn has_seen_replica(&self, watch: &ServerWatch) -> bool {
        let id = watch.sighting.as_ref().and_then(|sighting| sighting.facts.id.as_ref());
        self.endpoint.sightings.with_replicas(id, |replicas| replicas.most > 0) == Some(true)
    }

    /// Asks the server who it is, in a round trip of its own. After an error, the socket is unusable.
    pub(in crate::redis) fn identify(
        &self,
        connected: &mut Connected,
        key: &str,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        if connected.watch.is_denied() {
            connected.watch.sighting = Some(Sighting::new(ServerFacts::default(), None, Instant::now()));
            return Ok(());
        }
        let replies = self.ask(connected, key, deadline)?;
        self.take_identity(connected, replies, key, deadline)
    }

    /// Reads the replies to the pending question. After an error, the socket is unusable.
    pub(in crate::redis) fn receive_answers(
        &self,
        connected: &mut Connected,
        key: &str,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        let question = std::mem::take(&mut connected.watch.pending);
        if question == ServerQuestion::Nothing {
            return Ok(());
        }
        let count = connected.watch.commands(question, key).len();
        let replies = self.receive_info(connected, count, deadline)?;
        match (question, &replies[..]) {
            // A refusal says nothing about the replicas.
            (ServerQuestion::Replicas, [Value::ServerError(_)]) => {}
            (ServerQuestion::Replicas, _) => {
                self.note_replicas(&mut connected.watch, &Info::parse(&text_of(&replies)));
            }
            // A renewal does not wait for other routes, and the reply to its `WAIT` may still be due.
            _ if connected.watch.claimed.is_some() && passing_refusal(&replies).is_none() => {
                self.note_sighting(&mut connected.watch, &replies);
            }
            _ => self.take_identity(connected, replies, key, deadline)?,
        }
        Ok(())
    }

    /// Takes the replies that came with the login. If they do not settle who the server is, the first claim asks again.
    pub(super) fn take_greeting(&self, watch: &mut ServerWatch, replies: &[Value]) {
        // Redis lacks a command in scripts too. Proxies that refuse only this one do not know `HELLO` either.
        if first_code(replies) == Some(ErrorCode::UnknownCommand) {
            watch.route = InfoRoute::DirectAfterAll;
        }
        if !replies.is_empty() && passing_refusal(replies).is_none() {
            self.note_sighting(watch, replies);
        }
    }

    fn take_identity(
        &self,
        connected: &mut Connected,
        replies: Vec<Value>,
        key: &str,
        deadline: &Deadline,
    ) -> Result<(), CallError> {
        if let Some(error) = passing_refusal(&replies) {
            let (class, text) = self.usage.classify(error, self.endpoint.key_prefix());
            let message = format!("{} refused it: {text}", connected.address);
            return Err(CallError::new(Outcome::Refused, class, message).with_code(ErrorCode::of(error)));
        }
        self.note_sighting(&mut connected.watch, &replies);
        match connected.watch.sighting {
            Some(_) => Ok(()),
            // There are only three routes.
            None => self.identify(connected, key, deadline),
        }
    }

    /// Records an answer, unless it is the socket's first and another route should be tried.
    fn note_sighting(&self, watch: &mut ServerWatch, replies: &[Value]) {
        let text = text_of(replies);
        let info = Info::parse(&text);
        let mut facts = ServerFacts::read(&info);
        if watch.reroutes(&facts, &info, replies) {
            return;
        }
        if facts.id.as_ref().is_some_and(|id| watch.is_random(id)) {
            facts = ServerFacts { eviction_policy: facts.eviction_policy, ..ServerFacts::default() };
        }

        let now = Instant::now();
        watch.sighting = Some(self.endpoint.sightings.add(facts, now));
        watch.asked_at = Some(now);
        let is_unknown = first_code(replies) == Some(ErrorCode::UnknownCommand);
        watch.was_denied = is_denial(replies) || (is_unknown && watch.route == InfoRoute::DirectAfterAll);
        self.note_replicas(watch, &info);
    }

    fn note_replicas(&self, watch: &mut ServerWatch, info: &Info<'_>) {
        let answering = info.followers().filter(|follower| follower.is_answering());
        let (replicas, tools): (Vec<_>, Vec<_>) = answering.partition(|follower| follower.is_replica());
        let id = watch.sighting.as_ref().and_then(|sighting| sighting.facts.id.as_ref());
        let is_noted = self
            .endpoint
            .sightings
            .with_replicas(id, |it| it.note(replicas.len(), info.number("sync_full"), Instant::now()))
            .is_some();
        watch.tools = (is_noted && info.text("connected_slaves").is_some()).then_some(tools.len() as u32);
    }

    fn ask(
        &self,
        connected: &mut Connected,
        key: &str,
        deadline: &Deadline,
    ) -> Result<Vec<Value>, CallError> {
        let commands = connected.watch.commands(ServerQuestion::Identity, key);
        let bytes = Vec::from_iter(commands.iter().flat_map(Cmd::get_packed_command));
        let Connected { stream, scripts, address, .. } = connected;
        let sent = stream.send(&bytes, deadline).map_err(|(_, error)| error);
        sent.and_then(|()| scripts.receive_probe(stream, deadline))
            .map_err(|error| failed(Outcome::NotSent, "sending INFO to", address, error, deadline))?;
        self.receive_info(connected, commands.len(), deadline)
    }

    fn receive_info(
        &self,
        Connected { stream, address, .. }: &mut Connected,
        count: usize,
        deadline: &Deadline,
    ) -> Result<Vec<Value>, CallError> {
        stream.accept_replies_up_to(LONGEST_INFO);
        let replies: io::Result<Vec<Value>> = (0..count).map(|_| stream.receive(deadline)).collect();
        stream.accept_replies_up_to(self.usage.longest_reply);
        replies
            .map_err(|error| failed(Outcome::NotSent, "waiting for the reply of", address, error, deadline))
    }
}

/// The sections in these replies. One that was refused is left out.
fn text_of(replies: &[Value]) -> String {
    let sections = replies.iter().filter_map(|reply| redis::from_redis_value_ref::<String>(reply).ok());
    Vec::from_iter(sections).join("\n")
}

/// A refusal such as `BUSY`, which does not mean that the server hides anything.
fn passing_refusal(replies: &[Value]) -> Option<&ServerError> {
    use ErrorCode::{Busy, Loading, MasterDown, NoAuth, Upstream};

    let is_passing = |error| matches!(ErrorCode::of(error), Busy | Loading | MasterDown | NoAuth | Upstream);
    replies.iter().find_map(|reply| match reply {
        Value::ServerError(error) if is_passing(error) => Some(error),
        _ => None,
    })
}

fn is_denial(replies: &[Value]) -> bool {
    first_code(replies).is_some_and(ErrorCode::is_denial)
}

fn first_code(replies: &[Value]) -> Option<ErrorCode> {
    let [Value::ServerError(error), ..] = replies else { return None };
    Some(ErrorCode::of(error))
}
