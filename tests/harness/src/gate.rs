//! Holds tasks until the test lets them go on.

use std::error::Error;

use crossbeam_channel::{Receiver, Sender, bounded, unbounded};

use super::CAP;

/// Each task brings its own channel, so that none can take the permission that was meant for another.
#[derive(Clone)]
pub struct Gate(Sender<Sender<()>>, Receiver<Sender<()>>);

impl Gate {
    pub fn new() -> Self {
        let (sender, receiver) = unbounded();
        Self(sender, receiver)
    }

    /// Called by a task. Returns when the test lets it go on.
    pub fn pass(&self) -> Result<(), Box<dyn Error + Send + Sync>> {
        let (permission, permitted) = bounded(1);
        self.0.send(permission)?;
        Ok(permitted.recv_timeout(CAP)?)
    }

    /// Waits for the next task, and lets it go on after `meanwhile`.
    #[track_caller]
    pub fn hold(&self, meanwhile: impl FnOnce()) {
        let permission = self.1.recv_timeout(CAP).expect("a task starts");
        meanwhile();
        permission.send(()).expect("the task waits");
    }
}
