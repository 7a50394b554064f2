//! A program shares its store and prints its role, and an operator learns of a Sentinel that is down.

use std::sync::Arc;

use serde_json::json;
use taskrunner::election::{Elector, Error, MemoryStore, RedisStore, Role, Shards, inspect_shards};
use taskrunner::runner::{Client, TaskRunner};

use crate::harness::{LIMIT, Redis, STRING, assert_json, local_address, wait_for, wait_until};

#[test]
fn a_client_in_an_arc_is_a_store() {
    let redis = Redis::start();
    let client = Arc::new(redis::Client::open(redis.url()).unwrap());
    for builder in [Elector::builder(&client, "borrowed"), Elector::builder(Arc::clone(&client), "owned")] {
        builder.ttl(LIMIT).start().unwrap().wait_for_leadership(LIMIT).unwrap();
    }
    let _shards = Shards::builder(&client, "feeds", ["a"]).ttl(LIMIT).start().unwrap();
    wait_until(|| inspect_shards(&client, "feeds").is_ok_and(|found| found.members.len() == 1));

    let _runner = TaskRunner::builder(Arc::clone(&client), "example").call_limit(LIMIT).start().unwrap();
    let producer = Client::builder(&client, "example").call_limit(LIMIT).connect().unwrap();
    wait_until(|| producer.stats().is_ok_and(|stats| stats.instances == 1));

    let stores: [Result<RedisStore, Error>; 2] =
        [RedisStore::try_from(&client), RedisStore::try_from(client)];
    assert!(stores.iter().all(Result::is_ok));
}

#[test]
fn electors_that_borrow_a_memory_store_share_it() {
    let store = MemoryStore::new();
    let first = Elector::builder(&store, "example").ttl(LIMIT).start().unwrap();
    let token = first.wait_for_leadership(LIMIT).unwrap().token();
    let second = Elector::builder(&store, "example").ttl(LIMIT).start().unwrap();
    assert_eq!(wait_for(|| second.status().leader).token, Some(token));
}

#[test]
fn a_role_displays_in_lower_case() {
    let roles = [Role::Follower, Role::Leader, Role::Releasing, Role::Stopped];
    assert_eq!(roles.map(|role| role.to_string()), ["follower", "leader", "releasing", "stopped"]);
    assert_eq!(format!("{:>8}", Role::Leader), "  leader");
}

#[test]
fn a_sentinel_that_is_down_is_a_finding_but_no_problem() {
    let redis = Redis::with(&["--appendonly", "yes"]);
    let sentinel = redis.sentinel("main");
    let url = format!("redis-sentinel://{},{}/main", sentinel.address(), local_address());

    let store = RedisStore::open(&url).unwrap();
    let finding = wait_for(|| store.check("example").ok()?.into_iter().find(|it| it.subject == "sentinels"));
    assert_eq!(finding.advice, None);

    let lines = redis.answers(&format!("check --group example --format json --redis {url}"), 0).json_lines();
    let line = lines.iter().find(|line| line["subject"] == "sentinels").unwrap();
    assert_json(line, json!({"group": "example", "text": STRING, "advice": null}));
}
