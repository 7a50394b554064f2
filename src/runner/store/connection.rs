//! One thread's way to the server. Every call has a timeout, and only the store can send commands.
//!
//! The *call limit* is the timeout of one call. A *generation* is a period in which the connections have reached the same
//! server: a new one begins whenever that may have changed, as after a failover.

mod confirming;
pub(super) mod pool;
mod sharing;
mod stall;
#[cfg(test)]
mod tests;

use std::borrow::Borrow;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;
use std::{io, iter};

use redis::{Cmd, FromRedisValue};

use self::pool::{BorrowLimit, Borrower, ConnectionPool, Loan, WaitOutcome, stopping};
use self::sharing::{CallBounds, MOST_CALLS, may_share, respond};
use self::stall::Stall;
use super::reply::decode;
use crate::base::{Instant, os};
use crate::redis::{
    CONFIRMATION_LIMIT, CallError, Connection, Deadline, Demand, Generation, Reply, Request, Response,
    ServerId, Usage, Written, slot,
};
use crate::runner::threads::StopSignal;

/// What the task queue needs of its connections.
pub(in crate::runner::store) static USAGE: Usage = Usage {
    // One value of the longest that a server keeps (512 MiB), or many smaller ones.
    longest_reply: 1 << 30,
    // A phrase in the server's ACL error, and the advice to add to that error.
    rights: &[
        (
            "can't run this command",
            "the server does not say which one: the scripts of the task queue need the commands that the guide's page on Redis names",
        ),
        ("channel", "the user needs the channels &taskrunner:*"),
        (
            " key",
            "the user needs the keys ~taskrunner:*, ~{taskrunner:* and those of the queue, ~PREFIX:QUEUE*",
        ),
    ],
};

/// How often [`on_one_server`] tries. After a failover, each of a runner's connections begins a generation.
const MAX_GENERATIONS: u32 = 20;

/// A connection on which every call ends within the call limit, or as soon as the task runner stops.
#[derive(Debug)]
pub(crate) struct BoundedConnection {
    pool: Arc<ConnectionPool>,
    borrow_limit: BorrowLimit,
    stop: Arc<StopSignal>,
    call_limit: Duration,
    /// No call goes on after this.
    deadline: Instant,
    /// Since when the system has refused every descriptor for a connection.
    refused_since: Option<Instant>,
    /// Set while [`on_one_server`] runs.
    pinned: Option<Pinned>,
    /// Whether every call [waits for the replicas](confirming).
    confirms_all: bool,
    time_for_replicas: Duration,
    /// Set if its calls must not keep waiting for one node of a cluster.
    stall: Option<Stall>,
}

/// The state of [`on_one_server`].
#[derive(Debug)]
struct Pinned {
    /// On a cluster, the slot that it concerns.
    slot: Option<u16>,
    key: Arc<str>,
    generation: Generation,
    /// A command was not sent, because the generation had ended.
    has_refused: bool,
}

/// Runs `body` so that all its commands reach the same server: the one that has `key` now. On a cluster, this applies
/// only to commands in the key's slot.
///
/// `body` gets the current generation. Once that has ended, its commands fail without being sent. If `body` then fails,
/// it runs again in the new generation, up to [`MAX_GENERATIONS`] times in all. Returns its last result.
/// `holder` is the connection, or a value that owns it and that `body` needs too.
pub(crate) fn on_one_server<C: AsMut<BoundedConnection>, T, E>(
    holder: &mut C,
    key: &str,
    mut body: impl FnMut(&mut C, Generation) -> Result<T, E>,
) -> Result<T, E> {
    let mut tries = 0;
    loop {
        let connection = holder.as_mut();
        let (generation, is_cluster) =
            (connection.pool.changes.generation(key), connection.pool.is_cluster());
        connection.pinned = Some(Pinned {
            slot: is_cluster.then(|| slot(key.as_bytes())),
            key: key.into(),
            generation,
            has_refused: false,
        });
        let result = body(holder, generation);
        // Unpin the connection, and learn whether a command was held back because the generation had ended.
        let has_refused = holder.as_mut().pinned.take().is_some_and(|pinned| pinned.has_refused);
        tries += 1;
        if result.is_ok() || !has_refused || tries == MAX_GENERATIONS {
            return result;
        }
    }
}

impl AsMut<Self> for BoundedConnection {
    fn as_mut(&mut self) -> &mut Self {
        self
    }
}

impl BoundedConnection {
    /// Each call borrows a connection from the pool. `stop` ends the calls.
    pub(in crate::runner::store) fn new(
        pool: Arc<ConnectionPool>,
        borrow_limit: BorrowLimit,
        stop: &Arc<StopSignal>,
        call_limit: Duration,
    ) -> Self {
        Self {
            pool,
            borrow_limit,
            stop: Arc::clone(stop),
            call_limit,
            deadline: Instant::NEVER,
            refused_since: None,
            pinned: None,
            confirms_all: false,
            time_for_replicas: Duration::ZERO,
            stall: None,
        }
    }

    /// On a cluster, shortens the calls during a [`Stall`]. That is for a thread which calls several nodes in turn, and repeats
    /// what has failed.
    pub(crate) fn shorten_calls_in_a_stall(&mut self) {
        self.stall = self.pool.is_cluster().then(Stall::default);
    }

    /// Whether the system has refused a descriptor for this long.
    pub(crate) fn is_refused_for(&self, time: Duration) -> bool {
        self.refused_since.is_some_and(|since| since.elapsed() >= time)
    }

    /// Whether [`on_one_server`] has kept a command from being sent.
    pub(in crate::runner::store) fn is_outdated(&self) -> bool {
        self.pinned.as_ref().is_some_and(|pinned| pinned.has_refused)
    }

    /// Sets a deadline for all further calls together.
    pub(crate) fn set_deadline(&mut self, deadline: Instant) {
        self.deadline = deadline;
    }

    /// Lets all the calls of `body` share one call limit.
    pub(in crate::runner::store) fn as_one_call<T>(&mut self, body: impl FnOnce(&mut Self) -> T) -> T {
        self.until(Instant::now() + self.call_limit, body)
    }

    /// Ends all the calls of `body` by this time.
    pub(in crate::runner::store) fn until<T>(
        &mut self,
        end: Instant,
        body: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.deadline;
        self.set_deadline(before.min(end));
        let result = body(self);
        self.deadline = before;
        result
    }

    /// Pauses between two calls. Returns false if no call could follow: after a stop, or at once if it would be past `end`.
    pub(in crate::runner::store) fn pause_before(&self, pause: Duration, end: Instant) -> bool {
        Instant::now() + pause < end.min(self.deadline) && !self.stop.wait(pause)
    }

    pub(crate) fn call_limit(&self) -> Duration {
        self.call_limit
    }

    /// How long the next call may take.
    pub(crate) fn remaining(&self) -> Duration {
        self.call_limit.min(self.deadline.saturating_duration_since(Instant::now()))
    }

    /// Sends a command about this key, and returns its reply.
    pub(in crate::runner::store) fn send(&mut self, key: &str, command: &Cmd) -> Reply {
        self.request(&Request::one(key, command))
    }

    /// Like [`send`](Self::send), and decodes the reply.
    pub(in crate::runner::store) fn query<T: FromRedisValue>(
        &mut self,
        key: &str,
        command: &Cmd,
    ) -> Result<T, CallError> {
        decode(self.send(key, command)?)
    }

    /// Like [`send`](Self::send), with another time limit.
    pub(in crate::runner::store) fn send_within(
        &mut self,
        limit: Duration,
        key: &str,
        command: &Cmd,
    ) -> Reply {
        let request = Request::one(key, command);
        if self.confirms_all {
            return self.write_alone(limit, &request).swap_remove(0);
        }
        self.request_until(&Arc::clone(&self.stop), limit, &request)
    }

    /// The id of the server that has this key, unless it hides that.
    pub(in crate::runner::store) fn server_id(&mut self, key: &str) -> Result<Option<ServerId>, CallError> {
        let request = Request::identify(key);
        let mut server = None;
        let send = |connection: &mut Connection, deadline: &Deadline| {
            let mut response = connection.call_and_wait(&request, None, deadline);
            server = response.server.take();
            response
        };
        self.with_connection(&Arc::clone(&self.stop), self.call_limit, &request, send).swap_remove(0)?;
        Ok(server.and_then(|server| server.id))
    }

    /// Sends a request of one command.
    pub(in crate::runner::store) fn request(&mut self, request: &Request) -> Reply {
        self.call(request).pop().expect("one reply for each command")
    }

    /// Like [`request`](Self::request), for a command that blocks: with another stop signal and time limit.
    pub(in crate::runner::store) fn request_until(
        &mut self,
        stop: &StopSignal,
        limit: Duration,
        request: &Request,
    ) -> Reply {
        let send = |connection: &mut Connection, deadline: &Deadline| {
            connection.call_and_wait(request, None, deadline)
        };
        self.with_connection(stop, limit, request, send).pop().expect("one reply for each command")
    }

    /// Sends commands about this key, or others in its slot, in one round trip, and returns a reply for each.
    ///
    /// They run in order. So any script but the last is sent as source: a digest that the server does not know would have
    /// to be sent again, after the other commands.
    pub(in crate::runner::store) fn send_all(
        &mut self,
        key: &str,
        commands: impl IntoIterator<Item = impl Borrow<Cmd>>,
    ) -> Vec<Reply> {
        self.call(&Request::about(key).with(commands))
    }

    /// Like [`send_all`](Self::send_all), but all scripts can go as digests. One that the server has lost then runs after
    /// the other commands.
    pub(in crate::runner::store) fn send_in_any_order(
        &mut self,
        key: &str,
        commands: impl IntoIterator<Item = impl Borrow<Cmd>>,
    ) -> Vec<Reply> {
        self.call(&Request::about(key).in_any_order().with(commands))
    }

    /// Sends requests that do not depend on each other, and returns the replies to each. That takes one round trip, and one call
    /// limit, for each [`MOST_CALLS`] requests.
    pub(in crate::runner::store) fn send_each(&mut self, requests: &[Request]) -> Vec<Vec<Reply>> {
        requests.chunks(MOST_CALLS).flat_map(|part| self.send_each_within(self.call_limit, part)).collect()
    }

    /// Like [`send_each`](Self::send_each), in a single round trip with this time limit. The caller bounds the requests.
    pub(in crate::runner::store) fn send_each_within(
        &mut self,
        limit: Duration,
        requests: &[Request],
    ) -> Vec<Vec<Reply>> {
        if requests.is_empty() {
            return Vec::new();
        }
        let all = Vec::from_iter(requests);
        let results = self.take_loan(&self.stop, limit).and_then(|(loan, end)| match self.confirms_all {
            true => self.write_together(loan, &all, Demand { replicas: 0, end }, None),
            false => self.send_together(loan, &all, end),
        });
        let results = match results {
            Ok(results) => Vec::from_iter(results.into_iter().map(Ok)),
            Err(error) => requests.iter().map(|_| Err(error.clone())).collect(),
        };
        let replies_of = |(request, result)| self.accept(request, result).into_response().replies;
        requests.iter().zip(results).map(replies_of).collect()
    }

    /// Sends a request within the call limit, and returns a reply for each command. It may [share](sharing) its round trip.
    fn call(&mut self, request: &Request) -> Vec<Reply> {
        if self.confirms_all {
            return self.write_alone(self.call_limit, request);
        }
        // A client's reads have more connections to choose from, and on a cluster no call of a runner waits for one.
        if matches!(self.borrow_limit.borrower, Borrower::Runner)
            && !self.pool.is_cluster()
            && may_share(request)
        {
            let result = self.call_with_others(request);
            return self.accept(request, result).response.replies;
        }
        self.with_connection(&Arc::clone(&self.stop), self.call_limit, request, |connection, deadline| {
            connection.call_and_wait(request, None, deadline)
        })
    }

    /// Sends a request along with those that wait for a connection, or lets another thread send it.
    fn call_with_others(&self, request: &Request) -> Result<Written, CallError> {
        let bounds = self.bounds(self.deadline.min(Instant::now() + self.call_limit));
        let loan =
            match self.pool.lend(self.borrow_limit, &self.stop, bounds.end, Some((request, &bounds)))? {
                WaitOutcome::Served(loan) => loan,
                WaitOutcome::Taken(response) => return response.wait(),
            };

        let others = loan.take_waiting_calls(request, &bounds);
        let requests = Vec::from_iter(iter::once(request).chain(others.iter().map(|other| &other.request)));
        let results = self.send_together(loan, &requests, bounds.end);
        respond(others, results)
    }

    /// The bounds of a call that must end by then.
    fn bounds(&self, end: Instant) -> CallBounds {
        let generation = self.pinned.as_ref().map(|pinned| pinned.generation);
        CallBounds {
            end,
            slack: self.call_limit / 4,
            stop: Arc::clone(&self.stop),
            generation,
            confirmation: None,
        }
    }

    /// Sends requests in one round trip, and returns a result for each.
    fn send_together(
        &self,
        loan: Loan<'_>,
        requests: &[&Request],
        end: Instant,
    ) -> Result<Vec<Written>, CallError> {
        self.use_loan(loan, &self.stop, end, requests, |connection, deadline| {
            connection.call_together(requests, deadline).into_iter().map(Written::from).collect()
        })
    }

    /// Borrows a connection for `send`, and returns a reply for each command. The limit includes the wait for the
    /// connection. If none can be borrowed, each reply is that error.
    fn with_connection(
        &mut self,
        stop: &StopSignal,
        limit: Duration,
        request: &Request,
        send: impl FnOnce(&mut Connection, &Deadline) -> Response,
    ) -> Vec<Reply> {
        if request.len() == 0 {
            return Vec::new();
        }
        let send = |connection: &mut Connection, deadline: &Deadline| [send(connection, deadline).into()];
        let results = self
            .take_loan(stop, limit)
            .and_then(|(loan, end)| self.use_loan(loan, stop, end, &[request], send));
        self.accept(request, results.map(|[result]| result)).response.replies
    }

    /// Borrows a connection for a call with this time limit, and returns it with the end of that call.
    fn take_loan(&self, stop: &StopSignal, limit: Duration) -> Result<(Loan<'_>, Instant), CallError> {
        match self.wait_in_line(limit, |end| self.pool.lend(self.borrow_limit, stop, end, None))? {
            (WaitOutcome::Served(loan), end) => Ok((loan, end.min(Instant::now() + limit))),
            (WaitOutcome::Taken(_), _) => unreachable!("no call was offered"),
        }
    }

    /// Calls `lend` with the latest end of a call that has this time limit, and returns both.
    ///
    /// If a client's connections are all waiting for a replica, that time is added here too.
    fn wait_in_line<T>(
        &self,
        limit: Duration,
        lend: impl Fn(Instant) -> Result<T, CallError>,
    ) -> Result<(T, Instant), CallError> {
        let began = Instant::now();
        let limit = self.stall.as_ref().map_or(limit, |stall| stall.limit(limit, began));
        let end = self.deadline.min(began + limit);
        let is_client = matches!(self.borrow_limit.borrower, Borrower::Client);
        match lend(end) {
            Err(_) if is_client && self.pool.endpoint.has_awaited_replicas_since(began) => {
                let end = end + CONFIRMATION_LIMIT;
                Ok((lend(end)?, end))
            }
            outcome => Ok((outcome?, end)),
        }
    }

    /// Lets `send` execute these requests on a borrowed connection, and gives that back. Fails if the stop has come.
    fn use_loan<R: AsRef<[Written]>>(
        &self,
        mut loan: Loan<'_>,
        stop: &StopSignal,
        end: Instant,
        requests: &[&Request],
        send: impl FnOnce(&mut Connection, &Deadline) -> R,
    ) -> Result<R, CallError> {
        let left = end.saturating_duration_since(Instant::now());
        // A stop interrupts the call through the connection's waker. There is no deadline if it has already come.
        let deadline = stop.deadline(left, &loan.connection.waker()).ok_or_else(stopping)?;

        // Within `on_one_server`, the connection's guard refuses to send once the pinned generation has ended. On a
        // cluster that applies only to a round trip with the pinned slot. For any other, this clears the guard.
        let has_slot = |slot| requests.iter().any(|request| request.slot() == slot);
        let pinned = self.pinned.as_ref().filter(|pinned| pinned.slot.is_none_or(has_slot));
        loan.connection.guard.only_in = pinned.map(|pinned| (Arc::clone(&pinned.key), pinned.generation));
        let began = Instant::now();
        let responses = send(&mut loan.connection, &deadline);
        if let Some(stall) = &self.stall {
            match responses.as_ref().iter().all(|it| it.response.replies.iter().all(Result::is_ok)) {
                true => stall.note_success(began.elapsed()),
                false => stall.note_failure(began.elapsed(), self.call_limit, Instant::now()),
            }
        }

        // Tell the pool whether the server could be reached, and give the connection back.
        loan.note_outage(&responses.as_ref()[0].response.replies);
        loan.keep(&self.stop);
        Ok(responses)
    }

    /// Notes what a result says about the connection. If the request was not sent, each command gets that error.
    fn accept(&mut self, request: &Request, result: Result<Written, CallError>) -> Written {
        let written = result.unwrap_or_else(|error| {
            let mut unsent = Written::default();
            unsent.response.replies = vec![Err(error); request.len()];
            unsent
        });
        if let Some(pinned) = &mut self.pinned {
            pinned.has_refused |= written.response.is_outdated;
        }
        match written.response.replies.first() {
            Some(Err(error)) if lacks_descriptor(error) => {
                self.refused_since.get_or_insert_with(Instant::now);
            }
            _ => self.refused_since = None,
        }
        written
    }
}

/// Whether the process, or the system, has too many open files.
fn lacks_descriptor(error: &CallError) -> bool {
    let causes = iter::successors(error.source(), |&error| error.source());
    causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).any(os::lacks_descriptor)
}
