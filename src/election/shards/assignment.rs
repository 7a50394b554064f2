//! Assigns shards to members: evenly, and moving only the surplus.
//!
//! Each member computes the assignment for itself, while others are already carrying it out. So it must not change when
//! some of its moves have been made. That is why it first fixes how many shards each member gets, and only then deals
//! the shards out in order of their names.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::{iter, mem};

use super::member::Member;

/// Members are identified by their index.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) holder: Option<usize>,
    /// `None` if no member can take the shard.
    pub(super) assignee: Option<usize>,
    /// Whether a member knows it but will not take it, usually because it has just failed there.
    pub(super) is_avoided: bool,
    eligible: Vec<usize>,
}

/// Places every shard that any member knows. If several claim a shard, the claim of `caller` is the most recent.
pub(super) fn assign<'a>(members: &[Member<'a>], caller: usize) -> BTreeMap<&'a str, Placement> {
    let mut shards: BTreeMap<_, Placement> = BTreeMap::new();
    for (index, member) in members.iter().enumerate() {
        for known in &member.shards {
            let shard = shards.entry(known.name).or_default();
            shard.is_avoided |= !known.is_eligible;
            if known.is_eligible && member.capacity > 0 {
                shard.eligible.push(index);
            }
            if known.is_held && shard.holder != Some(caller) {
                shard.holder = Some(index);
            }
        }
    }
    // Shards with the same eligible members are interchangeable, and form a class. Usually there is only one. Classes
    // with the fewest choices go first.
    let mut classes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for shard in shards.values_mut() {
        classes.entry((shard.eligible.len(), mem::take(&mut shard.eligible))).or_default().push(shard);
    }
    let mut shares = Shares {
        members,
        loads: vec![0; members.len()],
        classes: classes.keys().map(|(_, eligible)| eligible.iter().map(|it| (*it, 0)).collect()).collect(),
    };
    let mut free = Vec::new();
    for (class, shards) in classes.values().enumerate() {
        for shard in shards {
            match shard.holder.filter(|it| shares.classes[class].contains_key(it) && shares.has_room(*it)) {
                Some(holder) => shares.give(class, holder),
                None => free.push(class),
            }
        }
    }
    free.into_iter().for_each(|class| shares.place_free(class));
    shares.move_surplus();
    classes.into_values().zip(shares.classes).for_each(|(shards, counts)| deal(shards, counts));
    shards
}

/// Lets the holders keep up to their count, and deals out the rest.
fn deal(mut shards: Vec<&mut Placement>, mut counts: BTreeMap<usize, u32>) {
    for shard in &mut shards {
        if let Some(count @ 1..) = shard.holder.and_then(|holder| counts.get_mut(&holder)) {
            *count -= 1;
            shard.assignee = shard.holder;
        }
    }
    let takers = counts.into_iter().flat_map(|(member, count)| iter::repeat_n(member, count as usize));
    for (shard, taker) in shards.into_iter().filter(|shard| shard.assignee.is_none()).zip(takers) {
        shard.assignee = Some(taker);
    }
}

/// How many shards each member gets.
struct Shares<'a> {
    members: &'a [Member<'a>],
    loads: Vec<u32>,
    /// For each class, the count of each eligible member.
    classes: Vec<BTreeMap<usize, u32>>,
}

impl Shares<'_> {
    fn has_room(&self, member: usize) -> bool {
        self.loads[member] < self.members[member].capacity
    }

    fn give(&mut self, class: usize, member: usize) {
        *self.classes[class].entry(member).or_default() += 1;
        self.loads[member] += 1;
    }

    fn place_free(&mut self, class: usize) {
        let eligible = || self.classes[class].keys().copied();
        let is_settled = |member: usize| self.members[member].is_settled;
        let highest = eligible().filter(|it| is_settled(*it)).map(|it| self.loads[it]).max().unwrap_or(0);
        // A shard that was released for a settled member must not go to a new one, or another would have to move.
        let is_owed = |member: usize| is_settled(member) && self.loads[member] + 1 < highest;
        let taker =
            eligible().filter(|it| self.has_room(*it)).min_by_key(|it| (!is_owed(*it), self.loads[*it]));
        let taker = taker.or_else(|| self.relieve(self.classes[class].keys().copied().collect(), u32::MAX));
        if let Some(taker) = taker {
            self.give(class, taker);
        }
    }

    fn move_surplus(&mut self) {
        let mut givers: Vec<_> = (0..self.members.len()).rev().collect();
        while let Some(giver) = givers.iter().copied().min_by_key(|it| Reverse(self.loads[*it])) {
            if self.relieve(vec![giver], self.loads[giver].saturating_sub(1)).is_none() {
                givers.retain(|it| *it != giver);
            }
        }
    }

    /// Moves one shard from one of `givers` to the least loaded settled member, if its load is less than `below`.
    /// Returns the giver. If the two have no class in common, members in between each take one shard and pass on another.
    fn relieve(&mut self, givers: Vec<usize>, below: u32) -> Option<usize> {
        let mut is_reached = vec![false; self.members.len()];
        givers.iter().for_each(|giver| is_reached[*giver] = true);
        let mut is_searched = vec![false; self.classes.len()];
        let mut reached_by = vec![None; self.members.len()];
        let (mut reached, mut next) = (givers, 0);
        while let Some(&from) = reached.get(next) {
            next += 1;
            for (class, counts) in self.classes.iter().enumerate() {
                if is_searched[class] || counts.get(&from).is_none_or(|count| *count == 0) {
                    continue;
                }
                is_searched[class] = true;
                for &to in counts.keys() {
                    if self.members[to].is_settled && !mem::replace(&mut is_reached[to], true) {
                        reached_by[to] = Some((from, class));
                        reached.push(to);
                    }
                }
            }
        }
        let takers = reached.into_iter().filter(|it| self.has_room(*it) && self.loads[*it] < below);
        let mut member = takers.min_by_key(|it| self.loads[*it])?;
        while let Some((from, class)) = reached_by[member] {
            self.give(class, member);
            *self.classes[class].entry(from).or_default() -= 1;
            self.loads[from] -= 1;
            member = from;
        }
        Some(member)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::member::{KnownShard, UNLIMITED};
    use super::*;

    const NAMES: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

    fn members(count: usize, holders: &[Option<usize>]) -> Vec<Member<'static>> {
        let member = |member| {
            let shard = |at: usize| KnownShard {
                name: &NAMES[at..=at],
                is_held: holders[at] == Some(member),
                is_eligible: true,
            };
            Member {
                id: "",
                capacity: UNLIMITED,
                is_settled: true,
                is_failing: false,
                metadata: None,
                shards: (0..holders.len()).map(shard).collect(),
            }
        };
        (0..count).map(member).collect()
    }

    fn assignees(members: &[Member<'_>]) -> Vec<Option<usize>> {
        assign(members, 0).into_values().map(|it| it.assignee).collect()
    }

    fn loads(count: usize, holders: &[Option<usize>]) -> Vec<usize> {
        (0..count).map(|member| holders.iter().filter(|it| **it == Some(member)).count()).collect()
    }

    proptest! {
        #![proptest_config(crate::cases::cases(2))]

        #[test]
        fn shares_are_even_with_the_fewest_moves_and_stay_the_same_while_shards_move(
            count in 1..8_usize,
            shards in vec((0..6_usize, 0..3_u8), 0..52),
        ) {
            let holders: Vec<_> = shards.iter().map(|(holder, _)| Some(*holder).filter(|it| *it < count)).collect();
            let assigned = assignees(&members(count, &holders));
            let (base, extra) = (shards.len() / count, shards.len() % count);
            prop_assert!(assigned.iter().all(Option::is_some));
            prop_assert!(loads(count, &assigned).iter().all(|load| (base..=base + 1).contains(load)));

            let mut before = loads(count, &holders);
            before.sort_by_key(|load| Reverse(*load));
            let surplus = before.iter().enumerate().map(|(at, load)| load.saturating_sub(base + usize::from(at < extra)));
            let moves = holders.iter().zip(&assigned).filter(|(from, to)| from.is_some() && from != to);
            prop_assert_eq!(moves.count(), surplus.sum::<usize>());

            let midway = |at: usize| match shards[at].1 {
                0 => holders[at],
                1 if holders[at] != assigned[at] => None,
                _ => assigned[at],
            };
            let midway: Vec<_> = (0..shards.len()).map(midway).collect();
            prop_assert_eq!(assignees(&members(count, &midway)), assigned);
        }
    }

    #[test]
    fn a_new_member_gets_free_shards_unless_they_were_released_for_a_settled_one() {
        let holders = [Some(0), Some(0), Some(0), Some(0), None, None];
        for (count, expected) in [(2, &[4, 2][..]), (3, &[3, 0, 3])] {
            let mut members = members(count, &holders);
            members[1].is_settled = false;
            assert_eq!(loads(count, &assignees(&members)), expected);
        }
    }

    #[test]
    fn a_full_member_passes_a_shard_on_to_take_one_that_only_it_knows() {
        let mut members = members(2, &[Some(0), None]);
        members[0].capacity = 1;
        members[1].shards.pop();
        assert_eq!(assignees(&members), [Some(1), Some(0)]);
    }
}
