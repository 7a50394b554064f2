//! A leader's checkpoint, which `status` and `groups` describe, and `forget` deletes.

use serde_json::json;
use taskrunner::election::{ErrorKind, Leadership};

use crate::frozen::setup::jobs::STATUS;
use crate::frozen::setup::{candidate, member};
use crate::harness::{LIMIT, NUMBER, Redis, wait_for};

const LARGEST: usize = 64 * 1024;

fn read(leadership: &Leadership) -> Option<Vec<u8>> {
    leadership.checkpoint().expect("a reply")
}

/// Runs one term of a new instance.
fn lead<T>(redis: &Redis, job: impl FnOnce(&Leadership) -> T) -> T {
    let elector = candidate(redis.url()).start().expect("valid options");
    let result = job(&elector.wait_for_leadership(LIMIT).expect("a term"));
    elector.stop().expect("a clean stop");
    result
}

#[test]
fn a_checkpoint_outlasts_its_leader_until_the_group_is_forgotten() {
    let redis = Redis::start();
    assert_eq!(lead(&redis, read), None);
    redis.shows(STATUS, json!({"checkpoint_bytes": null, "checkpoint_saved_us": null}));

    lead(&redis, |leadership| leadership.save_checkpoint("4096")).expect("it leads");
    for command in [STATUS, "groups"] {
        redis.shows(command, json!({"checkpoint_bytes": 4, "checkpoint_saved_us": NUMBER}));
    }
    assert_eq!(lead(&redis, read), Some(b"4096".to_vec()));

    redis.answers("forget --group example", 0);
    assert_eq!(lead(&redis, read), None);
}

#[test]
fn a_save_needs_the_lease_and_at_most_64_kib() {
    let redis = Redis::start();
    let save =
        |leadership: &Leadership, bytes| leadership.save_checkpoint(vec![7; bytes]).map_err(|it| it.kind());
    let ended = lead(&redis, |leadership| {
        assert_eq!(save(leadership, LARGEST), Ok(()));
        assert_eq!(save(leadership, LARGEST + 1), Err(ErrorKind::Permanent));
        leadership.clone()
    });
    assert_eq!(save(&ended, 1), Err(ErrorKind::NotLeading));
    assert_eq!(lead(&redis, read), Some(vec![7; LARGEST]));
}

#[test]
fn each_shard_has_its_own_checkpoint() {
    const NAMES: [&str; 2] = ["acme", "globex"];
    let redis = Redis::start();
    let first = member(redis.url(), &NAMES).start().expect("valid options");
    wait_for(|| first.leadership("acme")).save_checkpoint("4096").expect("it holds the shard");
    first.stop().expect("a clean stop");

    let second = member(redis.url(), &NAMES).start().expect("valid options");
    let found = NAMES.map(|name| read(&wait_for(|| second.leadership(name))));
    assert_eq!(found, [Some(b"4096".to_vec()), None]);
}
