//! The options of an election, and the rules between them.

use std::time::Duration;

use super::Strictness;
use super::error::Error;
use crate::base::Instant;
use crate::lua::constants::LONGEST_LEASE_MS;

/// What the leader does when a renewal fails. If its lease has expired or has another holder, it always steps down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RenewErrorPolicy {
    /// Step down if Redis refuses the renewal, or if reconnecting does not help within the call limit. Contend again after
    /// `wait`. This is the conservative choice.
    #[default]
    Demote,
    /// Stay the leader, and try again until the deadline of the last successful renewal. If the term expires, contend
    /// again as soon as the store answers and the other instances have had the first try.
    Retry,
}

/// Strict mode: a quorum of replicas, which prevents two leaders also when [nothing else decides](crate::guide::guarantees#two-primaries)
/// between two primaries.
///
/// It relies on your [number of replicas](crate::guide::strict#adding-and-removing-replicas), and has
/// [a few exceptions](crate::guide::strict#what-strict-mode-does-not-cover), such as clock jumps.
///
/// It adds two rules to the [usual ones](crate::guide::guarantees#redis-loses-the-lease):
///
/// - **Quorum.** An attempt or a renewal succeeds only if half of the replicas, rounded up, acknowledge it (`WAIT`) within
///   an eighth of ttl, and within 1 s.
/// - **Parking.** When a quorum first acknowledges a write of this group on a new or restarted primary, the lease is *parked* for the
///   longest ttl of the group: nobody wins it in that time.
///
/// What it costs:
///
/// - Each attempt and each renewal takes one more round trip, from the primary to its replicas. A win takes
///   another one to the primary.
/// - Without enough replicas nobody can lead. With [`RenewErrorPolicy::Demote`], replicas that fall behind for a call limit end the
///   term; with [`RenewErrorPolicy::Retry`] the leader has until its deadline.
/// - No term begins for one longest ttl at the group's first start, after a restart, a failover or a replica's full sync, and after the
///   group's cluster slot has moved.
/// - The Redis user needs the rights to `INFO` and `WAIT`.
///
/// If the primary has one more replica than configured, the quorum includes it, so you can add a replica before you remove
/// an old one. The settings can change in a rolling deploy: `replicas` by one at a time, but not from or to 0, and the longest
/// ttl as long as it covers every instance's ttl. An instance reports a [`Permanent`](crate::election::ErrorKind::Permanent) error if it
/// notices another difference from the leader's settings, two extra replicas, or any replica although none is configured.
/// [The guide](crate::guide::strict#adding-and-removing-replicas) has the steps and the assumptions.
///
/// `taskrunner status` and `history` leave out a win that lacks its quorum. Followers can still name that instance until
/// their next attempt, and if it dies meanwhile, its win shows as an abandoned term.
///
/// # How replicas are counted
///
/// Strict mode, `taskrunner check` and `problems` count the connections that `INFO replication` lists. The two channels
/// of a syncing replica count once. Replicas that share an address count separately, and slot migrations do not count.
///
/// A dead connection counts until Redis drops it. After a replica reconnects, that takes up to `repl-timeout`, 60 s by default.
/// One such connection can raise the quorum, like an added replica. With too many, nobody leads until they are dropped, and the
/// error is `Transient`.
///
/// A backup with `redis-cli --rdb` does not count, because it cannot be promoted and confirms no write. Such a client
/// counts only if it stays after its snapshot, as `redis-cli --replica` does, because a real replica without `+replconf`
/// looks the same. A backup stays for a moment with a `redis-cli` before 6.2, or on Redis 6.2 with `repl-diskless-sync`.
/// A renewal in that moment can fail with a `Transient` error; [`RenewErrorPolicy::Retry`] keeps the term.
///
/// The next acquisition or renewal after an extra replica has attached records the count in Redis. When a replica has
/// been detached for the longest ttl and the larger quorum confirms it, the group counts one fewer. A group that has no
/// leader between short runs needs two runs for that.
///
/// A new primary lacks the recorded count if it was promoted before the count reached it, if it has lost its data, or if
/// a replica was cut off for so long that the group had stopped counting it.
///
/// # Examples
///
/// A primary with two replicas, in a group in which nobody has a ttl above 5 s:
///
/// ```
/// use std::time::Duration;
/// use taskrunner::election::{Elector, RedisStore, Strict};
///
/// let builder = Elector::builder(RedisStore::open("redis://127.0.0.1")?, "my-app-coordinator")
///     .strict(Strict::replicas(2).longest_ttl(Duration::from_secs(5)));
/// # Ok::<(), taskrunner::election::Error>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strict {
    replicas: u32,
    longest_ttl: Option<Duration>,
}

impl Strict {
    /// Strict mode for a primary with this number of replicas, or for a cluster in which each primary has as many. Zero
    /// is for a server without replicas, which can still lose its data in a restart.
    #[must_use]
    pub fn replicas(replicas: u32) -> Self {
        Self { replicas, longest_ttl: None }
    }

    /// The longest ttl of any instance of the group. Raise it on all instances before you raise a ttl.
    ///
    /// Defaults to this instance's ttl.
    #[must_use]
    pub fn longest_ttl(mut self, ttl: Duration) -> Self {
        self.longest_ttl = Some(ttl);
        self
    }

    /// Checks these settings against the instance's ttl, and fills in the default for the longest ttl.
    fn check(&self, ttl: Duration) -> Result<Strictness, Error> {
        let longest = self.longest_ttl.map_or(ttl, whole_millis);
        if longest < ttl || longest > LONGEST_TTL {
            return Err(Error::options(format!(
                "longest ttl ({longest:?}) must be from ttl ({ttl:?}) to one day ({LONGEST_TTL:?})"
            )));
        }
        if self.replicas > MOST_REPLICAS {
            let replicas = self.replicas;
            return Err(Error::options(format!("replicas ({replicas}) must be at most {MOST_REPLICAS}")));
        }
        Ok(Strictness { replicas: self.replicas, longest })
    }
}

/// The options as the user gave them, unchecked.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) ttl: Duration,
    pub(crate) wait: Duration,
    pub(crate) jitter: Duration,
    pub(crate) safety_margin: Option<Duration>,
    pub(crate) renew_error: RenewErrorPolicy,
    pub(crate) grace_period: Option<Duration>,
    pub(crate) max_silence: Option<Duration>,
    pub(crate) strict: Option<Strict>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            ttl: Duration::from_secs(5),
            wait: Duration::from_secs(6),
            jitter: Duration::from_millis(5),
            safety_margin: None,
            renew_error: RenewErrorPolicy::default(),
            grace_period: None,
            max_silence: None,
            strict: None,
        }
    }
}

/// The checked options. Each wait of an election is bounded by one of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    /// How long a lease lasts without renewal, as whole milliseconds.
    pub(crate) ttl: Duration,
    /// The longest time between two attempts of a follower.
    pub(crate) wait: Duration,
    /// The longest random delay of renewals and attempts.
    pub(crate) jitter: Duration,
    /// How long before the lease expires the leader stops claiming it.
    pub(crate) safety_margin: Duration,
    /// How long an operation may take, connecting included. A renewal may take until the term's deadline instead: giving up
    /// earlier would end a term that a late reply can still save.
    pub(crate) call_limit: Duration,
    pub(crate) renew_error: RenewErrorPolicy,
    /// How long a clean-up may take before it is an overrun.
    pub(crate) grace_period: Duration,
    /// Whether the user has set the grace period. No job then holds the lease beyond it.
    pub(crate) is_grace_period_set: bool,
    /// How long leader work may go without a sign that it goes on, if it must give any.
    pub(crate) max_silence: Option<Duration>,
    pub(crate) strict: Option<Strictness>,
}

const SHORTEST_TTL: Duration = Duration::from_millis(100);
const LONGEST_TTL: Duration = Duration::from_millis(LONGEST_LEASE_MS);
const SHORTEST_WAIT: Duration = Duration::from_millis(10);
const SHORTEST_SILENCE: Duration = Duration::from_millis(10);
/// Practically never. Sums of such waits do not overflow.
const LONGEST_WAIT: Duration = Duration::from_secs(100 * 365 * 24 * 60 * 60);
/// More than any server has. The number goes to Redis as an `i32`.
const MOST_REPLICAS: u32 = 1000;
const LONGEST_CALL: Duration = Duration::from_secs(2);

impl Options {
    /// Checks the options, and fills in the defaults that depend on the ttl. An error names the values and the rule.
    ///
    /// A huge wait or grace period is capped, so that sums of durations cannot overflow.
    pub(crate) fn check(&self) -> Result<Timing, Error> {
        let given_ttl = self.ttl;
        let ttl = whole_millis(given_ttl);
        if ttl < SHORTEST_TTL || ttl > LONGEST_TTL {
            return refuse(format!(
                "ttl ({given_ttl:?}) must be from {SHORTEST_TTL:?} to one day ({LONGEST_TTL:?})"
            ));
        }
        if self.wait < SHORTEST_WAIT {
            return refuse(format!("wait ({:?}) must be at least {SHORTEST_WAIT:?}", self.wait));
        }
        if let Some(max_silence) = self.max_silence.filter(|it| *it < SHORTEST_SILENCE) {
            return refuse(format!("heartbeat ({max_silence:?}) must be at least {SHORTEST_SILENCE:?}"));
        }

        let safety_margin = self.checked_safety_margin(ttl)?;
        Ok(Timing {
            ttl,
            wait: self.wait.min(LONGEST_WAIT),
            jitter: self.jitter,
            safety_margin,
            call_limit: (ttl / 2).min(LONGEST_CALL),
            renew_error: self.renew_error,
            grace_period: self.grace_period.unwrap_or(ttl).min(LONGEST_WAIT),
            is_grace_period_set: self.grace_period.is_some(),
            max_silence: self.max_silence,
            strict: self.strict.map(|strict| strict.check(ttl)).transpose()?,
        })
    }

    /// The safety margin, or its default. Fails if the margin or the jitter does not fit this ttl.
    fn checked_safety_margin(&self, ttl: Duration) -> Result<Duration, Error> {
        let safety_margin = self.safety_margin.unwrap_or(ttl / 20);
        let advice = || match ttl_for(self.safety_margin, self.jitter, ttl) {
            Some(ttl) => format!("a ttl of {ttl:?} would work"),
            None => "no ttl fits this safety margin and jitter".to_owned(),
        };
        // The margin must cover clocks that run at different rates.
        if safety_margin < ttl / 50 || safety_margin > ttl / 4 {
            return refuse(format!(
                "safety margin ({safety_margin:?}) must be from a fiftieth ({:?}) to a quarter ({:?}) of ttl ({ttl:?}); {}",
                ttl / 50,
                ttl / 4,
                advice(),
            ));
        }
        // A renewal is sent after half of the ttl. This leaves it at least a quarter before the leader's deadline.
        if self.jitter.saturating_add(safety_margin) > ttl / 4 {
            return refuse(format!(
                "jitter ({:?}) and safety margin ({safety_margin:?}) together must be at most a quarter ({:?}) of ttl ({ttl:?}); {}",
                self.jitter,
                ttl / 4,
                advice(),
            ));
        }
        Ok(safety_margin)
    }
}

impl Timing {
    /// Until when an instance may lead after a successful acquire or renew. It counts from before the request was sent, so it
    /// passes before the lease expires, however slow the network is.
    pub(crate) fn deadline(&self, sent_at: Instant) -> Instant {
        sent_at + (self.ttl - self.safety_margin)
    }

    /// The time between two renewals, without the jitter. The other half of the ttl leaves time for the reply and at
    /// least one retry, which a test in `machine/properties.rs` checks.
    pub(crate) fn renewal_interval(&self) -> Duration {
        self.ttl / 2
    }

    /// How long one renewal may take under [`RenewErrorPolicy::Retry`], so that several fit before the deadline.
    pub(crate) fn retry_limit(&self) -> Duration {
        (self.ttl / 6).clamp(Duration::from_millis(20), LONGEST_CALL)
    }

    /// The timeout for reading who leads. It is as short as that of a retried renewal, because a renewal may have to wait
    /// for the same connection.
    pub(crate) fn look_limit(&self) -> Duration {
        self.call_limit.min(self.retry_limit())
    }

    /// How long after a failed renewal the next is sent under [`RenewErrorPolicy::Retry`].
    pub(crate) fn retry_pause(&self) -> Duration {
        self.retry_limit() / 4
    }

    /// How long the user's code has to notice the end of its term. The lease outlasts the term by the safety margin, so
    /// this wait needs no renewal.
    pub(crate) fn callback_limit(&self) -> Duration {
        self.safety_margin.min(self.grace_period)
    }

    /// The user's code counts as slow after this time. A grace period of zero must not make all of it slow.
    pub(crate) fn slow_after(&self) -> Duration {
        self.callback_limit().max(Duration::from_millis(20))
    }

    /// How long a callback waits for the log to get its reason. It is part of the callback's time, so it is a
    /// small part.
    pub(crate) fn log_limit(&self) -> Duration {
        (self.callback_limit() / 10).min(Duration::from_secs(1))
    }

    /// How long releasing a lease may take: one call limit for the request in flight, and one for the release.
    pub(crate) fn release_limit(&self) -> Duration {
        self.call_limit * 2
    }
}

/// The ttl to suggest in an error: the one closest to `near` that allows this jitter and safety margin. A margin of
/// `None` is the default one. Returns `None` if no ttl fits.
pub(crate) fn ttl_for(safety_margin: Option<Duration>, jitter: Duration, near: Duration) -> Option<Duration> {
    // The rules of `checked_safety_margin`, solved for the ttl: margin + jitter <= ttl / 4, and margin >= ttl / 50.
    let (shortest, longest) = match safety_margin {
        Some(margin) => (margin.saturating_add(jitter).saturating_mul(4), margin.saturating_mul(50)),
        // The default margin is ttl / 20, which leaves ttl / 5 for the jitter.
        None => (jitter.saturating_mul(5), LONGEST_TTL),
    };

    // Round the lower bound up, and the upper bound down.
    let shortest = whole_millis(shortest.saturating_add(Duration::from_nanos(999_999))).max(SHORTEST_TTL);
    let longest = whole_millis(longest).min(LONGEST_TTL);
    (shortest <= longest).then(|| near.clamp(shortest, longest))
}

fn refuse<T>(message: String) -> Result<T, Error> {
    Err(Error::options(message))
}

/// Rounds down to whole milliseconds. Redis counts those, so the deadline must, too.
fn whole_millis(duration: Duration) -> Duration {
    duration - Duration::from_nanos(u64::from(duration.subsec_nanos() % 1_000_000))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::ErrorKind;

    const MS: Duration = Duration::from_millis(1);

    fn options(ttl: Duration) -> Options {
        Options { ttl, jitter: Duration::ZERO, ..Options::default() }
    }

    #[test]
    fn the_defaults_are_the_seed_systems() {
        let timing = Options::default().check().expect("the defaults");
        assert_eq!(timing.ttl, 5000 * MS);
        assert_eq!(timing.wait, 6000 * MS);
        assert_eq!(timing.jitter, 5 * MS);
        assert_eq!(timing.safety_margin, 250 * MS);
        assert_eq!(timing.call_limit, 2000 * MS);
        assert_eq!(timing.grace_period, 5000 * MS);
        assert_eq!(timing.renew_error, RenewErrorPolicy::Demote);
    }

    #[test]
    fn derived_limits_scale_with_ttl() {
        let timing = |ttl| options(ttl).check().expect("a good ttl");
        assert_eq!(timing(100 * MS).call_limit, 50 * MS);
        assert_eq!(timing(100 * MS).retry_limit(), 20 * MS);
        assert_eq!(timing(3000 * MS).retry_limit(), 500 * MS);
        assert_eq!(timing(3000 * MS).retry_pause(), 125 * MS);
        assert_eq!(timing(LONGEST_TTL).retry_limit(), 2000 * MS);
        assert_eq!(
            timing(Duration::from_nanos(100_999_999)).ttl,
            100 * MS,
            "truncated to whole milliseconds"
        );
    }

    #[test]
    fn every_bad_value_is_refused_with_its_numbers_and_the_rule() {
        let base = options(1000 * MS);
        let cases: &[(Options, &[&str])] = &[
            (options(Duration::ZERO), &["ttl (0ns)", "100ms"]),
            (options(Duration::from_micros(500)), &["ttl (500µs)", "100ms"]),
            (options(Duration::from_nanos(99_999_999)), &["ttl (99.999999ms)", "100ms"]),
            (options(LONGEST_TTL + MS), &["ttl (86400.001s)", "one day (86400s)"]),
            (options(Duration::MAX), &["ttl (", "one day"]),
            (Options { max_silence: Some(9 * MS), ..base.clone() }, &["heartbeat (9ms)", "10ms"]),
            (Options { wait: Duration::ZERO, ..base.clone() }, &["wait (0ns)", "10ms"]),
            (
                Options { wait: Duration::from_nanos(9_999_999), ..base.clone() },
                &["wait (9.999999ms)", "10ms"],
            ),
            (
                Options { safety_margin: Some(Duration::ZERO), ..base.clone() },
                &["safety margin (0ns)", "20ms", "ttl (1s)"],
            ),
            (
                Options { safety_margin: Some(19 * MS), ..base.clone() },
                &["safety margin (19ms)", "20ms", "ttl (1s)"],
            ),
            (
                Options { safety_margin: Some(251 * MS), ..base.clone() },
                &["safety margin (251ms)", "250ms", "ttl (1s)"],
            ),
            (
                Options { safety_margin: Some(Duration::MAX), ..base.clone() },
                &["safety margin (", "250ms", "ttl (1s)"],
            ),
            (
                Options { jitter: 201 * MS, ..base.clone() },
                &["jitter (201ms)", "safety margin (50ms)", "250ms"],
            ),
            (
                Options { jitter: Duration::MAX, ..base.clone() },
                &["jitter (", "safety margin (50ms)", "ttl (1s)"],
            ),
            (
                Options { jitter: MS, safety_margin: Some(250 * MS), ..base.clone() },
                &["jitter (1ms)", "safety margin (250ms)", "250ms"],
            ),
        ];
        for (options, parts) in cases {
            let error = options.check().expect_err(&format!("{options:?}"));
            assert_eq!(error.kind(), ErrorKind::Permanent);
            for part in *parts {
                assert!(error.to_string().contains(part), "{error} lacks {part:?}");
            }
        }
    }

    #[test]
    fn a_refused_safety_margin_or_jitter_names_a_ttl_that_works() {
        let cases =
            [(Some(3000), 5, 12_020), (Some(1250), 5, 5020), (Some(20), 5, 1000), (None, 2000, 10_000)];
        for (margin, jitter, ttl) in cases {
            let (safety_margin, jitter, ttl) = (margin.map(|it| it * MS), jitter * MS, ttl * MS);
            let options = Options { safety_margin, jitter, ..Options::default() };
            let error = options.check().expect_err("the default ttl does not fit").to_string();
            assert!(error.ends_with(&format!("a ttl of {ttl:?} would work")), "{error}");
            Options { ttl, ..options }.check().expect("the named ttl fits");
        }
    }

    #[test]
    fn strict_is_checked_against_ttl() {
        let strict = |strict: Strict| Options { strict: Some(strict), ..options(1000 * MS) }.check();
        let checked = |it| strict(it).expect("good settings").strict.expect("it is strict");
        assert_eq!(checked(Strict::replicas(2)).longest, 1000 * MS, "this instance's ttl");
        assert_eq!(checked(Strict::replicas(0).longest_ttl(LONGEST_TTL)).longest, LONGEST_TTL);
        for (replicas, quorum) in [(0, 0), (1, 1), (2, 1), (3, 2), (4, 2), (5, 3)] {
            // With the primary they are more than half of the replicas and the primary.
            assert_eq!(checked(Strict::replicas(replicas)).quorum(), quorum);
            assert!(2 * (quorum + 1) > replicas + 1);
        }
        for (bad, parts) in [
            (Strict::replicas(2).longest_ttl(999 * MS), ["longest ttl (999ms)", "ttl (1s)"]),
            (Strict::replicas(2).longest_ttl(LONGEST_TTL + MS), ["longest ttl (86400.001s)", "one day"]),
            (Strict::replicas(1001), ["replicas (1001)", "at most 1000"]),
        ] {
            let error = strict(bad).expect_err("bad settings");
            assert_eq!(error.kind(), ErrorKind::Permanent);
            assert!(parts.iter().all(|part| error.to_string().contains(part)), "{error}");
        }
    }

    #[test]
    fn the_edges_of_the_rules_are_allowed() {
        let base = options(1000 * MS);
        for good in [
            options(SHORTEST_TTL),
            options(LONGEST_TTL),
            options(LONGEST_TTL + Duration::from_nanos(999_999)),
            Options { wait: SHORTEST_WAIT, ..base.clone() },
            Options { wait: Duration::MAX, ..base.clone() },
            Options { safety_margin: Some(20 * MS), ..base.clone() },
            Options { safety_margin: Some(250 * MS), ..base.clone() },
            Options { jitter: 200 * MS, ..base.clone() },
        ] {
            good.check().unwrap_or_else(|e| panic!("{good:?}: {e}"));
        }
    }
}
