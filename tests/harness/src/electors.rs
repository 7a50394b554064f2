//! Electors with the settings that most tests use, and helpers that wait for them.

#[cfg(unix)]
mod on_server;

use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use taskrunner::election::{
    Builder, Elector, ErrorKind, Event, Leadership, LeaseStore, MemoryStore, Operation, Reason, RedisStore,
    Strict, WorkResult, inspect,
};

#[cfg(unix)]
pub use self::on_server::*;
use super::prefix::lease_prefix;
use super::{CAP, eventually, wait_until};

pub const MS: Duration = Duration::from_millis(1);

/// The store at this URL, with the [`lease_prefix`] of this test run.
pub fn store_at(url: &str) -> RedisStore {
    let store = RedisStore::open(url).expect("a good url");
    match lease_prefix() {
        Some(prefix) => store.with_lease_prefix(prefix),
        None => store,
    }
}

pub fn builder(url: &str, group: &str) -> Builder {
    Elector::builder(store_at(url), group)
}

/// A ttl so long that the lease does not expire and is not renewed within [`CAP`]: whatever happens has another cause.
pub const LONG: Duration = Duration::from_secs(120);

/// An elector that, once it leads or follows, does nothing by itself for longer than [`CAP`].
pub fn long_lease(url: &str, group: &str) -> Builder {
    builder(url, group).ttl(LONG).wait(2 * LONG)
}

/// The ttl for a term that must last through regular renewals. A stall of two seconds costs neither a call nor the term.
pub const SAFE_TTL: Duration = Duration::from_secs(5);

/// Lets stops take as long as [`CAP`]. With a short ttl they would give up during a stall. The grace period counts only
/// for an elector that has leader work.
pub fn patient(builder: Builder) -> Builder {
    builder.grace_period(CAP).lead(idles)
}

/// Leader work that only keeps its term.
pub fn idles(leadership: Leadership) -> WorkResult {
    leadership.lost().recv().ok();
    Ok(())
}

/// An elector whose terms are so short that a stall can end one at any time, which the test must allow for.
pub fn expiring(url: &str, group: &str, ttl: Duration) -> Builder {
    patient(builder(url, group).ttl(ttl).wait(ttl / 4))
}

/// Runs independent cases at the same time, for tests that mostly wait.
pub fn side_by_side<T: Send>(cases: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| test(case));
        }
    });
}

/// Waits until the elector leads.
#[track_caller]
pub fn leads(elector: &Elector) -> Leadership {
    elector.wait_for_leadership(CAP).unwrap_or_else(|error| panic!("{}", error.to_string()))
}

/// Waits until the elector knows that another one holds the lease, and returns that one's id.
#[track_caller]
pub fn follows(elector: &Elector) -> String {
    eventually(CAP, || match elector.status().leader {
        Some(leader) if leader.id != elector.id() => Ok(leader.id),
        other => Err(other),
    })
}

/// Waits for an event for which `pick` returns a value, and discards the events before it.
#[track_caller]
pub fn next<T>(events: &Receiver<Event>, what: &str, mut pick: impl FnMut(&Event) -> Option<T>) -> T {
    let until = Instant::now() + CAP;
    let mut seen = Vec::new();
    loop {
        match events.recv_deadline(until) {
            Ok(event) => match pick(&event) {
                Some(found) => return found,
                None => seen.push(event),
            },
            Err(error) => panic!("no event {what} within {CAP:?} ({error}); these came: {seen:?}"),
        }
    }
}

/// For [`next`]: the token and the reason of a demotion.
pub fn demotion(event: &Event) -> Option<(u64, Reason)> {
    match event {
        Event::Demoted(demotion) => Some((demotion.token, demotion.reason)),
        _ => None,
    }
}

/// Waits until the elector has had at least this many errors in total.
#[track_caller]
pub fn wait_for_errors(elector: &Elector, count: u64) {
    eventually(CAP, || match elector.status().counters.errors {
        errors if errors >= count => Ok(()),
        errors => Err(errors),
    });
}

/// Waits until this many more renewals of the elector have succeeded.
#[track_caller]
pub fn renews(elector: &Elector, times: u64) {
    let from = elector.status().counters.renewals;
    eventually(CAP, || match elector.status().counters.renewals {
        now if now >= from + times => Ok(()),
        now => Err(now - from),
    });
}

/// Waits for a renewal that was due, as opposed to an early one, whose failure would not end the term.
#[track_caller]
pub fn renews_when_due(leader: &Elector, ttl: Duration) {
    let renewed_at = || leader.status().renewed_at.expect("it has led");
    let due = renewed_at() + ttl / 2;
    wait_until(|| renewed_at() >= due);
}

/// Waits until the elector has begun this many more attempts.
#[track_caller]
pub fn attempts(elector: &Elector, times: u64) {
    let from = elector.status().counters.attempts;
    wait_until(|| elector.status().counters.attempts >= from + times);
}

/// The lease key of a group, computed without touching the test's server.
pub fn key_of(group: &str) -> String {
    if let Some(prefix) = lease_prefix() {
        return format!("{prefix}{group}");
    }
    inspect(&MemoryStore::new(), group).expect("a valid name").key
}

/// The term key that belongs to a lease key.
pub fn term_of(key: &str) -> String {
    beside(key, "term")
}

/// Another key of the group with this lease key.
pub fn beside(key: &str, suffix: &str) -> String {
    if lease_prefix().is_some() { format!("{key}:{{{key}}}:{suffix}") } else { format!("{{{key}}}:{suffix}") }
}

/// The token of a promotion.
pub fn promoted(event: &Event) -> Option<u64> {
    match event {
        Event::Promoted(leadership) => Some(leadership.token()),
        _ => None,
    }
}

/// An elector whose ttl is so long that a slow machine costs it no term.
pub fn steady(store: &MemoryStore) -> Builder {
    Elector::builder(store.clone(), "stress").ttl(Duration::from_secs(60)).wait(10 * MS)
}

/// An elector whose takeovers by expiry or by polling are much slower than those by a release notification.
pub fn slow(store: &MemoryStore) -> Builder {
    Elector::builder(store.clone(), "group").ttl(2 * CAP).wait(4 * CAP)
}

pub fn strict_builder(store: impl LeaseStore + 'static, strict: Strict) -> Builder {
    patient(Elector::builder(store, "group"))
        .ttl(200 * MS)
        .wait(200 * MS)
        .jitter(Duration::ZERO)
        .strict(strict)
}

/// Receives the errors with the numbers `nths`, counted from 1, of an elector that was started at `started`. Each
/// must be permanent and name one of the causes, and they must be at least `wait` apart.
#[track_caller]
pub fn expect_configuration_errors(
    elector: &Elector,
    started: Instant,
    wait: Duration,
    nths: std::ops::RangeInclusive<u32>,
    causes: &[&str],
) {
    for nth in nths {
        // The subscription to release notifications reports errors of its own, at its own times.
        let received = || elector.on_error().recv_timeout(CAP).expect("an error is reported");
        let error =
            std::iter::repeat_with(received).find(|error| error.operation() != Some(Operation::Subscribe));
        let error = error.expect("the iterator never ends");
        let chain = error.to_string();
        assert_eq!(error.kind(), ErrorKind::Permanent, "{chain}");
        assert!(causes.iter().any(|cause| chain.contains(cause)), "{chain} names none of {causes:?}");
        // The first error comes at once, and each other one `wait` after the one before: never earlier than this.
        assert!(started.elapsed() >= wait * (nth - 1), "error {nth} came after {:?}", started.elapsed());
    }
}
