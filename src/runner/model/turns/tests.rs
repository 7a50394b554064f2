//! The rule by itself, and in a seeded model of an instance.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;

fn demand(ready: &[usize], empty: &[usize]) -> FetchDemand {
    FetchDemand { ready: ready.to_vec(), empty: empty.to_vec(), capped: Vec::new(), most_held: 60 }
}

fn in_time(queue: usize) -> Startable {
    Startable { queue, has_waited_long: false }
}

/// How many of the next starts go to each of three queues, if those that are `ready` always have a task at hand.
fn shares(turns: &mut Turns, ready: &[usize], starts: usize) -> [usize; 3] {
    turns.plan_fetch(&demand(ready, &[]), &[0; 3], &[]);
    let mut shares = [0; 3];
    for _ in 0..starts {
        shares[turns.start(ready.iter().copied().map(in_time), |_| []).expect("a queue")] += 1;
    }
    shares
}

#[test]
fn queues_share_by_weight_and_an_empty_one_saves_up_no_turns() {
    let mut turns = Turns::new(vec![1, 6, 3], false);
    assert_eq!(shares(&mut turns, &[0, 1, 2], 1000), [100, 600, 300]);
    assert_eq!(shares(&mut turns, &[1, 2], 900), [0, 600, 300]);

    turns.plan_fetch(&demand(&[1, 2], &[0]), &[0; 3], &[]);
    assert!(matches!(shares(&mut turns, &[0, 1, 2], 100), [10..=11, 59..=60, 29..=30]));
}

#[test]
fn a_queue_owes_no_more_than_the_instance_holds_and_nothing_once_all_are_empty() {
    for (were_all_empty, owed) in [(true, 0), (false, 60)] {
        let mut turns = Turns::new(vec![1, 1, 1], false);
        shares(&mut turns, &[0], 1000);
        if were_all_empty {
            turns.plan_fetch(&demand(&[], &[0, 1]), &[0; 3], &[]);
        }
        assert_eq!(shares(&mut turns, &[0, 1], owed + 1), [1, owed, 0]);
    }
}

/// The third queue falls ever further behind. The tasks are long, so each start follows a fetch.
#[test]
fn a_queue_that_cannot_use_its_share_does_not_change_those_of_the_others() {
    let capped = FetchDemand { capped: vec![2], ..demand(&[0, 1, 2], &[]) };
    for (demand, expected) in [(demand(&[0, 1], &[2]), &[2][..]), (capped, &[])] {
        let (mut turns, mut shares) = (Turns::new(vec![3, 1, 1000], false), [0; 2]);
        for _ in 0..1000 {
            turns.plan_fetch(&demand, &[0; 3], expected);
            shares[turns.start([0, 1].map(in_time).into_iter(), |_| []).expect("a queue")] += 1;
        }
        assert_eq!(shares, [750, 250]);
    }
}

/// As when two fetchers read it at the same time.
#[test]
fn a_backlog_that_is_too_far_ahead_frees_no_other_of_its_lead() {
    let mut turns = Turns::new(vec![6, 1, 1], false);
    for (queue, starts) in [(1, 20), (2, 10)] {
        (0..starts).for_each(|_| _ = turns.start([in_time(queue)].into_iter(), |_| []));
    }
    assert_eq!(shares(&mut turns, &[0, 1, 2], 60), [60, 0, 0]);
}

#[test]
fn in_strict_order_the_highest_weight_goes_first() {
    let mut turns = Turns::new(vec![1, 6, 3], true);
    assert_eq!(shares(&mut turns, &[0, 1, 2], 10), [0, 10, 0]);
    assert_eq!(shares(&mut turns, &[0, 2], 10), [0, 0, 10]);
}

#[test]
fn a_fetch_begins_with_the_queue_that_lacks_its_next_task_and_gives_each_its_weights_part() {
    let mut turns = Turns::new(vec![1, 6, 3], false);
    let mut plan = |ready: &[usize], empty: &[usize]| {
        let plan = turns.plan_fetch(&demand(ready, empty), &[0, 12, 3], &[]);
        Vec::from_iter(plan.iter().map(|turn| (turn.queue, turn.most)))
    };
    assert_eq!(plan(&[0, 1, 2], &[]), [(0, 10), (2, 30), (1, 60)]);
    assert_eq!(plan(&[0, 2], &[1]), [(0, 20), (2, 60), (1, 60)], "an empty queue holds back no other");
}

#[test]
fn a_capped_queue_leaves_the_rest_of_a_fetch_to_lower_weights() {
    let demand = FetchDemand { capped: vec![1], ..demand(&[0, 1, 2], &[]) };
    let plan = Turns::new(vec![1, 100, 3], false).plan_fetch(&demand, &[0; 3], &[]);
    assert_eq!(Vec::from_iter(plan.iter().map(|turn| (turn.queue, turn.most))), [(1, 60), (2, 60), (0, 20)]);
}

#[test]
fn an_empty_queue_is_read_before_a_backlog_unless_that_has_strict_priority() {
    for (is_strict, first) in [(false, 1), (true, 0)] {
        let mut turns = Turns::new(vec![6, 1, 1], is_strict);
        shares(&mut turns, &[0], 100);
        assert_eq!(turns.plan_fetch(&demand(&[0], &[1]), &[0; 3], &[])[0].queue, first);
    }
}

#[test]
fn a_task_that_has_waited_long_goes_first_unless_the_priority_is_strict() {
    for (is_strict, first) in [(false, 1), (true, 0)] {
        let startable = [in_time(0), Startable { queue: 1, has_waited_long: true }];
        assert_eq!(Turns::new(vec![6, 1], is_strict).start(startable.into_iter(), |_| []), Some(first));
    }
}

#[test]
fn a_start_gives_way_only_to_a_task_that_is_due_before_it() {
    let start = |delayed| Turns::new(vec![1, 3, 6], false).start([in_time(1)].into_iter(), |_| [delayed]);
    assert_eq!([0, 2].map(start), [Some(1), None]);
}

struct ModelQueue {
    weight: u32,
    run_time: u64,
    on_server: usize,
    is_known_empty: bool,
    starts: u32,
    backlog_began: Option<Baseline>,
}

/// The counts when a queue's backlog was first fetched from, since the latest burst in any queue.
#[derive(Clone, Copy)]
struct Baseline {
    own_starts: u32,
    first_starts: u32,
    /// These tasks of the first queue may start before the backlog's, since they fill the pool.
    first_at_hand: u32,
}

/// One instance with one fetcher, in ticks. The first queue always has a backlog, and the others get bursts.
struct Model {
    turns: Turns,
    queues: Vec<ModelQueue>,
    at_hand: Vec<usize>,
    /// When each worker is free.
    workers: Vec<u64>,
    prefetch: usize,
    round_trip: u64,
    /// When the fetch in flight arrives, and how many tasks it brings from which queues.
    in_flight: Option<(u64, Vec<(usize, usize)>)>,
}

impl Model {
    fn new(rng: &mut StdRng) -> Self {
        let mut pick = |values: &[u64]| *values.choose(rng).expect("a value");
        let mut queues = Vec::from_iter((0..pick(&[2, 3, 10, 100])).map(|_| ModelQueue {
            weight: pick(&[1, 1, 3, 6, 100, 1000]) as u32,
            run_time: pick(&[1, 1, 5, 200]),
            on_server: 0,
            is_known_empty: true,
            starts: 0,
            backlog_began: None,
        }));
        queues[0].on_server = usize::MAX;
        queues[0].is_known_empty = false;

        Self {
            turns: Turns::new(queues.iter().map(|queue| queue.weight).collect(), false),
            at_hand: vec![0; queues.len()],
            queues,
            workers: vec![0; pick(&[1, 10, 30]) as usize],
            prefetch: pick(&[0, 20, 100]) as usize,
            round_trip: pick(&[0, 1, 20]),
            in_flight: None,
        }
    }

    fn most_held(&self) -> usize {
        self.workers.len() + self.prefetch
    }

    fn fetch(&mut self, now: u64) {
        let busy = self.workers.iter().filter(|free_at| **free_at > now).count();
        let mut room = self.most_held() - busy - self.at_hand.iter().sum::<usize>();
        if self.in_flight.is_none() && room > 0 {
            let (empty, ready) = (0..self.queues.len()).partition(|&index| self.queues[index].is_known_empty);
            let demand = FetchDemand { ready, empty, capped: Vec::new(), most_held: self.most_held() as u32 };

            let mut found = Vec::new();
            for turn in self.turns.plan_fetch(&demand, &self.at_hand, &[]) {
                let asked = room.min(turn.most as usize);
                if asked > 0 {
                    let queue = &mut self.queues[turn.queue];
                    let count = asked.min(queue.on_server);
                    queue.on_server -= count;
                    queue.is_known_empty = count < asked;
                    found.push((turn.queue, count));
                    room -= count;
                }
            }
            self.in_flight = Some((now + self.round_trip, found));
        }

        if let Some((_, found)) = self.in_flight.take_if(|(arrives_at, _)| *arrives_at <= now) {
            for &(index, count) in &found {
                self.at_hand[index] += count;
            }
            for (index, _) in found {
                let baseline = Baseline {
                    own_starts: self.queues[index].starts,
                    first_starts: self.queues[0].starts,
                    first_at_hand: self.at_hand[0] as u32,
                };
                let queue = &mut self.queues[index];
                queue.backlog_began =
                    (!queue.is_known_empty).then(|| queue.backlog_began.unwrap_or(baseline));
            }
        }
    }

    fn start_tasks(&mut self, now: u64) {
        for free_at in self.workers.iter_mut().filter(|free_at| **free_at <= now) {
            let startable = (0..self.queues.len()).filter(|&index| self.at_hand[index] > 0);
            let Some(index) = self.turns.start(startable.map(in_time), |_| []) else { return };
            self.at_hand[index] -= 1;
            self.queues[index].starts += 1;
            *free_at = now + self.queues[index].run_time;
        }
    }

    /// The largest distance of a backlog from its ideal share beside the first queue. The unit is one task of each of the
    /// two, and all that the instance holds of the one with the higher weight.
    fn unfairness(&self) -> f64 {
        let first = &self.queues[0];
        let distance = |queue: &ModelQueue| {
            let before = queue.backlog_began?;
            let (weight, first_weight) = (f64::from(queue.weight), f64::from(first.weight));
            let own = f64::from(queue.starts - before.own_starts) / weight;
            let ideal = f64::from(first.starts - before.first_starts) / first_weight;
            let unit = 1.0 / weight + 1.0 / first_weight + self.most_held() as f64 / weight.max(first_weight);
            let excused = f64::from(before.first_at_hand) / first_weight;
            Some((own - ideal).max(ideal - excused - own) / unit)
        };
        self.queues.iter().filter_map(distance).fold(0.0, f64::max)
    }
}

#[test]
fn backlogs_and_bursts_stay_close_to_their_ideal_shares() {
    let mut bursts_started = 0;
    for seed in 0..100 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut model = Model::new(rng);
        for now in 0..1500 {
            if rng.random_ratio(1, 100) {
                let queue = rng.random_range(1..model.queues.len());
                model.queues[queue].on_server += rng.random_range(1..300);
                // A higher weight shortens the leads of the others, so their shares count from here.
                model.queues.iter_mut().for_each(|queue| queue.backlog_began = None);
            }
            model.fetch(now);
            model.start_tasks(now);
            assert!(model.unfairness() <= 3.0, "seed {seed}, tick {now}: {}", model.unfairness());
        }
        bursts_started += model.queues[1..].iter().map(|queue| queue.starts).sum::<u32>();
    }
    assert!(bursts_started > 10_000, "{bursts_started}");
}
