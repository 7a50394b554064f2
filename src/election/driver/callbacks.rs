//! The user's callbacks, which a thread of their own calls.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};

use super::{Command, Commands};
use crate::election::error::Error;
use crate::election::event::{Demotion, Event, Reason};
use crate::election::guard::ReleaseGuard;
use crate::election::leadership::Leadership;
use crate::election::status::Leader;
use crate::panics::{caught, locked};

/// The error callback's name in errors.
pub(crate) const ON_ERROR: &str = "on_error";

/// When to report that leader work waits for a callback.
const LONG_CALLBACK: Duration = Duration::from_secs(5);

/// Says for which term `on_promote` has returned last: the leader work of the term begins only then.
#[derive(Clone)]
pub(crate) struct PromotionSignal {
    sender: Sender<u64>,
    receiver: Receiver<u64>,
}

impl PromotionSignal {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = bounded(1);
        Self { sender, receiver }
    }

    pub(crate) fn set(&self, token: u64) {
        self.receiver.try_recv().ok();
        self.sender.try_send(token).ok();
    }

    /// Waits until `on_promote` has returned for this term. Returns false if the term ends before.
    pub(crate) fn wait(&self, leadership: &Leadership, commands: &Commands) -> bool {
        let mut is_long = after(LONG_CALLBACK);
        loop {
            select! {
                recv(self.receiver) -> token => if token == Ok(leadership.token()) {
                    // For leader work that is run in the same term later.
                    self.sender.try_send(leadership.token()).ok();
                    return true;
                },
                recv(leadership.lost()) -> _ => return false,
                recv(is_long) -> _ => {
                    commands.send(Command::Report(Error::callback_blocks_work(LONG_CALLBACK)));
                    is_long = never();
                }
            }
        }
    }
}

/// Holds a term's release back from its promotion until `on_demote` has returned.
///
/// The guard cannot travel with the events, because callbacks that fall behind miss some of them.
#[derive(Clone, Default)]
pub(crate) struct CallbackGuard(Arc<Mutex<Option<(u64, ReleaseGuard)>>>);

impl CallbackGuard {
    pub(super) fn hold(&self, leadership: &Leadership) {
        *self.lock() = Some((leadership.token(), ReleaseGuard::on_promotion(leadership)));
    }

    fn take(&self, token: u64) -> Option<(u64, ReleaseGuard)> {
        self.lock().take_if(|(held, _)| *held == token)
    }

    fn lock(&self) -> MutexGuard<'_, Option<(u64, ReleaseGuard)>> {
        locked(&self.0)
    }
}

/// The callbacks that the builder was given.
#[derive(Default)]
pub(crate) struct ElectionCallbacks {
    pub(crate) on_promote: Option<Box<dyn FnMut(Leadership) + Send>>,
    pub(crate) on_demote: Option<Box<dyn FnMut(Demotion) + Send>>,
    pub(crate) on_error: Option<Box<dyn FnMut(Error) + Send>>,
    pub(crate) on_new_leader: Option<Box<dyn FnMut(Leader) + Send>>,
    /// Set if the release waits for the callbacks.
    pub(crate) guard: Option<CallbackGuard>,
}

impl ElectionCallbacks {
    pub(crate) fn is_empty(&self) -> bool {
        self.on_promote.is_none()
            && self.on_demote.is_none()
            && self.on_error.is_none()
            && self.on_new_leader.is_none()
    }

    /// Calls the callbacks in the order of the events, until the elector has ended.
    ///
    /// `events` is a subscription like any other. If the callbacks fall behind, they go on with the present state: each
    /// promotion that was reported is followed by a demotion.
    pub(crate) fn run(mut self, events: &Receiver<Event>, commands: &Commands, promotion: &PromotionSignal) {
        let mut promoted: Option<u64> = None;
        let mut announced: Option<Leader> = None;
        for event in events {
            match event {
                // The job would start while another instance may already run it.
                Event::Promoted(leadership)
                    if self.guard.is_some() && self.on_promote.is_some() && !leadership.is_protected() => {}
                Event::Promoted(leadership) if promoted != Some(leadership.token()) => {
                    if let Some(token) = promoted.replace(leadership.token()) {
                        // The event of the earlier term's end was missed, and with it the reason.
                        let at = leadership.since();
                        let missed = Demotion { token, reason: Reason::Lost, at, deadline: at };
                        call("on_demote", self.on_demote.as_mut(), missed, commands);
                    }
                    let token = leadership.token();
                    call("on_promote", self.on_promote.as_mut(), leadership, commands);
                    promotion.set(token);
                }
                Event::Demoted(demotion) => {
                    let _guard = self.guard.as_ref().and_then(|guard| guard.take(demotion.token));
                    // Without a reported promotion, the whole term was missed.
                    if let Some(token) = promoted.take() {
                        call("on_demote", self.on_demote.as_mut(), Demotion { token, ..demotion }, commands);
                    }
                }
                Event::LeaderChanged(Some(leader)) if announced.as_ref() != Some(&leader) => {
                    announced = Some(leader.clone());
                    call("on_new_leader", self.on_new_leader.as_mut(), leader, commands);
                }
                // A panic of the error callback is not reported to itself, or that would never end.
                Event::Error(error) if !error.is_panic_of(ON_ERROR) => {
                    call(ON_ERROR, self.on_error.as_mut(), error, commands);
                }
                _ => {}
            }
        }
    }
}

/// Calls a callback, if there is one. After a panic it is called again for later events.
fn call<T>(
    name: &'static str,
    callback: Option<&mut Box<dyn FnMut(T) + Send>>,
    argument: T,
    commands: &Commands,
) {
    let Some(callback) = callback else { return };
    if let Err(panic) = caught(|| callback(argument)) {
        commands.send(Command::Report(Error::panicked(name, &panic)));
    }
}
