//! Calls that succeed only once the replicas have their writes.
//!
//! The wait for replicas comes on top of the call limit. If the Sentinels name another primary meanwhile, a task, batch or
//! schedule is sent there. Any other write then has an unknown outcome.

use std::sync::Arc;
use std::time::Duration;

use redis::Value;

use super::BoundedConnection;
use super::pool::Borrower;
use crate::base::Instant;
use crate::redis::{
    CONFIRMATION_LIMIT, Connection, Deadline, Demand, Outcome, Reply, Request, Response, Unconfirmed, Wait,
};

impl BoundedConnection {
    /// Sets whether every call waits for the replicas, and returns the setting before.
    pub(in crate::runner::store) fn set_confirming(&mut self, confirms_all: bool) -> bool {
        std::mem::replace(&mut self.confirms_all, confirms_all)
    }

    /// Sends writes that may be repeated, waits until the replicas have them, and returns a reply for each write. At least
    /// `demanded` replicas must confirm them. `meanwhile` runs while the server works, and its time does not count.
    ///
    /// One command may do several writes, so `split` turns the commands' replies into one for each write. Without a
    /// confirmation, each becomes an error with an unknown outcome, except errors and nils (nothing was written).
    /// `resend` gets the former primary's replies, and returns the request for the new one.
    pub(in crate::runner::store) fn send_durably(
        &mut self,
        request: &Request,
        demanded: u32,
        meanwhile: impl FnOnce(),
        split: impl Fn(Vec<Reply>) -> Vec<Reply>,
        resend: impl FnOnce(&[Reply]) -> Request,
    ) -> Vec<Reply> {
        let (replies, mut result) = self.write(self.call_limit, request, demanded, meanwhile);
        let mut replies = split(replies);

        if result.as_ref().is_err_and(|unconfirmed| unconfirmed.has_moved) {
            let repeats;
            (repeats, result) = self.write(self.call_limit, &resend(&replies), demanded, || ());
            for (reply, repeat) in replies.iter_mut().zip(split(repeats)) {
                *reply = match repeat {
                    // The first one may have reached the new primary, so neither a nil nor an error proves that it is missing.
                    Ok(Value::Nil) if reply.is_err() => continue,
                    repeat => repeat.map_err(|error| error.with_outcome(Outcome::Unknown)),
                };
            }
        }
        fail_unconfirmed(replies.iter_mut().filter(|reply| !matches!(reply, Ok(Value::Nil))), result);
        replies
    }

    /// How long its calls have waited for replicas in all.
    pub(in crate::runner::store) fn time_for_replicas(&self) -> Duration {
        self.time_for_replicas
    }

    /// Sends a request once, within `limit`, and waits for the replicas.
    pub(super) fn call_confirmed(&mut self, limit: Duration, request: &Request) -> Vec<Reply> {
        let (mut replies, result) = self.write(limit, request, 0, || ());
        fail_unconfirmed(replies.iter_mut(), result);
        replies
    }

    /// When a wait for replicas has to end. A runner's deadline may be that of its stop. A client's is a call limit.
    pub(super) fn last_confirmation(&self) -> Instant {
        match self.borrow_limit.borrower {
            Borrower::Runner => self.deadline,
            Borrower::Client => Instant::NEVER,
        }
    }

    /// Returns a reply for each command, and whether the replicas have their writes.
    fn write(
        &mut self,
        limit: Duration,
        request: &Request,
        demanded: u32,
        meanwhile: impl FnOnce(),
    ) -> (Vec<Reply>, Result<(), Unconfirmed>) {
        let mut result = Ok(());
        if request.len() == 0 {
            return (Vec::new(), result);
        }
        let mut waited = Duration::ZERO;
        let send = |connection: &mut Connection, whole: &Deadline, end: Instant| -> [Response; 1] {
            let question = connection.question_for(request, demanded);
            let sent = connection.begin(request, question.as_ref(), &whole.at_most(end.time_left()));
            let left = end.time_left();
            meanwhile();

            let demand = Demand { replicas: demanded, until: Instant::now() + left };
            let confirmation = whole.at_most(left + CONFIRMATION_LIMIT);
            let wait = question.as_ref().map(|command| Wait { command, own_deadline: Some(&confirmation) });
            let mut response = connection.finish(request, wait, sent, &whole.at_most(left));
            let written_at = Instant::now();
            result = connection.confirm(request.key(), &mut response, demand, &confirmation);
            waited = written_at.elapsed();
            [response]
        };

        let stop = Arc::clone(&self.stop);
        let response = self.take_loan(&stop, limit).and_then(|(loan, end)| {
            let send = |connection: &mut Connection, whole: &Deadline| send(connection, whole, end);
            self.use_loan(loan, &stop, self.last_confirmation(), &[request], send)
        });
        self.time_for_replicas += waited;
        self.deadline = self.last_confirmation().min(self.deadline + waited);
        (self.accept(request, response.map(|[response]| response)), result)
    }

    /// Executes requests in one round trip, by `end`, and waits for the replicas.
    pub(super) fn call_and_confirm(
        connection: &mut Connection,
        requests: &[&Request],
        end: Instant,
        whole: &Deadline,
    ) -> Vec<Response> {
        let limit = end.time_left();
        let mut responses = connection.call_together(requests, &whole.at_most(limit));
        let confirmation = whole.at_most(end.time_left() + CONFIRMATION_LIMIT);
        connection.confirm_together(requests[0].key(), &mut responses, &confirmation, limit);
        responses
    }
}

fn fail_unconfirmed<'a>(replies: impl Iterator<Item = &'a mut Reply>, result: Result<(), Unconfirmed>) {
    if let Err(Unconfirmed { error, .. }) = result {
        replies.filter(|reply| reply.is_ok()).for_each(|reply| *reply = Err(error.clone()));
    }
}
