//! The macros of the `log` crate, made safe for loggers that panic or block.
//!
//! A logger that uses `println!` panics when standard output is closed. That would end one of our threads, or abort the
//! process if it happened in a `drop` during another panic. And any logger blocks when its pipe is full. So use these
//! macros instead of the crate's: a file that logs has `use crate::base::log;`.
//!
//! A callback may end the process, and with it the queued messages. So it first [waits](wait_for_reasons) for
//! the *reasons*: warnings, errors, and whatever [`mark_as_reason`] adds. Messages after the last reason
//! delay no callback.

#[cfg(test)]
mod recorded;
mod unheard;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use ::log::{Level, LevelFilter};

#[cfg(test)]
pub(crate) use self::recorded::logged_by;
pub(crate) use self::unheard::UnheardErrors;
use super::abridge::{MAX_MESSAGE_CHARS, abridged};
use super::clock::Instant;
use super::deferred::{DeferredCalls, defer_on_this_thread, must_defer};
use super::escape_controls;
use super::panics::locked;

/// A process has one logger, so it has one queue for it.
static MESSAGES: LazyLock<Arc<DeferredCalls>> = LazyLock::new(|| DeferredCalls::new("tr-log"));
static DROPPED: AtomicU64 = AtomicU64::new(0);
/// The dropped messages that the log has not mentioned yet.
static UNMENTIONED: AtomicU64 = AtomicU64::new(0);

/// Logs a message. If the logger panics, only the message is lost.
macro_rules! log_at {
    ($level:ident, $($message:tt)+) => {{
        if ::log::Level::$level <= ::log::STATIC_MAX_LEVEL.min(::log::max_level()) {
            const TARGET: &str = $crate::base::log::target_of(module_path!());
            // Expanded here, so that the record has the caller's module and line.
            let write = |text: &str| ::log::log!(target: TARGET, ::log::Level::$level, "{text}");
            // The program's panic hook has shown the panic.
            $crate::base::caught(|| {
                $crate::base::log::deliver(format!($($message)+), ::log::Level::$level, TARGET, write);
            })
            .ok();
        }
    }};
}

macro_rules! log_error {
    ($($message:tt)+) => { $crate::base::log::log_at!(Error, $($message)+) };
}

macro_rules! log_warn {
    ($($message:tt)+) => { $crate::base::log::log_at!(Warn, $($message)+) };
}

macro_rules! log_info {
    ($($message:tt)+) => { $crate::base::log::log_at!(Info, $($message)+) };
}

macro_rules! log_debug {
    ($($message:tt)+) => { $crate::base::log::log_at!(Debug, $($message)+) };
}

macro_rules! log_trace {
    ($($message:tt)+) => { $crate::base::log::log_at!(Trace, $($message)+) };
}

/// Logs an error as [`WarningLimit::count`] says. Separate, because no lock may be held while the logger runs.
macro_rules! log_repeated {
    ($warning:expr, $error:expr) => {
        match $warning {
            None => $crate::base::log::log_at!(Debug, "{}", $error),
            Some(0) => $crate::base::log::log_at!(Warn, "{}", $error),
            Some(count) => {
                $crate::base::log::log_at!(Warn, "{}; {count} more errors since the last warning", $error)
            }
        }
    };
}

pub(crate) use {
    log_at, log_debug as debug, log_error as error, log_info as info, log_repeated as repeated,
    log_trace as trace, log_warn as warn,
};

/// The target of a module's messages. Users filter by it, so it begins with the public module that they are about.
///
/// The macros call this at compile time. Code that moves to another folder therefore builds only once its target is named here.
pub(crate) const fn target_of(module: &'static str) -> &'static str {
    if is_within(module, "taskrunner::election") || is_within(module, "taskrunner::runner") {
        module
    } else if is_within(module, "taskrunner::redis")
        || is_within(module, "taskrunner::records")
        || is_within(module, "taskrunner::jobs")
    {
        // It exports `RedisStore`, `groups` and `once_per`.
        "taskrunner::election"
    } else if is_within(module, "taskrunner::monitor::metrics") {
        "taskrunner::runner"
    } else {
        panic!("this module has no log target; give it one in log::target_of")
    }
}

const fn is_within(module: &str, parent: &str) -> bool {
    let (module, parent) = (module.as_bytes(), parent.as_bytes());
    let mut at = 0;
    while at < parent.len() && at < module.len() && module[at] == parent[at] {
        at += 1;
    }
    at == parent.len() && (at == module.len() || module[at] == b':')
}

/// Passes a message to the logger, or queues it if this thread must not wait.
pub(crate) fn deliver(message: String, level: Level, target: &'static str, write: fn(&str)) {
    let bytes = message.len();
    let write_message = move || write(&escape_controls(&abridged(&message, MAX_MESSAGE_CHARS)));
    if !must_defer() {
        return write_message();
    }
    let is_queued = MESSAGES.push(bytes, move || {
        write_message();
        if MESSAGES.is_empty()
            && let count @ 1.. = UNMENTIONED.swap(0, Ordering::Relaxed)
        {
            #[allow(clippy::disallowed_macros, reason = "the queue's thread survives a panic")]
            {
                ::log::warn!(target: target, "dropped {count} log messages, because the logger was blocked or too slow");
            }
        }
    });
    if !is_queued {
        DROPPED.fetch_add(1, Ordering::Relaxed);
        UNMENTIONED.fetch_add(1, Ordering::Relaxed);
    } else if level <= Level::Warn {
        mark_as_reason();
    }
}

/// Makes callbacks wait for the messages that are queued so far, whatever their level.
pub(crate) fn mark_as_reason() {
    MESSAGES.mark();
}

/// Waits until the logger has the reasons that are queued, but not for a logger that is already `limit`
/// behind.
pub(crate) fn wait_for_reasons(limit: Duration) {
    wait_for_reasons_unless(limit, || false);
}

/// The same for a thread whose own queue could overflow meanwhile. It goes on once `is_filling` returns true.
pub(crate) fn wait_for_reasons_unless(limit: Duration, is_filling: impl Fn() -> bool) {
    if is_on() {
        MESSAGES.wait_for_marked(limit, is_filling);
    }
}

/// Whether the program logs at all.
pub(crate) fn is_on() -> bool {
    ::log::max_level() != LevelFilter::Off
}

/// Runs a stop, which a blocked logger must not hold up. Then waits briefly for the queued messages, because the program may be
/// about to exit.
pub(crate) fn flushing<T>(stop: impl FnOnce() -> T) -> T {
    let _defers = defer_on_this_thread();
    let result = stop();
    MESSAGES.flush();
    result
}

/// How many messages this process has dropped.
pub(crate) fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Whether a warning has been logged. It has no lock, so a forked child can use it.
#[derive(Debug, Default)]
pub(crate) struct WarningFlag(AtomicBool);

impl WarningFlag {
    /// Sets the flag, and returns true only to the first caller. So check it after all other conditions.
    pub(crate) fn is_first(&self) -> bool {
        !self.0.swap(true, Ordering::Relaxed)
    }
}

/// The names that a warning has been logged for.
pub(crate) struct WarnOnce(Mutex<Vec<String>>);

impl WarnOnce {
    /// How many names are remembered. Further ones are reported every time.
    const REMEMBERED: usize = 256;

    pub(crate) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Remembers a name, and returns whether it is new.
    pub(crate) fn is_first(&self, name: &str) -> bool {
        let mut reported = locked(&self.0);
        let is_first = !reported.iter().any(|it| it == name);
        if is_first && reported.len() < Self::REMEMBERED {
            reported.push(name.to_owned());
        }
        is_first
    }
}

/// Decides which errors are logged as warnings. If they repeat themselves: at once, and then once a minute with the count.
#[derive(Debug)]
pub(crate) struct WarningLimit<K> {
    kinds: HashMap<K, Repeated>,
    /// An error that comes this long after the last one of its kind is a new one.
    pause: Duration,
}

#[derive(Debug)]
struct Repeated {
    warned_at: Instant,
    last_at: Instant,
    count: u64,
}

/// How long an error that repeats itself is only counted, until it is logged again.
const COUNTED_FOR: Duration = Duration::from_secs(60);

impl<K: Eq + Hash> WarningLimit<K> {
    pub(crate) fn new(pause: Duration) -> Self {
        Self { kinds: HashMap::new(), pause }
    }

    /// Forgets all errors, so that the next one counts as a new one.
    pub(crate) fn reset(&mut self) {
        self.kinds.clear();
    }

    /// Counts an error. Returns whether to warn of it now, and then also how many were only counted before.
    pub(crate) fn count(&mut self, kind: K, now: Instant) -> Option<u64> {
        let mut count = 0;
        if let Some(repeated) = self.kinds.get_mut(&kind) {
            let is_new = now.saturating_duration_since(repeated.last_at) >= self.pause;
            repeated.last_at = now;
            if !is_new && now.saturating_duration_since(repeated.warned_at) < COUNTED_FOR {
                repeated.count += 1;
                return None;
            }
            count = repeated.count;
        }
        self.kinds.insert(kind, Repeated { warned_at: now, last_at: now, count: 0 });
        Some(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_that_repeats_itself_is_a_warning_once_a_minute_and_a_new_one_at_once() {
        let second = |second: u64| Instant::from_millis(second * 1000);
        let mut limit = WarningLimit::new(Duration::from_secs(12));
        assert_eq!(limit.count("one", second(0)), Some(0));
        assert_eq!(limit.count("another", second(1)), Some(0), "each kind is counted by itself");
        for at in (6..60).step_by(6) {
            assert_eq!(limit.count("one", second(at)), None, "{at}");
        }
        assert_eq!(limit.count("one", second(60)), Some(9));
        assert_eq!(limit.count("one", second(66)), None);
        assert_eq!(
            limit.count("one", second(78)),
            Some(1),
            "after 12 s without an error, this is a new outage"
        );
        assert_eq!(limit.count("one", second(79)), None);
        limit.reset();
        assert_eq!(limit.count("one", second(80)), Some(0));
    }
}
