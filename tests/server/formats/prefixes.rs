//! Groups under a lease prefix.

use std::time::SystemTime;

use harness::eventually;
use taskrunner::election::{Elector, GroupKind, Shards, groups, inspect_shards, once_per};

use super::{CAP, Fixture, HOUR, sorted};

const PREFIXES: [&str; 2] = ["app:", "tagged:{eu}:"];

pub(super) fn leases_under_a_prefix_are_respected_and_the_next_token_is_greater(fixture: Fixture) {
    // The stored tokens are ahead of the server's clock, so greater ones can only come from reading them.
    let redis = fixture.load_as_written_at(SystemTime::now() + HOUR);
    for prefix in PREFIXES {
        let store = redis.store().with_lease_prefix(prefix);
        let start = || Elector::builder(store.clone(), "invoices").ttl(CAP).start().expect("valid options");
        let follower = start();
        let leader = eventually(CAP, || follower.status().leader.ok_or("no leader is known"));
        assert_eq!(leader.name(), Some("prefixed"));
        follower.stop().expect("a clean stop");

        redis.expire(&format!("{prefix}invoices"));
        let stored = leader.token.expect("the lease has a token");
        assert!(start().wait_for_leadership(CAP).expect("the lease is free").token() > stored);

        assert_eq!(inspect_shards(&store, "feeds").expect("the server answers").members.len(), 1);
        let shards = Shards::builder(store, "feeds", ["acme"]).start().expect("valid options");
        let holder = eventually(CAP, || shards.holder("acme").ok_or("no holder is known"));
        assert_eq!(holder.name(), Some("prefixed"));
    }
}

pub(super) fn groups_under_a_prefix_are_listed_and_keep_their_runs(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    for prefix in PREFIXES {
        let store = redis.store().with_lease_prefix(prefix);
        let listed = groups(&store).expect("a list");
        assert_eq!(
            sorted(listed.iter().map(|it| it.name.as_deref())),
            ["backup", "feeds", "invoices"].map(Some)
        );
        assert!(listed.iter().any(|it| it.kind == Some(GroupKind::Shards)), "{listed:?}");

        let last_run = once_per(&store, "backup", HOUR, |_| Ok(())).expect("the server answers");
        assert!(last_run.is_some(), "the work ran again");
    }
}
