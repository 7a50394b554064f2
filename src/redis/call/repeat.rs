//! The one loop that sends a write again although it may have been executed. [`next_round`] makes its decisions.

use std::time::Duration;

use redis::{Cmd, Value};

use super::attempt::Reply;
use super::confirm::{CONFIRMATION_LIMIT, Demand, Unconfirmed, Written};
use super::connection::Connection;
use super::request::Request;
use crate::base::{Backoff, Instant};
use crate::redis::deadline::Deadline;
use crate::redis::error::Outcome;

/// The pauses while the outcome stays unknown. The first repeat has none.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(50), Duration::from_secs(1));

/// When a write may be sent again.
#[derive(Clone, Copy, Debug, PartialEq)]
#[cfg_attr(not(feature = "runner"), allow(dead_code, reason = "only the task queue has other writes"))]
pub(crate) enum Repeat {
    /// After a failover, and only with the former primary's reply, by which the new one recognizes it.
    WithItsReply,
    /// After a failover. A second one has no effect.
    AfterFailover,
    /// Also while its outcome is unknown, until then.
    Until(Instant),
}

/// One round trip.
pub(crate) struct Round<'a> {
    /// The position of each write to send, and what the former primary has answered to it.
    #[cfg_attr(
        not(feature = "runner"),
        allow(dead_code, reason = "only the task queue sends part of its writes")
    )]
    pub(crate) writes: Vec<(usize, Option<&'a Value>)>,
    /// How long to pause before, and by when to give up. `None` if the round has a call limit of its own.
    #[cfg_attr(
        not(feature = "runner"),
        allow(dead_code, reason = "only the task queue repeats after a pause")
    )]
    pub(crate) retry: Option<(Duration, Instant)>,
}

/// What is known about one write.
struct WriteState {
    repeat: Repeat,
    /// The last reply of a server, confirmed or not.
    answer: Option<Value>,
    /// `None` before the first round.
    result: Option<Reply>,
}

/// The rounds so far.
#[derive(Default)]
struct Past {
    /// Whether the last one was lost in a failover.
    has_moved: bool,
    /// Whether the last one has followed a failover itself.
    has_followed: bool,
    retries: u32,
}

/// Sends writes until the replicas have them, as far as each may be repeated, and returns a reply for each.
///
/// `send` makes one round trip, and gives its response one reply for each write. It returns `None` if it is too late for that.
/// A nil means that nothing was written, and needs no confirmation.
pub(crate) fn repeat_until_confirmed(
    repeats: impl Iterator<Item = Repeat>,
    mut send: impl FnMut(&Round<'_>) -> Option<Written>,
) -> Vec<Reply> {
    let mut writes = Vec::from_iter(repeats.map(|repeat| WriteState { repeat, answer: None, result: None }));
    let mut past = Past::default();
    while let Some(round) = next_round(&writes, &past)
        && let Some(Written { response, unconfirmed, .. }) = send(&round)
    {
        let is_retry = round.retry.is_some();
        past = Past {
            has_moved: unconfirmed.as_ref().is_some_and(|it| it.has_moved),
            has_followed: past.has_moved && !is_retry,
            retries: past.retries + u32::from(is_retry),
        };
        let positions = Vec::from_iter(round.writes.into_iter().map(|(position, _)| position));
        for (position, reply) in positions.into_iter().zip(response.replies) {
            writes[position].note(reply, unconfirmed.as_ref());
        }
    }
    writes.into_iter().map(|write| write.result.expect("the first round sends every write")).collect()
}

impl Connection {
    /// Executes commands about this key in any order, and waits until the replicas have them. They are repeated after a failover.
    /// `limit` gives each round trip its time, and the wait comes on top of that.
    pub(crate) fn write_repeatable(
        &mut self,
        key: &str,
        commands: &[&Cmd],
        limit: impl Fn() -> Duration,
    ) -> Vec<Reply> {
        let request = Request::about(key).in_any_order().with(commands.iter().copied());
        repeat_until_confirmed(commands.iter().map(|_| Repeat::AfterFailover), |_| {
            let demand = Demand { replicas: 0, end: Instant::now() + limit() };
            let whole = Deadline::new(demand.end + CONFIRMATION_LIMIT, &self.waker());
            Some(self.write(&request, demand, &whole, || ()))
        })
    }
}

/// Every reason to send a write, with its bound.
fn next_round<'a>(writes: &'a [WriteState], past: &Past) -> Option<Round<'a>> {
    let round = |is_due: &dyn Fn(&WriteState) -> bool, retry: Option<_>| {
        let due = writes.iter().enumerate().filter(|(_, write)| is_due(write));
        let answer_to = |write: &'a WriteState| write.answer.as_ref().filter(|_| retry.is_none());
        let writes = Vec::from_iter(due.map(|(position, write)| (position, answer_to(write))));
        (!writes.is_empty()).then_some(Round { writes, retry })
    };
    if let Some(first) = round(&|write| write.result.is_none(), None) {
        return Some(first);
    }

    // The new primary gets what the former one has taken. Not twice in a row.
    if past.has_moved
        && !past.has_followed
        && let Some(moved) = round(&|write| write.may_follow(past), None)
    {
        return Some(moved);
    }

    let end_of = |write: &WriteState| match write.repeat {
        Repeat::Until(end) if write.is_unknown() => Some(end),
        _ => None,
    };
    let end = writes.iter().filter_map(end_of).min()?;
    let pause = past.retries.checked_sub(1).map_or(Duration::ZERO, |earlier| BACKOFF.nth(earlier));
    round(&|write| end_of(write).is_some(), Some((pause, end)))
}

impl WriteState {
    fn is_unknown(&self) -> bool {
        matches!(&self.result, Some(Err(error)) if error.outcome() == Outcome::Unknown)
    }

    /// Whether it is sent to the new primary.
    fn may_follow(&self, past: &Past) -> bool {
        match self.repeat {
            // A retry has only these, and an earlier round may have settled some.
            _ if past.retries > 0 => matches!(self.repeat, Repeat::Until(_)) && self.is_unknown(),
            Repeat::WithItsReply => self.answer.is_some() || !self.is_unknown(),
            Repeat::AfterFailover | Repeat::Until(_) => true,
        }
    }

    fn note(&mut self, reply: Reply, unconfirmed: Option<&Unconfirmed>) {
        let result = match (reply, unconfirmed) {
            (Ok(value), Some(Unconfirmed { error, .. })) if value != Value::Nil => {
                self.answer = Some(value);
                Err(error.clone())
            }
            // A repeat that fails says nothing about the attempt before.
            (Err(_), _) if self.is_unknown() => return,
            (reply, _) => reply,
        };
        self.result = Some(result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::{CallError, ErrorClass, Response};

    /// Plays rounds, each with a letter for each write that it sends: `o` for an id, `n` for nil, `u` for a lost reply, and
    /// `r` for a refusal. `!` leaves the round unconfirmed, and `>` loses it in a failover.
    ///
    /// Returns the positions of each round, with `*` where a former reply is passed on, and the letters of the results.
    fn play(repeats: &[Repeat], rounds: &[&str]) -> (String, String) {
        let error = |outcome| CallError::new(outcome, ErrorClass::Transient, "it failed");
        let (mut rounds, mut sent) = (rounds.iter(), Vec::new());
        let replies = repeat_until_confirmed(repeats.iter().copied(), |round| {
            let letters = rounds.next()?;
            let name =
                |(position, answer): &(usize, Option<_>)| format!("{position}{}", answer.map_or("", |_| "*"));
            sent.push(String::from_iter(round.writes.iter().map(name)));

            let replies = letters.chars().filter(char::is_ascii_alphabetic).map(|letter| match letter {
                'o' => Ok(Value::Okay),
                'n' => Ok(Value::Nil),
                'u' => Err(error(Outcome::Unknown)),
                _ => Err(error(Outcome::Refused)),
            });
            let unconfirmed =
                Unconfirmed { error: error(Outcome::Unknown), has_moved: letters.contains('>') };
            Some(Written {
                unconfirmed: letters.contains(['!', '>']).then_some(unconfirmed),
                ..Response { replies: replies.collect(), ..Response::default() }.into()
            })
        });
        let letter = |reply: &Reply| match reply {
            Ok(Value::Nil) => 'n',
            Ok(_) => 'o',
            Err(error) if error.outcome() == Outcome::Unknown => 'u',
            Err(_) => 'r',
        };
        (sent.join(" "), replies.iter().map(letter).collect())
    }

    #[test]
    fn each_write_is_repeated_only_as_far_as_it_may_be() {
        let all = [Repeat::WithItsReply, Repeat::AfterFailover, Repeat::Until(Instant::NEVER)];
        for (case, rounds, sent, results) in [
            ("confirmed", &["onr", "ooo"][..], "012", "onr"),
            ("a failover", &["ooo>", "ooo"], "012 0*1*2*", "ooo"),
            ("a failover that takes the replies", &["uuu>", "oo"], "012 12", "uoo"),
            ("a failover after a duplicate and a refusal", &["nro>", "ooo"], "012 012*", "ooo"),
            ("two failovers", &["ooo>", "ooo>", "o"], "012 0*1*2* 2", "uuo"),
            ("a new primary that refuses", &["ooo>", "rrr", "r"], "012 0*1*2* 2", "uuu"),
            ("lost replies", &["uuu", "u", "o", "o"], "012 2 2", "uuo"),
            ("a failover during a retry", &["uuu", "o>", "o"], "012 2 2*", "uuo"),
            ("no confirmation", &["noo!", "o"], "012 2", "nuo"),
        ] {
            assert_eq!(play(&all, rounds), (sent.to_owned(), results.to_owned()), "{case}");
        }
    }
}
