//! Shards, in a program and on the command line.

use crossbeam_channel::unbounded;
use serde_json::json;
use taskrunner::election::{IntoLeaseStore, MemoryStore, Reason, Shards, ShardsBuilder, inspect_shards};

use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, NUMBER, Redis, STRING, wait_for, wait_until};

pub(super) fn instance(store: impl IntoLeaseStore, names: &[&str]) -> ShardsBuilder {
    Shards::builder(store, "example", names.iter().copied()).ttl(HOUR).wait(MOMENT)
}

#[test]
fn an_instance_works_on_the_shards_that_it_knows() {
    let (store, (promoted, promotions), (demoted, demotions)) =
        (MemoryStore::new(), unbounded(), unbounded());
    let (began, works) = unbounded();
    let shards = instance(store.clone(), &["acme"])
        .on_promote(move |name, leadership| _ = promoted.send((name.to_owned(), leadership.token())))
        .on_demote(move |name, demotion| _ = demoted.send((name.to_owned(), demotion.reason)))
        .lead(move |name, leadership| {
            _ = began.send((name.to_owned(), leadership.token()));
            Ok(leadership.sleep(HOUR)?)
        })
        .start()
        .unwrap();
    let term = ("acme".to_owned(), wait_for(|| shards.leadership("acme")).token());
    assert_eq!([promotions, works].map(|it| it.recv_timeout(LIMIT).unwrap()), [term.clone(), term]);
    let found = wait_for(|| inspect_shards(&store, "example").ok());
    assert!(found.members[0].id == shards.id() && found.shards[0].name == "acme");

    assert!(shards.add("globex").unwrap() && shards.remove("acme").unwrap());
    assert_eq!(demotions.recv_timeout(LIMIT), Ok(("acme".to_owned(), Reason::SteppedDown)));
    wait_until(|| shards.held().keys().eq(["globex"]));
    assert!(shards.names() == ["globex"] && shards.group() == "example");
    _ = shards.set_candidate(false);
    assert!(shards.held().is_empty());
}

#[test]
fn the_command_shows_who_holds_each_shard() {
    let redis = Redis::start();
    let check = || redis.cli("shards --group example --check").spawn().wait();
    wait_until(|| check() == 3);
    let shards = instance(redis.url(), &["acme"]).name("web").metadata("web:8080").max_per_instance(1);
    let shards = shards.start().unwrap();
    let token = wait_for(|| shards.leadership("acme")).token();
    assert!(shards.id().starts_with("web/"));
    wait_until(|| check() == 0);

    shards.add("globex").unwrap();
    let found = redis.shows(
        "shards --group example",
        json!({
            "group": "example",
            "members": [{"id": shards.id(), "candidate": true, "known": 2, "held": NUMBER}],
            "shards": [
                {
                    "name": "acme", "key": STRING, "holder": shards.id(), "token": token,
                    "metadata": "web:8080", "remaining_ms": NUMBER,
                },
                {"name": "globex", "holder": null, "token": null, "metadata": null, "remaining_ms": null},
            ],
        }),
    );
    assert!(found["shards"][0]["key"].as_str().unwrap().contains(&format!("{{{}}}", shards.hash_tag())));
    wait_until(|| check() == 3);
    redis.shows("groups", json!({"group": "example", "kind": "shards"}));
}
