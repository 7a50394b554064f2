//! Sessions for one-off calls such as `inspect`. A monitor's store keeps them open between calls; others do not.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

use crate::base::{PerProcess, locked};
use crate::election::model::Error;

/// How many idle sessions of each kind stay open.
const MAX_IDLE: usize = 4;

/// A store's idle sessions, by their type. The layers above the election keep theirs here, too.
#[derive(Debug, Default)]
pub struct KeptSessions(PerProcess<Mutex<SessionsByType>>);

type SessionsByType = HashMap<TypeId, Vec<Box<dyn Any + Send>>>;

/// Returns its session to the idle ones when it is dropped.
pub(crate) struct LentSession<'a, S: Any + Send + ?Sized> {
    session: Option<Box<S>>,
    kept: Option<&'a KeptSessions>,
}

impl<'a, S: Any + Send + ?Sized> LentSession<'a, S> {
    /// Takes an idle session from `kept`, or opens one. `kept` is `None` if the store keeps no sessions between calls.
    pub(crate) fn new(
        kept: Option<&'a KeptSessions>,
        open: impl FnOnce() -> io::Result<Box<S>>,
    ) -> Result<Self, Error> {
        let session = match kept.and_then(KeptSessions::take) {
            Some(idle) => idle,
            None => open().map_err(Error::session)?,
        };
        Ok(Self { session: Some(session), kept })
    }
}

impl<S: Any + Send + ?Sized> Deref for LentSession<'_, S> {
    type Target = S;

    fn deref(&self) -> &S {
        self.session.as_ref().expect("only drop takes the session")
    }
}

impl<S: Any + Send + ?Sized> DerefMut for LentSession<'_, S> {
    fn deref_mut(&mut self) -> &mut S {
        self.session.as_mut().expect("only drop takes the session")
    }
}

impl<S: Any + Send + ?Sized> Drop for LentSession<'_, S> {
    fn drop(&mut self) {
        if let (Some(kept), Some(session)) = (self.kept, self.session.take()) {
            kept.put(session);
        }
    }
}

impl KeptSessions {
    /// Takes an idle session of this type, if there is one.
    fn take<T: Any>(&self) -> Option<T> {
        let session = locked(self.0.get()).get_mut(&TypeId::of::<T>())?.pop()?;
        Some(*session.downcast().ok()?)
    }

    /// Keeps a session for later, or closes it if enough are idle.
    fn put<T: Any + Send>(&self, session: T) {
        let mut sessions = locked(self.0.get());
        let idle = sessions.entry(TypeId::of::<T>()).or_default();
        if idle.len() < MAX_IDLE {
            idle.push(Box::new(session));
        }
    }
}
