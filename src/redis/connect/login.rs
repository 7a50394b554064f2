//! The credentials that a program's function provides. A *refresh* is one call of that function.
//!
//! All connections of an endpoint share the last good credentials and the running refresh. A new connection waits briefly
//! for a refresh, and then tries the last credentials. If there are none, or the server refuses them, it waits for as long
//! as its deadline allows.
//!
//! This file has the threads and the waits. [`cache`] keeps the results, and says when the next refresh may begin.

mod cache;

use std::error::Error as _;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io, mem};

use self::cache::{LoginCache, RefreshCause};
use super::lookup::{Lookups, RunningLookup};
use crate::base::{Instant, PerProcess, caught, defer_on_this_thread, locked, log};
use crate::redis::deadline::Deadline;
use crate::redis::endpoint::server::Credentials;
use crate::redis::error::{CallError, ErrorClass};

const DOING: &str = "getting the credentials";

/// A refresh that outlasts the default call limit is *overdue*. It may never return, so it must not hold up the whole store.
const OVERDUE_AFTER: Duration = Duration::from_secs(2);

/// For this long after the first refused login, a running refresh makes the error transient.
const REFUSAL_GRACE: Duration = Duration::from_secs(5);

/// While waiting for one refresh, how often to check whether it is overdue or another has ended.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The last credentials, those of a refresh that was already running, and those of a new one.
const MAX_LOGINS: usize = 3;

/// An endpoint's function for credentials, and what it has returned.
pub(in crate::redis) struct Login {
    function: Box<dyn Fn() -> io::Result<Credentials> + Send + Sync>,
    state: PerProcess<Mutex<LoginState>>,
}

/// One connector's use of a [`Login`]. It never has two refreshes of its own.
///
/// All handles together have no limit, since enough hung calls would then shut the store out for good.
#[derive(Debug)]
pub(in crate::redis) struct LoginHandle {
    login: Arc<Login>,
    /// Counts the refreshes that this handle has started.
    lookups: Lookups,
}

#[derive(Default)]
struct LoginState {
    cache: LoginCache,
    /// The oldest first. All but the last are overdue, so no two have begun at the same time.
    running: Vec<Refresh>,
    /// Whether an overdue refresh was logged since the last one that ended in time.
    has_warned_of_delay: bool,
    handles: usize,
}

#[derive(Clone)]
struct Refresh {
    began_at: Instant,
    started_by: Lookups,
    thread: Arc<RunningLookup<()>>,
}

impl Login {
    pub(in crate::redis) fn new(
        function: impl Fn() -> io::Result<Credentials> + Send + Sync + 'static,
    ) -> Self {
        Self { function: Box::new(function), state: PerProcess::default() }
    }

    /// A forked child keeps the credentials, since it may have dropped the privileges that the function needs.
    fn state(&self) -> MutexGuard<'_, LoginState> {
        locked(self.state.get_or(|inherited| {
            let cache = inherited.try_lock().map(|state| state.cache.clone()).unwrap_or_default();
            Mutex::new(LoginState { cache, ..LoginState::default() })
        }))
    }

    /// Calls the function and records its result, whether or not anybody still waits for it.
    fn refresh(&self, began_at: Instant) {
        let result = match caught(&self.function) {
            Ok(result) => {
                result.map_err(|error| CallError::not_sent(format!("{DOING} failed")).with_source(error))
            }
            // The program's panic hook has shown the message, which may contain a secret.
            Err(_) => Err(CallError::not_sent(format!("{DOING} panicked"))),
        };

        let mut state = self.state();
        state.running.retain(|refresh| refresh.began_at != began_at);
        if began_at.elapsed() < OVERDUE_AFTER {
            state.has_warned_of_delay = false;
        }
        let was_working = state.cache.failure().is_none() && state.cache.credentials().is_some();
        state.cache.record(result, began_at, Instant::now());
        let failure = state.cache.failure();
        drop(state);

        // This failure reaches no caller while the last credentials work.
        if was_working && let Some(error) = &failure {
            let _defers = defer_on_this_thread();
            let cause = error.source().unwrap_or(error);
            log::warn!("{DOING} failed, so any earlier ones stay in use: {cause}");
        }
    }
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Login")
    }
}

impl LoginHandle {
    pub(in crate::redis) fn new(login: &Arc<Login>, lookups: &Lookups) -> Self {
        let mut state = login.state();
        // A program that has stopped everything while the function hangs starts afresh. So it gets either new credentials
        // or an error about the hang.
        if state.handles == 0 && state.is_hanging() && !state.cache.has_lifetime() {
            state.cache.forget_credentials();
        }
        state.handles += 1;
        Self { login: Arc::clone(login), lookups: lookups.clone() }
    }

    /// Calls `log_in` with the present credentials, and again if the server refuses them and a refresh has others.
    ///
    /// `fall_back_at` is when to stop waiting for a refresh and try the last credentials.
    pub(in crate::redis) fn log_in<T>(
        &self,
        fall_back_at: &Deadline,
        deadline: &Deadline,
        log_in: impl Fn(&Credentials) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let since = Instant::now();
        let mut credentials = match self.current(fall_back_at) {
            Some(credentials) => credentials,
            None => self.wait_for_first(since, deadline)?,
        };

        let mut logins = 0;
        loop {
            logins += 1;
            match self.try_with_fallback(&credentials, &log_in) {
                Err(refusal) if refusal.is_login_refused() && logins < MAX_LOGINS => {
                    credentials = self.replace(&credentials, refusal, since, deadline)?;
                }
                // The wait for these credentials may have left too little time to connect.
                Err(error) if logins > 1 && error.class() == ErrorClass::Transient => {
                    return Err(error.with_late_credentials());
                }
                result => return result,
            }
        }
    }

    /// Whether other credentials have replaced these. It refreshes only credentials that have a lifetime.
    pub(in crate::redis) fn has_replaced(&self, old: &Credentials, deadline: &Deadline) -> bool {
        if self.state().cache.has_lifetime() {
            self.current(deadline);
        }
        self.state().cache.credentials().is_some_and(|last| !last.is_same_login(old))
    }

    /// Whether the function names another user by now. Fails if it does not answer in time.
    pub(in crate::redis) fn asks_for_other_user(
        &self,
        user: Option<&str>,
        deadline: &Deadline,
    ) -> Result<bool, CallError> {
        let is_other = |new: &Credentials| new.user.as_deref() != user;
        Ok(self.wait_for(is_other, RefreshCause::Denied, Instant::now(), deadline)?.is_some())
    }

    /// The last credentials, without a refresh.
    pub(in crate::redis) fn last_credentials(&self) -> Option<Credentials> {
        self.state().cache.credentials().cloned()
    }

    /// Whether the last credentials name another user.
    pub(in crate::redis) fn knows_other_user(&self, user: Option<&str>) -> bool {
        self.state().cache.credentials().is_some_and(|last| last.user.as_deref() != user)
    }

    /// The last credentials, if there are any. If they may be outdated, a refresh gets until the deadline to replace them.
    fn current(&self, deadline: &Deadline) -> Option<Credentials> {
        self.state().cache.credentials()?;
        self.warn_if_hanging();
        let refresh = self.join_or_start(&mut self.state(), RefreshCause::Routine);
        let should_wait = self.state().cache.should_wait(Instant::now());
        let waited = match refresh {
            Ok(Some(refresh)) if should_wait => {
                refresh.thread.wait(DOING, &deadline.at_most((refresh.began_at + OVERDUE_AFTER).time_left()))
            }
            other => other.map(drop),
        };
        self.warn_if_hanging();

        let failure = self.state().cache.failure();
        if let Some(error) = waited.err().or(failure) {
            log::debug!("{error}; using the last result");
        }
        self.state().cache.credentials().cloned()
    }

    /// Waits for any credentials. The error says why the function has provided none.
    fn wait_for_first(&self, since: Instant, deadline: &Deadline) -> Result<Credentials, CallError> {
        let result = self.wait_for(|_| true, RefreshCause::Routine, since, deadline);
        match (result, self.state().cache.failure()) {
            (Ok(Some(credentials)), _) => Ok(credentials),
            (Ok(None), None) => Err(CallError::not_sent(format!("{DOING} failed"))),
            (Ok(None), Some(error)) | (Err(error), None) => Err(error),
            // A function that always fails late would otherwise never show its error.
            (Err(timeout), Some(failure)) => Err(timeout.with_source(failure)),
        }
    }

    /// Tries these credentials, and after a refusal the cache's fallback. The cache learns each outcome.
    fn try_with_fallback<T>(
        &self,
        credentials: &Credentials,
        log_in: impl Fn(&Credentials) -> Result<T, CallError>,
    ) -> Result<T, CallError> {
        let try_login = |login: &Credentials| {
            let result = log_in(login);
            match &result {
                Ok(_) => self.state().cache.note_accepted(login),
                Err(error) if error.is_login_refused() => {
                    self.state().cache.note_refused(login, Instant::now());
                }
                Err(_) => {}
            }
            result
        };

        let result = try_login(credentials);
        let fallback = self.state().cache.fallback(Instant::now()).cloned();
        match (result, fallback) {
            (Err(error), Some(other)) if error.is_login_refused() && !other.is_same_login(credentials) => {
                let done = try_login(&other)?;
                // The refused login may never work. If no refresh can start now, the next refusal tries again.
                self.join_or_start(&mut self.state(), RefreshCause::Denied).ok();
                Ok(done)
            }
            (result, _) => result,
        }
    }

    /// Waits for other credentials than the refused ones. The error is permanent if the function has no others, if it
    /// hangs, or if the backoff allows no refresh in time.
    fn replace(
        &self,
        refused: &Credentials,
        refusal: CallError,
        since: Instant,
        deadline: &Deadline,
    ) -> Result<Credentials, CallError> {
        let result = self.wait_for(|new| !new.is_same_login(refused), RefreshCause::Refused, since, deadline);
        let error = match self.state().cache.failure() {
            Some(failure) => failure.after_refusal(&refusal),
            None => refusal,
        };
        let refused_for = self.state().cache.refused_for(Instant::now());
        match result {
            Ok(Some(new)) => Ok(new),
            Err(timeout) if refused_for < REFUSAL_GRACE => Err(timeout.during_refresh(error)),
            Ok(None) | Err(_) => Err(error),
        }
    }

    /// Waits for credentials that the caller can use. Returns `None` once a new refresh has ended without them, or if the
    /// backoff allows none soon. A refresh that began before `since` is not new, because it may have missed a change.
    fn wait_for(
        &self,
        is_useful: impl Fn(&Credentials) -> bool,
        cause: RefreshCause,
        since: Instant,
        deadline: &Deadline,
    ) -> Result<Option<Credentials>, CallError> {
        // A backoff must leave time for the refresh and the login.
        let start_by = deadline.share(4).at();
        loop {
            let mut state = self.state();
            let useful = state.cache.credentials().cloned().filter(&is_useful);
            let starts_too_late = !state.cache.allows_refresh(cause, start_by.max(Instant::now()));
            if useful.is_some() || state.cache.was_refreshed_since(since) || starts_too_late {
                return Ok(useful);
            }
            if deadline.remaining().is_none() {
                return Err(CallError::too_slow(DOING, deadline).with_late_credentials());
            }
            let refresh = self.join_or_start(&mut state, cause)?;
            drop(state);

            let Some(refresh) = refresh else {
                deadline.pause(CHECK_INTERVAL).ok();
                continue;
            };
            let next_check = deadline.at_most(CHECK_INTERVAL);
            if let Err(error) = refresh.thread.wait(DOING, &next_check)
                && next_check.remaining().is_some()
            {
                return Err(error);
            }
        }
    }

    /// The refresh to wait for: one that is not overdue, or else this handle's own, or else a new one if the cache allows it.
    fn join_or_start(
        &self,
        state: &mut LoginState,
        cause: RefreshCause,
    ) -> Result<Option<Refresh>, CallError> {
        let can_join = |refresh: &&Refresh| !refresh.is_overdue() || refresh.started_by.is(&self.lookups);
        let running = state.running.iter().rfind(can_join);
        let began_at = Instant::now();
        if running.is_some() || !state.cache.allows_refresh(cause, began_at) {
            return Ok(running.cloned());
        }

        // With a lifetime, a refresh can be running at any time, so it must not fail a stop.
        let lookups = if state.cache.has_lifetime() { &Lookups::default() } else { &self.lookups };
        let login = Arc::clone(&self.login);
        let thread = RunningLookup::start("tr-credentials", DOING, lookups, move || {
            login.refresh(began_at);
            Ok(())
        })?;
        state.running.push(Refresh { began_at, started_by: self.lookups.clone(), thread });
        Ok(state.running.last().cloned())
    }

    fn warn_if_hanging(&self) {
        let mut state = self.state();
        let should_warn = state.is_hanging() && !mem::replace(&mut state.has_warned_of_delay, true);
        drop(state);
        if should_warn {
            log::warn!(
                "{DOING} has taken over {OVERDUE_AFTER:?}, so the earlier ones stay in use; give the function a timeout"
            );
        }
    }

    fn state(&self) -> MutexGuard<'_, LoginState> {
        self.login.state()
    }
}

impl Drop for LoginHandle {
    fn drop(&mut self) {
        self.state().handles -= 1;
    }
}

impl LoginState {
    /// Whether the refresh that began last is overdue.
    fn is_hanging(&self) -> bool {
        self.running
            .last()
            .is_some_and(|last| last.is_overdue() && !self.cache.was_refreshed_since(last.began_at))
    }
}

impl Refresh {
    fn is_overdue(&self) -> bool {
        self.began_at.elapsed() >= OVERDUE_AFTER
    }
}
