//! Certificates from files.

use std::fs;

use taskrunner::election::{Elector, ErrorKind, RedisStore, Tls, inspect};

use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, Redis, wait_until};

#[test]
fn the_certificate_and_its_key_may_be_in_two_files_or_in_one() {
    let Some(redis) = Redis::tls() else { return };
    let both = ["cert.pem", "key.pem"].map(|name| fs::read(redis.file(name)).unwrap()).concat();
    fs::write(redis.file("both.pem"), both).unwrap();

    for (cert, key) in [("cert.pem", "key.pem"), ("both.pem", "both.pem")] {
        let tls = Tls::default().with_ca_file(redis.file("ca.pem")).unwrap();
        let tls = tls.with_client_certificate_files(redis.file(cert), redis.file(key)).unwrap();
        let store = RedisStore::open(&redis.url()).unwrap().with_tls(tls);
        let elector = Elector::builder(store, "example").ttl(HOUR).wait(MOMENT).start().unwrap();
        elector.wait_for_leadership(LIMIT).unwrap();
        elector.stop().unwrap();
    }
}

#[test]
fn a_new_connection_uses_the_files_that_have_replaced_the_first_ones() {
    let (Some(old), Some(new)) = (Redis::tls(), Redis::tls()) else { return };
    let tls = Tls::default().with_ca_file(old.file("ca.pem")).unwrap();
    let tls = tls.with_client_certificate_files(old.file("cert.pem"), old.file("key.pem")).unwrap();
    let store = RedisStore::open(&new.url()).unwrap().with_tls(tls);
    assert!(inspect(&store, "example").is_err());

    for name in ["ca.pem", "cert.pem", "key.pem"] {
        fs::copy(new.file(name), old.file(name)).unwrap();
    }
    wait_until(|| inspect(&store, "example").is_ok());
}

#[test]
fn a_missing_file_is_a_permanent_error() {
    let missing = "/nonexistent/file.pem";
    let results = [
        Tls::default().with_ca_file(missing),
        Tls::default().with_client_certificate_files(missing, missing),
    ];
    for result in results {
        assert_eq!(result.unwrap_err().kind(), ErrorKind::Permanent);
    }
}
