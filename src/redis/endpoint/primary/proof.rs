//! When the Sentinels last proved that a server is the primary. A fallback or a silent Sentinel's standing
//! vote proves nothing.

use super::votes::Vote;
use crate::base::Instant;
use crate::redis::endpoint::server::Address;

/// A URL with fewer addresses may list only some of the Sentinels, or one address for all. Unless others are learned, one
/// answer is then enough.
pub(in crate::redis) const FEWEST_FOR_MAJORITY: usize = 3;

/// What the Sentinels say about the server of the last call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SentinelProof {
    /// There are no Sentinels.
    NotNeeded,
    /// Enough of them have named it, in polls that began at this time or later.
    NamedAt(Instant),
    /// Too few have named it in time. An acknowledgement by its replicas would prove as much.
    Missing(ListedReplicas),
}

/// What the Sentinels have last said about a server's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ListedReplicas {
    listed: u32,
    /// How many of those are tools.
    tools: u32,
    /// Whether the only Sentinel says so, and decides alone.
    is_complete: bool,
}

/// What a server has itself said about its followers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeenFollowers {
    pub(crate) has_had_replica: bool,
    /// How many tools follow it now.
    pub(crate) tools: u32,
}

impl ListedReplicas {
    /// Whether the server's own word can lower the number that is [needed](Self::needed).
    pub(crate) fn may_be_fewer(self) -> bool {
        self.tools > 0 || (self.is_complete && self.listed == 0)
    }

    /// How many followers must acknowledge a write. That is none if no failover is possible.
    pub(crate) fn needed(self, seen: Option<SeenFollowers>) -> u32 {
        // A list without replicas proves nothing by itself, since one may have joined, or the Sentinel may be a stale one.
        let Some(seen) = seen else { return self.listed.max(1) };
        match self.listed.saturating_sub(self.tools) {
            0 if self.is_complete && !seen.has_had_replica => 0,
            // A tool that is still there can acknowledge in a replica's place.
            replicas => replicas.max(1) + seen.tools,
        }
    }
}

/// A Sentinel's own last answer.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Naming {
    pub(in crate::redis) vote: Vote,
    /// When its poll began.
    pub(in crate::redis) asked_at: Instant,
}

/// How many Sentinels must name a server. `namings` has those of the URL, and then the learned ones.
pub(in crate::redis) fn needed(namings: &[Option<Naming>], in_url: usize) -> usize {
    let lists_one = |naming: &Naming| naming.vote.peers.is_some_and(|peers| peers.listed == 1);
    // If there are only two, neither can fail over without the other.
    let is_one_enough = namings.len() == in_url || namings.iter().flatten().all(lists_one);
    if namings.len() < FEWEST_FOR_MAJORITY && is_one_enough { 1 } else { namings.len() / 2 + 1 }
}

/// What the Sentinels' last answers prove about this server, if older polls than from `since` do not count.
pub(in crate::redis) fn judge(
    namings: &[Option<Naming>],
    in_url: usize,
    server: &Address,
    since: Instant,
) -> SentinelProof {
    let all = || namings.iter().flatten();
    let by_address = || all().filter(|naming| naming.vote.server == *server);
    let is_alias =
        |vote: &Vote| vote.run_id.is_some() && by_address().any(|it| it.vote.run_id == vote.run_id);
    let of_server = || all().filter(|naming| naming.vote.server == *server || is_alias(&naming.vote));

    let mut times = Vec::from_iter(of_server().map(|naming| naming.asked_at));
    times.sort_unstable();
    match times.into_iter().nth_back(needed(namings, in_url) - 1) {
        Some(at) if at >= since => SentinelProof::NamedAt(at),
        _ => {
            // A Sentinel that has not counted its tools is taken to have those of the others with as many followers.
            let tools_among = |listed| {
                of_server().filter(|it| it.vote.replicas == listed).filter_map(|it| it.vote.tools).min()
            };
            let counts = of_server()
                .filter_map(|it| Some((it.vote.replicas?, tools_among(it.vote.replicas).unwrap_or(0))));
            let (listed, tools) = counts
                .max_by_key(|&(listed, tools)| (listed.saturating_sub(tools), tools))
                .unwrap_or_default();
            let is_complete = namings.len() == 1 && of_server().any(|it| it.vote.decides_alone());
            SentinelProof::Missing(ListedReplicas { listed, tools, is_complete })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::votes::PeerCount;
    use super::SentinelProof::{Missing, NamedAt};
    use super::*;

    #[test]
    fn most_sentinels_must_have_named_the_server_recently() {
        let at = Instant::from_millis;
        let server = |host: &str| Address::Tcp { host: host.to_owned(), port: 1 };
        // The hosts "a" and "alias" are one server.
        let named = |host: &str, millis, replicas| {
            let run_id = Some(host[..1].to_owned());
            Some(Naming {
                vote: Vote {
                    server: server(host),
                    epoch: 0,
                    run_id,
                    replicas: Some(replicas),
                    is_failing_over: false,
                    tools: None,
                    peers: None,
                },
                asked_at: at(millis),
            })
        };
        let missing = |listed| Missing(ListedReplicas { listed, tools: 0, is_complete: false });
        for (case, namings, expected) in [
            ("all", vec![named("a", 30, 2), named("a", 10, 2), named("a", 20, 2)], NamedAt(at(20))),
            ("most", vec![named("a", 30, 2), None, named("a", 10, 2)], NamedAt(at(10))),
            ("two addresses", vec![named("a", 30, 2), named("alias", 20, 2), None], NamedAt(at(20))),
            ("one of two", vec![named("a", 30, 2), named("b", 30, 2)], NamedAt(at(30))),
            ("old answers", vec![named("a", 30, 1), named("a", 9, 2), None], missing(2)),
            ("a minority", vec![named("a", 30, 1), named("b", 30, 2), None], missing(1)),
            ("half", vec![named("a", 30, 2), named("a", 30, 2), None, None], missing(2)),
            ("no replica", vec![named("a", 9, 0), named("a", 9, 0), None], missing(0)),
        ] {
            assert_eq!(judge(&namings, namings.len(), &server("a"), at(10)), expected, "{case}");
        }

        for (counted, tools) in [([Some(1), None], 1), ([Some(1), Some(0)], 0)] {
            let mut namings = [named("a", 9, 2), named("a", 9, 2), None];
            namings.iter_mut().flatten().zip(counted).for_each(|(naming, tools)| naming.vote.tools = tools);
            let expected = Missing(ListedReplicas { listed: 2, tools, is_complete: false });
            assert_eq!(judge(&namings, 3, &server("a"), at(10)), expected, "{counted:?} tools");
        }

        // The URL has one Sentinel, and one more was learned.
        for (listed, expected) in [(2, missing(1)), (1, NamedAt(at(30)))] {
            let mut namings = [named("a", 30, 1), named("a", 9, 1)];
            for naming in namings.iter_mut().flatten() {
                naming.vote.peers = Some(PeerCount { listed, quorum: 1 });
            }
            assert_eq!(judge(&namings, 1, &server("a"), at(10)), expected, "each lists {listed}");
        }

        for (listed, quorum, is_complete) in [(0, 1, true), (1, 1, false), (0, 2, false)] {
            let mut only = named("a", 9, 0);
            only.as_mut().expect("a naming").vote.peers = Some(PeerCount { listed, quorum });
            let expected = Missing(ListedReplicas { listed: 0, tools: 0, is_complete });
            assert_eq!(judge(&[only], 1, &server("a"), at(10)), expected, "{listed} peers, quorum {quorum}");
        }
    }

    #[test]
    fn only_the_servers_own_word_lowers_the_number_of_acknowledgements() {
        let seen = |has_had_replica, tools| Some(SeenFollowers { has_had_replica, tools });
        for (case, listed, tools, is_complete, seen, expected) in [
            ("no failover is possible", 0, 0, true, seen(false, 0), 0),
            ("other Sentinels may know more", 0, 0, false, seen(false, 0), 1),
            ("a replica has joined", 0, 0, true, seen(true, 0), 1),
            ("the server hides its replicas", 0, 0, true, None, 1),
            ("a backup has ended", 2, 1, false, seen(true, 0), 1),
            ("a migration goes on", 2, 1, false, seen(true, 1), 2),
            ("two tools share an entry", 2, 1, false, seen(true, 2), 3),
            ("it may go on", 2, 1, false, None, 2),
        ] {
            assert_eq!(ListedReplicas { listed, tools, is_complete }.needed(seen), expected, "{case}");
        }
    }
}
