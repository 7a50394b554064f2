//! The connections that the threads of one runner or client share. Each call borrows one.
//!
//! During an outage, a runner's calls share errors: for a moment after one has failed to connect, the others fail with
//! its error instead of making their own attempts.
//!
//! A runner retries its calls after pauses that grow from 50 ms to 1 s, and begins to share errors after 5 s. It then opens
//! about five connections a second, however many queues it serves. This can delay its recovery by up to 1 s. A dispatch
//! always tries to connect, and so does every call on a cluster.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, Thread};
use std::time::Duration;

use super::USAGE;
use super::sharing::{AwaitedResponse, CallBounds, MOST_BYTES, MOST_CALLS, WaitingCall};
use crate::base::{Backoff, Instant, OutageGate, PerProcess, locked};
use crate::redis::{CallError, Connection, Endpoint, Outcome, Reply, Request, ServerChanges};
use crate::runner::threads::StopSignal;

/// How often a waiting caller checks its stop signal.
const STOP_CHECK: Duration = Duration::from_millis(50);
/// How long callers make do with the open connections after the server has refused another one.
const GROWTH_PAUSE: Duration = Duration::from_secs(1);
/// For how long one failed attempt to connect answers for the others.
const OUTAGE_BACKOFF: Backoff = Backoff::quick_then_slow(Duration::ZERO, Duration::from_millis(250));

/// Who borrows a connection. Each kind has its own limit, so that a flood of dispatches cannot hold up heartbeats.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Borrower {
    Runner,
    Client,
    /// A client's write that can share its round trip. Such writes leave one of the client's connections to other calls.
    Writer,
}

/// A kind of borrower, and the most connections that this kind may have at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BorrowLimit {
    pub(crate) borrower: Borrower,
    pub(crate) limit: u32,
}

impl BorrowLimit {
    /// The same limit, for a write that can share its round trip.
    pub(super) fn for_shared_write(self) -> Self {
        match self.borrower {
            Borrower::Runner => self,
            Borrower::Client | Borrower::Writer => Self { borrower: Borrower::Writer, ..self },
        }
    }
}

/// Opens connections as they are needed, and serves waiting callers in order.
#[derive(Debug)]
pub(crate) struct ConnectionPool {
    pub(super) endpoint: Endpoint,
    state: PerProcess<Mutex<Connections>>,
    pub(crate) changes: Arc<ServerChanges>,
}

#[derive(Debug)]
struct Connections {
    /// With the time of their last use, the most recent last.
    idle: Vec<(Connection, Instant)>,
    /// How many are lent out, indexed by [`Borrower`].
    lent: [u32; 3],
    waiting: VecDeque<Caller>,
    /// When an additional connection last failed to open. See [`GROWTH_PAUSE`].
    refused_at: Option<Instant>,
    /// The error that a runner's calls share. Unused on a cluster, where other nodes may work.
    outage: OutageGate<CallError>,
    /// The runner is stopping, so errors are no longer shared.
    is_stopping: bool,
}

/// A thread that waits for a connection.
#[derive(Debug)]
struct Caller {
    thread: Thread,
    borrow_limit: BorrowLimit,
    /// Its call, if another thread may send that.
    call: Option<WaitingCall>,
}

/// How a wait for a connection has ended.
pub(super) enum WaitOutcome<T> {
    /// This thread may use a connection.
    Served(T),
    /// Another thread has taken the call.
    Taken(AwaitedResponse),
}

/// A borrowed connection. It is closed unless the borrower calls [`keep`](Self::keep).
pub(crate) struct Loan<'a> {
    pub(crate) connection: Connection,
    permit: LoanPermit<'a>,
}

/// Counts a borrower until it is dropped.
struct LoanPermit<'a> {
    pool: &'a ConnectionPool,
    /// The pool's state in this process. Finding it takes a system call, so a loan does that once.
    connections: &'a Mutex<Connections>,
    borrower: Borrower,
}

impl ConnectionPool {
    pub(crate) fn new(endpoint: &Endpoint) -> Self {
        Self {
            endpoint: endpoint.clone(),
            state: PerProcess::default(),
            changes: ServerChanges::new(endpoint),
        }
    }

    /// An empty pool that counts the server's changes together with this one.
    pub(crate) fn sibling(&self) -> Self {
        Self { changes: Arc::clone(&self.changes), ..Self::new(&self.endpoint) }
    }

    pub(super) fn is_cluster(&self) -> bool {
        self.endpoint.is_cluster()
    }

    /// Borrows a connection. If this kind of borrower already has `limit` of them, waits for most of the time until `end`.
    ///
    /// If a connection fails to open while others are lent out, it waits for one of those. Fails if that wait ends without a
    /// connection, if `stop` is set meanwhile, or with the shared error of an outage.
    ///
    /// While this thread waits, another may [take](Loan::take_waiting_calls) the call that it `offers`.
    pub(super) fn lend(
        &self,
        borrow_limit: BorrowLimit,
        stop: &StopSignal,
        end: Instant,
        offers: Option<(&Request, &CallBounds)>,
    ) -> Result<WaitOutcome<Loan<'_>>, CallError> {
        let borrower = borrow_limit.borrower;
        let connections = self.state.get();
        // During an outage, a runner's call fails here with the shared error. A client's caller does not try again by
        // itself, so it always gets an attempt of its own.
        if matches!(borrower, Borrower::Runner) {
            locked(connections).permit_attempt()?;
        }

        // Wait for only 3/4 of the time: a command that is sent at the last moment would time out with an unknown outcome.
        let now = Instant::now();
        let last_start = now + end.saturating_duration_since(now) / 4 * 3;
        // Why an additional connection last failed to open. It is the error if no other becomes free in time.
        let mut refusal = None;
        while let Some(turn) = Self::wait_for_turn(connections, borrow_limit, stop, last_start, offers) {
            let mut state = match turn {
                WaitOutcome::Served(state) => state,
                WaitOutcome::Taken(response) => return Ok(WaitOutcome::Taken(response)),
            };
            // Count the loan under the lock, and then release that, since opening can block. Dropping `permit` undoes the
            // count.
            let idle = state.idle.pop().map(|(connection, _)| connection);
            let is_additional = state.is_any_lent();
            state.lent[borrower as usize] += 1;
            wake_next(state);
            let permit = LoanPermit { pool: self, connections, borrower };
            match self.open(idle, is_additional, stop, end) {
                Ok(connection) => return Ok(WaitOutcome::Served(Loan { connection, permit })),
                // There is no other connection to wait for, or no time to wait.
                Err(error) if !is_additional || Instant::now() >= end => return Err(error),
                // The server may be at `maxclients`, while the open connections work. So wait in line again for one of them.
                Err(error) => {
                    let failed_at = Instant::now();
                    locked(connections).refused_at = Some(failed_at);
                    refusal = Some(error);
                }
            }
        }
        if stop.is_set() {
            return Err(stopping());
        }
        let what =
            "every connection stayed busy for most of the call limit; the server is slow or unreachable";
        Err(refusal.unwrap_or_else(|| CallError::not_sent(what)))
    }

    /// Lets the calls of the next few seconds make their own attempts to connect.
    pub(crate) fn forget_outage(&self) {
        self.lock().outage.reset();
    }

    /// Lets every call from now on make its own attempt to connect.
    pub(crate) fn stop_sharing_errors(&self) {
        self.lock().is_stopping = true;
    }

    /// Closes the connections that have been idle for this long, as long as more than `keep` are open.
    pub(crate) fn close_idle(&self, idle_for: Duration, keep: u32) {
        let mut state = self.lock();
        let keep = keep.saturating_sub(state.lent.iter().sum());
        let surplus = state.idle.len().saturating_sub(keep as usize);
        let stale = state.idle[..surplus].iter().take_while(|(_, used)| used.elapsed() >= idle_for).count();
        state.idle.drain(..stale);
    }

    /// Returns the `idle` connection, or else a new one. It connects on first use, unless it `is_additional` to others that
    /// are lent out. Then it connects at once, so that its caller can wait for one of those if that fails.
    fn open(
        &self,
        idle: Option<Connection>,
        is_additional: bool,
        stop: &StopSignal,
        end: Instant,
    ) -> Result<Connection, CallError> {
        let mut connection = idle.map_or_else(|| self.endpoint.connection(&USAGE), Ok).map_err(|error| {
            CallError::not_sent("the system refused a descriptor for a connection").with_source(error)
        })?;
        // All connections of the pool report to one record of when they may have reached another server.
        connection.guard.changes.get_or_insert_with(|| Arc::clone(&self.changes));
        if is_additional && !connection.is_open() {
            let deadline = stop.deadline(end.saturating_duration_since(Instant::now()), &connection.waker());
            connection.open(&*deadline.ok_or_else(stopping)?)?;
        }
        Ok(connection)
    }

    /// Waits in line until this thread may borrow a connection, and then returns the locked state, or until another thread has
    /// taken the call that it `offers`. Returns `None` if `end` or the stop comes first.
    fn wait_for_turn<'a>(
        connections: &'a Mutex<Connections>,
        borrow_limit: BorrowLimit,
        stop: &StopSignal,
        end: Instant,
        mut offers: Option<(&Request, &CallBounds)>,
    ) -> Option<WaitOutcome<MutexGuard<'a, Connections>>> {
        let mut state = locked(connections);
        let id = thread::current().id();
        state.waiting.push_back(Caller { thread: thread::current(), borrow_limit, call: None });
        let mut awaited = None;
        loop {
            let Some(position) = state.waiting.iter().position(|caller| caller.thread.id() == id) else {
                return awaited.map(WaitOutcome::Taken);
            };
            let is_next = state.next_caller().is_some_and(|next| next.id() == id);
            let left = end.saturating_duration_since(Instant::now());
            if is_next || left.is_zero() || stop.is_set() {
                state.waiting.remove(position);
                return is_next.then_some(WaitOutcome::Served(state));
            }

            // The request is copied only now, since most callers need not wait.
            if let Some((request, bounds)) = offers.take() {
                let (call, response) = WaitingCall::new(request, bounds);
                state.waiting[position].call = Some(call);
                awaited = Some(response);
            }
            drop(state);
            thread::park_timeout(left.min(STOP_CHECK));
            state = locked(connections);
        }
    }

    /// How many callers wait for a connection.
    #[cfg(test)]
    pub(super) fn waiting(&self) -> usize {
        self.lock().waiting.len()
    }

    fn lock(&self) -> MutexGuard<'_, Connections> {
        locked(self.state.get())
    }
}

impl Default for Connections {
    fn default() -> Self {
        Self {
            idle: Vec::new(),
            lent: [0; 3],
            waiting: VecDeque::new(),
            refused_at: None,
            outage: OutageGate::new(OUTAGE_BACKOFF, 1),
            is_stopping: false,
        }
    }
}

impl Connections {
    /// Fails with the error of a recent attempt, if a call should not make its own.
    fn permit_attempt(&mut self) -> Result<(), CallError> {
        if self.is_stopping { Ok(()) } else { self.outage.permit_attempt(Instant::now()) }
    }

    fn is_any_lent(&self) -> bool {
        self.lent != [0; 3]
    }

    /// The caller that has waited longest among those that can be served now.
    fn next_caller(&self) -> Option<&Thread> {
        let may_open =
            || !self.is_any_lent() || self.refused_at.is_none_or(|at| at.elapsed() >= GROWTH_PAUSE);
        let [of_runner, of_client, of_writers] = self.lent;
        let is_below = |BorrowLimit { borrower, limit }| match borrower {
            Borrower::Runner => of_runner < limit,
            Borrower::Client => of_client + of_writers < limit,
            Borrower::Writer => of_client + of_writers < limit && of_writers < (limit - 1).max(1),
        };
        let caller = self.waiting.iter().find(|caller| is_below(caller.borrow_limit))?;
        (!self.idle.is_empty() || may_open()).then_some(&caller.thread)
    }
}

impl Loan<'_> {
    /// Takes the waiting calls that can share a round trip with this request. The borrower must respond to each.
    pub(super) fn take_waiting_calls(&self, request: &Request, bounds: &CallBounds) -> Vec<WaitingCall> {
        let mut calls = Vec::new();
        let mut bytes = request.size();
        let mut state = locked(self.permit.connections);
        state.waiting.retain_mut(|caller| {
            let has_room = |call: &WaitingCall| {
                calls.len() + 1 < MOST_CALLS && bytes + call.request.size() <= MOST_BYTES
            };
            let Some(call) = caller.call.take_if(|call| has_room(call) && bounds.keeps(&call.bounds)) else {
                return true;
            };
            bytes += call.request.size();
            calls.push(call);
            false
        });
        // The caller whose turn had come may be among them.
        wake_next(state);
        calls
    }

    /// Begins or continues an outage if the call with these replies could not connect. Any other result ends the outage.
    pub(crate) fn note_outage(&self, replies: &[Reply]) {
        let pool = self.permit.pool;
        let mut state = locked(self.permit.connections);
        if let Some(Err(error)) = replies.first()
            && error.outcome() == Outcome::NotSent
            && !self.connection.is_open()
            && !pool.is_cluster()
        {
            state.outage.failed(error.clone(), Instant::now());
        } else {
            state.outage.reset();
        }
    }

    /// Returns the connection to the pool, unless `stop` is set.
    pub(crate) fn keep(self, stop: &StopSignal) {
        let mut state = locked(self.permit.connections);
        // Checked under the lock, so that no connection is added after a stop has closed them all.
        if !stop.is_set() {
            // One that has lost its socket comes last in line: the server may not accept a new one.
            let at = if self.connection.is_open() { state.idle.len() } else { 0 };
            state.idle.insert(at, (self.connection, Instant::now()));
        }
    }
}

impl Drop for LoanPermit<'_> {
    fn drop(&mut self) {
        let mut state = locked(self.connections);
        state.lent[self.borrower as usize] -= 1;
        wake_next(state);
    }
}

/// Releases the lock, and wakes the caller that can be served now, if any.
fn wake_next(state: MutexGuard<'_, Connections>) {
    let next = state.next_caller().cloned();
    drop(state);
    next.iter().for_each(Thread::unpark);
}

/// The error for a call that a stop has kept from being sent.
pub(crate) fn stopping() -> CallError {
    CallError::not_sent("the task runner is being stopped")
}
