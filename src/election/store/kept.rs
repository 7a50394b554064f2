//! Sessions for one-off calls such as `inspect`. A monitor's store keeps them open between calls; others do not.

use crate::panics::locked;
use std::ops::{Deref, DerefMut};
use std::sync::{Mutex, MutexGuard};
use std::{fmt, io};

/// How many idle sessions of each kind stay open.
const MAX_IDLE: usize = 4;

/// Idle sessions of one kind.
pub(crate) struct IdleSessions<S: ?Sized>(Mutex<Vec<Box<S>>>);

/// Returns its session to the idle ones when it is dropped.
pub(crate) struct LentSession<'a, S: ?Sized> {
    session: Option<Box<S>>,
    idle: Option<&'a IdleSessions<S>>,
}

impl<'a, S: ?Sized> LentSession<'a, S> {
    /// Takes an idle session, or opens one.
    pub(super) fn new(
        idle: Option<&'a IdleSessions<S>>,
        open: impl FnOnce() -> io::Result<Box<S>>,
    ) -> io::Result<Self> {
        let session = idle.and_then(|idle| idle.lock().pop()).map_or_else(open, Ok)?;
        Ok(Self { session: Some(session), idle })
    }
}

impl<S: ?Sized> Deref for LentSession<'_, S> {
    type Target = S;

    fn deref(&self) -> &S {
        self.session.as_ref().expect("only drop takes the session")
    }
}

impl<S: ?Sized> DerefMut for LentSession<'_, S> {
    fn deref_mut(&mut self) -> &mut S {
        self.session.as_mut().expect("only drop takes the session")
    }
}

impl<S: ?Sized> Drop for LentSession<'_, S> {
    fn drop(&mut self) {
        if let Some(mut idle) = self.idle.map(IdleSessions::lock).filter(|idle| idle.len() < MAX_IDLE) {
            idle.extend(self.session.take());
        }
    }
}

impl<S: ?Sized> IdleSessions<S> {
    fn lock(&self) -> MutexGuard<'_, Vec<Box<S>>> {
        locked(&self.0)
    }
}

impl<S: ?Sized> Default for IdleSessions<S> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<S: ?Sized> fmt::Debug for IdleSessions<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IdleSessions").field(&self.lock().len()).finish()
    }
}
