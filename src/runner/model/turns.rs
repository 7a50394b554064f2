//! In which order an instance fetches from its queues.

/// What one task of a queue with weight 1 adds to its position.
const STEP: u128 = 1 << 64;

/// Shares tasks among queues by stride scheduling: each fetched task moves its queue forward by the inverse of its weight,
/// and the queue that is furthest behind goes next.
#[derive(Debug)]
pub(crate) struct Turns {
    weights: Vec<u32>,
    is_strict: bool,
    positions: Vec<u128>,
}

impl Turns {
    /// All weights are above zero. If `is_strict`, the highest weight always goes first.
    pub(crate) fn new(weights: Vec<u32>, is_strict: bool) -> Self {
        Self { positions: vec![0; weights.len()], weights, is_strict }
    }

    /// Puts queues into the order of their turns.
    pub(crate) fn sort(&self, queues: &mut [usize]) {
        queues.sort_unstable_by_key(|&queue| (self.positions[queue], u32::MAX - self.weights[queue], queue));
    }

    /// No queue owes more than `most_held` tasks: as many as the instance would now hold. Otherwise, after fetching 1,000 short
    /// tasks, a queue would wait for 1,000 long ones of another.
    pub(crate) fn limit_debts(&mut self, most_held: u64) {
        for (position, weight) in self.positions.iter_mut().zip(&self.weights) {
            *position = (STEP / u128::from(*weight) * u128::from(most_held)).min(*position);
        }
    }

    /// A queue's earlier tasks no longer count against its share.
    pub(crate) fn forgive(&mut self, queue: usize) {
        self.positions[queue] = 0;
    }

    /// Records that this many tasks were fetched from a queue.
    pub(crate) fn fetched(&mut self, queue: usize, tasks: usize) {
        if !self.is_strict && tasks > 0 {
            // Queues that are further behind had no tasks. They save up no turns.
            let now = self.positions[queue];
            self.positions.iter_mut().for_each(|position| *position = position.saturating_sub(now));
            self.positions[queue] = STEP / u128::from(self.weights[queue]) * tasks as u128;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(turns: &mut Turns, ready: &[usize], fetches: usize) -> [usize; 3] {
        let mut shares = [0; 3];
        for _ in 0..fetches {
            let mut order = ready.to_vec();
            turns.sort(&mut order);
            let queue = order[0];
            turns.fetched(queue, 1);
            shares[queue] += 1;
        }
        shares
    }

    #[test]
    fn queues_share_by_weight_and_an_empty_one_saves_up_no_turns() {
        let mut turns = Turns::new(vec![1, 6, 3], false);
        assert_eq!(shares(&mut turns, &[0, 1, 2], 1000), [100, 600, 300]);
        assert_eq!(shares(&mut turns, &[1, 2], 900), [0, 600, 300]);
        assert!(matches!(shares(&mut turns, &[0, 1, 2], 100), [10..=11, 59..=60, 29..=30]));
    }

    #[test]
    fn a_forgiven_queue_owes_nothing_and_another_no_more_than_the_instance_holds() {
        for (is_forgiven, owed) in [(true, 0), (false, 10)] {
            let mut turns = Turns::new(vec![1, 1, 1], false);
            turns.fetched(0, 1000);
            if is_forgiven {
                turns.forgive(0);
            }
            turns.limit_debts(10);
            assert_eq!(shares(&mut turns, &[0, 1], owed + 1), [1, owed, 0]);
        }
    }

    #[test]
    fn in_strict_order_the_highest_weight_goes_first() {
        let mut turns = Turns::new(vec![1, 6, 3], true);
        assert_eq!(shares(&mut turns, &[0, 1, 2], 10), [0, 10, 0]);
        assert_eq!(shares(&mut turns, &[0, 2], 10), [0, 0, 10]);
    }
}
