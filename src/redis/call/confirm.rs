//! Confirming a write: waiting until the replicas have it. [`replicas`](crate::redis::endpoint::replicas) decides for how many.
//!
//! A *question* follows the write in its round trip: a brief `WAIT`, or `INFO` if the replicas have to be counted. There is
//! none while a server is known to have no replica. Any further command uses the write's connection, since `WAIT` concerns that.

use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::attempt::Reply;
use super::connection::Connection;
use super::request::Request;
use super::{CallRoute, Response};
use crate::base::{Instant, log, millis};
use crate::redis::deadline::Deadline;
#[cfg(feature = "runner")]
use crate::redis::endpoint::Endpoint;
use crate::redis::endpoint::Topology;
use crate::redis::endpoint::replicas::{Progress, REPLICA_WAIT, Step};
use crate::redis::endpoint::server::Address;
use crate::redis::error::{CallError, ErrorClass, Outcome};
use crate::redis::error_code::ErrorCode;

/// The time limit of the first `WAIT`. Its reply is read even if the write was refused, so it must not take long.
const BRIEF_WAIT: Duration = Duration::from_millis(100);
/// How late the reply to `WAIT` may always be. An idle server notices a time limit only every 100 ms.
const LATE_WAIT: Duration = Duration::from_millis(500);
/// The longest time from a write's reply to its confirmation.
pub(crate) const CONFIRMATION_LIMIT: Duration = REPLICA_WAIT.saturating_add(LATE_WAIT);

/// Replicas that the user demands, whether or not they are in sync.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    pub(crate) replicas: u32,
    /// The end of the call limit. They get most of the time until then.
    pub(crate) until: Instant,
}

impl Demand {
    const NONE: Self = Self { replicas: 0, until: Instant::NEVER };
}

/// Why a write may be lost.
#[derive(Clone, Debug)]
pub(crate) struct Unconfirmed {
    /// Its outcome is unknown.
    pub(crate) error: CallError,
    /// The Sentinels name another primary now, which probably lacks the write.
    pub(crate) has_moved: bool,
}

#[cfg(feature = "runner")]
impl Endpoint {
    /// Whether a write may have been waiting for a replica at this time or later.
    pub(crate) fn has_awaited_replicas_since(&self, time: Instant) -> bool {
        self.replicas.were_awaited_since(time)
    }
}

impl Connection {
    /// Executes a write that may be repeated, and waits until the replicas have it. If the primary moves meanwhile, it is sent
    /// there. `write_limit` gives each attempt its time, and the wait comes on top of that.
    pub(crate) fn call_confirmed(
        &mut self,
        key: &str,
        command: &Cmd,
        write_limit: impl Fn() -> Duration,
    ) -> Reply {
        let request = Request::one(key, command);
        let mut may_repeat = true;
        loop {
            let limit = write_limit();
            let whole = Deadline::new(Instant::now() + limit + CONFIRMATION_LIMIT, &self.waker());
            let question = self.question_for(&request, 0);
            let mut response = self.call_and_wait(&request, question.as_ref(), &whole.at_most(limit));
            let result = match response.replies[0].clone() {
                Ok(value) => self.confirm(key, &mut response, Demand::NONE, &whole).map(|()| value),
                Err(error) if may_repeat => return Err(error),
                Err(error) => return Err(error.with_outcome(Outcome::Unknown)),
            };
            match result {
                Err(Unconfirmed { has_moved: true, .. }) if may_repeat => may_repeat = false,
                result => return result.map_err(|unconfirmed| unconfirmed.error),
            }
        }
    }

    /// The question to send behind this write.
    pub(crate) fn question_for(&self, request: &Request, demanded: u32) -> Option<Cmd> {
        let endpoint = &self.connector.endpoint;
        let node = self.route_for(request).node;
        let server = if endpoint.is_cluster() { &node } else { &self.last_server };
        let counted = server.as_ref().and_then(|server| self.valid_count(server));
        match counted.map(|counted| counted.max(demanded)) {
            None => Some(info()),
            Some(0) => None,
            Some(replicas) => Some(wait(replicas, BRIEF_WAIT)),
        }
    }

    /// Waits until the replicas have the writes of this response, whose call was the last one to its server.
    pub(crate) fn confirm(
        &mut self,
        key: &str,
        response: &mut Response,
        demand: Demand,
        deadline: &Deadline,
    ) -> Result<(), Unconfirmed> {
        self.confirm_unless_silent(key, response, demand, deadline, Duration::MAX)
    }

    /// Also fails once a reply is late by `reply_limit`.
    fn confirm_unless_silent(
        &mut self,
        key: &str,
        response: &mut Response,
        demand: Demand,
        deadline: &Deadline,
        reply_limit: Duration,
    ) -> Result<(), Unconfirmed> {
        let is_unwritten = |reply: &Reply| reply.as_ref().is_err_and(|it| it.outcome() != Outcome::Unknown);
        let node = response.route.last_node.clone();
        let Some(server) = node.or_else(|| self.last_server.clone()) else { return Ok(()) };
        if response.replies.iter().all(is_unwritten) {
            return Ok(());
        }

        let mut write = Write {
            connection: self,
            key,
            server: &server,
            route: &mut response.route,
            deadline,
            reply_limit,
        };
        write.confirm(response.wait.take(), demand).map_err(|cause| {
            let topology = &self.connector.endpoint.topology;
            let has_moved = matches!(topology, Topology::Sentinel(sentinels) if sentinels.have_left(&server));
            let message = match has_moved {
                true => format!(
                    "a failover has interrupted the call, so it may have had no effect; try again: {cause}"
                ),
                false => format!("the primary has it, but a failover could lose it: {cause}"),
            };
            let error = CallError::new(Outcome::Unknown, ErrorClass::Transient, message);
            Unconfirmed { error, has_moved }
        })
    }

    /// Like [`confirm`](Self::confirm) for [calls that shared a round trip](Self::call_together). It asks each server once, and
    /// puts any failure into the replies.
    ///
    /// The servers are asked in turn. One that has stopped answering fails after `reply_limit`, which leaves time for the others.
    #[cfg(feature = "runner")]
    pub(crate) fn confirm_together(
        &mut self,
        key: &str,
        responses: &mut [Response],
        deadline: &Deadline,
        reply_limit: Duration,
    ) {
        let mut results = Vec::<(Option<Address>, _)>::new();
        for response in responses.iter_mut().filter(|it| it.replies.iter().any(Result::is_ok)) {
            let node = response.route.node().cloned();
            let known = results.iter().find(|(other, _)| node.is_some() && *other == node);
            let result = match known {
                Some((_, result)) => Result::clone(result),
                None => self.confirm_unless_silent(key, response, Demand::NONE, deadline, reply_limit),
            };
            if let Err(Unconfirmed { error, .. }) = &result {
                response.replies.iter_mut().filter(|it| it.is_ok()).for_each(|it| *it = Err(error.clone()));
            }
            results.push((node, result));
        }
    }

    fn valid_count(&self, server: &Address) -> Option<u32> {
        let counts = &self.connector.endpoint.replicas;
        counts.with(server, |count| count.is_valid(Instant::now()).then_some(count.counted))
    }
}

#[cfg(feature = "runner")]
impl CallRoute {
    /// The node of a cluster that has answered, if its connection is kept.
    fn node(&self) -> Option<&Address> {
        self.kept.as_ref()?.node.as_ref()
    }
}

/// A write that a server may have executed.
struct Write<'a> {
    connection: &'a mut Connection,
    key: &'a str,
    server: &'a Address,
    route: &'a mut CallRoute,
    deadline: &'a Deadline,
    /// How late a reply may be.
    reply_limit: Duration,
}

impl Write<'_> {
    /// Takes the answer to the question, if one was asked. The error is the cause for a message.
    fn confirm(&mut self, answer: Option<Reply>, demand: Demand) -> Result<(), String> {
        let began = Instant::now();
        let demand_limit =
            (demand.until.saturating_duration_since(began) / 4 * 3).max(Duration::from_nanos(1));
        let mut progress = Progress { demanded: demand.replicas, demand_limit, ..Progress::default() };
        // If the question has failed, it is asked again below, provided that it is needed.
        let mut failure = None;
        match answer {
            Some(Ok(Value::Int(count))) => progress.acknowledged = count as u32,
            Some(Ok(info)) => self.count(&info)?,
            Some(Err(error)) if error.outcome() == Outcome::Unknown => failure = Some(error),
            _ => {}
        }
        progress.counted = match self.connection.valid_count(self.server) {
            Some(counted) => counted,
            None => self.count_now().map_err(|cause| failure.as_ref().map_or(cause, CallError::to_string))?,
        };

        loop {
            if let Topology::Sentinel(sentinels) = &self.connection.connector.endpoint.topology {
                progress.in_failover = sentinels.replicas_in_failover(self.server);
            }
            match progress.next_step() {
                Step::Confirm => return Ok(()),
                Step::Lower => break self.lower(progress.acknowledged),
                Step::Fail { needed } => {
                    return Err(format!(
                        "{} of {needed} replicas confirmed it in time",
                        progress.acknowledged
                    ));
                }
                Step::Wait { replicas, time } => match self.wait(replicas, time) {
                    Ok(count) => progress.acknowledged = progress.acknowledged.max(count),
                    Err(error) if demand.replicas == 0 && is_unavailable(&error) => {
                        break self.give_up(&error);
                    }
                    Err(error) if error.outcome() == Outcome::Refused => {
                        return Err(format!("the server refused WAIT: {error}"));
                    }
                    Err(error) => return Err(failure.unwrap_or(error).to_string()),
                },
            }
            progress.waited = began.elapsed();
        }
        Ok(())
    }

    /// Asks for the replicas, and returns how many count.
    fn count_now(&mut self) -> Result<u32, String> {
        match self.ask(&info(), Duration::ZERO) {
            Ok(info) => self.count(&info)?,
            Err(error) if is_unavailable(&error) => self.give_up(&error),
            Err(error) => return Err(error.to_string()),
        }
        Ok(self.connection.connector.endpoint.replicas.with(self.server, |count| count.counted))
    }

    /// Takes the reply to `INFO`.
    fn count(&mut self, info: &Value) -> Result<(), String> {
        let info = redis::from_redis_value_ref::<String>(info).unwrap_or_default();
        if self.connection.connector.endpoint.replicas.with(self.server, |it| it.note(&info, Instant::now()))
        {
            return Ok(());
        }
        // It accepts writes all the same. A new connection looks for the primary.
        self.connection.disconnect();
        Err(format!("{} has become a replica", self.server))
    }

    /// Returns how many replicas have the write.
    fn wait(&mut self, replicas: u32, time: Duration) -> Result<u32, CallError> {
        let until = Some(Instant::now() + time);
        let counts = &self.connection.connector.endpoint.replicas;
        counts.with(self.server, |count| count.awaited_until = count.awaited_until.max(until));
        match self.ask(&wait(replicas, time), time)? {
            Value::Int(count) => Ok(count as u32),
            _ => Err(self.connection.unexpected_reply()),
        }
    }

    fn lower(&self, acknowledged: u32) {
        let Self { connection, server, .. } = self;
        if let Some(counted) =
            connection.connector.endpoint.replicas.with(server, |it| it.lower(acknowledged))
        {
            log::warn!(
                "only {acknowledged} of {counted} replicas of {server} have acknowledged a write in time; writes no longer \
                 wait for the missing ones until those have caught up, so promoting one of them can lose the latest writes"
            );
        }
    }

    /// Lets writes go without confirmation, because the server refuses a command for that.
    fn give_up(&self, refusal: &CallError) {
        let counts = &self.connection.connector.endpoint.replicas;
        counts.with(self.server, |count| count.note_refusal(Instant::now()));
        if counts.refusal_warning.is_first() {
            log::warn!(
                "writes cannot wait for replicas, which needs INFO and WAIT, so a failover can lose the latest ones: {refusal}"
            );
        }
    }

    /// Sends a command whose reply is due after this time.
    fn ask(&mut self, command: &Cmd, due_after: Duration) -> Reply {
        let deadline = self.deadline.at_most(due_after.saturating_add(self.reply_limit.max(LATE_WAIT)));
        let replies = self.connection.call_again(self.route, &Request::one(self.key, command), &deadline);
        replies
            .and_then(|mut it| it.pop())
            .unwrap_or_else(|| Err(CallError::not_sent("the connection was closed")))
    }
}

fn info() -> Cmd {
    cmd("INFO").arg("replication").take()
}

/// A time limit of 0 would mean none.
fn wait(replicas: u32, time: Duration) -> Cmd {
    cmd("WAIT").arg(replicas).arg(millis(time).max(1)).take()
}

/// Whether the ACL forbids the command, or the server lacks it. Services word that in many ways.
fn is_unavailable(error: &CallError) -> bool {
    let is_demoted = error.to_string().contains("with replica instances");
    error.outcome() == Outcome::Refused
        && (error.class() == ErrorClass::Permanent
            || (matches!(error.code(), Some(ErrorCode::Generic | ErrorCode::Other)) && !is_demoted))
}
