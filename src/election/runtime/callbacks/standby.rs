//! Whether another instance could take over a job that a callback holds up.
//!
//! An elector asks the store, and only while its job is held up. Shards know it from their group's membership record.

use std::time::Duration;

use crossbeam_channel::{Receiver, TryRecvError, bounded};

use crate::base::Instant;
use crate::election::model::{Answer, JobAnswer, JobScript, LeaseOperation, LeaseScript};
use crate::election::runtime::commands::Command;
use crate::election::runtime::handle::ElectionHandle;
use crate::election::store::CallError;

const ASK_EVERY: Duration = Duration::from_secs(1);

/// An elector's search for a standby. It never blocks, since it runs on the driver.
#[derive(Default)]
pub(super) struct StandbySearch {
    asked_at: Option<Instant>,
    /// Set while a question is in flight.
    answer: Option<Receiver<Result<Answer, CallError>>>,
}

impl StandbySearch {
    /// Takes the answer to the last question if it has arrived, and returns whether it shows a standby.
    pub(super) fn has_found(&mut self) -> bool {
        let Some(answer) = &self.answer else { return false };
        match answer.try_recv() {
            Err(TryRecvError::Empty) => false,
            received => {
                self.answer = None;
                matches!(received, Ok(Ok(Answer::Job(JobAnswer::Standbys(1..)))))
            }
        }
    }

    /// The next question for the store, if one is due.
    pub(super) fn next_question(&mut self, election: &ElectionHandle) -> Option<Command> {
        if self.answer.is_some() || self.asked_at.is_some_and(|at| at.elapsed() < ASK_EVERY) {
            return None;
        }
        let (done, answer) = bounded(1);
        self.answer = Some(answer);
        self.asked_at = Some(Instant::now());

        let count = LeaseOperation::new(&election.group, LeaseScript::Job(JobScript::CountStandbys));
        let operation = Box::new(LeaseOperation { id: election.id.clone(), ..count });
        Some(Command::Ask { operation, done })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::runtime::fixture::{ElectionFixture, HOUR};

    #[test]
    fn the_next_question_waits_for_the_last_answer_and_for_a_pause() {
        let long_ago = Instant::from_millis(0);
        // In the future, so that the pause does not end during the test.
        let in_an_hour = Instant::now() + HOUR;
        for (is_in_flight, asked_at, asks) in
            [(false, long_ago, true), (true, long_ago, false), (false, in_an_hour, false)]
        {
            let answer = is_in_flight.then(crossbeam_channel::never);
            let mut search = StandbySearch { asked_at: Some(asked_at), answer };
            assert_eq!(search.next_question(&ElectionFixture::elector().handle).is_some(), asks);
            if asks {
                assert!(search.answer.is_some());
                assert!(search.asked_at > Some(long_ago));
            }
        }
    }
}
