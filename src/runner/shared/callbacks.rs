//! The threads that call the user's callbacks, so that a slow one never delays the task runner.

use std::mem;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};

use crate::base::log::{self, WarningLimit};
use crate::base::{Instant, caught, defer_on_this_thread, locked};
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

/// Some of the callbacks, and the events for them.
pub(crate) struct EventThread {
    pub(crate) name: &'static str,
    pub(crate) callbacks: EventCallbacks,
    pub(crate) events: Receiver<CallbackEvent>,
}

impl EventCallbacks {
    /// Divides the callbacks among threads. Beside an `on_error`, measurements get their own thread and channel, so that
    /// errors neither delay nor displace them. `events` is the receiver that `queue` was created with.
    pub(crate) fn into_threads(
        mut self,
        queue: &CallbackQueue,
        events: Receiver<CallbackEvent>,
    ) -> Vec<EventThread> {
        if self.error.is_some() {
            queue.unheard.note_listener();
        }
        let mut threads = Vec::new();
        if self.error.is_some() && (self.long_queue.is_some() || self.measured.is_some()) {
            let callbacks =
                Self { error: None, long_queue: self.long_queue.take(), measured: self.measured.take() };
            threads.push(EventThread { name: "tr-measured", callbacks, events: queue.divert_measurements() });
        }
        threads.push(EventThread { name: "tr-events", callbacks: self, events });
        threads
    }

    /// Calls the callbacks until the queue is closed and empty.
    pub(crate) fn run(mut self, events: &Receiver<CallbackEvent>, log_limit: Duration) {
        let mut panics = WarningLimit::new(WARNING_PAUSE);
        for event in events {
            // In a flood, a pause could lose events.
            log::wait_for_reasons_unless(log_limit, || events.len() >= MAX_WAITING / 16);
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
    /// `None` once the queue is closed, which ends the callbacks' threads.
    senders: Arc<Mutex<Option<CallbackSenders>>>,
    dropped: Arc<AtomicU64>,
    unheard: log::UnheardErrors,
    warnings: Arc<Mutex<WarningLimit<WarningKey>>>,
    /// Limits [`announce`](Self::announce), for each callback and task's name.
    announcements: Arc<Mutex<WarningLimit<AnnouncementKey>>>,
}

struct CallbackSenders {
    errors: Sender<CallbackEvent>,
    measurements: Sender<CallbackEvent>,
}

/// The errors of each task are limited by themselves, so that a task that fails often hides no other.
type WarningKey = (ErrorKind, Option<Arc<str>>);
type AnnouncementKey = (&'static str, Option<Arc<str>>);

/// Errors of tasks that come further apart are logged one by one.
const WARNING_PAUSE: Duration = Duration::from_secs(60);

impl CallbackQueue {
    pub(crate) fn new() -> (Self, Receiver<CallbackEvent>) {
        let (sender, receiver) = bounded(MAX_WAITING);
        let warnings = Arc::new(Mutex::new(WarningLimit::new(WARNING_PAUSE)));
        let senders = CallbackSenders { errors: sender.clone(), measurements: sender };
        let senders = Arc::new(Mutex::new(Some(senders)));
        let announcements = Arc::new(Mutex::new(WarningLimit::new(WARNING_PAUSE)));
        (
            Self {
                senders,
                dropped: Arc::default(),
                unheard: log::UnheardErrors::default(),
                warnings,
                announcements,
            },
            receiver,
        )
    }

    /// Sends all further measurements to a new channel.
    fn divert_measurements(&self) -> Receiver<CallbackEvent> {
        let (sender, receiver) = bounded(MAX_WAITING);
        if let Some(senders) = &mut *locked(&self.senders) {
            senders.measurements = sender;
        }
        receiver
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
        if error.kind() == ErrorKind::Permanent {
            self.unheard.write("taskrunner::runner", &error);
        }
        self.send(CallbackEvent::Error(error));
    }

    /// Logs the error of a task that is given up, before the callback of this name gets it and perhaps exits.
    /// The message about the outcome would come too late for that.
    pub(crate) fn announce(&self, task: Option<&Arc<str>>, error: &Error, callback: &'static str) {
        // A blocked logger must not keep the callback from being called.
        let _defers = defer_on_this_thread();
        let warning = locked(&self.announcements).count((callback, task.cloned()), Instant::now());
        log::repeated!(warning, format_args!("calling {callback}: {error}"));
    }

    /// Adds an event, without waiting.
    pub(crate) fn send(&self, event: CallbackEvent) {
        let Some(senders) = &*locked(&self.senders) else { return };
        let sender = match event {
            CallbackEvent::Error(_) => &senders.errors,
            CallbackEvent::LongQueue(_) | CallbackEvent::Measured(_) => &senders.measurements,
        };
        if let Err(TrySendError::Full(_)) = sender.try_send(event) {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes no more events. The callbacks still get those that wait.
    pub(crate) fn close(&self) {
        locked(&self.senders).take();
    }

    /// How many events were dropped because the callbacks were slow.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}
