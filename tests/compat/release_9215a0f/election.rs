//! Programs that follow a leader, drain an instance, fence their writes and record their runs.

use crossbeam_channel::unbounded;
use taskrunner::election::{
    Builder, Elector, ErrorKind, Fence, GroupKind, IntoLeaseStore, Leadership, MemoryStore, Reason, RunLog,
    RunOutcome, TermEnd, group_status, groups, history,
};

use super::{HOUR, KEY, MOMENT, in_2020};
use crate::harness::{LIMIT, Redis, wait_for, wait_until};

pub(super) fn candidate(store: impl IntoLeaseStore) -> Builder {
    Elector::builder(store, "example").ttl(HOUR).wait(MOMENT)
}

#[test]
fn an_observer_learns_the_leader_and_its_metadata() {
    let (store, (sender, leaders)) = (MemoryStore::new(), unbounded());
    let observer = candidate(store.clone()).on_new_leader(move |it| _ = sender.send(it)).observe().unwrap();
    let elector = candidate(store).metadata("web:8080").start().unwrap();
    let leader = leaders.recv_timeout(LIMIT).unwrap();
    assert_eq!((&*leader.id, leader.metadata.as_deref()), (elector.id(), Some("web:8080")));
    wait_until(|| observer.leader().is_some_and(|it| it.id == leader.id));
}

#[test]
fn a_drained_instance_does_not_lead() {
    let elector = candidate(MemoryStore::new()).candidate(false).start().unwrap();
    assert!(!elector.is_leader());
    elector.set_candidate(true).unwrap();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    _ = elector.set_candidate(false);
    assert!(!leadership.is_valid());
}

#[test]
fn a_fence_rejects_the_writes_of_an_old_term() {
    let redis = Redis::start();
    let client = redis::Client::open(redis.url()).unwrap();
    let (mut connection, mut count) = (client.get_connection().unwrap(), redis::pipe());
    count.incr("count", 1);
    let elector = candidate(&client).start().unwrap();
    let fence = Fence::by_lease(&elector.wait_for_leadership(LIMIT).unwrap());
    assert_eq!(fence.query::<(u32,)>(&mut connection, &["count"], &count).unwrap(), (1,));
    redis.command(&format!("SET {KEY} other EX 3600"));
    assert_eq!(fence.exec(&mut connection, &["count"], &count).unwrap_err().kind(), ErrorKind::NotLeading);

    let [old, new] = [1, 2].map(|token| Fence::by_key(&Leadership::for_test(token), "fence"));
    new.exec(&mut connection, &["count"], &count).unwrap();
    assert_eq!(old.exec(&mut connection, &["count"], &count).unwrap_err().kind(), ErrorKind::NotLeading);
    assert_eq!(redis.command("INCRBY count 0"), Some(2));
}

#[test]
fn a_test_makes_its_own_leadership() {
    let leadership = Leadership::for_test(7);
    assert!(leadership.is_valid() && leadership.token() == 7);
    leadership.step_down();
    assert_eq!(leadership.check().unwrap_err().kind(), ErrorKind::NotLeading);
}

#[test]
fn a_group_keeps_a_record_of_its_terms_and_runs() {
    let store = MemoryStore::new();
    assert!(!group_status(&store, "example").unwrap().exists);
    let elector = candidate(store.clone()).start().unwrap();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    let log = RunLog::open(&store, "example").unwrap();
    log.finish(&log.start(&leadership, None).unwrap(), RunOutcome::Failed, "first").unwrap();
    assert!(!log.status().unwrap().has_succeeded_within(HOUR));
    let run = log.start(&leadership, Some(in_2020(0))).unwrap();
    assert_eq!((&*run.instance, run.token, run.ended_at), (elector.id(), leadership.token(), None));
    log.complete(&run, RunOutcome::Succeeded, "second", in_2020(1)).unwrap();
    log.set_due(&leadership, None, Some(in_2020(2))).unwrap();

    let [status] = groups(&store).unwrap().try_into().unwrap();
    assert_eq!((status.name.as_deref(), status.kind), (Some("example"), Some(GroupKind::Job)));
    assert_eq!((status.last_due, status.next_due), (Some(in_2020(1)), Some(in_2020(2))));
    assert!(status.exists && status.has_succeeded_within(HOUR) && status.leader_since.is_some());

    drop(elector);
    let found = wait_for(|| history(&store, "example").ok().filter(|it| it.terms[0].end.is_some()));
    let term = &found.terms[0];
    assert_eq!((term.token, term.end), (leadership.token(), Some(TermEnd::Released(Reason::Stopped))));
    assert_eq!(
        Vec::from_iter(found.runs.iter().map(|run| (run.outcome, &*run.detail, run.due))),
        [(RunOutcome::Succeeded, "second", Some(in_2020(0))), (RunOutcome::Failed, "first", None)]
    );
}

#[test]
fn kinds_outcomes_and_reasons_keep_their_names_in_json() {
    use GroupKind::{Election, Job, Queue, Shards};
    assert_eq!([Election, Job, Queue, Shards].map(GroupKind::as_str), ["election", "job", "queue", "shards"]);
    use RunOutcome::{Abandoned, Failed, Interrupted, Running, Succeeded, TimedOut};
    assert_eq!(
        [Running, Succeeded, Failed, TimedOut, Interrupted, Abandoned].map(RunOutcome::as_str),
        ["running", "succeeded", "failed", "timed_out", "interrupted", "abandoned"]
    );
    use TermEnd::{Released, Unknown, Unused};
    assert_eq!(
        [Released(Reason::Resigned), TermEnd::Abandoned, Unused, Unknown].map(TermEnd::as_str),
        ["resigned", "abandoned", "unused", "unknown"]
    );
}
