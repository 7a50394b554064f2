//! Whose task a free worker starts next, and what has to be fetched for that.

use std::cmp::Reverse;

/// What one task of a queue with weight 1 adds to its position.
const STEP: u128 = 1 << 64;

/// Shares the workers among the queues by stride scheduling: each start moves its queue forward by the inverse of its weight,
/// and the queue that is furthest behind goes next. Under *strict* priority, no queue moves, so the highest weight goes next.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    weights: Vec<u32>,
    is_strict: bool,
    positions: Vec<u128>,
}

/// A queue with a fetched task that a free worker could start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Startable {
    pub(crate) queue: usize,
    /// The task would soon be handed back. It goes before its turn, unless the priority is strict.
    pub(crate) has_waited_long: bool,
}

/// What a fetcher knows when it plans a fetch. Queues are named by their indices.
#[derive(Debug, Default)]
pub(crate) struct FetchDemand {
    /// The queues that may be read now, and probably have entries.
    pub(crate) ready: Vec<usize>,
    /// Those that may be read now, but were empty at their last read.
    pub(crate) empty: Vec<usize>,
    /// The ready ones whose cap is below `most_held`. A cap also counts waiting entries, so they cannot keep all workers busy.
    pub(crate) capped: Vec<usize>,
    /// How many entries the instance would now hold at most.
    pub(crate) most_held: u32,
}

/// One queue's part in a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Turn {
    pub(crate) queue: usize,
    /// The most entries that it may give.
    pub(crate) most: u32,
}

impl Turns {
    /// All weights are above zero.
    pub(crate) fn new(weights: Vec<u32>, is_strict: bool) -> Self {
        Self { positions: vec![0; weights.len()], weights, is_strict }
    }

    /// Chooses which of these queues starts a task, and moves it forward.
    ///
    /// `delayed_by` gives the queues whose next task such a start would keep waiting. It gives way if one of those is due first.
    pub(crate) fn start<Q: IntoIterator<Item = usize>>(
        &mut self,
        startable: impl Iterator<Item = Startable>,
        delayed_by: impl Fn(usize) -> Q,
    ) -> Option<usize> {
        let gives_way =
            |queue| delayed_by(queue).into_iter().any(|other| self.rank(other, 0) < self.rank(queue, 0));
        let rank = |it: &Startable| (Reverse(it.has_waited_long && !self.is_strict), self.rank(it.queue, 0));
        let queue = startable.filter(|it| !gives_way(it.queue)).min_by_key(rank)?.queue;
        self.positions[queue] += self.stride(queue);
        Some(queue)
    }

    /// Orders the queues by when their next unfetched task is due. `at_hand` has each queue's number of fetched tasks that
    /// a free worker could start. The queues whose next task is `expected` keep their place.
    ///
    /// A worker starts whatever is at hand. So a queue gives only its [part](Self::parts) of what the instance holds.
    pub(crate) fn plan_fetch(
        &mut self,
        demand: &FetchDemand,
        at_hand: &[usize],
        expected: &[usize],
    ) -> Vec<Turn> {
        let parts = self.parts(demand);
        self.level(demand, at_hand, expected, &parts);

        let ready = demand.ready.iter().map(|&queue| (queue, true));
        let mut order = Vec::from_iter(ready.chain(demand.empty.iter().map(|&queue| (queue, false))));
        // An empty queue is at best level with a ready one. If it lost that tie, nobody would notice its next task.
        order.sort_unstable_by_key(|&(queue, is_ready)| {
            let (position, weight, _) = self.rank(queue, at_hand[queue]);
            (position, is_ready && !self.is_strict, weight, queue)
        });
        order.into_iter().map(|(queue, _)| Turn { queue, most: parts[queue] }).collect()
    }

    /// The queues that are worth reading even into a full pool, the most urgent first: their next task is due before one that
    /// these `workers` would start next. With weights, only the `awaited` ones count. `None` if none can count for now.
    pub(crate) fn overtaking(
        &self,
        at_hand: &[usize],
        awaited: &[usize],
        workers: u32,
    ) -> Option<Vec<usize>> {
        let next_starts = at_hand.iter().sum::<usize>().min(workers as usize);
        if next_starts == 0 || (!self.is_strict && awaited.is_empty()) {
            return None;
        }

        let mut order = Vec::from_iter(0..at_hand.len());
        order.sort_unstable_by_key(|&queue| self.rank(queue, 0));
        let mut starts = 0;
        let before_last_start = order.into_iter().take_while(|&queue| {
            starts += at_hand[queue];
            starts < next_starts
        });
        Some(before_last_start.filter(|queue| self.is_strict || awaited.contains(queue)).collect())
    }

    /// Counts all positions from the lowest among the queues that have tasks. So one without any is at best level with that.
    ///
    /// No queue stays ahead by more than its part. Otherwise, after starting 1,000 short tasks during one fetch, it would wait for
    /// 1,000 long ones of another.
    fn level(&mut self, demand: &FetchDemand, at_hand: &[usize], expected: &[usize], parts: &[u32]) {
        let FetchDemand { ready, capped, .. } = demand;
        let leads =
            Vec::from_iter((0..parts.len()).map(|queue| self.stride(queue) * u128::from(parts[queue])));
        let has_tasks =
            |queue: &usize| at_hand[*queue] > 0 || ready.contains(queue) || expected.contains(queue);
        let lowest = (0..parts.len()).filter(has_tasks).map(|queue| self.positions[queue]).min();

        // A capped or rate-limited queue may lag for ever, and cutting all other leads would then erase their order. So it is pulled
        // along, but no further than the last queue that can catch up.
        let excess = ready.iter().map(|&queue| self.positions[queue].saturating_sub(leads[queue])).max();
        let can_catch_up = ready.iter().filter(|queue| !capped.contains(queue) && !expected.contains(queue));
        let pulled = can_catch_up.map(|&queue| self.positions[queue]).fold(excess.unwrap_or(0), u128::min);

        let zero = lowest.unwrap_or(u128::MAX).max(pulled);
        for (position, lead) in self.positions.iter_mut().zip(leads) {
            *position = position.saturating_sub(zero).min(lead);
        }
    }

    /// How many tasks each queue starts while the heaviest backlog that can use all workers starts `most_held`. It is rounded up,
    /// and at most `most_held`.
    fn parts(&self, demand: &FetchDemand) -> Vec<u32> {
        // Under strict priority, a queue gets only what the higher ones leave, and then all of that.
        let backlogs = demand.ready.iter().filter(|queue| !self.is_strict && !demand.capped.contains(queue));
        let highest = backlogs.map(|&queue| self.weights[queue]).max().unwrap_or(0);
        let part = |&weight: &u32| {
            (u64::from(demand.most_held) * u64::from(weight)).div_ceil(weight.max(highest).into()) as u32
        };
        self.weights.iter().map(part).collect()
    }

    /// A queue's place in the order after this many more starts. The lowest goes first.
    fn rank(&self, queue: usize, starts: usize) -> (u128, Reverse<u32>, usize) {
        (self.positions[queue] + self.stride(queue) * starts as u128, Reverse(self.weights[queue]), queue)
    }

    fn stride(&self, queue: usize) -> u128 {
        if self.is_strict { 0 } else { STEP / u128::from(self.weights[queue]) }
    }
}

#[cfg(test)]
mod tests;
