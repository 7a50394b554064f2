//! Passes notifications from the thread that listens to the threads that run chores.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select};

use crate::base::locked;
use crate::runner::store::Topic;
use crate::runner::threads::StopSignal;

/// Wakes one thread. The channel holds at most one message, so a burst wakes it once.
#[derive(Clone, Debug)]
pub(crate) struct Wakeup(Sender<()>, Receiver<()>);

/// One for each topic.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wakeups {
    topics: [Wakeup; Topic::ALL.len()],
    branches: Arc<Mutex<Vec<Weak<Self>>>>,
}

impl Default for Wakeup {
    fn default() -> Self {
        let (sender, receiver) = bounded(1);
        Self(sender, receiver)
    }
}

impl Wakeup {
    pub(crate) fn wake(&self) {
        // If the channel is full, the thread is about to wake anyway.
        self.0.try_send(()).ok();
    }

    pub(crate) fn receiver(&self) -> &Receiver<()> {
        &self.1
    }

    /// Sleeps until it is woken or `stop` is set, at most for `limit`. Returns whether it was woken.
    pub(crate) fn wait(&self, stop: &StopSignal, limit: Duration) -> bool {
        select! {
            recv(self.1) -> _ => true,
            recv(stop.receiver()) -> _ => false,
            default(limit) => false,
        }
    }
}

impl Wakeups {
    pub(crate) fn of(&self, topic: Topic) -> &Wakeup {
        &self.topics[topic as usize]
    }

    pub(crate) fn wake(&self, topic: Topic) {
        self.of(topic).wake();
        let mut branches = locked(&self.branches);
        branches.retain(|branch| branch.upgrade().inspect(|branch| branch.wake(topic)).is_some());
    }

    /// Wakeups for another thread that waits for the same topics. Unlike a clone, it takes none away from this one.
    pub(crate) fn branch(&self) -> Arc<Self> {
        let branch = Arc::default();
        locked(&self.branches).push(Arc::downgrade(&branch));
        branch
    }

    pub(crate) fn receiver(&self, topic: Topic) -> &Receiver<()> {
        self.of(topic).receiver()
    }
}
