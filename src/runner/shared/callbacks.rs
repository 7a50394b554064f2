//! The thread that calls the user's callbacks, so that a slow one never delays the task runner.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};

use crate::base::log::{self, WarningLimit};
use crate::base::{Instant, caught, locked};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::Measurement;

/// How many events wait for slow callbacks. Further ones are dropped and counted.
const MAX_WAITING: usize = 256;

type EventCallback<T> = Option<Box<dyn FnMut(&T) + Send>>;

/// The user's callbacks, except that for failed tasks, which a worker calls.
#[derive(Default)]
pub(crate) struct EventCallbacks {
    pub(crate) error: EventCallback<Error>,
    pub(crate) long_queue: EventCallback<Measurement>,
    pub(crate) measured: EventCallback<Measurement>,
}

/// What a callback is called with.
#[derive(Clone, Debug)]
pub(crate) enum CallbackEvent {
    Error(Error),
    LongQueue(Measurement),
    Measured(Measurement),
}

impl EventCallbacks {
    /// Calls the callbacks until the queue is closed and empty.
    pub(crate) fn run(mut self, events: &Receiver<CallbackEvent>) {
        let mut panics = WarningLimit::new(WARNING_PAUSE);
        for event in events {
            let call = || match &event {
                CallbackEvent::Error(error) => self.error.iter_mut().for_each(|callback| callback(error)),
                CallbackEvent::LongQueue(found) => {
                    self.long_queue.iter_mut().for_each(|callback| callback(found));
                }
                CallbackEvent::Measured(found) => {
                    self.measured.iter_mut().for_each(|callback| callback(found));
                }
            };
            if let Err(panic) = caught(call) {
                let warning = panics.count(mem::discriminant(&event), Instant::now());
                log::repeated!(warning, format_args!("a callback of the task runner panicked: {panic}"));
            }
        }
    }
}

/// The queue of events for the callbacks. Clones share it.
#[derive(Clone)]
pub(crate) struct CallbackQueue {
    /// `None` once the queue is closed, which ends the callbacks' thread.
    sender: Arc<Mutex<Option<Sender<CallbackEvent>>>>,
    dropped: Arc<AtomicU64>,
    warnings: Arc<Mutex<WarningLimit<WarningKey>>>,
}

/// The errors of each task are limited by themselves, so that a task that fails often hides no other.
type WarningKey = (ErrorKind, Option<Arc<str>>);

/// Errors of tasks that come further apart are logged one by one.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

impl CallbackQueue {
    pub(crate) fn new() -> (Self, Receiver<CallbackEvent>) {
        let (sender, receiver) = bounded(MAX_WAITING);
        let warnings = Arc::new(Mutex::new(WarningLimit::new(WARNING_PAUSE)));
        (Self { sender: Arc::new(Mutex::new(Some(sender))), dropped: Arc::default(), warnings }, receiver)
    }

    /// Logs an error, and reports it to the callback for errors, without waiting.
    pub(crate) fn report(&self, error: Error) {
        self.report_of(None, error);
    }

    /// Like [`report`](Self::report), for an error that is counted under a name of its own: that of a task which this
    /// instance runs, or of a loss that can hit thousands of tasks at once.
    pub(crate) fn report_of(&self, subject: Option<&Arc<str>>, error: Error) {
        match error.kind() {
            ErrorKind::System => log::error!("{error}"),
            // These are rare, and each has a different cause.
            ErrorKind::Lost if subject.is_none() => log::warn!("{error}"),
            kind => {
                let warning = locked(&self.warnings).count((kind, subject.cloned()), Instant::now());
                log::repeated!(warning, error);
            }
        }
        self.send(CallbackEvent::Error(error));
    }

    /// Adds an event, without waiting.
    pub(crate) fn send(&self, event: CallbackEvent) {
        if let Some(Err(TrySendError::Full(_))) = locked(&self.sender).as_ref().map(|to| to.try_send(event)) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes no more events. The callbacks still get those that wait.
    pub(crate) fn close(&self) {
        locked(&self.sender).take();
    }

    /// How many events were dropped because the callbacks were slow.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}
