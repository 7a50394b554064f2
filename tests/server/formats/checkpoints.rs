//! The checkpoints of a group and of shards.

use harness::eventually;
use taskrunner::election::{Elector, Shards};

use super::tasks::CHECKPOINT;
use super::{CAP, Fixture, HOUR};

pub(super) fn the_next_leader_reads_the_checkpoint_and_replaces_it(fixture: Fixture) {
    let redis = fixture.load();
    for (stored, next) in [(CHECKPOINT, "second"), (b"second", "third")] {
        let elector = Elector::builder(redis.store(), "tailer").ttl(HOUR).start().expect("valid options");
        let leadership = elector.wait_for_leadership(CAP).expect("the lease was released");
        assert_eq!(leadership.checkpoint().expect("a reply").as_deref(), Some(stored));
        leadership.save_checkpoint(next).expect("it leads");
        elector.stop().expect("a clean stop");
    }
}

pub(super) fn the_next_holder_of_each_shard_reads_its_checkpoint(fixture: Fixture) {
    let stored = [("acme", Some(CHECKPOINT)), ("empty", Some(b"")), ("unsaved", None)];
    let redis = fixture.load();
    let shards = Shards::builder(redis.store(), "tailers", stored.map(|(name, _)| name));
    let shards = shards.ttl(HOUR).start().expect("valid options");
    for (name, checkpoint) in stored {
        let leadership = eventually(CAP, || shards.leadership(name).ok_or("the shard is free"));
        assert_eq!(leadership.checkpoint().expect("a reply").as_deref(), checkpoint, "{name}");
    }
}
