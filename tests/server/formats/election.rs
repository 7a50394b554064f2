//! Leases, fencing tokens, shards, and the records of terms and runs.

use std::time::SystemTime;

use harness::eventually;
use taskrunner::election::{
    Elector, GroupKind, Reason, RunLog, RunOutcome, Shards, Strict, TermEnd, group_status, groups, history,
    inspect, inspect_shards, once_per,
};
use taskrunner::runner::ProblemKind;

use super::{CAP, Fixture, HOUR, sorted};

pub(super) fn the_lease_is_respected_and_the_next_token_is_greater(fixture: Fixture) {
    // The stored token is ahead of the server's clock, so a greater one can only come from reading it.
    let redis = fixture.load_as_written_at(SystemTime::now() + HOUR);
    let start = || Elector::builder(redis.store(), "invoices").start().expect("valid options");

    let follower = start();
    let leader = eventually(CAP, || follower.status().leader.ok_or("no leader is known"));
    assert_eq!(leader.name(), Some("writer"));
    assert!(!follower.is_leader());
    let stored = leader.token.expect("the lease has a token");
    follower.stop().expect("a clean stop");

    // The lease ends. The next elector has never seen its token.
    redis.expire(follower.key());
    assert!(start().wait_for_leadership(CAP).expect("the lease is free").token() > stored);
}

pub(super) fn a_recorded_run_is_not_repeated_within_its_period(fixture: Fixture) {
    let redis = fixture.load();
    let backup = |period| once_per(&redis.store(), "backup", period, |_| Ok(())).expect("the server answers");
    assert!(backup(10 * fixture.age).is_some(), "the work ran again");
    assert_eq!(backup(fixture.age), None, "a whole period has passed");
}

pub(super) fn terms_and_runs_are_listed_and_continued(fixture: Fixture) {
    let redis = fixture.load();
    let store = redis.store();
    let groups = groups(&store).expect("a list");
    let kind =
        |name| groups.iter().find(|group| group.name.as_deref() == Some(name)).and_then(|group| group.kind);
    assert_eq!(
        ["invoices", "sync", "shop"].map(kind),
        [GroupKind::Election, GroupKind::Job, GroupKind::Queue].map(Some)
    );

    let stored = history(&store, "sync").expect("a history");
    let ends = Vec::from_iter(stored.terms.iter().map(|term| term.end));
    let latest = [TermEnd::Abandoned, TermEnd::Released(Reason::SteppedDown)];
    let earlier = [TermEnd::Released(Reason::Stopped); 48];
    assert_eq!(ends, Vec::from_iter(latest.into_iter().chain(earlier).map(Some)));
    let outcomes = Vec::from_iter(stored.runs.iter().map(|run| (run.outcome, run.detail.clone())));
    let latest =
        [(RunOutcome::Abandoned, String::new()), (RunOutcome::Failed, "exit status 2\nno disk".into())];
    let earlier = (3..=50).rev().map(|number| (RunOutcome::Succeeded, format!("run {number}")));
    assert_eq!(outcomes, Vec::from_iter(latest.into_iter().chain(earlier)));
    for (term, run) in stored.terms.iter().zip(&stored.runs) {
        assert_eq!((term.token, &term.instance), (run.token, &run.instance));
        let times = [Some(term.started_at), run.due, Some(run.started_at), run.ended_at, term.ended_at];
        assert!(times.iter().flatten().is_sorted(), "{term:?} {run:?}");
    }
    let (status, last, succeeded) = (&stored.status, &stored.runs[0], &stored.runs[2]);
    assert_eq!(status.last_run.as_ref(), Some(last));
    assert_eq!((status.last_success, status.last_due), (succeeded.ended_at, succeeded.due));
    assert_eq!(status.next_due, last.due.map(|due| due + 24 * HOUR));

    let elector = Elector::builder(store.clone(), "sync").ttl(HOUR).start().expect("valid options");
    let leadership = elector.wait_for_leadership(CAP).expect("the lease has expired");
    let run = RunLog::open(&store, "sync").and_then(|log| log.start(&leadership, None)).expect("a new run");
    let continued = history(&store, "sync").expect("a history");
    assert_eq!((continued.terms[0].token, &continued.runs[0]), (leadership.token(), &run));
    assert_eq!((&continued.terms[1..], &continued.runs[1..]), (&stored.terms[..49], &stored.runs[..49]));
}

pub(super) fn a_parked_lease_and_its_longest_ttl_are_respected(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    let lease = || inspect(&redis.store(), "ledger").expect("the server answers");
    let parked = lease();
    assert!(parked.leader.is_none() && parked.remaining.is_some(), "{parked:?}");

    // The lease is lost. An elector with a ttl of seconds parks it for the stored hour. Later formats park it without a key.
    assert_eq!(redis.server.command(&["DEL", &parked.key]).int(), i64::from(fixture.format < 16));
    let elector = Elector::builder(redis.store(), "ledger").strict(Strict::replicas(0)).start();
    let _elector = elector.expect("valid options");
    let remaining = eventually(CAP, || lease().remaining.ok_or("the lease is free"));
    assert!(remaining > HOUR / 2 && lease().leader.is_none(), "{:?}", lease());
}

pub(super) fn shards_are_listed_and_their_next_tokens_are_greater(fixture: Fixture) {
    const NAMES: [&str; 3] = ["acme", "globex", "initech"];
    // The stored tokens are ahead of the server's clock, so greater ones can only come from reading them.
    let redis = fixture.load_as_written_at(SystemTime::now() + HOUR);
    let stored = inspect_shards(&redis.store(), "feeds").expect("the server answers");
    let members = Vec::from_iter(stored.members.iter().map(|it| (it.is_candidate, it.known, it.held)));
    assert_eq!(members, [(false, 2, 0), (true, 3, 3)]);
    assert_eq!(Vec::from_iter(stored.shards.iter().map(|shard| &shard.name)), NAMES);
    for shard in &stored.shards {
        let leader = shard.leader.as_ref().expect("each shard is held");
        assert_eq!((leader.name(), leader.metadata.as_deref()), (Some("writer"), Some("10.0.0.7:80")));
        redis.expire(&shard.key);
    }

    // The membership ends, like the leases.
    let (tag, _) = stored.shards[0].key.split_once(":shard:").expect("the key of a shard");
    assert_eq!(redis.server.command(&["DEL", &format!("{tag}:shards")]).int(), 1);
    let shards = Shards::builder(redis.store(), "feeds", NAMES).ttl(HOUR).start().expect("valid options");
    let held =
        eventually(CAP, || Some(shards.held()).filter(|held| held.len() == 3).ok_or("a shard is free"));
    for shard in stored.shards {
        let token = shard.leader.and_then(|leader| leader.token).expect("the lease had a token");
        assert!(held[&shard.name].token() > token, "{}", shard.name);
    }
}

pub(super) fn standbys_are_listed_and_dead_ones_block_no_successor(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    let start =
        |name| Elector::builder(redis.store(), "api").name(name).ttl(HOUR).start().expect("valid options");
    let follower = start("web-3");
    eventually(CAP, || follower.status().leader.ok_or("no leader is known"));
    let standbys = group_status(&redis.store(), "api").expect("the server answers").standbys;
    assert_eq!(
        Vec::from_iter(standbys.iter().map(|it| (it.name(), it.metadata.as_deref()))),
        [(Some("web-1"), None), (Some("web-2"), Some("10.0.0.8:80 eu")), (Some("web-3"), None)]
    );
    follower.stop().expect("a clean stop");

    redis.expire(follower.key());
    let leader = start("web-4");
    leader.wait_for_leadership(CAP).expect("the lease is free");
    let successor = start("web-5");
    leader.stop().expect("a clean stop");
    successor.wait_for_leadership(CAP).expect("the lease was released");
}

pub(super) fn terms_whose_work_failed_are_listed(fixture: Fixture) {
    let redis = fixture.load();
    let terms = history(&redis.store(), "relay").expect("a history").terms;
    assert_eq!(
        Vec::from_iter(terms.iter().map(|term| term.end)),
        [Some(TermEnd::Released(Reason::WorkFailed)); 3]
    );
}

pub(super) fn a_new_member_learns_the_metadata_of_a_holder(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    let shards =
        Shards::builder(redis.store(), "feeds", ["acme"]).candidate(false).start().expect("valid options");
    let holder = eventually(CAP, || shards.holder("acme").ok_or("no holder is known"));
    assert_eq!((holder.name(), holder.metadata.as_deref()), (Some("writer"), Some("10.0.0.7:80")));
}

pub(super) fn priorities_are_listed_and_dead_standbys_block_no_successor(fixture: Fixture) {
    let redis = fixture.load_as_written_at(SystemTime::now());
    let status = group_status(&redis.store(), "ranked").expect("the server answers");
    assert_eq!(
        sorted(status.standbys.iter().map(|it| (it.priority, it.name(), it.has_failed))),
        [(-5, Some("low"), false), (0, Some("plain"), false), (5, Some("high"), false)]
    );

    redis.expire(&status.lease.key);
    let elector = Elector::builder(redis.store(), "ranked").start().expect("valid options");
    elector.wait_for_leadership(CAP).expect("the better standbys are dead");
}

pub(super) fn the_next_token_exceeds_the_one_that_a_fence_has_seen(fixture: Fixture) {
    let redis = fixture.load();
    for group in ["floor-held", "floor-released"] {
        let highest: u64 = redis.id(group).parse().expect("a token");
        let elector = Elector::builder(redis.store(), group).ttl(CAP).start().expect("valid options");
        assert!(elector.wait_for_leadership(CAP).expect("a free lease").token() > highest, "{group}");
    }
}

pub(super) fn a_job_that_has_not_stopped_is_still_a_problem(fixture: Fixture) {
    // Their leases last only seconds after the dump.
    let redis = fixture.load_just_after("overrun since");
    for (group, work) in [("overrun", "group overrun"), ("overrun-shards", "acme in group overrun-shards")] {
        let problem = redis.problem(group, |it| it.kind == ProblemKind::Hung);
        assert!(problem.summary.contains(work) && problem.summary.contains("writer"), "{problem:?}");
        assert!(problem.since.is_some_and(|since| since <= redis.time("overrun since")), "{problem:?}");
    }
}
