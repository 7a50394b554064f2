//! When the Sentinels last proved that a server is the primary. A fallback or a silent Sentinel's standing
//! vote proves nothing.

use super::votes::Vote;
use crate::base::Instant;
use crate::redis::endpoint::server::Address;

/// A URL with fewer addresses may list only some of the Sentinels, or one address for all. One answer is then
/// enough.
pub(in crate::redis) const FEWEST_FOR_MAJORITY: usize = 3;

/// What the Sentinels say about the server of the last call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SentinelProof {
    /// There are no Sentinels.
    NotNeeded,
    /// Enough of them have named it, in polls that began at this time or later.
    NamedAt(Instant),
    /// Too few have named it in time. An acknowledgement by this many replicas would prove as much.
    Missing { replicas: u32 },
}

/// A Sentinel's own last answer.
#[derive(Clone, Debug)]
pub(in crate::redis) struct Naming {
    pub(in crate::redis) vote: Vote,
    /// When its poll began.
    pub(in crate::redis) asked_at: Instant,
}

/// How many of this number of Sentinels must name a server.
pub(in crate::redis) fn needed(sentinels: usize) -> usize {
    if sentinels < FEWEST_FOR_MAJORITY { 1 } else { sentinels / 2 + 1 }
}

/// What the Sentinels' last answers prove about this server, if older polls than from `since` do not count.
pub(in crate::redis) fn judge(namings: &[Option<Naming>], server: &Address, since: Instant) -> SentinelProof {
    let all = || namings.iter().flatten();
    let by_address = || all().filter(|naming| naming.vote.server == *server);
    let is_alias =
        |vote: &Vote| vote.run_id.is_some() && by_address().any(|it| it.vote.run_id == vote.run_id);
    let of_server = || all().filter(|naming| naming.vote.server == *server || is_alias(&naming.vote));

    let mut times = Vec::from_iter(of_server().map(|naming| naming.asked_at));
    times.sort_unstable();
    match times.into_iter().nth_back(needed(namings.len()) - 1) {
        Some(at) if at >= since => SentinelProof::NamedAt(at),
        // A list without replicas proves nothing, since one may have joined, or the Sentinel may be a stale one.
        _ => SentinelProof::Missing {
            replicas: of_server().filter_map(|it| it.vote.replicas).fold(1, u32::max),
        },
    }
}

#[cfg(test)]
mod tests {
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
                },
                asked_at: at(millis),
            })
        };
        for (case, namings, expected) in [
            ("all", vec![named("a", 30, 2), named("a", 10, 2), named("a", 20, 2)], NamedAt(at(20))),
            ("most", vec![named("a", 30, 2), None, named("a", 10, 2)], NamedAt(at(10))),
            ("two addresses", vec![named("a", 30, 2), named("alias", 20, 2), None], NamedAt(at(20))),
            ("one of two", vec![named("a", 30, 2), named("b", 30, 2)], NamedAt(at(30))),
            ("old answers", vec![named("a", 30, 1), named("a", 9, 2), None], Missing { replicas: 2 }),
            ("a minority", vec![named("a", 30, 1), named("b", 30, 2), None], Missing { replicas: 1 }),
            ("half", vec![named("a", 30, 2), named("a", 30, 2), None, None], Missing { replicas: 2 }),
            ("no replica", vec![named("a", 9, 0), named("a", 9, 0), None], Missing { replicas: 1 }),
        ] {
            assert_eq!(judge(&namings, &server("a"), at(10)), expected, "{case}");
        }
    }
}
