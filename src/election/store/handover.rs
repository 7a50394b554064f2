//! When a group has had a working leader, for a leader that continues its predecessors' work. `record.rs` has the format.

use std::cmp::Reverse;

use super::record::ring_field;
use crate::election::model::Reason;
use crate::lua::constants::RING_SIZE;

/// The longest handover, in ms. A notified standby needs a round trip or a head start. A longer gap is time without a leader.
const LONGEST_HANDOVER: u64 = 1000;

/// A time in which the group had a working leader or was in a handover. In Unix ms, by the clock of the lease's server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LedPeriod {
    pub(crate) since: u64,
    /// `u64::MAX` if it still lasts.
    pub(crate) until: u64,
}

struct TermEntry<'a> {
    token: u64,
    since: u64,
    /// When its leader released the lease. `None` if the term lasts, or has ended by a failure.
    released_at: Option<u64>,
    holder: &'a str,
}

impl LedPeriod {
    /// The fields of the term key whose values [`up_to`](Self::up_to) needs.
    pub(crate) fn fields() -> Vec<String> {
        (0..RING_SIZE).map(|number| ring_field("term", number)).collect()
    }

    /// The periods from the last crash or failure up to the term with this token, the earliest first. There are none if that
    /// term directly follows the failure.
    ///
    /// The time between two leaders is a handover only if a standby was waiting. The caller has been one since `standby_since`.
    pub(crate) fn up_to<'a>(
        token: u64,
        standby_since: u64,
        values: impl Iterator<Item = &'a str>,
    ) -> Vec<Self> {
        let mut terms =
            Vec::from_iter(values.filter_map(TermEntry::parse).filter(|term| term.token <= token));
        terms.sort_by_key(|term| Reverse(term.token));
        let [own, previous, ..] = &terms[..] else { return Vec::new() };
        if own.token != token || previous.released_at.is_none() {
            return Vec::new();
        }

        let mut periods = vec![Self { since: own.since, until: u64::MAX }];
        for (next, term) in terms.iter().zip(&terms[1..]) {
            let Some(until) = term.released_at else { break };
            let had_standby = standby_since <= until && next.holder != term.holder;
            if had_standby && next.since <= until + LONGEST_HANDOVER {
                periods[0].since = term.since;
            } else {
                periods.insert(0, Self { since: term.since, until });
            }
        }
        periods
    }
}

impl<'a> TermEntry<'a> {
    fn parse(value: &'a str) -> Option<Self> {
        let [token, since, ended, reason, holder] = Vec::from_iter(value.splitn(5, ' ')).try_into().ok()?;
        let millis = |micros: &str| Some(micros.parse::<u64>().ok()? / 1000);
        let is_clean =
            [Reason::Stopped, Reason::SteppedDown, Reason::Resigned].map(Reason::as_str).contains(&reason);
        Some(Self {
            token: token.parse().ok()?,
            since: millis(since)?,
            released_at: millis(ended).filter(|_| is_clean),
            holder,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: u64 = u64::MAX;

    /// The periods up to a term of instance `c` that began at 20,000 ms.
    fn periods(standby_since: u64, earlier: &[&str]) -> Vec<(u64, u64)> {
        let values = earlier.iter().copied().chain(["9 20000000 - open c", "unreadable"]);
        LedPeriod::up_to(9, standby_since, values).iter().map(|it| (it.since, it.until)).collect()
    }

    #[test]
    fn handovers_join_terms_back_to_the_last_failure() {
        let terms = [
            "5 1000 2000 stopped a",
            "6 3000 - open b",
            "7 5000 6000 resigned a",
            "8 7000 19000000 stopped b",
        ];
        assert_eq!(periods(0, &terms), [(5, OPEN)]);
        for ending in ["- open", "- unknown", "19000000 renew_error", "19000000 lead_ended"] {
            assert_eq!(periods(0, &[&format!("8 7000 {ending} b")]), [], "{ending}");
        }
    }

    #[test]
    fn a_restart_a_pause_and_a_long_gap_are_no_handover() {
        assert_eq!(periods(19_001, &["8 7000 19000000 stopped b"]), [(7, 19_000), (20_000, OPEN)]);
        assert_eq!(periods(0, &["8 7000 19000000 stepped_down c"]), [(7, 19_000), (20_000, OPEN)]);
        assert_eq!(periods(0, &["8 7000 18999000 stopped b"]), [(7, 18_999), (20_000, OPEN)]);
    }
}
