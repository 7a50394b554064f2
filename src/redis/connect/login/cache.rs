//! What the refreshes have returned, what the server has accepted, and when the next refresh may begin. It has no thread,
//! and reads no clock.

use std::time::Duration;

use crate::base::{Backoff, Instant};
use crate::redis::endpoint::server::Credentials;
use crate::redis::error::CallError;

/// The pauses after refreshes that were early or have failed. A provider may create a user for each one.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(100), Duration::from_secs(60));

/// The longest pause while the login itself is at stake. With the default ttl, that keeps the bound of a recovery.
const LONGEST_URGENT_PAUSE: Duration = Duration::from_secs(5);

/// Why a connection wants a refresh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefreshCause {
    /// It is about to use the credentials.
    Routine,
    /// The server has refused the login.
    Refused,
    /// The server has refused a command, or a login whose fallback works. A program can work like that for good.
    Denied,
}

/// Of two refreshes that overlap, the one that began later counts.
#[derive(Clone, Default)]
pub(super) struct LoginCache {
    last_good: Option<Issued>,
    /// The login that the server accepted last. Once that is refused or expires, the next one takes its place.
    ///
    /// A new login can take a while to become valid. Without this, each could be replaced before it works.
    fallback: Option<Issued>,
    last_ended: Option<EndedRefresh>,
    /// The time of the first refusal since the last successful login.
    refused_since: Option<Instant>,
    /// `None` after a refresh that was due and has succeeded, unless logins are being refused.
    backoff: Option<Backoff>,
}

#[derive(Clone)]
struct Issued {
    credentials: Credentials,
    /// When their refresh began. Their lifetime counts from then.
    at: Instant,
    was_accepted: bool,
}

#[derive(Clone)]
struct EndedRefresh {
    began_at: Instant,
    ended_at: Instant,
    failure: Option<CallError>,
    /// The backoff that follows it.
    pause: Duration,
}

impl LoginCache {
    pub(super) fn record(&mut self, result: Result<Credentials, CallError>, began_at: Instant, now: Instant) {
        if self.last_ended.as_ref().is_none_or(|last| last.began_at <= began_at) {
            let pause = if result.is_ok() && self.is_due(began_at) && self.refused_since.is_none() {
                self.backoff = None;
                Duration::ZERO
            } else {
                self.backoff.get_or_insert(BACKOFF).next()
            };
            let failure = result.as_ref().err().cloned();
            self.last_ended = Some(EndedRefresh { began_at, ended_at: now, failure, pause });
        }

        if let Ok(credentials) = result
            && self.last_good.as_ref().is_none_or(|last| last.at <= began_at)
        {
            self.last_good = Some(Issued { credentials, at: began_at, was_accepted: false });
            if self.fallback(now).is_none() {
                self.fallback.clone_from(&self.last_good);
            }
        }
    }

    pub(super) fn note_accepted(&mut self, login: &Credentials) {
        self.refused_since = None;
        if let Some(issued) = self.last_good.iter().chain(&self.fallback).find(|it| it.is(login)) {
            self.fallback = Some(Issued { was_accepted: true, ..issued.clone() });
        }
    }

    pub(super) fn note_refused(&mut self, login: &Credentials, now: Instant) {
        self.refused_since.get_or_insert(now);
        if self.fallback.as_ref().is_some_and(|it| it.is(login) && it.was_accepted) {
            self.fallback = self.last_good.clone().filter(|last| !last.is(login));
        }
    }

    /// The login to try when the last one is refused. Only a login within its lifetime qualifies.
    pub(super) fn fallback(&self, now: Instant) -> Option<&Credentials> {
        let Issued { credentials, at, .. } = self.fallback.as_ref()?;
        (now < *at + credentials.lifetime?).then_some(credentials)
    }

    /// For how long the server has refused every login.
    pub(super) fn refused_for(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.refused_since.unwrap_or(now))
    }

    pub(super) fn forget_credentials(&mut self) {
        self.last_good = None;
    }

    pub(super) fn credentials(&self) -> Option<&Credentials> {
        self.last_good.as_ref().map(|last| &last.credentials)
    }

    pub(super) fn has_lifetime(&self) -> bool {
        self.credentials().is_some_and(|last| last.lifetime.is_some())
    }

    /// Why the last refresh failed, if it did.
    pub(super) fn failure(&self) -> Option<CallError> {
        self.last_ended.as_ref()?.failure.clone()
    }

    /// Whether a refresh has both begun and ended since then.
    pub(super) fn was_refreshed_since(&self, since: Instant) -> bool {
        self.last_ended.as_ref().is_some_and(|last| last.began_at >= since)
    }

    /// Whether a refresh may begin at this time. Without a lifetime, it always may.
    pub(super) fn allows_refresh(&self, cause: RefreshCause, at: Instant) -> bool {
        let Some(last) = self.last_ended.as_ref().filter(|_| self.has_lifetime()) else { return true };
        let has_paused = at >= last.ended_at + last.pause.min(LONGEST_URGENT_PAUSE);
        let is_working = last.failure.is_none() && self.refused_since.is_none();
        match cause {
            RefreshCause::Routine => self.is_due(at) && (is_working || has_paused),
            RefreshCause::Refused => has_paused,
            RefreshCause::Denied => at >= last.ended_at + last.pause,
        }
    }

    /// Whether a call should wait for a routine refresh. With a lifetime, that is worth it only near the expiry, and only
    /// while the function works.
    pub(super) fn should_wait(&self, now: Instant) -> bool {
        self.after_quarters(3).is_none_or(|near_expiry| now >= near_expiry && self.failure().is_none())
    }

    fn is_due(&self, now: Instant) -> bool {
        self.after_quarters(2).is_none_or(|halfway| now >= halfway)
    }

    /// When this many quarters of the lifetime have passed, if there is one.
    fn after_quarters(&self, quarters: u32) -> Option<Instant> {
        let last = self.last_good.as_ref()?;
        Some(last.at + last.credentials.lifetime? / 4 * quarters)
    }
}

impl Issued {
    fn is(&self, login: &Credentials) -> bool {
        self.credentials.is_same_login(login)
    }
}

#[cfg(test)]
mod tests {
    use super::RefreshCause::{Denied, Refused, Routine};
    use super::*;

    const AT: fn(u64) -> Instant = Instant::from_millis;
    const HOUR: Duration = Duration::from_secs(3600);
    const HALF_HOUR_MS: u64 = 1_800_000;

    fn login(lifetime: Duration) -> Credentials {
        Credentials::new(None, "token").valid_for(lifetime)
    }

    fn cache_with(credentials: Credentials) -> LoginCache {
        let mut cache = LoginCache::default();
        cache.record(Ok(credentials), AT(0), AT(0));
        cache
    }

    /// Refreshes as soon as the cache allows it. Returns the pause before each refresh, in milliseconds.
    fn pauses<const N: usize>(
        cache: &mut LoginCache,
        cause: RefreshCause,
        result: &Result<Credentials, CallError>,
    ) -> [u64; N] {
        [(); N].map(|()| {
            let last = cache.last_ended.as_ref().expect("a first refresh").ended_at;
            let after = |pause| last + Duration::from_millis(pause);
            let mut pauses = (0..=HALF_HOUR_MS).step_by(50);
            let pause = pauses.find(|pause| cache.allows_refresh(cause, after(*pause))).expect("a refresh");
            cache.record(result.clone(), after(pause), after(pause));
            pause
        })
    }

    #[test]
    fn without_a_lifetime_every_refresh_is_allowed_and_awaited() {
        let mut cache = cache_with(Credentials::new(None, "password"));
        for cause in [Routine, Refused, Denied] {
            assert_eq!(pauses(&mut cache, cause, &Err(CallError::not_sent("down"))), [0; 3]);
            assert!(cache.should_wait(AT(0)));
        }
    }

    #[test]
    fn a_login_is_refreshed_halfway_and_calls_wait_only_in_its_last_quarter() {
        let mut cache = cache_with(login(HOUR));
        assert_eq!([44, 45].map(|minutes| cache.should_wait(AT(minutes * 60_000))), [false, true]);
        assert_eq!(pauses(&mut cache, Routine, &Ok(login(HOUR))), [HALF_HOUR_MS; 2]);
    }

    #[test]
    fn extreme_lifetimes_cause_no_storm_and_no_overflow() {
        let expired = login(Duration::ZERO);
        assert_eq!(pauses(&mut cache_with(expired.clone()), Routine, &Ok(expired)), [250; 2]);
        assert!(!cache_with(login(Duration::MAX)).should_wait(AT(u64::MAX)));
    }

    #[test]
    fn early_refreshes_back_off_until_a_login_lasts() {
        let mut cache = cache_with(login(HOUR));
        let new = Ok(login(HOUR));
        assert_eq!(pauses(&mut cache, Refused, &new), [0, 100, 200, 400, 800, 1600, 3200, 5000, 5000]);
        assert_eq!(pauses(&mut cache, Denied, &new), [25_600, 51_200, 60_000]);
        assert_eq!(pauses(&mut cache, Routine, &new), [HALF_HOUR_MS]);
        assert_eq!(pauses(&mut cache, Refused, &new), [0, 100]);
    }

    #[test]
    fn a_failing_function_backs_off_and_delays_no_call() {
        let mut cache = cache_with(login(HOUR));
        assert_eq!(pauses(&mut cache, Routine, &Err(CallError::not_sent("down"))), [HALF_HOUR_MS, 100, 200]);
        assert!(!cache.should_wait(AT(0) + HOUR));
    }

    #[test]
    fn refreshes_of_an_expired_token_back_off_until_a_login_is_accepted() {
        let expired = login(Duration::ZERO);
        let result = Ok(expired.clone());
        let mut cache = cache_with(expired.clone());
        cache.note_refused(&expired, AT(0));
        assert_eq!(pauses(&mut cache, Routine, &result), [250, 250, 250, 400, 800, 1600, 3200, 5000]);
        cache.note_accepted(&expired);
        assert_eq!(pauses(&mut cache, Routine, &result), [250; 2]);
    }

    #[test]
    fn the_fallback_stays_until_it_stops_working_or_expires() {
        let [old, next, last] =
            ["old", "next", "last"].map(|it| Credentials::new(Some(it), it).valid_for(HOUR));
        let mut cache = cache_with(old.clone());
        cache.note_accepted(&old);
        cache.record(Ok(next.clone()), AT(1), AT(1));
        cache.note_refused(&next, AT(1));
        assert_eq!(cache.fallback(AT(1)), Some(&old));

        cache.note_refused(&old, AT(2));
        cache.record(Ok(last), AT(2), AT(2));
        cache.note_refused(&next, AT(2));
        assert_eq!(cache.fallback(AT(2)), Some(&next));
        assert_eq!(cache.fallback(AT(1) + HOUR), None);
        assert_eq!(cache_with(Credentials::new(None, "no lifetime")).fallback(AT(0)), None);
    }
}
