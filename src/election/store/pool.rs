//! The sessions on which an instance's jobs read and save their checkpoints. They are apart from the election's, so that
//! they delay no renewal, and none exists before its first use.
//!
//! Whoever gets a session also sends the operations that wait for one. So a distant replica delays each call, but caps no rate.

use std::collections::VecDeque;
use std::mem;
use std::sync::Mutex;
use std::thread::{self, ThreadId};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded, select};

use super::{Backend, CallError, LeaseStore, Session};
use crate::base::{PerProcess, locked};
use crate::election::model::{Answer, LeaseOperation};
use crate::redis::{ErrorClass, Outcome};

/// How many calls can be in flight. An instance with a thousand shards must not open a connection for each.
const MAX_SESSIONS: usize = 8;
/// How many operations share a call. Each can have a checkpoint of 64 KiB.
const MAX_OPERATIONS: usize = 32;

pub(crate) struct SessionPool {
    store: Box<dyn LeaseStore + Sync>,
    idle: PerProcess<Mutex<Vec<Box<dyn Session>>>>,
    waiting: PerProcess<Mutex<VecDeque<WaitingOperation>>>,
    /// Has a message for each call in flight.
    in_flight: (Sender<()>, Receiver<()>),
}

struct WaitingOperation {
    operation: LeaseOperation,
    limit: Duration,
    result: Sender<Result<Answer, CallError>>,
    /// Identifies it in the line.
    caller: ThreadId,
}

impl SessionPool {
    pub(crate) fn new(store: &dyn LeaseStore) -> Self {
        let store: Box<dyn LeaseStore + Sync> = match store.backend() {
            Backend::Redis(store) => Box::new(store.clone()),
            Backend::Memory(store) => Box::new(store.clone()),
        };
        Self {
            store,
            idle: PerProcess::default(),
            waiting: PerProcess::default(),
            in_flight: bounded(MAX_SESSIONS),
        }
    }

    /// See [`Session::execute_confirmed`]. It first waits up to `limit` for a session.
    pub(crate) fn execute(&self, operation: &LeaseOperation, limit: Duration) -> Result<Answer, CallError> {
        let (sender, result) = bounded(1);
        let caller = thread::current().id();
        let own = WaitingOperation { operation: operation.clone(), limit, result: sender, caller };
        locked(self.waiting.get()).push_back(own);

        let has_session = select! {
            recv(result) -> result => return result.unwrap_or_else(|_| Err(sender_has_panicked())),
            send(self.in_flight.0, ()) -> _ => true,
            default(limit) => false,
        };
        let own = {
            let mut waiting = locked(self.waiting.get());
            waiting.iter().position(|it| it.caller == caller).and_then(|position| waiting.remove(position))
        };
        match (own, has_session) {
            (Some(own), true) => self.execute_with_others(own),
            (Some(_), false) => {
                return Err(CallError::not_sent("all connections for checkpoints are waiting for Redis"));
            }
            // Another thread has taken it, and that call has a time limit.
            (None, _) => {}
        }
        if has_session {
            self.in_flight.1.try_recv().ok();
        }
        result.recv().unwrap_or_else(|_| Err(sender_has_panicked()))
    }

    /// Closes the idle sessions. A later call opens a new one.
    pub(crate) fn close(&self) {
        let sessions = mem::take(&mut *locked(self.idle.get()));
        // Closing a session can join a thread, so the lock is released first.
        drop(sessions);
    }

    fn execute_with_others(&self, own: WaitingOperation) {
        let limit = own.limit;
        let mut members = vec![own];
        {
            // A call has less time when its lease is about to end. That must not fail the others, nor may they delay it much.
            let fits = |other: &WaitingOperation| other.limit <= 2 * limit && limit <= 2 * other.limit;
            let mut waiting = locked(self.waiting.get());
            while members.len() < MAX_OPERATIONS
                && let Some(position) = waiting.iter().position(fits)
            {
                members.extend(waiting.remove(position));
            }
        }

        let (batch, senders): (Vec<_>, Vec<_>) =
            members.into_iter().map(|it| (it.operation, it.result)).unzip();
        let idle = locked(self.idle.get()).pop();
        let results = match idle.map_or_else(|| self.store.open(), Ok) {
            Ok(mut session) => {
                let results = session.execute_confirmed(&batch, limit);
                locked(self.idle.get()).push(session);
                results
            }
            Err(error) => {
                vec![Err(CallError::not_sent(format!("could not open a session: {error}"))); batch.len()]
            }
        };
        for (sender, result) in senders.into_iter().zip(results) {
            // There is room for this one message.
            sender.try_send(result).ok();
        }
    }
}

fn sender_has_panicked() -> CallError {
    CallError::new(Outcome::Unknown, ErrorClass::Transient, "the thread that sent it has panicked")
}
