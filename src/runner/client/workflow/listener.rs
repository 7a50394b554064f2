//! The thread that wakes the callers who wait for one queue's results and batches. They share its one connection.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::base::{Instant, locked, log, named_thread};
use crate::redis::{CallError, ErrorClass, Outcome};
use crate::runner::error::Error;
use crate::runner::shared::wakeups::Wakeup;
use crate::runner::store::{Notification, QueueStore, RecordName, Subscriber};
use crate::runner::threads::StopSignal;

/// How long the thread stays after the last wait, so that the next one need not connect.
const LINGER: Duration = Duration::from_secs(10);
/// How often it checks whether it is still needed.
const CHECK_EVERY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(in crate::runner::client) struct EndListener(Mutex<Waiters>);

#[derive(Default)]
struct Waiters {
    /// By the record's name and a serial number.
    wakeups: BTreeMap<(String, u64), Wakeup>,
    serial: u64,
    left_at: Option<Instant>,
    has_thread: bool,
    /// The thread's last attempt to subscribe did not reach the server.
    is_unreachable: bool,
}

/// One caller's interest in a record, until it is dropped.
pub(in crate::runner::client) struct Waiter<'a> {
    pub(in crate::runner::client) wakeup: Wakeup,
    listener: &'a EndListener,
    key: (String, u64),
}

impl EndListener {
    /// From now on, the waiter is woken whenever the record may have become ready.
    pub(in crate::runner::client) fn register<'a>(
        self: &'a Arc<Self>,
        store: &QueueStore,
        stop: &Arc<StopSignal>,
        name: RecordName<'_>,
    ) -> Result<Waiter<'a>, Error> {
        let mut waiters = self.waiters();
        if !waiters.has_thread {
            let (listener, subscriber, stop) =
                (Arc::clone(self), Subscriber::to_results(store)?, Arc::clone(stop));
            named_thread("tr-results")
                .spawn(move || listener.listen(subscriber, &stop))
                .map_err(|error| Error::system("a thread", error))?;
            waiters.has_thread = true;
        }
        waiters.serial += 1;
        let (key, wakeup) = ((name.to_string(), waiters.serial), Wakeup::default());
        waiters.wakeups.insert(key.clone(), wakeup.clone());
        Ok(Waiter { wakeup, listener: self, key })
    }

    /// Whether the thread keeps trying to reach the server. It wakes all waiters once it has.
    pub(in crate::runner::client) fn is_reconnecting(&self) -> bool {
        let waiters = self.waiters();
        waiters.has_thread && waiters.is_unreachable
    }

    fn listen(self: Arc<Self>, mut subscriber: Subscriber, stop: &StopSignal) {
        let warning = log::WarningFlag::default();
        subscriber.listen(stop, CHECK_EVERY, |notification| {
            match notification {
                Notification::Subscribed => self.waiters().wake_all(),
                Notification::Message(_, name) => {
                    let keys = (name.clone(), 0)..(name, u64::MAX);
                    self.waiters().wakeups.range(keys).for_each(|(_, wakeup)| wakeup.wake());
                }
                Notification::Failed(error) => {
                    self.waiters().note_failure(&error);
                    if warning.is_first() {
                        log::warn!("could not listen for results, so they may arrive seconds late: {error}");
                    }
                }
                Notification::Nothing => {}
            }
            // With no other reference left, the client has been dropped.
            Arc::strong_count(&self) > 1 && self.keeps_thread()
        });
    }

    fn keeps_thread(&self) -> bool {
        let mut waiters = self.waiters();
        waiters.has_thread =
            !waiters.wakeups.is_empty() || waiters.left_at.is_some_and(|at| at.elapsed() < LINGER);
        waiters.has_thread
    }

    fn waiters(&self) -> MutexGuard<'_, Waiters> {
        locked(&self.0)
    }
}

impl Waiters {
    /// The server has answered, and any record may have become ready meanwhile.
    fn wake_all(&mut self) {
        self.is_unreachable = false;
        self.wakeups.values().for_each(Wakeup::wake);
    }

    fn note_failure(&mut self, error: &CallError) {
        if error.outcome() == Outcome::NotSent && error.class() != ErrorClass::Permanent {
            self.is_unreachable = true;
        } else if self.is_unreachable {
            self.wake_all();
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut waiters = self.listener.waiters();
        waiters.wakeups.remove(&self.key);
        waiters.left_at = Some(Instant::now());
    }
}
