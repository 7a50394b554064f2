//! The sessions on which an instance's jobs read and save their checkpoints. They are apart from the election's, so that
//! they delay no renewal, and none exists before its first use.

use std::mem;
use std::sync::Mutex;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use super::{Backend, CallError, LeaseStore, Session};
use crate::base::{PerProcess, locked};
use crate::election::model::{Answer, LeaseOperation};

/// How many calls can be in flight. An instance with a thousand shards must not open a connection for each.
const MAX_SESSIONS: usize = 8;

pub(crate) struct SessionPool {
    store: Box<dyn LeaseStore + Sync>,
    idle: PerProcess<Mutex<Vec<Box<dyn Session>>>>,
    /// Has a message for each call in flight.
    in_flight: (Sender<()>, Receiver<()>),
}

impl SessionPool {
    pub(crate) fn new(store: &dyn LeaseStore) -> Self {
        let store: Box<dyn LeaseStore + Sync> = match store.backend() {
            Backend::Redis(store) => Box::new(store.clone()),
            Backend::Memory(store) => Box::new(store.clone()),
        };
        Self { store, idle: PerProcess::default(), in_flight: bounded(MAX_SESSIONS) }
    }

    /// See [`Session::execute_confirmed`]. It first waits up to `limit` for a session.
    pub(crate) fn execute(&self, operation: &LeaseOperation, limit: Duration) -> Result<Answer, CallError> {
        if self.in_flight.0.send_timeout((), limit).is_err() {
            return Err(CallError::not_sent("all connections for checkpoints are waiting for Redis"));
        }
        let result = self.execute_on_any(operation, limit);
        self.in_flight.1.try_recv().ok();
        result
    }

    /// Closes the idle sessions. A later call opens a new one.
    pub(crate) fn close(&self) {
        let sessions = mem::take(&mut *locked(self.idle.get()));
        // Closing a session can join a thread, so the lock is released first.
        drop(sessions);
    }

    fn execute_on_any(&self, operation: &LeaseOperation, limit: Duration) -> Result<Answer, CallError> {
        let idle = locked(self.idle.get()).pop();
        let mut session = match idle {
            Some(session) => session,
            None => self
                .store
                .open()
                .map_err(|error| CallError::not_sent(format!("could not open a session: {error}")))?,
        };
        let result = session.execute_confirmed(operation, limit);
        locked(self.idle.get()).push(session);
        result
    }
}
