//! Conversions from URLs and from the `redis` crate's settings to a store.

use std::ops::Deref;
use std::sync::Arc;

use redis::{Client, ConnectionInfo};

use super::{LeaseStore, MemoryStore, RedisStore};
use crate::election::model::Error;
use crate::redis::Endpoint;

/// What an elector can start from: a [`LeaseStore`], a Redis URL, a `redis::Client` or a `redis::ConnectionInfo`.
/// The client may be in an `Arc`, and a [`MemoryStore`] may be borrowed.
///
/// One-off calls such as [`inspect_shards`](crate::election::inspect_shards) take a reference to any of them.
///
/// Other crates cannot implement this trait.
#[diagnostic::on_unimplemented(
    note = "pass a RedisStore, a MemoryStore, a Redis URL, or a Client or ConnectionInfo of redis 1.x"
)]
pub trait IntoLeaseStore: sealed::Convert {}

mod sealed {
    use super::{Deref, Error, LeaseStore};

    pub trait Convert {
        /// Converts this value to a store that the caller owns. Fails if the URL or the settings are invalid.
        fn into_store(self) -> Result<Box<dyn LeaseStore>, Error>
        where
            Self: Sized;

        /// The store for a one-off call. A store lends itself, so that the call uses its kept sessions.
        fn as_store(&self) -> Result<impl Deref<Target = impl LeaseStore>, Error>;
    }
}

impl<S: LeaseStore> IntoLeaseStore for S {}

impl<S: LeaseStore> sealed::Convert for S {
    fn into_store(self) -> Result<Box<dyn LeaseStore>, Error> {
        Ok(Box::new(self))
    }

    fn as_store(&self) -> Result<impl Deref<Target = impl LeaseStore>, Error> {
        Ok(self)
    }
}

impl IntoLeaseStore for &MemoryStore {}

impl sealed::Convert for &MemoryStore {
    fn into_store(self) -> Result<Box<dyn LeaseStore>, Error> {
        Ok(Box::new(self.clone()))
    }

    fn as_store(&self) -> Result<impl Deref<Target = impl LeaseStore>, Error> {
        Ok(*self)
    }
}

// One-off calls take a reference, so a URL literal arrives as `str`.
impl IntoLeaseStore for str {}

impl sealed::Convert for str {
    fn as_store(&self) -> Result<impl Deref<Target = impl LeaseStore>, Error> {
        RedisStore::open(self).map(Box::new)
    }
}

/// Runners and clients take whatever converts to a `RedisStore`. One list keeps electors in step with them.
macro_rules! sources {
    ($doc:literal, [$($source:ty),+], $read:expr) => {$(
        impl TryFrom<$source> for RedisStore {
            type Error = Error;

            #[doc = $doc]
            fn try_from(source: $source) -> Result<Self, Error> {
                $read(&source).map(Self::new).map_err(Error::options)
            }
        }

        impl IntoLeaseStore for $source {}

        impl sealed::Convert for $source {
            fn into_store(self) -> Result<Box<dyn LeaseStore>, Error> {
                RedisStore::try_from(self)?.into_store()
            }

            fn as_store(&self) -> Result<impl Deref<Target = impl LeaseStore>, Error> {
                $read(self).map(RedisStore::new).map(Box::new).map_err(Error::options)
            }
        }
    )+};
}

sources!("The same as [`RedisStore::open`].", [&str, &String, String], Endpoint::parse);
sources!(
    "Copies [the client's settings](RedisStore#from-a-client-of-the-redis-crate).",
    [&Client, Client, &Arc<Client>, Arc<Client>],
    |client: &Client| Endpoint::from_info(client.get_connection_info())
);
sources!(
    "Copies [these settings](RedisStore#from-a-client-of-the-redis-crate).",
    [&ConnectionInfo, ConnectionInfo],
    Endpoint::from_info
);
