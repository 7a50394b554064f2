//! Assigns shards to members: evenly, and moving only the surplus.
//!
//! Each member computes the assignment for itself, while others are already carrying it out. So it must not change when
//! some of its moves have been made. That is why it first fixes how many shards each member gets, and only then deals
//! the shards out in order of their names.
//!
//! A *class* is a set of shards that the same members may hold. A member's *load* is how many shards it gets. A
//! *settled* member has been healthy for long enough to take shards from others; any other member gets only free
//! shards. Members and classes are identified by their indices.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::{iter, mem};

use super::member::Member;

/// Who holds a shard, and who should.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Placement {
    pub(super) holder: Option<usize>,
    /// `None` if no member can take the shard.
    pub(super) assignee: Option<usize>,
    /// Whether a member knows it but will not take it, usually because it has just failed there.
    pub(super) is_avoided: bool,
    /// The members that may hold it, until it is put into its class.
    eligible: Vec<usize>,
}

/// Shards that the same members may hold, and that are therefore interchangeable. Usually all shards form one class.
struct ShardClass<'a> {
    eligible: Vec<usize>,
    shards: Vec<&'a mut Placement>,
}

/// Decides which member should hold each shard that any member knows. `caller` is this instance's index in `members`.
pub(super) fn assign<'a>(members: &[Member<'a>], caller: usize) -> BTreeMap<&'a str, Placement> {
    let mut placements = collect_placements(members, caller);
    let classes = classify(placements.values_mut());

    // Fix only the counts first, so that the assignment stays the same while other members carry it out.
    let mut shares = Shares::new(members, &classes);
    let classes_of_free_shards = shares.keep_held(&classes);
    for class in classes_of_free_shards {
        shares.place_free(class);
    }
    shares.move_surplus();

    for (class, counts) in classes.into_iter().zip(shares.class_counts) {
        deal(class.shards, counts);
    }
    placements
}

/// Collects who holds each shard, and who may hold it. `caller` is this instance's index in `members`.
fn collect_placements<'a>(members: &[Member<'a>], caller: usize) -> BTreeMap<&'a str, Placement> {
    let mut placements = BTreeMap::<_, Placement>::new();
    for (index, member) in members.iter().enumerate() {
        for shard in &member.shards {
            let placement = placements.entry(shard.name).or_default();
            if !shard.is_eligible {
                placement.is_avoided = true;
            } else if member.capacity > 0 {
                placement.eligible.push(index);
            }
            // Two members can both claim a shard, if one claim is outdated. The caller's claim wins, because it is
            // always current.
            if shard.is_held && placement.holder != Some(caller) {
                placement.holder = Some(index);
            }
        }
    }
    placements
}

/// Groups shards by the members that may hold them, and moves each shard's `eligible` list into its class.
///
/// The classes with the fewest eligible members come first, so that they are placed while those members have room.
fn classify<'a>(shards: impl Iterator<Item = &'a mut Placement>) -> Vec<ShardClass<'a>> {
    let mut by_members = BTreeMap::<_, Vec<_>>::new();
    for shard in shards {
        let eligible = mem::take(&mut shard.eligible);
        by_members.entry(eligible).or_default().push(shard);
    }
    let mut classes: Vec<_> =
        by_members.into_iter().map(|(eligible, shards)| ShardClass { eligible, shards }).collect();
    classes.sort_by_key(|class| class.eligible.len());
    classes
}

/// Assigns the shards of one class. `counts` maps each member to how many of them it gets. A holder keeps its shards
/// as far as its count allows.
fn deal(shards: Vec<&mut Placement>, mut counts: BTreeMap<usize, u32>) {
    let mut unassigned = Vec::new();
    for shard in shards {
        if let Some(holder) = shard.holder
            && let Some(count) = counts.get_mut(&holder)
            && *count > 0
        {
            *count -= 1;
            shard.assignee = Some(holder);
        } else {
            unassigned.push(shard);
        }
    }

    // Each member appears once for every shard that it still gets.
    let takers = counts.into_iter().flat_map(|(member, count)| iter::repeat_n(member, count as usize));
    for (shard, taker) in unassigned.into_iter().zip(takers) {
        shard.assignee = Some(taker);
    }
}

/// How many shards each member gets.
struct Shares<'a> {
    members: &'a [Member<'a>],
    /// For each member, its count over all classes.
    loads: Vec<u32>,
    /// For each class, the count of each eligible member.
    class_counts: Vec<BTreeMap<usize, u32>>,
}

/// The members to which shards can be passed on, directly or through others.
struct Reachable {
    /// The nearest first, beginning with the givers themselves.
    members: Vec<usize>,
    /// For each member, how it would get a shard. `None` for a giver, and for a member that is out of reach.
    sources: Vec<Option<ShardSource>>,
}

/// The member that would pass a shard on, and that shard's class.
#[derive(Clone, Copy)]
struct ShardSource {
    giver: usize,
    class: usize,
}

impl<'a> Shares<'a> {
    /// Shares in which no member has a shard yet.
    fn new(members: &'a [Member<'a>], classes: &[ShardClass<'_>]) -> Self {
        let zero_counts = |class: &ShardClass<'_>| class.eligible.iter().map(|&member| (member, 0)).collect();
        Self {
            members,
            loads: vec![0; members.len()],
            class_counts: classes.iter().map(zero_counts).collect(),
        }
    }

    /// Counts each shard towards its present holder, if the holder may keep it, so that few shards move. Returns one
    /// class index for each shard that still needs a member.
    fn keep_held(&mut self, classes: &[ShardClass<'_>]) -> Vec<usize> {
        let mut free = Vec::new();
        for (class, ShardClass { shards, .. }) in classes.iter().enumerate() {
            for shard in shards {
                match shard.holder {
                    Some(holder) if self.is_eligible(class, holder) && self.has_room(holder) => {
                        self.give(class, holder);
                    }
                    _ => free.push(class),
                }
            }
        }
        free
    }

    fn is_eligible(&self, class: usize, member: usize) -> bool {
        self.class_counts[class].contains_key(&member)
    }

    fn has_room(&self, member: usize) -> bool {
        self.loads[member] < self.members[member].capacity
    }

    fn give(&mut self, class: usize, member: usize) {
        *self.class_counts[class].entry(member).or_default() += 1;
        self.loads[member] += 1;
    }

    fn take_away(&mut self, class: usize, member: usize) {
        *self.class_counts[class].entry(member).or_default() -= 1;
        self.loads[member] -= 1;
    }

    /// Gives one free shard of this class to a member, if any can take it.
    fn place_free(&mut self, class: usize) {
        if let Some(taker) = self.best_taker(class).or_else(|| self.make_room(class)) {
            self.give(class, taker);
        }
    }

    /// Makes room for a shard of a class whose members are all full, by passing one of their other shards on. Returns
    /// the member that now has room.
    fn make_room(&mut self, class: usize) -> Option<usize> {
        let full_members = self.class_counts[class].keys().copied().collect();
        // Uneven shares are better than a shard without a holder.
        let no_load_limit = u32::MAX;
        self.move_one(full_members, no_load_limit)
    }

    /// Chooses the member that gets a free shard of this class: the least loaded one with room. `None` if all are full.
    ///
    /// A settled member is *owed* a shard if another settled member has at least two more. Such a member is preferred
    /// even to a less loaded one, because otherwise a running shard would have to move to close the gap.
    fn best_taker(&self, class: usize) -> Option<usize> {
        let eligible = self.class_counts[class].keys().copied();
        let settled = eligible.clone().filter(|&member| self.members[member].is_settled);
        let highest_load = settled.map(|member| self.loads[member]).max().unwrap_or(0);

        eligible.filter(|&member| self.has_room(member)).min_by_key(|&member| {
            let load = self.loads[member];
            let is_owed = self.members[member].is_settled && load + 1 < highest_load;
            (Reverse(is_owed), load)
        })
    }

    /// Moves shards away from the most loaded members, until no move makes the shares more even.
    fn move_surplus(&mut self) {
        let mut givers: Vec<_> = (0..self.members.len()).collect();
        while let Some(giver) = givers.iter().copied().max_by_key(|&member| self.loads[member]) {
            // A move helps only if the taker has at least two shards fewer.
            let load_limit = self.loads[giver].saturating_sub(1);
            let has_moved = self.move_one(vec![giver], load_limit).is_some();
            if !has_moved {
                givers.retain(|&member| member != giver);
            }
        }
    }

    /// Moves one shard from one of `givers` to the least loaded settled member that has room and a load below
    /// `load_limit`. If the two have no class in common, members in between each take one shard and pass on another.
    ///
    /// Each giver must be full or have a load of at least `load_limit`, so that it is not chosen as the taker.
    ///
    /// Returns the giver, which now has one shard fewer. `None` if no move is possible.
    fn move_one(&mut self, givers: Vec<usize>, load_limit: u32) -> Option<usize> {
        let Reachable { members, sources } = self.reachable_from(givers);
        let takers =
            members.into_iter().filter(|&member| self.has_room(member) && self.loads[member] < load_limit);
        let mut member = takers.min_by_key(|&member| self.loads[member])?;

        // Walk the chain back from the taker, moving one shard over each link.
        while let Some(ShardSource { giver, class }) = sources[member] {
            self.take_away(class, giver);
            self.give(class, member);
            member = giver;
        }
        Some(member)
    }

    /// Finds the members to which `givers` can pass a shard, directly or through others. A member can pass one to every
    /// settled member that may hold it. The search is breadth-first, so that each chain moves the fewest shards.
    fn reachable_from(&self, givers: Vec<usize>) -> Reachable {
        let mut is_reached = vec![false; self.members.len()];
        for &giver in &givers {
            is_reached[giver] = true;
        }
        // One search of a class reaches all its settled members, so a second would find nobody new.
        let mut is_class_searched = vec![false; self.class_counts.len()];
        let mut reachable = Reachable { members: givers, sources: vec![None; self.members.len()] };

        // The list of members is also the search's queue.
        let mut next = 0;
        while let Some(&giver) = reachable.members.get(next) {
            next += 1;
            for (class, counts) in self.class_counts.iter().enumerate() {
                let has_shard_to_pass = counts.get(&giver).is_some_and(|count| *count > 0);
                if is_class_searched[class] || !has_shard_to_pass {
                    continue;
                }
                is_class_searched[class] = true;
                for &taker in counts.keys() {
                    if self.members[taker].is_settled && !is_reached[taker] {
                        is_reached[taker] = true;
                        reachable.sources[taker] = Some(ShardSource { giver, class });
                        reachable.members.push(taker);
                    }
                }
            }
        }
        reachable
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
        #![proptest_config(servers::cases(2))]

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
