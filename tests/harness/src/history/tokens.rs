//! Whether tokens grow from term to term, over all processes.
//!
//! Only the beginnings of terms are compared. An older term that continues beside a newer one is an overlap.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::History;
use super::proofs::join_across_gaps;

/// A token that is not larger than those of all earlier terms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenFault {
    pub token: u64,
    pub who: String,
    pub at_us: u64,
    pub disorder: Disorder,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Disorder {
    /// Another term has the same token.
    Twice { other: String },
    /// An earlier term had a larger one.
    Smaller { than: u64, other: String },
}

impl fmt::Display for TokenFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { token, who, at_us, disorder } = self;
        match disorder {
            Disorder::Twice { other } => {
                write!(f, "token {token} was given twice, to {other} and to {who}, at {at_us}")
            }
            Disorder::Smaller { than, other } => {
                write!(f, "token {token} of {who} came after token {than} of {other}, at {at_us}")
            }
        }
    }
}

/// A promotion or a reading that shows a term.
struct Sighting<'a> {
    at_us: u64,
    token: u64,
    who: &'a str,
    index: usize,
}

pub(super) fn faults(histories: &[History]) -> Vec<TokenFault> {
    let sightings = |of: fn(&History) -> Vec<(u64, u64)>| {
        let mut sightings = Vec::new();
        for (index, history) in histories.iter().enumerate() {
            let who = history.name();
            sightings.extend(of(history).into_iter().map(|(at_us, token)| Sighting {
                at_us,
                token,
                who,
                index,
            }));
        }
        sightings.sort_by_key(|sighting| (sighting.at_us, sighting.token));
        sightings
    };
    let promoted = sightings(|it| it.promotions.iter().map(|it| (it.at_us, it.token)).collect());
    // Sorted by the time of the events, unless the process was paused then, and by what readings prove.
    let noticed =
        sightings(|it| it.promotions.iter().filter(|it| !it.late).map(|it| (it.at_us, it.token)).collect());
    let read = sightings(beginnings_of_read_terms);
    let mut found = Vec::new();
    twice(&promoted, &read, &mut found);
    // One finding for each term, however often it was seen.
    let mut reported = BTreeSet::new();
    smaller(&noticed, &mut reported, &mut found);
    smaller(&read, &mut reported, &mut found);
    found
}

/// For each term that readings prove: the time at which it was first seen, and its token.
fn beginnings_of_read_terms(history: &History) -> Vec<(u64, u64)> {
    let mut promotions: BTreeMap<_, _> = history.promotions.iter().map(|it| (it.token, it.at_us)).collect();
    let mut beginnings = Vec::new();
    for proof in join_across_gaps(&history.proven) {
        let read_us = proof.bounds().0;
        // A pause can delay the first reading. A promotion counts once, so a token that comes back is a new term.
        let promoted_us = promotions.remove(&proof.token).unwrap_or(read_us);
        beginnings.push((read_us.min(promoted_us), proof.token));
    }
    beginnings
}

fn twice(promoted: &[Sighting<'_>], read: &[Sighting<'_>], found: &mut Vec<TokenFault>) {
    let mut first: BTreeMap<u64, &Sighting<'_>> = BTreeMap::new();
    let mut reported = BTreeSet::new();
    let both =
        promoted.iter().map(|sighting| (sighting, true)).chain(read.iter().map(|sighting| (sighting, false)));
    for (sighting, promotion) in both {
        let other = *first.entry(sighting.token).or_insert(sighting);
        // Each promotion begins a term and needs a token of its own, but a term has many readings.
        let again = if promotion { !std::ptr::eq(other, sighting) } else { other.index != sighting.index };
        if again && reported.insert((sighting.token, sighting.index)) {
            let disorder = Disorder::Twice { other: other.who.to_owned() };
            found.push(TokenFault {
                token: sighting.token,
                who: sighting.who.to_owned(),
                at_us: sighting.at_us,
                disorder,
            });
        }
    }
}

fn smaller(sightings: &[Sighting<'_>], reported: &mut BTreeSet<(u64, usize)>, found: &mut Vec<TokenFault>) {
    let mut largest: Option<&Sighting<'_>> = None;
    for sighting in sightings {
        match largest {
            Some(before) if before.token > sighting.token => {
                if reported.insert((sighting.token, sighting.index)) {
                    let disorder = Disorder::Smaller { than: before.token, other: before.who.to_owned() };
                    let who = sighting.who.to_owned();
                    found.push(TokenFault { token: sighting.token, who, at_us: sighting.at_us, disorder });
                }
            }
            _ => largest = Some(sighting),
        }
    }
}
