//! The sessions that read and write records. Only this part of `records` talks to a store.

mod memory;
mod redis;
mod session;

use std::io;

pub(crate) use session::{LeaseScan, RawRecord, RecordSession};

use crate::election::Error;
use crate::election::store::{Backend, LeaseStore, LentSession};

/// It does no network I/O, but fails if the system has no file descriptor left.
pub(crate) fn open_records(store: &impl LeaseStore) -> io::Result<Box<dyn RecordSession>> {
    match store.backend() {
        Backend::Redis(store) => redis::open(store.endpoint()),
        Backend::Memory(store) => Ok(Box::new(store.clone())),
    }
}

/// A session for a one-off call.
pub(crate) fn lend_records(store: &impl LeaseStore) -> Result<LentSession<'_, dyn RecordSession>, Error> {
    LentSession::new(store.kept(), || open_records(store))
}
