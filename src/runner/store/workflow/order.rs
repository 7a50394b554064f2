//! Which messages of an outbox may be delivered at the same time. No I/O.
//!
//! There are two rules:
//!
//! 1. Each target gets its messages in order, since it remembers only the last number that it has received.
//! 2. A batch's follow-up waits for the earlier counts of that batch, which announce it. Otherwise the batch could hear of its
//!    end first, and finish early.
//!
//! A *round* delivers all messages that wait for no other, with one *run* of them for each target.

use std::collections::HashMap;

use super::message::{Locking, OutboxMessage};

/// How many tasks a run has at most if any needs a lock.
const MAX_LOCKING_TASKS: usize = 200;

/// Messages for one target, in order, that one call delivers: at least one.
pub(super) type MessageRun<'a> = Vec<&'a OutboxMessage>;

/// Removes the runs of the next round from `messages`, and returns them. The oldest message is always among them.
pub(super) fn next_round<'a>(messages: &mut Vec<&'a OutboxMessage>, locking: Locking) -> Vec<MessageRun<'a>> {
    let mut runs = Vec::<GrowingRun<'a>>::new();
    let mut position_by_target = HashMap::new();
    // The batches that have a count among the messages so far, with the queue that it goes to.
    let mut counted = HashMap::new();
    // Each of these takes several round trips of its own.
    let mut has_single_lock = false;

    messages.retain(|&message| {
        let position = *position_by_target.entry(&message.queue).or_insert_with(|| {
            runs.push(GrowingRun::default());
            runs.len() - 1
        });
        if message.is_count() {
            counted.insert(&message.batch, &message.queue);
        }
        let awaits_count = counted.get(&message.batch).is_some_and(|&queue| *queue != message.queue);
        let is_single_lock = locking == Locking::OneByOne && message.lock.is_some();

        let run = &mut runs[position];
        run.is_complete |=
            awaits_count || (is_single_lock && has_single_lock) || !run.can_take(message, locking);
        if !run.is_complete {
            run.push(message);
            has_single_lock |= is_single_lock;
        }
        run.is_complete
    });
    runs.into_iter().map(|run| run.messages).filter(|run| !run.is_empty()).collect()
}

#[derive(Default)]
struct GrowingRun<'a> {
    messages: MessageRun<'a>,
    has_lock: bool,
    has_other_than_tasks: bool,
    /// A message for its target has to wait, and so do all later ones.
    is_complete: bool,
}

impl<'a> GrowingRun<'a> {
    /// Whether one call can deliver this message after the others.
    fn can_take(&self, message: &OutboxMessage, locking: Locking) -> bool {
        if self.messages.is_empty() || !(self.has_lock || message.lock.is_some()) {
            return true;
        }
        // The script takes locks only for a list of tasks.
        let has_only_tasks = !self.has_other_than_tasks && message.is_task();
        locking == Locking::InScript && has_only_tasks && self.messages.len() < MAX_LOCKING_TASKS
    }

    fn push(&mut self, message: &'a OutboxMessage) {
        self.has_lock |= message.lock.is_some();
        self.has_other_than_tasks |= !message.is_task();
        self.messages.push(message);
    }
}

/// The messages that could not be delivered, as far as they block others.
#[derive(Default)]
pub(super) struct SkippedMessages {
    /// The number of each target's first skipped message.
    by_target: HashMap<String, u64>,
    /// The number of each batch's first skipped count.
    by_batch: HashMap<String, u64>,
}

impl SkippedMessages {
    pub(super) fn add(&mut self, message: &OutboxMessage) {
        let note = |numbers: &mut HashMap<String, u64>, name: &String| {
            let first = numbers.entry(name.clone()).or_insert(message.number);
            *first = message.number.min(*first);
        };
        note(&mut self.by_target, &message.queue);
        if message.is_count() {
            note(&mut self.by_batch, &message.batch);
        }
    }

    /// Removes the messages that have to wait for a skipped one, and skips them too.
    pub(super) fn remove_blocked(&mut self, messages: &mut Vec<&OutboxMessage>) {
        messages.retain(|message| {
            let firsts = [self.by_target.get(&message.queue), self.by_batch.get(&message.batch)];
            let is_blocked = firsts.into_iter().flatten().any(|&first| first <= message.number);
            if is_blocked {
                self.add(message);
            }
            !is_blocked
        });
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};
    use redis::Value;

    use super::*;

    /// The id of a batch in this queue.
    fn batch_in(queue: &str) -> String {
        let name = base32::encode(base32::Alphabet::Rfc4648Lower { padding: false }, queue.as_bytes());
        format!("batch-nonce-{name}")
    }

    fn message(number: i64, kind: &str, target: &str, batch: &str, is_unique: bool) -> OutboxMessage {
        let text = |text: &str| Value::BulkString(text.as_bytes().to_vec());
        let lock = if is_unique { vec![text("name"), text("value"), Value::Int(1)] } else { Vec::new() };
        let row = vec![
            Value::Int(number),
            text(kind),
            text(target),
            Value::Array(lock),
            text(batch),
            text("packed"),
        ];
        OutboxMessage::parse(Value::Array(row)).expect("a valid row")
    }

    fn task(number: i64, queue: &str, batch: &str) -> OutboxMessage {
        message(number, "task", queue, batch, false)
    }

    fn count(number: i64, batch: &str) -> OutboxMessage {
        message(number, "count", batch, batch, false)
    }

    fn numbers(messages: &[&OutboxMessage]) -> Vec<u64> {
        messages.iter().map(|message| message.number).collect()
    }

    #[test]
    fn counts_and_follow_ups_that_alternate_take_two_rounds() {
        let batch = batch_in("final");
        let messages = [
            count(1, &batch),
            task(2, "a", &batch),
            task(3, "b", ""),
            count(4, &batch),
            task(5, "a", &batch),
        ];
        let mut left = Vec::from_iter(&messages);
        let mut round =
            || Vec::from_iter(next_round(&mut left, Locking::InScript).iter().map(|run| numbers(run)));

        assert_eq!(round(), [vec![1, 4], vec![3]]);
        assert_eq!(round(), [vec![2, 5]]);
        assert!(left.is_empty());
    }

    #[test]
    fn a_blocked_follow_up_holds_up_only_later_ones() {
        let batch = batch_in("refusing");
        let mut skipped = SkippedMessages::default();
        skipped.add(&count(2, &batch));
        let messages = [task(1, "a", &batch), task(3, "a", &batch), task(4, "a", ""), task(5, "b", "")];

        // The first may still be left in the next round.
        for _ in 0..2 {
            let mut left = Vec::from_iter(&messages);
            skipped.remove_blocked(&mut left);
            assert_eq!(numbers(&left), [1, 5]);
        }
    }

    /// Whether `later` must not be delivered before `earlier`.
    fn must_follow(later: &OutboxMessage, earlier: &OutboxMessage) -> bool {
        earlier.number < later.number
            && (earlier.queue == later.queue || earlier.is_count() && earlier.batch == later.batch)
    }

    #[test]
    fn no_message_overtakes_one_that_it_must_follow_and_a_failure_holds_up_no_other() {
        let queues = ["a", "b", "c", "d"];
        let batches = [batch_in("a"), batch_in("b"), String::new()];
        for seed in 0..300 {
            let mut random = StdRng::seed_from_u64(seed);
            let locking = if seed % 2 == 0 { Locking::InScript } else { Locking::OneByOne };
            let messages = Vec::from_iter((1..=25).map(|number| {
                let batch = batches.choose(&mut random).expect("a batch");
                let queue = queues.choose(&mut random).expect("a queue");
                match random.random_range(0..10) {
                    0..3 if !batch.is_empty() => count(number, batch),
                    3 => message(number, "mark", queue, "", false),
                    kind => message(number, "task", queue, batch, kind == 4),
                }
            }));

            let mut left = Vec::from_iter(&messages);
            let mut skipped = SkippedMessages::default();
            let mut delivered = Vec::new();
            let mut failed = Vec::new();
            while !left.is_empty() {
                let before_round = delivered.clone();
                for run in next_round(&mut left, locking) {
                    if run.iter().any(|message| message.lock.is_some()) {
                        assert!(run.iter().all(|message| message.is_task()), "seed {seed}");
                        assert!(locking == Locking::InScript || run.len() == 1, "seed {seed}");
                    }
                    for (position, later) in run.iter().enumerate() {
                        let has_arrived = |number| {
                            before_round.contains(&number) || numbers(&run[..position]).contains(&number)
                        };
                        let mut earlier = messages.iter().filter(|earlier| must_follow(later, earlier));
                        assert!(earlier.all(|earlier| has_arrived(earlier.number)), "seed {seed}");
                    }
                    if random.random_ratio(1, 10) {
                        run.iter().for_each(|message| skipped.add(message));
                        failed.extend(numbers(&run));
                    } else {
                        delivered.extend(numbers(&run));
                    }
                }
                skipped.remove_blocked(&mut left);
            }

            let undelivered =
                Vec::from_iter(messages.iter().filter(|message| !delivered.contains(&message.number)));
            for message in &undelivered {
                let has_reason = failed.contains(&message.number)
                    || undelivered.iter().any(|other| must_follow(message, other));
                assert!(has_reason, "seed {seed}");
            }
        }
    }
}
