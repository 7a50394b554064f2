//! Calls that succeed only once the replicas have their writes. `redis/` waits and repeats, and this finds it a connection.

use std::time::Duration;
use std::{iter, mem};

use super::BoundedConnection;
use super::pool::{Borrower, Loan, WaitOutcome};
use super::sharing::{CallBounds, Confirmation, may_share, respond};
use crate::base::Instant;
use crate::redis::{
    CallError, Connection, Deadline, Demand, Repeat, Reply, Request, Round, Written, repeat_until_confirmed,
};

/// The bytes of a write, with its script, that cannot hold up others on a slow link.
const LARGEST_SHARED: usize = 128 << 10;

impl BoundedConnection {
    /// Sets whether every call waits for the replicas, and returns the setting before. Such a call is never repeated.
    pub(in crate::runner::store) fn set_confirming(&mut self, confirms_all: bool) -> bool {
        mem::replace(&mut self.confirms_all, confirms_all)
    }

    /// A write that is sent again while its outcome is unknown, for two call limits from now.
    pub(in crate::runner::store) fn until_answered(&self) -> Repeat {
        Repeat::Until(Instant::now() + 2 * self.call_limit)
    }

    /// Sends writes until the replicas have them, at least `demanded` of those, and returns a reply for each write.
    ///
    /// `request` has the commands for a round. One command may do several writes, so `split` turns the commands' replies into
    /// one for each write. `meanwhile` runs while the server works, and its time does not count.
    pub(in crate::runner::store) fn write_repeatable(
        &mut self,
        repeats: impl Iterator<Item = Repeat>,
        demanded: u32,
        mut request: impl FnMut(&Round<'_>) -> Request,
        split: impl Fn(&Round<'_>, Vec<Reply>) -> Vec<Reply>,
        mut meanwhile: Option<&mut dyn FnMut()>,
    ) -> Vec<Reply> {
        repeat_until_confirmed(repeats, |round| {
            let mut write = |connection: &mut Self| {
                connection.write(connection.call_limit, &request(round), demanded, meanwhile.take())
            };
            let mut written = match round.retry {
                None => write(self),
                Some((pause, end)) => self.pause_before(pause, end).then(|| self.until(end, write))?,
            };
            written.response.replies = split(round, mem::take(&mut written.response.replies));
            Some(written)
        })
    }

    /// How long its calls have waited for replicas in all.
    pub(in crate::runner::store) fn time_for_replicas(&self) -> Duration {
        self.time_for_replicas
    }

    /// Sends a request once, within `limit`, and waits for the replicas. It may be a slow one, so it shares no round trip.
    pub(super) fn write_alone(&mut self, limit: Duration, request: &Request) -> Vec<Reply> {
        self.write(limit, request, 0, Some(&mut || ())).into_response().replies
    }

    /// Sends requests in one round trip, and waits for the replicas. Returns a result for each.
    pub(super) fn write_together(
        &self,
        loan: Loan<'_>,
        requests: &[&Request],
        demand: Demand,
        meanwhile: Option<&mut dyn FnMut()>,
    ) -> Result<Vec<Written>, CallError> {
        let send = |connection: &mut Connection, whole: &Deadline| match (requests, meanwhile) {
            ([request], Some(meanwhile)) => vec![connection.write(request, demand, whole, meanwhile)],
            ([request], None) => vec![connection.write(request, demand, whole, || ())],
            _ => connection.write_together(requests, demand, whole),
        };
        self.use_loan(loan, &self.stop, self.last_confirmation(), requests, send)
    }

    /// When a wait for replicas has to end. A runner's deadline may be that of its stop. A client's is a call limit.
    fn last_confirmation(&self) -> Instant {
        match self.borrow_limit.borrower {
            Borrower::Runner => self.deadline,
            Borrower::Client | Borrower::Writer => Instant::NEVER,
        }
    }

    /// Without `meanwhile`, which could hold up the others, it shares its round trip and its wait with other threads' writes.
    fn write(
        &mut self,
        limit: Duration,
        request: &Request,
        demanded: u32,
        meanwhile: Option<&mut dyn FnMut()>,
    ) -> Written {
        if request.len() == 0 {
            return Written::default();
        }
        let result = self.write_or_join(limit, request, demanded, meanwhile);
        let written = self.accept(request, result);
        self.time_for_replicas += written.waited;
        self.deadline = self.last_confirmation().min(self.deadline + written.waited);
        written
    }

    fn write_or_join(
        &self,
        limit: Duration,
        request: &Request,
        demanded: u32,
        meanwhile: Option<&mut dyn FnMut()>,
    ) -> Result<Written, CallError> {
        let is_shared = meanwhile.is_none()
            && self.pinned.is_none()
            && may_share(request)
            && request.size() <= LARGEST_SHARED;
        let borrow_limit = if is_shared { self.borrow_limit.for_shared_write() } else { self.borrow_limit };
        // A node that hangs must not hold up the writes for another.
        let slot = self.pool.is_cluster().then(|| request.slot());
        let bounds =
            |end| CallBounds { confirmation: Some(Confirmation { demanded, slot }), ..self.bounds(end) };
        let (outcome, end) = self.wait_in_line(limit, |end| {
            let bounds = bounds(end);
            self.pool.lend(borrow_limit, &self.stop, end, is_shared.then_some((request, &bounds)))
        })?;
        let loan = match outcome {
            WaitOutcome::Served(loan) => loan,
            WaitOutcome::Taken(written) => return written.wait(),
        };

        let others = if is_shared { loan.take_waiting_calls(request, &bounds(end)) } else { Vec::new() };
        let requests = Vec::from_iter(iter::once(request).chain(others.iter().map(|other| &other.request)));
        let demand = Demand { replicas: demanded, end: end.min(Instant::now() + limit) };
        let results = self.write_together(loan, &requests, demand, meanwhile);
        respond(others, results)
    }
}
