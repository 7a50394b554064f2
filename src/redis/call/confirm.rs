//! Confirming a write: waiting until the replicas have it. [`replicas`](crate::redis::endpoint::replicas) decides for how many.
//!
//! A brief [`Wait`] follows the write in its round trip, unless the server is known to have no replica. Any further one uses the
//! write's connection, since `WAIT` concerns that.

use std::time::Duration;

use redis::Value;

use super::attempt::Reply;
use super::connection::Connection;
use super::request::Request;
use super::wait::{Acknowledgements, Wait};
use super::{CallRoute, Response};
use crate::base::{Instant, log};
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::Topology;
use crate::redis::endpoint::replicas::{Plan, Position, Progress, REPLICA_WAIT, ReplicaCount, Step};
use crate::redis::endpoint::sentinel::Sentinels;
use crate::redis::endpoint::server::Address;
use crate::redis::error::{CallError, ErrorClass, Outcome};
use crate::redis::error_code::ErrorCode;
use crate::redis::info::Info;

/// The time limit of the first `WAIT`. Its reply is read even if the write was refused, so it must not take long.
const BRIEF_WAIT: Duration = Duration::from_millis(100);
/// How late the reply to `WAIT` may always be. An idle server notices a time limit only every 100 ms.
const LATE_WAIT: Duration = Duration::from_millis(500);
/// How much later than one replica another one may answer a probe.
const CLOSE_BEHIND: Duration = Duration::from_millis(10);
/// The longest time from a write's reply to its confirmation.
pub(crate) const CONFIRMATION_LIMIT: Duration = REPLICA_WAIT.saturating_add(LATE_WAIT);

/// What a write needs besides the replicas that are in sync.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    /// How many replicas must have it, even if fewer are in sync. They get most of the time until `end`.
    pub(crate) replicas: u32,
    /// When its reply is due. The wait for replicas comes on top.
    pub(crate) end: Instant,
}

/// The result of a write.
#[derive(Default)]
pub(crate) struct Written {
    pub(crate) response: Response,
    pub(super) unconfirmed: Option<Unconfirmed>,
    /// How long it has waited for replicas after its round trip.
    #[cfg_attr(
        not(feature = "runner"),
        allow(dead_code, reason = "only the task queue extends its deadlines")
    )]
    pub(crate) waited: Duration,
}

/// Why a write may be lost.
#[derive(Clone, Debug)]
pub(super) struct Unconfirmed {
    /// Its outcome is unknown.
    pub(super) error: CallError,
    /// The Sentinels name another primary now, which does not have all of it.
    pub(super) has_moved: bool,
}

impl From<Response> for Written {
    /// A response that waits for nothing.
    fn from(response: Response) -> Self {
        Self { response, ..Self::default() }
    }
}

#[cfg(feature = "runner")]
impl Written {
    /// The results of the requests that this one has [merged](Request::merge).
    fn split(self, count: usize) -> Vec<Self> {
        let of_item = |at: usize| {
            let reply = match &self.response.replies[0] {
                Ok(Value::Array(values)) => Ok(Value::Array(Vec::from_iter(values.get(at).cloned()))),
                for_all => for_all.clone(),
            };
            let response = Response { replies: vec![reply], ..Response::default() };
            Self { response, unconfirmed: self.unconfirmed.clone(), waited: self.waited }
        };
        (0..count).map(of_item).collect()
    }

    /// The response, in which each success is an error unless the replicas have it.
    pub(crate) fn into_response(mut self) -> Response {
        if let Some(Unconfirmed { error, .. }) = self.unconfirmed {
            for reply in self.response.replies.iter_mut().filter(|reply| reply.is_ok()) {
                *reply = Err(error.clone());
            }
        }
        self.response
    }
}

impl Connection {
    /// Executes a request once, and waits until the replicas have it, but not beyond `whole`. `meanwhile` runs while the server
    /// works, and its time does not count.
    pub(crate) fn write(
        &mut self,
        request: &Request,
        demand: Demand,
        whole: &Deadline,
        meanwhile: impl FnOnce(),
    ) -> Written {
        let wait = self.wait_after(request, demand);
        let sent = self.begin(request, wait, &whole.at_most(demand.end.time_left()));
        let limit = demand.end.time_left();
        meanwhile();

        let demand = Demand { end: Instant::now() + limit, ..demand };
        let confirmation = whole.at_most(limit + CONFIRMATION_LIMIT);
        let wait = wait.map(|wait| Wait { own_deadline: Some(&confirmation), ..wait });
        let response = self.complete(request, wait, self.route_for(request), sent, &whole.at_most(limit));
        self.confirm(&request.key, response, Limits { demand, limit, deadline: &confirmation })
    }

    /// Like [`write`](Self::write) for requests that [share their round trips](Self::call_together). They also share one wait
    /// for each server.
    #[cfg(feature = "runner")]
    pub(crate) fn write_together(
        &mut self,
        requests: &[&Request],
        demand: Demand,
        whole: &Deadline,
    ) -> Vec<Written> {
        if let Some(merged) = Request::merge(requests) {
            return self.write(&merged, demand, whole, || ()).split(requests.len());
        }
        let limit = demand.end.time_left();
        let confirmation = whole.at_most(limit + CONFIRMATION_LIMIT);
        let wait = self
            .wait_after(requests[0], demand)
            .map(|wait| Wait { own_deadline: Some(&confirmation), ..wait });
        let responses = self.call_together_and_wait(requests, wait, &whole.at_most(limit));
        let is_one_wait = responses[0].wait.is_some() || responses[0].listing.is_some();

        // One wait covers all that a socket has carried. A response whose socket is gone has no route.
        let mut results = Vec::<Written>::new();
        let mut by_route = Vec::new();
        for (request, response) in requests.iter().zip(responses) {
            let route = response.route.kept.clone();
            let covers = |other: &Option<_>| is_one_wait || (route.is_some() && *other == route);
            let written = match by_route.iter().find(|(other, _)| covers(other)) {
                _ if !may_have_written(&response) => response.into(),
                Some(&(_, first)) => {
                    let Written { unconfirmed, waited, .. }: &Written = &results[first];
                    Written { response, unconfirmed: unconfirmed.clone(), waited: *waited }
                }
                None => {
                    by_route.push((route, results.len()));
                    self.confirm(&request.key, response, Limits { demand, limit, deadline: &confirmation })
                }
            };
            results.push(written);
        }
        results
    }

    /// What to send behind this write.
    fn wait_after(&self, request: &Request, demand: Demand) -> Option<Wait<'static>> {
        let node = self.route_for(request).node;
        let server = if self.connector.endpoint.is_cluster() { &node } else { &self.last_server };
        let Some(server) = server else { return Some(Wait::listing()) };

        let plan = self.plan(server);
        let replicas = plan.counted.max(demand.replicas);
        (plan.needs_listing || replicas > 0).then(|| Wait {
            lists_replicas: plan.needs_listing,
            needs_nudges: plan.followers.needs_nudges,
            ..Wait::new(replicas, BRIEF_WAIT)
        })
    }

    fn plan(&self, server: &Address) -> Plan {
        let mut plan = self.connector.endpoint.replicas.with(server, |count| count.plan(Instant::now()));
        // A write that is not confirmed at once may meet a failover. Then only its position shows whether it has survived.
        if let Some(sentinels) = self.sentinels()
            && !plan.followers.is_hidden
            && !plan.refuses_wait
        {
            plan.needs_listing |= plan.is_delayed || sentinels.replicas_in_failover(server).is_some();
        }
        plan
    }

    fn sentinels(&self) -> Option<&Sentinels> {
        match &self.connector.endpoint.topology {
            Topology::Sentinel(sentinels) => Some(sentinels),
            Topology::Server | Topology::Cluster(_) => None,
        }
    }

    /// Waits until the replicas have the writes of this response, whose call was the last one to its server.
    fn confirm(&mut self, key: &str, mut response: Response, limits: Limits<'_>) -> Written {
        let server = response.route.last_node.take().or_else(|| self.last_server.clone());
        let Some(server) = server.filter(|_| may_have_written(&response)) else { return response.into() };

        let was_asked = response.listing.is_some() || response.wait.is_some();
        if !was_asked
            && limits.demand.replicas == 0
            && self.sentinels().is_none()
            && self.plan(&server).is_alone()
        {
            return response.into();
        }

        let began = Instant::now();
        let mut write = Write::new(self, key, &server, &mut response.route, limits);
        let result = write.confirm(response.listing.take(), response.wait.take());
        let position = write.position;

        let unconfirmed = result.err().and_then(|cause| {
            if self.sentinels().is_none_or(|sentinels| !sentinels.have_left(&server)) {
                return Some(Unconfirmed::at_risk(&cause));
            }
            match position {
                Some(position) => self.confirm_on_new_primary(key, position, limits, &cause).err(),
                None => Some(Unconfirmed::interrupted(&cause, true)),
            }
        });
        Written { response, unconfirmed, waited: began.elapsed() }
    }

    /// Confirms a write that has reached the new primary before its promotion. A repeat would store it twice.
    fn confirm_on_new_primary(
        &mut self,
        key: &str,
        position: Position,
        limits: Limits<'_>,
        cause: &str,
    ) -> Result<(), Unconfirmed> {
        let request = Request::about(key).with(Wait::listing().commands());
        let mut response = self.call_and_wait(&request, None, &limits.deadline.at_most(limits.limit));
        let (Some(Ok(listing)), Some(server)) = (response.replies.pop(), self.last_server.clone()) else {
            return Err(Unconfirmed::interrupted(cause, false));
        };
        if !position.has_survived(&Info::parse(&text_of(&listing))) {
            return Err(Unconfirmed::interrupted(cause, true));
        }

        let demand = Demand { end: Instant::now() + limits.limit, ..limits.demand };
        let mut write = Write::new(self, key, &server, &mut response.route, Limits { demand, ..limits });
        write.position = Some(position);
        write.progress.is_inherited = true;
        write.confirm(Some(Ok(listing)), None).map_err(|cause| Unconfirmed::at_risk(&cause))
    }
}

impl Unconfirmed {
    fn at_risk(cause: &str) -> Self {
        Self::new(format!("the primary has it, but a failover could lose it: {cause}"), false)
    }

    fn interrupted(cause: &str, has_moved: bool) -> Self {
        let what = "a failover has interrupted the call, so it may have had no effect; try again";
        Self::new(format!("{what}: {cause}"), has_moved)
    }

    fn new(message: String, has_moved: bool) -> Self {
        Self { error: CallError::new(Outcome::Unknown, ErrorClass::Transient, message), has_moved }
    }
}

#[derive(Clone, Copy)]
struct Limits<'a> {
    demand: Demand,
    /// How late a reply may be. A server that has stopped answering must leave time for the others.
    limit: Duration,
    deadline: &'a Deadline,
}

/// A write that a server may have executed. Its errors are causes for a message.
struct Write<'a> {
    connection: &'a mut Connection,
    key: &'a str,
    server: &'a Address,
    route: &'a mut CallRoute,
    limits: Limits<'a>,
    /// At or soon after the write.
    position: Option<Position>,
    progress: Progress,
}

impl<'a> Write<'a> {
    fn new(
        connection: &'a mut Connection,
        key: &'a str,
        server: &'a Address,
        route: &'a mut CallRoute,
        limits: Limits<'a>,
    ) -> Self {
        let Demand { replicas: demanded, end } = limits.demand;
        let demand_limit = (end.time_left() / 4 * 3).max(Duration::from_nanos(1));
        let progress = Progress { demanded, demand_limit, ..Progress::default() };
        Self { connection, key, server, route, limits, position: None, progress }
    }

    /// Takes the replies that have come with the write.
    fn confirm(&mut self, listing: Option<Reply>, wait: Option<Acknowledgements>) -> Result<(), String> {
        let began = Instant::now();
        let result = self.count(listing, wait.as_ref()).and_then(|plan| {
            match &wait {
                Some(Ok(acknowledged)) => self.progress.acknowledged = *acknowledged,
                Some(Err(error)) if !self.may_go_without(error) && error.outcome() == Outcome::Refused => {
                    return Err(error.to_string());
                }
                // It is sent again if it is needed.
                Some(Err(_)) | None => {}
            }
            if plan.refuses_wait && self.progress.demanded == 0 {
                return Ok(());
            }
            self.wait_for_counted(plan, began)
        });
        // The first failure says more than that the connection is closed now.
        result.map_err(|cause| match wait {
            Some(Err(error)) if error.outcome() == Outcome::Unknown => error.to_string(),
            _ => cause,
        })
    }

    /// Finds out how many replicas count.
    fn count(&mut self, listing: Option<Reply>, wait: Option<&Acknowledgements>) -> Result<Plan, String> {
        let mut plan = self.connection.plan(self.server);
        if matches!(wait, Some(Ok(acknowledged)) if *acknowledged < plan.counted) {
            self.with_count(|count| count.note_delay(Instant::now()));
            plan = self.connection.plan(self.server);
        }
        if let Some(listing) = listing.or_else(|| plan.needs_listing.then(|| self.list())) {
            self.note(listing)?;
            plan = self.connection.plan(self.server);
        }
        if self.connection.connector.await_all_sentinels(&plan, self.limits.deadline) {
            // This fails if one of them has named another primary.
            let listing = self.list();
            self.note(listing)?;
        }
        self.progress.counted = plan.counted;
        self.progress.tools = plan.followers.tools;
        Ok(plan)
    }

    fn wait_for_counted(&mut self, plan: Plan, began: Instant) -> Result<(), String> {
        loop {
            let sentinels = self.connection.sentinels();
            self.progress.in_failover = sentinels.and_then(|it| it.replicas_in_failover(self.server));
            match self.progress.next_step() {
                Step::Confirm => return self.probe(plan),
                Step::Lower => break self.lower(),
                Step::Fail { needed } => {
                    return Err(format!(
                        "{} of {needed} replicas confirmed it in time",
                        self.progress.proven()
                    ));
                }
                Step::Compare { pause } => {
                    self.limits.deadline.pause(pause).map_err(|error| error.to_string())?;
                    let listing = self.list();
                    self.note(listing)?;
                }
                Step::Wait { replicas, time } => match self.wait(replicas, time, plan) {
                    // Dragonfly answers at once while it has no replica.
                    Ok(()) if self.progress.acknowledged < replicas => {
                        let left = (self.progress.waited + time).saturating_sub(began.elapsed());
                        self.limits.deadline.pause(left.min(BRIEF_WAIT)).ok();
                    }
                    Ok(()) => {}
                    Err(error) if self.may_go_without(&error) => break self.give_up(&error),
                    Err(error) => return Err(error.to_string()),
                },
            }
            self.progress.waited = began.elapsed();
        }
        Ok(())
    }

    /// Looks for replicas that do not count yet, if that is due.
    fn probe(&mut self, plan: Plan) -> Result<(), String> {
        let began = Instant::now();
        let mut due = self.with_count(|count| count.due_probe(began)).filter(|_| !self.progress.is_inherited);
        while let Some(limit) = due.take() {
            let replicas = self.progress.acknowledged + 1;
            match self.wait(replicas, limit, plan) {
                // A further one would have answered at about the same time.
                Ok(()) if self.progress.acknowledged >= replicas => {
                    due = Some(limit.min(2 * began.elapsed() + CLOSE_BEHIND));
                }
                Err(error) if is_refused_as_such(&error) => self.give_up(&error),
                Err(error) if self.progress.proven() == 0 && !is_unfamiliar(&error) => {
                    return Err(error.to_string());
                }
                // A proxy that never passes WAIT on may say so in any words.
                Ok(()) | Err(_) => self.with_count(|count| count.note_probe(Instant::now())),
            }
        }
        let proven = self.progress.proven();
        if proven > self.progress.counted {
            self.with_count(|count| count.raise(proven));
        }
        Ok(())
    }

    fn list(&mut self) -> Reply {
        let Response { listing, wait, .. } = self.ask(Wait::listing());
        listing.unwrap_or_else(|| Err(wait.and_then(Result::err).unwrap_or_else(closed)))
    }

    /// Takes the reply to `INFO replication`.
    fn note(&mut self, listing: Reply) -> Result<(), String> {
        let text = match listing {
            Ok(listing) => text_of(&listing),
            Err(error) if is_refused_as_such(&error) || is_unfamiliar(&error) => {
                self.with_count(|count| count.note_no_listing(Instant::now()));
                return Ok(());
            }
            Err(error) => return Err(error.to_string()),
        };
        let listing = Info::parse(&text);
        if listing.text("role") == Some("slave") {
            // It accepts writes all the same. A new connection looks for the primary.
            self.connection.disconnect();
            return Err(format!("{} has become a replica", self.server));
        }

        self.with_count(|count| count.note(&listing, Instant::now()));
        self.position = self.position.take().or_else(|| Position::of(&listing));
        self.progress.arrived =
            self.position.as_ref().map_or(0, |position| position.replicas_there(&listing));
        Ok(())
    }

    fn wait(&mut self, replicas: u32, time: Duration, plan: Plan) -> Result<(), CallError> {
        let until = Some(Instant::now() + time);
        self.with_count(|count| count.awaited_until = count.awaited_until.max(until));
        let wait = Wait { needs_nudges: plan.followers.needs_nudges, ..Wait::new(replicas, time) };
        let acknowledged = self.ask(wait).wait.unwrap_or_else(|| Err(closed()))?;
        self.progress.acknowledged = self.progress.acknowledged.max(acknowledged);
        Ok(())
    }

    fn ask(&mut self, wait: Wait<'_>) -> Response {
        let deadline = self.limits.deadline.at_most(wait.limit + self.limits.limit.max(LATE_WAIT));
        let request = Request::about(self.key);
        self.connection.call_again_and_wait(self.route, &request, Some(wait), &deadline).unwrap_or_default()
    }

    fn lower(&self) {
        let (server, proven) = (self.server, self.progress.proven());
        if let Some(counted) = self.with_count(|count| count.lower(proven, Instant::now())) {
            log::warn!(
                "only {proven} of {counted} replicas of {server} have acknowledged a write in time; writes no longer \
                 wait for the missing ones until those have caught up, so promoting one of them can lose the latest writes"
            );
        }
    }

    fn may_go_without(&self, refusal: &CallError) -> bool {
        self.progress.demanded == 0 && is_refused_as_such(refusal)
    }

    fn give_up(&self, refusal: &CallError) {
        let is_at_risk = self.with_count(|count| count.note_refusal(Instant::now()));
        // Sentinels are there to promote a replica.
        let is_at_risk = is_at_risk || self.connection.sentinels().is_some();
        if is_at_risk && self.connection.connector.endpoint.replicas.refusal_warning.is_first() {
            log::warn!("writes cannot wait for replicas, so a failover can lose the latest ones: {refusal}");
        }
    }

    fn with_count<T>(&self, body: impl FnOnce(&mut ReplicaCount) -> T) -> T {
        self.connection.connector.endpoint.replicas.with(self.server, body)
    }
}

fn may_have_written(response: &Response) -> bool {
    response
        .replies
        .iter()
        .any(|reply| reply.as_ref().err().is_none_or(|it| it.outcome() == Outcome::Unknown))
}

/// Whether the ACL forbids the command, or the server lacks it.
fn is_refused_as_such(error: &CallError) -> bool {
    error.is_refused_for_good() || error.code() == Some(ErrorCode::Unsupported)
}

fn is_unfamiliar(error: &CallError) -> bool {
    error.outcome() == Outcome::Refused && matches!(error.code(), Some(ErrorCode::Generic | ErrorCode::Other))
}

fn closed() -> CallError {
    CallError::not_sent("the connection was closed")
}

fn text_of(listing: &Value) -> String {
    redis::from_redis_value_ref(listing).unwrap_or_default()
}
