//! Fences that heal, a job that owns its state, and logins that expire.

use std::cell::Cell;
use std::sync::mpsc;
use std::time::Duration;

use taskrunner::election::{
    Builder, Credentials, Elector, Error, ErrorKind, Fence, Leadership, MemoryStore, RedisStore, group_status,
};

use crate::harness::{LIMIT, Redis, wait_until};

/// A day in µs, so the server's clock does not catch up with such a token.
const AHEAD: u64 = 86_400_000_000;

const _: fn(&Leadership, u64) -> Result<(), Error> = Leadership::check_token;
const _: fn(Credentials, Duration) -> Credentials = Credentials::valid_for;

fn start(builder: Builder) -> Elector {
    builder.ttl(LIMIT).wait(Duration::from_millis(10)).start().unwrap()
}

#[test]
fn a_larger_token_ends_the_term_and_the_next_one_exceeds_it() {
    let redis = Redis::start();
    for builder in [Elector::builder(redis.url(), "example"), Elector::builder(MemoryStore::new(), "example")]
    {
        let elector = start(builder);
        let leadership = elector.wait_for_leadership(LIMIT).unwrap();
        assert_eq!(leadership.check_token(u64::MAX).unwrap_err().kind(), ErrorKind::Permanent);
        assert!(leadership.is_valid());

        let highest = leadership.token() + AHEAD;
        assert_eq!(leadership.check_token(highest).unwrap_err().kind(), ErrorKind::NotLeading);
        assert!(!leadership.is_valid());
        leadership.check_token(leadership.token()).unwrap();
        assert!(elector.wait_for_leadership(LIMIT).unwrap().token() > highest);
    }
}

#[test]
fn a_fence_key_that_is_ahead_accepts_the_next_term() {
    let redis = Redis::start();
    let mut connection = redis::Client::open(redis.url()).unwrap().get_connection().unwrap();
    let mut count = |leadership: &Leadership| {
        Fence::by_key(leadership, "fence").exec(&mut connection, &["count"], redis::pipe().incr("count", 1))
    };
    let elector = start(Elector::builder(redis.url(), "example"));
    let first = elector.wait_for_leadership(LIMIT).unwrap();
    redis.command(&format!("SET fence {}", first.token() + AHEAD));

    assert_eq!(count(&first).unwrap_err().kind(), ErrorKind::NotLeading);
    count(&elector.wait_for_leadership(LIMIT).unwrap()).unwrap();
    assert_eq!(redis.command("INCRBY count 0"), Some(1));
}

#[test]
fn a_job_keeps_its_state_from_term_to_term() {
    let (report, counts) = mpsc::channel();
    // This makes the job neither `Fn` nor `Sync`.
    let mut terms = Cell::new(0);
    let _elector = start(Elector::builder(MemoryStore::new(), "example").lead(move |leadership| {
        *terms.get_mut() += 1;
        report.send(terms.get())?;
        Ok(leadership.check_token(leadership.token() + 1)?)
    }));
    for term in [1, 2] {
        assert_eq!(counts.recv_timeout(LIMIT), Ok(term));
    }
}

#[test]
fn a_login_is_cached_and_replaced_by_its_lifetime() {
    let redis = Redis::start();
    redis.command("ACL SETUSER app on >token ~* &* +@all");
    let open = |lifetime| {
        let (report, calls) = mpsc::channel();
        let store = RedisStore::open(&redis.url()).unwrap().with_credentials(move || {
            report.send(()).ok();
            Ok(Credentials::new(Some("app"), "token").valid_for(lifetime))
        });
        (store, calls)
    };

    let (store, calls) = open(100 * LIMIT);
    for group in ["first", "second"] {
        start(Elector::builder(store.clone(), group)).wait_for_leadership(LIMIT).unwrap();
    }
    assert_eq!(calls.try_iter().count(), 1);

    let (store, calls) = open(Duration::from_millis(500));
    for _ in 0..2 {
        wait_until(|| group_status(&store, "example").is_ok() && calls.try_recv().is_ok());
    }
}
