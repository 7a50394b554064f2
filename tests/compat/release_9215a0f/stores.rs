//! The new ways to reach Redis, and the check of its settings.

use redis::IntoConnectionInfo;
use taskrunner::election::{IntoLeaseStore, RedisStore};

use super::KEY;
use super::election::candidate;
use crate::harness::{LIMIT, Redis, wait_until};

/// Wins the lease through the store, and asserts that it is in database 1 of this server.
#[track_caller]
fn leads(store: impl IntoLeaseStore, redis: &Redis) {
    redis.command("FLUSHALL");
    let elector = candidate(store).start().unwrap();
    elector.wait_for_leadership(LIMIT).unwrap();
    let mut connection = redis::Client::open(format!("{}/1", redis.url())).unwrap().get_connection().unwrap();
    assert_eq!(redis::cmd("GET").arg(KEY).query::<String>(&mut connection).unwrap(), elector.id());
}

#[test]
fn an_elector_takes_a_url_or_the_settings_of_a_redis_client() {
    let redis = Redis::start();
    let url = format!("{}/1", redis.url());
    leads(&url, &redis);
    leads(redis::Client::open(&*url).unwrap(), &redis);
    leads(url.into_connection_info().unwrap(), &redis);
    for parameters in ["protocol=resp2", "protocol=resp3", "ssl=false", "tls=false"] {
        leads(format!("{}?db=1&{parameters}", redis.url()), &redis);
    }
}

#[test]
fn sentinels_have_their_own_login() {
    let redis = Redis::start();
    let sentinel = redis.sentinel("main");
    sentinel.command("ACL SETUSER watch on >secret +@all");
    sentinel.command("ACL SETUSER default off");
    let login = "sentinel_username=watch&sentinel_password=secret";
    leads(format!("redis-sentinel://{}/main/1?{login}", sentinel.address()), &redis);
}

#[test]
fn a_url_can_turn_verification_off() {
    let Some(redis) = Redis::tls() else { return };
    for (end, status) in [
        ("#insecure", 0),
        ("?ssl_cert_reqs=none", 0),
        ("?ssl_cert_reqs=required", 1),
        ("?ssl_cert_reqs=optional", 1),
    ] {
        let line = format!("groups --redis {}{end} --tls-cert cert.pem --tls-key key.pem", redis.url());
        wait_until(|| redis.cli(&line).spawn().wait() == status);
    }
}

#[test]
fn the_settings_are_checked_without_a_write() {
    let redis = Redis::start();
    redis.command("CONFIG SET maxmemory 1");
    let store = RedisStore::open(&redis.url()).unwrap();
    for subject in ["memory", "persistence"] {
        wait_until(|| {
            let findings = store.check_settings("example").unwrap_or_default();
            findings.iter().any(|it| it.subject == subject && it.advice.is_some())
        });
    }
}
