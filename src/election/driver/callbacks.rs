//! The callbacks for promotions and demotions, which a thread of their own calls.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, after, bounded, never, select};

use super::{Command, Commands, Reports};
use crate::election::error::Error;
use crate::election::event::{Demotion, Event, Reason};
use crate::election::guard::ReleaseGuard;
use crate::election::leadership::Leadership;
use crate::election::status::Leader;
use crate::panics::{caught, locked};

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

    fn set(&self, token: u64) {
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

/// Calls `on_promote`. If it returns, the leader work may begin. If it panics, the term fails.
pub(crate) fn promote(leadership: &Leadership, signal: Option<&PromotionSignal>, on_promote: impl FnOnce()) {
    match caught(on_promote) {
        Ok(()) => signal.into_iter().for_each(|signal| signal.set(leadership.token())),
        Err(panic) => leadership.report_failure(Error::panicked("on_promote", &panic)),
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
    /// Set if the release waits for the callbacks.
    pub(crate) guard: Option<CallbackGuard>,
}

impl ElectionCallbacks {
    pub(crate) fn is_empty(&self) -> bool {
        self.on_promote.is_none() && self.on_demote.is_none()
    }

    /// Calls the callbacks in the order of the events, until the elector has ended.
    ///
    /// `events` is a subscription like any other. If the callbacks fall behind, they go on with the present state: each
    /// promotion that was reported is followed by a demotion.
    pub(crate) fn run(
        mut self,
        events: &Receiver<Event>,
        commands: &Commands,
        promotion: &PromotionSignal,
        reports: &Reports,
    ) {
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
                        self.demote(missed, commands);
                    }
                    if let Some(on_promote) = &mut self.on_promote {
                        promote(&leadership, Some(promotion), || on_promote(leadership.clone()));
                    }
                }
                Event::Demoted(demotion) => {
                    let _guard = self.guard.as_ref().and_then(|guard| guard.take(demotion.token));
                    // Without a reported promotion, the whole term was missed.
                    if let Some(token) = promoted.take() {
                        self.demote(Demotion { token, ..demotion }, commands);
                    }
                }
                // Passed on from here, so that `on_new_leader` follows the promotion or demotion that led to it.
                Event::LeaderChanged(Some(leader)) if announced.as_ref() != Some(&leader) => {
                    announced = Some(leader.clone());
                    reports.new_leader(leader);
                }
                _ => {}
            }
        }
        reports.close();
    }

    fn demote(&mut self, demotion: Demotion, commands: &Commands) {
        if let Err(panic) = caught(|| self.on_demote.as_mut().map(|it| it(demotion))) {
            commands.send(Command::Report(Error::panicked("on_demote", &panic)));
        }
    }
}
