//! Programs that clean up under the lease, list standbys and route requests to shards.

use crossbeam_channel::unbounded;
use serde_json::json;
use taskrunner::election::{
    Builder, Elector, ErrorKind, Fence, IntoLeaseStore, Leadership, MemoryStore, Shards, ShardsBuilder,
    group_status, inspect, inspect_shards,
};

use super::{HOUR, KEY, MOMENT};
use crate::harness::{LIMIT, NUMBER, Redis, wait_for, wait_until};

pub(super) fn candidate(store: impl IntoLeaseStore) -> Builder {
    Elector::builder(store, "example").ttl(HOUR).wait(MOMENT).grace_period(LIMIT)
}

pub(super) fn member(store: impl IntoLeaseStore, names: &[&str]) -> ShardsBuilder {
    Shards::builder(store, "example", names.iter().copied()).ttl(HOUR).wait(MOMENT).grace_period(LIMIT)
}

/// Starts `web-1`, which leads, and then `web-2`.
pub(super) fn leader_and_standby(redis: &Redis) -> [Elector; 2] {
    let start = |name| candidate(redis.url()).name(name).metadata(format!("{name}:80")).start().unwrap();
    let leader = start("web-1");
    leader.wait_for_leadership(LIMIT).unwrap();
    [leader, start("web-2")]
}

/// Ends the term, and asserts that its lease lasts until `clean_up` is dropped.
#[track_caller]
fn assert_release_waits(leadership: &Leadership, clean_up: impl Sized) {
    leadership.step_down();
    wait_until(|| !leadership.is_valid());
    // The length of the clean-up.
    std::thread::sleep(5 * MOMENT);
    assert!(!leadership.lease_remaining().is_zero());
    drop(clean_up);
    wait_until(|| leadership.lease_remaining().is_zero());
}

#[test]
fn the_release_waits_for_a_guard() {
    let elector = candidate(MemoryStore::new()).start().unwrap();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    assert_release_waits(&leadership, leadership.hold_release().unwrap());
    assert_eq!(leadership.hold_release().unwrap_err().kind(), ErrorKind::NotLeading);
}

#[test]
fn the_release_waits_for_callbacks() {
    let (clean_up, done) = unbounded::<()>();
    let builder = candidate(MemoryStore::new()).wait_for_callbacks(true);
    let (promoted, promotions) = unbounded();
    let builder = builder.on_promote(move |leadership| _ = promoted.send(leadership));
    let _elector = builder.on_demote(move |_| _ = done.recv()).start().unwrap();
    assert_release_waits(&promotions.recv_timeout(LIMIT).unwrap(), clean_up);
}

#[test]
fn the_release_of_a_shard_waits_for_callbacks() {
    let (clean_up, done) = unbounded::<()>();
    let builder = member(MemoryStore::new(), &["acme"]).wait_for_callbacks(true);
    let (promoted, promotions) = unbounded();
    let builder = builder.on_promote(move |_, leadership| _ = promoted.send(leadership));
    let _shards = builder.on_demote(move |_, _| _ = done.recv()).start().unwrap();
    assert_release_waits(&promotions.recv_timeout(LIMIT).unwrap(), clean_up);
}

#[test]
fn a_term_made_for_a_test_has_a_hash_tag_and_a_fence() {
    let (redis, leadership) = (Redis::start(), Leadership::for_test(7));
    assert_eq!(leadership.hash_tag(), "test");
    let mut connection = redis::Client::open(redis.url()).unwrap().get_connection().unwrap();
    let fence = Fence::by_lease(&leadership);
    let mut write = || fence.exec(&mut connection, &["count"], redis::pipe().incr("count", 1));
    write().unwrap();
    leadership.step_down();
    assert_eq!(write().unwrap_err().kind(), ErrorKind::NotLeading);
    assert_eq!(redis.command("INCRBY count 0"), Some(1));
}

#[test]
fn a_program_finds_the_leader_and_its_standby_by_url_or_client() {
    let redis = Redis::start();
    let [leader, standby] = leader_and_standby(&redis);
    let client = redis::Client::open(redis.url()).unwrap();
    assert_eq!(wait_for(|| inspect(&client, "example").ok()?.leader).id, leader.id());
    assert_eq!(leader.wait_for_leadership(LIMIT).unwrap().hash_tag(), KEY);
    let found = wait_for(|| group_status(redis.url().as_str(), "example").ok()?.standbys.pop());
    assert_eq!(found.id, standby.id());
    assert_eq!((found.name(), found.metadata.as_deref()), (Some("web-2"), Some("web-2:80")));
}

#[test]
fn the_commands_list_and_count_standbys() {
    let redis = Redis::start();
    let electors = leader_and_standby(&redis);
    let group = json!({
        "metadata": "web-1:80", "schedule": null, "paused_since_us": null, "disagreement": null,
        "standbys": [{"id": electors[1].id(), "name": "web-2", "metadata": "web-2:80", "last_seen_us": NUMBER}],
    });
    redis.shows("status --group example", group.clone());
    redis.shows("groups", group);
    for (count, status) in [(0, 0), (1, 0), (2, 3), (32, 3)] {
        redis.answers(&format!("status --group example --check --min-standbys {count}"), status);
    }
}

#[test]
fn an_instance_knows_who_holds_each_shard() {
    let store = MemoryStore::new();
    let shards = member(store.clone(), &["acme"]).metadata("web-1:80").start().unwrap();
    shards.wait_until_ready(LIMIT).unwrap();
    let leadership = shards.leadership("acme").unwrap();
    assert_eq!(leadership.hash_tag(), shards.hash_tag());
    assert_eq!(shards.holder("acme").unwrap().token, Some(leadership.token()));

    shards.set_names(["acme", "globex"]).unwrap();
    wait_until(|| {
        let status = shards.status();
        [status.known, status.held, status.unheld, status.members] == [2, 2, 0, 1]
    });
    assert!(leadership.is_valid() && shards.status().failing_since.is_none());

    let gateway = member(store, &[]).start().unwrap();
    let holder = wait_for(|| gateway.holder("acme").filter(|it| it.metadata.is_some()));
    assert!(holder.id == shards.id() && holder.metadata.as_deref() == Some("web-1:80"));
    assert!(gateway.holder("unknown").is_none());
}

#[test]
fn a_healthy_member_is_not_failing() {
    let redis = Redis::start();
    let _shards = member(redis.url(), &["acme"]).start().unwrap();
    assert!(!wait_for(|| inspect_shards(&redis.url(), "example").ok()?.members.pop()).is_failing);
    redis.shows("shards --group example", json!({"members": [{"failing": false}]}));
}
