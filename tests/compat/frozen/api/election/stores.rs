//! The stores that hold leases, and the ways to reach Redis.

use std::fmt::{Debug, Display};
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use taskrunner::election::{
    Credentials, Error, Finding, IntoLeaseStore, LeaseStore, MemoryStore, RedisStore, Switch, Tls,
};

use crate::frozen::api::AutoTraits;

fn lease_store(it: impl LeaseStore) -> impl Send + 'static {
    it
}

fn into_lease_store<S: LeaseStore>() {
    fn accepts<T: IntoLeaseStore + ?Sized>() {}
    accepts::<S>();
    accepts::<str>();
    accepts::<&str>();
    accepts::<&String>();
    accepts::<String>();
    accepts::<&redis::Client>();
    accepts::<redis::Client>();
    accepts::<&redis::ConnectionInfo>();
    accepts::<redis::ConnectionInfo>();
    accepts::<&Arc<redis::Client>>();
    accepts::<Arc<redis::Client>>();
    accepts::<&MemoryStore>();
}

fn redis_store(it: RedisStore) {
    fn traits(_: &(impl Send + Sync + Unpin + Clone + Debug + LeaseStore)) {}
    traits(&it);

    let _ = |from: &str| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: &String| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: String| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _: fn(&RedisStore, &str) -> Result<Vec<Finding>, Error> = RedisStore::check;
    let _: fn(&str) -> Result<RedisStore, Error> = RedisStore::open;
    let _: fn(RedisStore, Tls) -> RedisStore = RedisStore::with_tls;
    let _ = |from: &redis::Client| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: redis::Client| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: &redis::ConnectionInfo| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: redis::ConnectionInfo| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _: fn(&RedisStore, &str) -> Result<Vec<Finding>, Error> = RedisStore::check_settings;
    let _ = |from: &Arc<redis::Client>| -> Result<RedisStore, Error> { RedisStore::try_from(from) };
    let _ = |from: Arc<redis::Client>| -> Result<RedisStore, Error> { RedisStore::try_from(from) };

    fn cluster(urls: impl IntoIterator<Item = impl AsRef<str>>) -> Result<RedisStore, Error> {
        RedisStore::cluster(urls)
    }
    fn sentinel(urls: impl IntoIterator<Item = impl AsRef<str>>, primary: &str) -> Result<RedisStore, Error> {
        RedisStore::sentinel(urls, primary)
    }
    fn with_resolver(
        it: RedisStore,
        resolve: impl Fn(&str, u16) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> RedisStore {
        RedisStore::with_resolver(it, resolve)
    }
    fn with_credentials(
        it: RedisStore,
        source: impl Fn() -> io::Result<Credentials> + Send + Sync + 'static,
    ) -> RedisStore {
        RedisStore::with_credentials(it, source)
    }
    fn with_lease_prefix(it: RedisStore, prefix: impl Into<String>) -> RedisStore {
        RedisStore::with_lease_prefix(it, prefix)
    }
}

fn tls(it: Tls) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Default)) {}
    traits(&it);

    fn with_ca(it: Tls, pem: impl AsRef<[u8]>) -> Result<Tls, Error> {
        Tls::with_ca(it, pem)
    }
    fn with_client_certificate(
        it: Tls,
        certificate_pem: impl AsRef<[u8]>,
        key_pem: impl AsRef<[u8]>,
    ) -> Result<Tls, Error> {
        Tls::with_client_certificate(it, certificate_pem, key_pem)
    }
    fn with_ca_file(it: Tls, path: impl AsRef<Path>) -> Result<Tls, Error> {
        Tls::with_ca_file(it, path)
    }
    fn with_client_certificate_files(
        it: Tls,
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
    ) -> Result<Tls, Error> {
        Tls::with_client_certificate_files(it, certificate, key)
    }
}

fn credentials(it: Credentials) {
    fn traits(_: &(impl AutoTraits + Clone + Eq + Debug)) {}
    traits(&it);

    let _: fn(Option<&str>, &str) -> Credentials = Credentials::new;
    let _: fn(Credentials, Duration) -> Credentials = Credentials::valid_for;
}

fn finding(it: Finding) {
    fn traits(_: &(impl AutoTraits + Clone + Debug + Eq + Display)) {}
    traits(&it);

    let _: &'static str = it.subject;
    let _: String = it.text;
    let _: Option<String> = it.advice;
}

fn memory_store(it: MemoryStore) {
    fn traits(_: &(impl AutoTraits + Clone + Default + Debug + LeaseStore)) {}
    traits(&it);

    let _: fn() -> MemoryStore = MemoryStore::new;
    let _: fn() -> MemoryStore = MemoryStore::with_manual_clock;
    let _: fn(&MemoryStore, Duration) = MemoryStore::advance;
    let _: fn(&MemoryStore) -> (MemoryStore, Switch) = MemoryStore::with_switch;
}

fn switch(it: Switch) {
    fn traits(_: &(impl AutoTraits + Clone + Debug)) {}
    traits(&it);

    let _: fn(&Switch) = Switch::cut;
    let _: fn(&Switch) = Switch::mend;
}
