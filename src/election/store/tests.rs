//! The contract that every store must fulfil, and tests of the Redis store on a real server.

mod bugs;
mod new_groups;
mod regressions;
mod strict;
mod succession;

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use servers::{CAP, Reply, Server};

use super::sealed::Open;
use crate::base::Instant;
use crate::election::model::{
    Action, Answer, Group, HeldLease, InstanceId, LONGEST_TOKEN, LeaseOperation, LeaseScript, Rank,
    Strictness,
};
use crate::election::store::{Listener, ListenerEvent, MemoryStore, RedisStore, Session};
use crate::redis::{CallError, Deadline, ErrorClass, Outcome};

const TTL: Duration = Duration::from_secs(30);

/// How long a test waits to see that nothing happens.
const SHORT: Duration = Duration::from_millis(50);

type Result = std::result::Result<Answer, CallError>;

/// The store under test. Its sessions and listeners share the same leases.
struct TestStore<'a> {
    open: &'a dyn Fn() -> Box<dyn Session>,
    listen: &'a dyn Fn() -> Box<dyn Listener>,
    elapse: &'a dyn Fn(Duration),
}

/// An instance of one group, with its own session.
struct TestInstance {
    session: Box<dyn Session>,
    group: Group,
    id: InstanceId,
    ttl: Duration,
    attempt: u64,
    strict: Option<Strictness>,
}

/// A group that no other test uses.
fn group() -> Group {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let name = format!("contract-{}", NEXT.fetch_add(1, Ordering::Relaxed));
    Group::new(&name).expect("a good name")
}

impl TestStore<'_> {
    fn instance(&self, group: &Group, id: &str) -> TestInstance {
        let (group, id) = (group.clone(), InstanceId::from(id));
        TestInstance { session: (self.open)(), group, id, ttl: TTL, attempt: 0, strict: None }
    }
}

impl TestInstance {
    fn operation(&self, script: impl Into<LeaseScript>) -> LeaseOperation {
        LeaseOperation {
            group: self.group.clone(),
            id: self.id.clone(),
            ttl: self.ttl,
            script: script.into(),
            strict: self.strict,
            progress: Default::default(),
        }
    }

    fn act(&mut self, script: impl Into<LeaseScript>) -> Result {
        let operation = self.operation(script);
        let mut results = execute(&mut *self.session, &[operation]);
        assert_eq!(results.len(), 1, "one result per operation");
        results.remove(0)
    }

    fn acquire_above(&mut self, floor: u64) -> Result {
        self.attempt += 1;
        self.act(Action::Acquire {
            attempt: self.attempt,
            floor,
            wait: TTL,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        })
    }

    #[track_caller]
    fn win(&mut self) -> u64 {
        match self.acquire_above(0) {
            Ok(Answer::Won { token, .. }) => token,
            other => panic!("expected to win: {other:?}"),
        }
    }

    fn renew(&mut self, token: u64) -> Result {
        self.act(Action::Renew { token })
    }

    fn release(&mut self, token: u64) -> Result {
        self.act(Action::Release { token })
    }

    fn look(&mut self) -> Result {
        self.act(Action::Look)
    }

    /// Wins the lease and releases it. Returns the event that listeners must receive.
    #[track_caller]
    fn win_and_release(&mut self) -> ListenerEvent {
        let token = self.win();
        expect_answer(self.release(token), Answer::Released);
        ListenerEvent::Released(token)
    }
}

/// The next event of a listener within this time.
fn next_event(
    listener: &mut dyn Listener,
    group: &Group,
    within: Duration,
) -> std::result::Result<ListenerEvent, CallError> {
    let deadline = Deadline::new(Instant::now() + within, &listener.waker());
    listener.next(group, &deadline)
}

#[track_caller]
fn expect_event(listener: &mut dyn Listener, group: &Group, expected: ListenerEvent) {
    match next_event(listener, group, CAP) {
        Ok(event) => assert_eq!(event, expected),
        Err(error) => panic!("expected {expected:?}: {error:?}"),
    }
}

/// Checks that the listener waits until the deadline, and reports nothing.
#[track_caller]
fn expect_no_event(listener: &mut dyn Listener, group: &Group) {
    let from = Instant::now();
    match next_event(listener, group, SHORT) {
        Ok(event) => assert_eq!(event, ListenerEvent::Nothing),
        Err(error) => panic!("expected no event: {error:?}"),
    }
    assert!(from.elapsed() >= SHORT, "it waited only for {:?}", from.elapsed());
}

fn execute(session: &mut dyn Session, batch: &[LeaseOperation]) -> Vec<Result> {
    let deadline = Deadline::new(Instant::now() + CAP, &session.waker());
    session.execute(batch, &deadline)
}

#[track_caller]
fn expect_answer(result: Result, expected: Answer) {
    match result {
        Ok(answer) => assert_eq!(answer, expected),
        Err(error) => panic!("expected {expected:?}: {error:?}"),
    }
}

#[track_caller]
fn expect_held(result: Result) -> HeldLease {
    match result {
        Ok(Answer::Held(lease)) => lease,
        other => panic!("expected a held lease: {other:?}"),
    }
}

#[track_caller]
fn expect_refused(result: Result, class: ErrorClass) -> String {
    match result {
        Err(error) => {
            assert_eq!((error.outcome(), error.class()), (Outcome::Refused, class), "{error}");
            error.to_string()
        }
        Ok(answer) => panic!("expected an error: {answer:?}"),
    }
}

/// Runs the whole contract.
fn contract(store: &TestStore<'_>) {
    one_holder_at_a_time(store);
    a_renewal_needs_the_id_and_the_token(store);
    a_release_needs_the_id_and_the_token(store);
    an_instance_wins_its_own_lease_again_with_a_new_token(store);
    a_late_attempt_is_outdated(store);
    tokens_grow_up_to_the_largest_one(store);
    a_lost_term_is_restored_after_the_floor_has_risen_to_its_token(store);
    a_lease_expires_after_its_ttl(store);
    without_a_lease_the_answer_is_vacant(store);
    a_leader_is_asked_to_resign_with_its_next_renewal(store);
    strict::contract(store);
    a_batch_can_have_operations_on_several_groups(store);
    a_listener_reports_first_that_it_listens_and_then_each_release(store);
    a_listener_ignores_other_groups_and_other_operations(store);
    a_release_names_only_the_best_standby(store);
    another_thread_can_end_the_wait_for_a_release(store);
    a_listener_connects_again_after_a_reset(store);
}

fn one_holder_at_a_time(store: &TestStore<'_>) {
    let group = group();
    let (mut a, mut b) = (store.instance(&group, "a"), store.instance(&group, "b"));
    let token = a.win();
    for result in [b.acquire_above(0), b.look(), b.renew(token), b.release(token)] {
        let lease = expect_held(result);
        assert_eq!((lease.holder.as_str(), lease.token), ("a", Some(token)));
        let left = lease.remaining.expect("an expiry");
        assert!(!left.is_zero() && left <= TTL, "{left:?}");
    }
    expect_answer(a.release(token), Answer::Released);
    assert!(b.win() > token);
}

fn a_renewal_needs_the_id_and_the_token(store: &TestStore<'_>) {
    let group = group();
    let mut a = store.instance(&group, "a");
    let token = a.win();
    let Ok(Answer::Renewed { left, .. }) = a.renew(token) else { panic!("the holder renews") };
    assert!(!left.is_zero() && left <= TTL, "{left:?}");
    assert_eq!(expect_held(a.renew(token - 1)).token, Some(token));
    assert_eq!(expect_held(a.renew(token + 1)).token, Some(token));
    assert_eq!(expect_held(store.instance(&group, "b").renew(token)).holder.as_str(), "a");
    // The refused renewals had no effect.
    assert!(matches!(a.renew(token), Ok(Answer::Renewed { .. })));
}

fn a_release_needs_the_id_and_the_token(store: &TestStore<'_>) {
    let group = group();
    let mut a = store.instance(&group, "a");
    let token = a.win();
    assert_eq!(expect_held(store.instance(&group, "b").release(token)).holder.as_str(), "a");
    assert_eq!(expect_held(a.release(token + 1)).token, Some(token));
    assert_eq!(expect_held(a.look()).token, Some(token));
    expect_answer(a.release(token), Answer::Released);
    expect_answer(a.release(token), Answer::Vacant);
}

fn an_instance_wins_its_own_lease_again_with_a_new_token(store: &TestStore<'_>) {
    let group = group();
    let mut a = store.instance(&group, "a");
    let (old, new) = (a.win(), a.win());
    assert!(new > old);
    // Late operations of the old term have no effect on the new one.
    assert_eq!(expect_held(a.renew(old)).token, Some(new));
    assert_eq!(expect_held(a.release(old)).token, Some(new));
    assert!(matches!(a.renew(new), Ok(Answer::Renewed { .. })));
}

fn a_leader_is_asked_to_resign_with_its_next_renewal(store: &TestStore<'_>) {
    fn is_asked(renewal: Result) -> bool {
        match renewal {
            Ok(Answer::Renewed { resign, .. }) => resign,
            other => panic!("the holder renews: {other:?}"),
        }
    }
    let group = group();
    let (mut a, mut b) = (store.instance(&group, "a"), store.instance(&group, "b"));
    expect_answer(b.act(LeaseScript::Resign { successor: None, only_term: None }), Answer::Vacant);
    let token = a.win();
    assert!(!is_asked(a.renew(token)));
    assert_eq!(
        expect_held(b.act(LeaseScript::Resign { successor: None, only_term: None })).token,
        Some(token)
    );
    assert!(is_asked(a.renew(token)) && is_asked(a.renew(token)), "also if the first answer is lost");
    let next = a.win();
    assert!(!is_asked(a.renew(next)), "the request was for the term before");
    for term in [token, next] {
        expect_held(b.act(LeaseScript::Resign { successor: None, only_term: Some(term) }));
        assert_eq!(is_asked(a.renew(next)), term == next, "a request for one term reaches no other");
    }
}

fn a_late_attempt_is_outdated(store: &TestStore<'_>) {
    let group = group();
    let (mut a, mut b) = (store.instance(&group, "a"), store.instance(&group, "b"));
    a.attempt = 9;
    let token = a.win();
    for attempt in [9, 10] {
        // Attempts are compared as numbers. As text, 9 is larger than 10.
        expect_answer(
            a.act(Action::Acquire {
                attempt,
                floor: 0,
                wait: TTL,
                rank: Rank::DEFAULT,
                after_outage: false,
                seen_ttl: Duration::ZERO,
                late_after: None,
            }),
            Answer::Outdated,
        );
    }
    assert_eq!(expect_held(a.look()).token, Some(token));
    expect_answer(a.release(token), Answer::Released);
    expect_answer(
        a.act(Action::Acquire {
            attempt: 10,
            floor: 0,
            wait: TTL,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        }),
        Answer::Outdated,
    );
    expect_answer(a.look(), Answer::Vacant);
    // The number counts only for the instance that won last.
    let token = b.win();
    assert_eq!(
        expect_held(a.act(Action::Acquire {
            seen_ttl: Duration::ZERO,
            late_after: None,
            attempt: 10,
            floor: 0,
            wait: TTL,
            rank: Rank::DEFAULT,
            after_outage: false
        }))
        .holder
        .as_str(),
        "b"
    );
    expect_answer(b.release(token), Answer::Released);
    assert!(matches!(
        a.act(Action::Acquire {
            attempt: 10,
            floor: 0,
            wait: TTL,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        }),
        Ok(Answer::Won { .. })
    ));
}

fn tokens_grow_up_to_the_largest_one(store: &TestStore<'_>) {
    let group = group();
    let mut a = store.instance(&group, "a");
    let message = expect_refused(a.acquire_above(LONGEST_TOKEN), ErrorClass::Permanent);
    assert!(message.contains("token"), "{message}");
    expect_answer(a.look(), Answer::Vacant);
    let first = a.win();
    // An instance has seen a token that is far ahead of the time, because of a server with a wrong clock.
    let floor = first + 1_000_000_000_000;
    assert!(expect_held(a.acquire_above(floor)).is_lost(), "that term may still lead");
    let mut a = store.instance(&self::group(), "a");
    a.win();
    expect_answer(a.act(Action::RaiseFloor { floor }), Answer::Recorded);
    match a.acquire_above(floor) {
        Ok(Answer::Won { token, ahead }) => {
            assert_eq!(token, floor + 1);
            // A little time has passed since the first token.
            assert!(
                ahead > Duration::from_secs(900_000) && ahead <= Duration::from_micros(1_000_000_000_001),
                "{ahead:?}"
            );
        }
        other => panic!("{other:?}"),
    }
    assert!(a.win() > floor + 1);
    let Ok(Answer::Won { token, .. }) = a.acquire_above(LONGEST_TOKEN - 1) else {
        panic!("one token is left")
    };
    assert_eq!(token, LONGEST_TOKEN);
    assert!(matches!(a.renew(token), Ok(Answer::Renewed { .. })));
    expect_refused(a.acquire_above(0), ErrorClass::Permanent);
    assert_eq!(expect_held(a.look()).token, Some(LONGEST_TOKEN), "nothing was written");
}

fn a_lost_term_is_restored_after_the_floor_has_risen_to_its_token(store: &TestStore<'_>) {
    let group = group();
    let (mut a, mut b) = (store.instance(&group, "a"), store.instance(&group, "b"));
    expect_answer(b.act(Action::RaiseFloor { floor: 42 }), Answer::Recorded);
    let restore =
        Action::Restore { token: 42, attempt: 1, rank: Rank::DEFAULT, has_lapsed: false, ends_parking: None };
    assert!(matches!(a.act(restore), Ok(Answer::Renewed { .. })));
}

fn a_lease_expires_after_its_ttl(store: &TestStore<'_>) {
    let group = group();
    let (mut a, mut b) = (store.instance(&group, "a"), store.instance(&group, "b"));
    a.ttl = Duration::from_millis(100);
    let token = a.win();
    (store.elapse)(a.ttl);
    expect_answer(b.look(), Answer::Vacant);
    expect_answer(a.renew(token), Answer::Vacant);
    // The first release ends the term in the record.
    expect_answer(a.release(token), Answer::Released);
    expect_answer(a.release(token), Answer::Vacant);
    assert!(b.win() > token);
    assert_eq!(expect_held(a.renew(token)).holder.as_str(), "b");
}

fn without_a_lease_the_answer_is_vacant(store: &TestStore<'_>) {
    let mut a = store.instance(&group(), "a");
    for action in [Action::Renew { token: 1 }, Action::Release { token: 1 }, Action::Look] {
        expect_answer(a.act(action), Answer::Vacant);
    }
}

fn a_batch_can_have_operations_on_several_groups(store: &TestStore<'_>) {
    let (mut a, mut b) = (store.instance(&group(), "a"), store.instance(&group(), "b"));
    let mine = a.win();
    // Two groups may get the same token in the same microsecond.
    let other = std::iter::repeat_with(|| b.win()).find(|token| *token != mine).expect("tokens grow");
    b.session = (store.open)();
    a.attempt += 1;
    let batch = [
        a.operation(Action::Renew { token: mine }),
        b.operation(Action::Renew { token: mine }),
        b.operation(Action::Release { token: other }),
        b.operation(Action::Look),
        a.operation(Action::Acquire {
            attempt: a.attempt,
            floor: 0,
            wait: TTL,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        }),
        a.operation(Action::Release { token: mine }),
    ];
    let results = execute(&mut *a.session, &batch);
    assert_eq!(results.len(), batch.len());
    assert!(matches!(results[0], Ok(Answer::Renewed { .. })), "{results:?}");
    assert_eq!(expect_held(results[1].clone()).token, Some(other));
    expect_answer(results[2].clone(), Answer::Released);
    expect_answer(results[3].clone(), Answer::Vacant);
    let Ok(Answer::Won { token, .. }) = results[4] else { panic!("{results:?}") };
    assert_eq!(expect_held(results[5].clone()).token, Some(token));
    assert!(execute(&mut *a.session, &[]).is_empty());
}

fn a_listener_reports_first_that_it_listens_and_then_each_release(store: &TestStore<'_>) {
    let group = group();
    let (mut a, mut b) = (store.instance(&group, "a"), store.instance(&group, "b"));
    a.win_and_release();
    let mut listener = (store.listen)();
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    // The listener missed the first release. It gets those between two waits.
    let releases = [a.win_and_release(), b.win_and_release()];
    for release in releases {
        expect_event(&mut *listener, &group, release);
    }
    expect_no_event(&mut *listener, &group);
    let release = thread::scope(|scope| {
        // This release comes while the listener waits.
        let releasing = scope.spawn(|| a.win_and_release());
        let event = next_event(&mut *listener, &group, CAP).expect("a release");
        assert_eq!(event, releasing.join().expect("no panic"));
        event
    });
    assert!(matches!(release, ListenerEvent::Released(_)));
}

fn a_listener_ignores_other_groups_and_other_operations(store: &TestStore<'_>) {
    let (mut mine, mut other) = (store.instance(&group(), "a"), store.instance(&group(), "a"));
    let group = mine.group.clone();
    let mut listener = (store.listen)();
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    other.win_and_release();
    let token = mine.win();
    assert!(matches!(mine.renew(token), Ok(Answer::Renewed { .. })));
    // A release with another token has no effect.
    assert_eq!(expect_held(mine.release(token + 1)).token, Some(token));
    expect_no_event(&mut *listener, &group);
    expect_answer(mine.release(token), Answer::Released);
    expect_event(&mut *listener, &group, ListenerEvent::Released(token));
}

fn a_release_names_only_the_best_standby(store: &TestStore<'_>) {
    let group = group();
    let mut leader = store.instance(&group, "leader");
    let token = leader.win();
    let [(mut best, of_best), (mut other, of_other)] = [("best", 2), ("other", 1)].map(|(id, priority)| {
        let mut standby = store.instance(&group, id);
        let rank = Rank::new(0, priority);
        expect_held(standby.act(Action::Acquire {
            attempt: 1,
            floor: 0,
            wait: TTL,
            rank,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        }));
        let (mut listener, group) = ((store.listen)(), group.clone().with_candidate(&standby.id));
        expect_event(&mut *listener, &group, ListenerEvent::Listening);
        (listener, group)
    });
    expect_answer(leader.release(token), Answer::Released);
    expect_event(&mut *best, &of_best, ListenerEvent::Named(token));
    expect_event(&mut *other, &of_other, ListenerEvent::Released(token));
}

fn another_thread_can_end_the_wait_for_a_release(store: &TestStore<'_>) {
    let mut a = store.instance(&group(), "a");
    let group = a.group.clone();
    let mut listener = (store.listen)();
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    let deadline = Deadline::new(Instant::now() + 2 * CAP, &listener.waker());
    let (ending, ended) = thread::scope(|scope| {
        let ending = scope.spawn(|| {
            // By now the other thread most likely waits. The outcome is the same if it does not yet.
            thread::sleep(SHORT);
            let at = Instant::now();
            deadline.shorten(at);
            at
        });
        let event = listener.next(&group, &deadline).expect("no error");
        assert_eq!(event, ListenerEvent::Nothing);
        (ending.join().expect("no panic"), Instant::now())
    });
    assert!(ended.saturating_duration_since(ending) < CAP, "it ended only at its first deadline");
    // The next wait has a deadline of its own, and gets a release from before it.
    let release = a.win_and_release();
    expect_event(&mut *listener, &group, release);
}

fn a_listener_connects_again_after_a_reset(store: &TestStore<'_>) {
    let mut a = store.instance(&group(), "a");
    let group = a.group.clone();
    let mut listener = (store.listen)();
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    a.win_and_release();
    listener.reset();
    a.win_and_release();
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    expect_no_event(&mut *listener, &group);
    let release = a.win_and_release();
    expect_event(&mut *listener, &group, release);
}

#[test]
fn the_memory_store_keeps_the_contract() {
    let store = MemoryStore::with_manual_clock();
    contract(&TestStore {
        open: &|| open(&store),
        listen: &|| listen(&store),
        elapse: &|time| store.advance(time),
    });
}

#[test]
fn a_listener_of_the_memory_store_that_falls_behind_misses_the_oldest_releases() {
    /// As in `ReleaseQueue`.
    const MOST_RELEASES: usize = 64;
    let (store, group) = (MemoryStore::new(), group());
    let store = TestStore { open: &|| open(&store), listen: &|| listen(&store), elapse: &|_| {} };
    let (mut a, mut listener) = (store.instance(&group, "a"), (store.listen)());
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    a.win_and_release();
    let newest: Vec<_> = (0..MOST_RELEASES).map(|_| a.win_and_release()).collect();
    for release in newest {
        expect_event(&mut *listener, &group, release);
    }
}

#[test]
fn while_the_connection_is_cut_operations_fail_and_the_listener_reports_it_once() {
    let store = MemoryStore::with_manual_clock();
    let (cuttable, switch) = store.with_switch();
    let group = group();
    let instance = |store, id| {
        TestStore { open: &|| open(store), listen: &|| listen(store), elapse: &|_| {} }.instance(&group, id)
    };
    let (mut a, mut b) = (instance(&cuttable, "a"), instance(&store, "b"));
    let mut listener = listen(&cuttable);
    let next = |listener: &mut Box<dyn Listener>, limit| {
        listener.next(&group, &Deadline::new(Instant::now() + limit, &listener.waker()))
    };
    let expect_lost = |event: std::result::Result<ListenerEvent, CallError>| {
        let error = event.expect_err("the connection was cut");
        assert_eq!((error.outcome(), error.class()), (Outcome::NotSent, ErrorClass::Transient), "{error}");
    };
    assert_eq!(next(&mut listener, CAP).expect("it listens"), ListenerEvent::Listening);
    let token = a.win();
    let from = Instant::now();
    // After this time the listener most likely waits. It reports the cut in any case.
    let moment = Duration::from_millis(20);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| next(&mut listener, CAP));
        thread::sleep(moment);
        switch.cut();
        expect_lost(waiting.join().expect("no panic"));
    });
    for action in [
        Action::Renew { token },
        Action::Release { token },
        Action::Look,
        Action::Acquire {
            attempt: 2,
            floor: 0,
            wait: TTL,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        },
    ] {
        let error = a.act(action).expect_err("the connection is cut");
        assert_eq!((error.outcome(), error.class()), (Outcome::NotSent, ErrorClass::Transient), "{error}");
    }
    assert_eq!(expect_held(b.look()).token, Some(token), "the lease is as it was");
    store.advance(TTL);
    let second = b.win();
    expect_answer(b.release(second), Answer::Released);
    assert_eq!(next(&mut listener, moment).expect("reported already"), ListenerEvent::Nothing);
    thread::scope(|scope| {
        let waiting = scope.spawn(|| next(&mut listener, CAP));
        thread::sleep(moment);
        switch.mend();
        assert_eq!(waiting.join().expect("no panic").expect("it is whole"), ListenerEvent::Listening);
    });
    assert!(from.elapsed() < CAP, "it noticed that only at the deadline");
    assert_eq!(
        next(&mut listener, moment).expect("it listens"),
        ListenerEvent::Nothing,
        "the release was missed"
    );
    let third = a.win();
    assert!(third > second && second > token);

    // Even in a very short cut, the listener may have missed a release.
    switch.cut();
    switch.mend();
    expect_lost(next(&mut listener, CAP));
    assert_eq!(next(&mut listener, CAP).expect("it is whole"), ListenerEvent::Listening);
    expect_answer(a.release(third), Answer::Released);
    let release = ListenerEvent::Released(third);
    assert_eq!(next(&mut listener, CAP).expect("it listens"), release);
}

#[test]
#[ignore = "needs a server"]
fn the_redis_store_keeps_the_contract_over_tcp_and_over_a_unix_socket() {
    let server = Server::start();
    for url in [server.url(), server.unix_url()] {
        let store = store(&url);
        // The server's own clock expires the lease, in its next millisecond.
        let elapse = |time| thread::sleep(time + Duration::from_millis(5));
        contract(&TestStore { open: &|| open(&store), listen: &|| listen(&store), elapse: &elapse });
    }
}

#[test]
#[ignore = "needs a server"]
fn a_listener_reports_a_restart_of_its_server_and_listens_again() {
    let mut server = Server::start();
    for over_unix in [false, true] {
        let url = if over_unix { server.unix_url() } else { server.url() };
        let (mut a, mut listener) = (instance(&url, "a"), listen(&store(&url)));
        let group = a.group.clone();
        expect_event(&mut *listener, &group, ListenerEvent::Listening);
        let release = a.win_and_release();
        expect_event(&mut *listener, &group, release);
        server.kill();
        // The first error is for the lost connection, the others for the refused ones.
        for _ in 0..3 {
            let error = next_event(&mut *listener, &group, CAP).expect_err("the server is gone");
            assert_eq!(error.class(), ErrorClass::Transient, "{error}");
        }
        server.restart();
        expect_event(&mut *listener, &group, ListenerEvent::Listening);
        let release = a.win_and_release();
        expect_event(&mut *listener, &group, release);
    }
}

#[test]
#[ignore = "needs a server"]
fn a_listener_fails_until_it_has_the_right_to_subscribe() {
    let server = Server::start();
    let group = group();
    server.command(&["ACL", "SETUSER", "deaf", "on", ">pass", "~*", "resetchannels", "+@all"]);
    let url = server.url().replace("redis://", "redis://deaf:pass@");
    let mut listener = listen(&store(&url));
    let expect_refused = |listener: &mut dyn Listener| {
        let error = next_event(listener, &group, CAP).expect_err("no right");
        assert_eq!((error.outcome(), error.class()), (Outcome::Refused, ErrorClass::Permanent), "{error}");
        assert!(error.to_string().contains("SUBSCRIBE"), "{error}");
    };
    expect_refused(&mut *listener);
    server.command(&["ACL", "SETUSER", "deaf", "&taskrunner:leader:*"]);
    expect_event(&mut *listener, &group, ListenerEvent::Listening);
    let mut a = instance(&server.url(), "a");
    a.group = group.clone();
    let release = a.win_and_release();
    expect_event(&mut *listener, &group, release);
    // Redis closes a connection that has lost the right to its channel.
    server.command(&["ACL", "SETUSER", "deaf", "resetchannels"]);
    let error = next_event(&mut *listener, &group, CAP).expect_err("closed");
    assert_eq!(error.class(), ErrorClass::Transient, "{error}");
    expect_refused(&mut *listener);
}

fn open(store: &impl Open) -> Box<dyn Session> {
    store.open().expect("the system has descriptors left")
}

fn listen(store: &impl Open) -> Box<dyn Listener> {
    store.open_with_listener().expect("the system has descriptors left").1
}

fn store(url: &str) -> RedisStore {
    RedisStore::open(url).expect("a good URL")
}

fn instance(url: &str, id: &str) -> TestInstance {
    let (session, id) = (open(&store(url)), InstanceId::from(id));
    TestInstance { session, group: group(), id, ttl: TTL, attempt: 0, strict: None }
}

#[track_caller]
fn assert_absent(server: &Server, key: &str) {
    assert_eq!(server.command(&["EXISTS", key]), Reply::Int(0), "{key} was written");
}

#[test]
#[ignore = "needs a server"]
fn a_foreign_lease_counts_whatever_its_value_and_its_expiry() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a");
    // A Go instance must not get the token of an earlier holder.
    let token = a.win();
    expect_answer(a.release(token), Answer::Released);
    for value in ["go-instance", ""] {
        server.command(&["SET", a.group.lease(), value]);
        for result in [a.acquire_above(0), a.renew(token), a.release(token), a.look()] {
            let lease = expect_held(result);
            assert_eq!((lease.holder.as_str(), lease.token, lease.remaining), (value, None, None));
        }
    }
    server.command(&["SET", a.group.lease(), "go-instance", "PX", "5000"]);
    assert!(expect_held(a.acquire_above(0)).remaining.is_some());
}

/// Lets the lease last an hour longer, as if the server's clock had been set back by an hour.
fn set_clock_back(server: &Server, group: &Group) {
    const HOUR: i64 = 60 * 60 * 1000;

    let left = server.command(&["PTTL", group.lease()]).int();
    assert!(left > 0, "the lease has an expiry");
    server.command(&["PEXPIRE", group.lease(), &(left + HOUR).to_string()]);
    if let Reply::Text(_) = server.command(&["HGET", group.term(), "until"]) {
        server.command(&["HINCRBY", group.term(), "until", &HOUR.to_string()]);
    }
}

#[test]
#[ignore = "needs a server"]
fn an_acquire_shortens_a_lease_to_its_holders_ttl() {
    let server = Server::start();
    let longer = |group: &Group| {
        let mut other = instance(&server.url(), "b");
        (other.group, other.ttl) = (group.clone(), TTL * 10);
        other
    };
    let mut a = instance(&server.url(), "a");
    let token = a.win();
    let mut b = longer(&a.group);
    set_clock_back(&server, &a.group);
    let left = expect_held(b.acquire_above(0)).remaining.expect("an expiry");
    assert!(left <= TTL && left > TTL / 2, "the holder may have renewed it just now: {left:?}");
    assert!(matches!(a.renew(token), Ok(Answer::Renewed { .. })), "the holder keeps it");
    // Somebody has removed the expiry.
    server.command(&["PERSIST", a.group.lease()]);
    assert!(expect_held(b.acquire_above(0)).remaining.is_some_and(|left| left <= TTL));

    // A Go instance records no ttl.
    server.command(&["SET", a.group.lease(), "go-instance", "PX", "3600000"]);
    assert!(expect_held(b.acquire_above(0)).remaining.is_some_and(|left| left > TTL));
}

#[test]
#[ignore = "needs a server"]
fn a_failing_operation_does_not_disturb_the_others_of_its_batch() {
    let server = Server::start();
    let (mut a, bad) = (instance(&server.url(), "a"), instance(&server.url(), "b"));
    server.command(&["SET", bad.group.term(), "no hash"]);
    let acquire = Action::Acquire {
        attempt: 1,
        floor: 0,
        wait: TTL,
        rank: Rank::DEFAULT,
        after_outage: false,
        seen_ttl: Duration::ZERO,
        late_after: None,
    };
    let batch =
        [bad.operation(acquire), a.operation(acquire), bad.operation(acquire), a.operation(Action::Look)];
    let results = execute(&mut *a.session, &batch);
    let Ok(Answer::Won { token, .. }) = results[1] else { panic!("{results:?}") };
    expect_refused(results[0].clone(), ErrorClass::Permanent);
    expect_refused(results[2].clone(), ErrorClass::Permanent);
    assert_eq!(expect_held(results[3].clone()).token, Some(token));
    assert_absent(&server, bad.group.lease());
}

#[test]
#[ignore = "needs a server"]
fn a_win_writes_the_term_in_full_and_the_lease_with_its_expiry() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a");
    let token = a.win().to_string();
    let field = |name| server.command(&["HGET", a.group.term(), name]).text().to_owned();
    assert_eq!((field("token"), field("holder"), field("since")), (token.clone(), "a".to_owned(), token));
    assert_eq!((field("ttl"), field("attempt")), ("30000".to_owned(), "1".to_owned()));
    assert_eq!(server.command(&["PTTL", a.group.term()]), Reply::Int(-1));
    assert_eq!(server.command(&["GET", a.group.lease()]).text(), "a");
    assert!((1..=30_000).contains(&server.command(&["PTTL", a.group.lease()]).int()));
}

#[test]
#[ignore = "needs a server"]
fn a_lease_is_won_with_set_nx_px() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a");
    let expected = format!(r#"lua] "SET" "{}" "a" "NX" "PX" "30000""#, a.group.lease());
    let mut commands = server.monitor(CAP);
    for lease in ["a free lease", "its own lease"] {
        a.win();
        let set = commands.find(|line| line.contains(r#"lua] "SET""#)).expect("a win sets the lease");
        assert!(set.ends_with(&expected), "{lease}: {set}");
    }
}

#[test]
#[ignore = "needs a server"]
fn an_attempt_does_not_win_if_set_nx_is_refused() {
    const RIVAL_SETS_FIRST: &str = "local server = redis
        local function call(command, ...)
          if command == 'SET' then server.call('SET', KEYS[1], 'rival') end
          return server.call(command, ...)
        end
        local redis = {call = call, pcall = server.pcall, error_reply = server.error_reply}
        ";
    let server = Server::start();
    let mut a = instance(&server.url(), "a");
    super::PLANTED_BUG.set(RIVAL_SETS_FIRST.to_owned());
    let result = a.acquire_above(0);
    super::PLANTED_BUG.take();

    let message = expect_refused(result, ErrorClass::Transient);
    assert!(message.contains("another client took the lease"), "{message}");
    assert_eq!(server.command(&["GET", a.group.lease()]).text(), "rival");
}

#[test]
#[ignore = "needs a server"]
fn a_server_out_of_memory_still_elects_renews_and_releases() {
    let server = Server::with(&["--maxmemory", "1", "--maxmemory-policy", "noeviction"]);
    assert!(matches!(server.command(&["SET", "a", "b"]), Reply::Error(e) if e.starts_with("OOM")));
    let mut a = instance(&server.url(), "a");
    let token = a.win();
    assert!(matches!(a.renew(token), Ok(Answer::Renewed { .. })));
    expect_answer(a.release(token), Answer::Released);
}

#[test]
#[ignore = "needs a server"]
fn a_replica_never_answers_that_a_lease_is_lost() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a");
    let token = a.win();
    // The lease is missing, as it can be on a replica that is behind. A primary would answer that it is lost.
    server.command(&["DEL", a.group.lease()]);
    server.command(&["REPLICAOF", "127.0.0.1", "1"]);
    // The first operation uses the old connection, the others use new ones.
    for action in [
        Action::Renew { token },
        Action::Release { token },
        Action::Acquire {
            attempt: 2,
            floor: 0,
            wait: TTL,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        },
    ] {
        let error = a.act(action).expect_err("a replica does not answer");
        assert_eq!(error.class(), ErrorClass::WrongNode, "{action:?}: {error}");
        assert_ne!(error.outcome(), Outcome::Unknown, "{action:?}: {error}");
    }
    server.command(&["REPLICAOF", "NO", "ONE"]);
    a.attempt = 2;
    assert!(expect_held(a.acquire_above(0)).is_lost(), "another server may have granted a lease meanwhile");
}

#[test]
#[ignore = "needs a server"]
fn the_scripts_refuse_to_run_on_a_replica() {
    let server = Server::start();
    for action in [
        Action::Renew { token: 1 },
        Action::Release { token: 1 },
        Action::Acquire {
            attempt: 5,
            floor: 0,
            wait: TTL,
            rank: Rank::DEFAULT,
            after_outage: false,
            seen_ttl: Duration::ZERO,
            late_after: None,
        },
    ] {
        let mut a = instance(&server.url(), "a");
        a.win();
        server.command(&["DEL", a.group.lease()]);
        server.command(&["REPLICAOF", "127.0.0.1", "1"]);
        let message = expect_refused(a.act(action), ErrorClass::WrongNode);
        assert!(message.contains("READONLY"), "{message}");
        server.command(&["REPLICAOF", "NO", "ONE"]);
    }
}

#[test]
#[ignore = "needs a server"]
fn a_key_of_the_wrong_type_is_an_error_and_nothing_is_written() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a");
    server.command(&["RPUSH", a.group.lease(), "x"]);
    for result in [a.acquire_above(0), a.renew(1), a.release(1), a.look()] {
        assert!(expect_refused(result, ErrorClass::Permanent).contains("WRONGTYPE"));
    }
    assert_absent(&server, a.group.term());
    let mut b = instance(&server.url(), "b");
    server.command(&["RPUSH", b.group.term(), "x"]);
    for result in [b.acquire_above(0), b.renew(1), b.release(1)] {
        assert!(expect_refused(result, ErrorClass::Permanent).contains("WRONGTYPE"));
    }
    assert_absent(&server, b.group.lease());
}

#[test]
#[ignore = "needs a server"]
fn an_invalid_token_is_an_error_that_names_the_term_key_and_nothing_is_written() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a");
    for token in ["", "x", "1.79e+15", "-1", " 1", "9007199254740991", &"9".repeat(400)] {
        server.command(&["HSET", a.group.term(), "token", token]);
        let message = expect_refused(a.acquire_above(0), ErrorClass::Permanent);
        assert!(message.contains(a.group.term()), "{token:?}: {message}");
        assert_absent(&server, a.group.lease());
    }
}

#[test]
#[ignore = "needs a server"]
fn an_acquire_without_all_rights_leaves_no_lease() {
    let server = Server::start();
    let rights = ["+set", "+get", "+pexpire", "+del", "+eval", "+evalsha"];
    let login = ["ACL", "SETUSER", "go", "on", ">pass", "~taskrunner:leader:*"];
    server.command(&[&login[..], &rights].concat());
    let url = server.url().replace("redis://", "redis://go:pass@");
    let mut a = instance(&url, "a");
    expect_refused(a.acquire_above(0), ErrorClass::Permanent);
    assert_absent(&server, a.group.lease());
    // Now the user has the right to the term key, too, and one of the other rights is missing.
    server.command(&["ACL", "SETUSER", "go", "~{taskrunner:leader:*"]);
    expect_refused(a.acquire_above(0), ErrorClass::Permanent);
    assert_absent(&server, a.group.lease());
    // An acquire needs the last three only to check that the user can also renew and release.
    for missing in ["-set", "-hset", "-hmget", "-hdel", "-get", "-time", "-pttl", "-pexpire", "-del"] {
        server.command(&["ACL", "SETUSER", "go", "+@all", missing]);
        expect_refused(a.acquire_above(0), ErrorClass::Permanent);
        assert_absent(&server, a.group.lease());
    }
    server.command(&["ACL", "SETUSER", "go", "+@all"]);
    let token = a.win();
    server.command(&["ACL", "SETUSER", "go", "-pexpire", "-del"]);
    expect_refused(a.renew(token), ErrorClass::Permanent);
    expect_refused(a.release(token), ErrorClass::Permanent);
    assert_eq!(expect_held(a.look()).token, Some(token));
    // The instance cannot win its own lease again, either. That lease must not last longer because of the attempt.
    server.command(&["PEXPIRE", a.group.lease(), "10000"]);
    for missing in ["-del", "-pttl", "-set"] {
        server.command(&["ACL", "SETUSER", "go", "+@all", missing]);
        expect_refused(a.acquire_above(0), ErrorClass::Permanent);
        assert!(server.command(&["PTTL", a.group.lease()]).int() <= 10_000, "{missing}: it lives longer");
    }
}

#[test]
#[ignore = "needs a server"]
fn the_documented_rights_are_enough() {
    let server = Server::start();
    server.command(&[
        "ACL",
        "SETUSER",
        "tr",
        "on",
        ">p@ss",
        "~taskrunner:leader:*",
        "~{taskrunner:leader:*",
        "resetchannels",
        "&taskrunner:leader:*",
        "+eval",
        "+hdel",
        "+get",
        "+hmget",
        "+pttl",
        "+time",
        "+hset",
        "+set",
        "+pexpire",
        "+del",
        "+publish",
    ]);
    let mut a = instance(&server.url().replace("redis://", "redis://tr:p%40ss@"), "a");
    let token = a.win();
    assert!(matches!(a.renew(token), Ok(Answer::Renewed { .. })));
    assert_eq!(expect_held(a.look()).token, Some(token));
    expect_answer(a.release(token), Answer::Released);
}

#[test]
#[ignore = "needs a server"]
fn too_few_replicas_to_write_are_a_transient_error() {
    let server = Server::with(&["--min-replicas-to-write", "1"]);
    let mut a = instance(&server.url(), "a");
    assert!(expect_refused(a.acquire_above(0), ErrorClass::Transient).contains("NOREPLICAS"));
    assert_absent(&server, a.group.lease());
    server.command(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
    a.win();
}

#[test]
#[ignore = "needs a server"]
fn a_release_publishes_its_token_and_works_without_the_right_to_publish() {
    let server = Server::start();
    let mut a = instance(&server.url(), "a");
    let channel = format!("{}:wake", a.group.lease());
    let mut subscriber = server.admin();
    subscriber.command(&["SUBSCRIBE", &channel]);
    let token = a.win();
    expect_answer(a.release(token), Answer::Released);
    let message = subscriber.read().expect("a message");
    let texts: Vec<_> = message.list().iter().map(Reply::text).collect();
    assert_eq!(texts, ["message", &channel, &token.to_string()]);

    server.command(&["ACL", "SETUSER", "mute", "on", ">pass", "~*", "resetchannels", "+@all"]);
    let mut b = instance(&server.url().replace("redis://", "redis://mute:pass@"), "b");
    let token = b.win();
    expect_answer(b.release(token), Answer::Released);
    assert_absent(&server, b.group.lease());
}

#[test]
#[ignore = "needs a server"]
fn a_refused_login_is_a_permanent_error() {
    let server = Server::with(&["--requirepass", "secret"]);
    for (login, what) in [("", "NOAUTH"), (":wrong-one@", "WRONGPASS"), ("nobody:secret@", "WRONGPASS")] {
        let mut a = instance(&server.url().replace("redis://", &format!("redis://{login}")), "a");
        let error = a.look().expect_err("no login");
        assert_eq!((error.outcome(), error.class()), (Outcome::NotSent, ErrorClass::Permanent), "{error}");
        assert!(error.to_string().contains(what) && !format!("{error:?}").contains("wrong-one"), "{error}");
    }
    for login in [":secret@", "default:secret@"] {
        instance(&server.url().replace("redis://", &format!("redis://{login}")), "a").win();
    }
    let mut a = instance(&format!("{}77", server.plain_url().replace("redis://", "redis://:secret@")), "a");
    let error = a.look().expect_err("no such database");
    assert_eq!((error.outcome(), error.class()), (Outcome::NotSent, ErrorClass::Permanent), "{error}");
    let mut a = instance(&format!("{}&db=3&pass=secret", server.unix_url()), "a");
    a.win();
    let mut admin = server.admin();
    admin.command(&["AUTH", "secret"]);
    admin.command(&["SELECT", "3"]);
    assert_eq!(admin.command(&["EXISTS", a.group.lease()]), Reply::Int(1));
}

#[test]
#[ignore = "needs a server"]
fn a_shard_records_no_standby() {
    let server = Server::start();
    let shard = group().shard("a");
    let [mut a, mut b] =
        ["a", "b"].map(|id| TestInstance { group: shard.clone(), ..instance(&server.url(), id) });
    a.win();
    let before = server.command(&["HLEN", shard.term()]).int();
    expect_held(b.acquire_above(0));
    assert_eq!(server.command(&["HLEN", shard.term()]).int(), before);
}

fn a_run_is_recorded_by_the_holder_of_the_lease_and_outlasts_its_term(
    store: &(impl super::LeaseStore + Clone),
) {
    use crate::election::{Elector, ErrorKind};
    use crate::jobs::PeriodicRun;

    let run = PeriodicRun::request(store, "job", 100 * TTL).expect("the store answers");
    let lead = || {
        let elector = Elector::builder(store.clone(), "job").ttl(TTL).start().expect("good options");
        (elector.wait_for_leadership(CAP).expect("it is alone"), elector)
    };
    let (ended, first) = lead();
    first.stop().expect("released");
    assert_eq!(run.record(&ended).expect_err("the lease is free").kind(), ErrorKind::NotLeading);
    let (current, second) = lead();
    assert_eq!(run.record(&ended).expect_err("another term has begun").kind(), ErrorKind::NotLeading);
    assert_eq!(run.past_run().expect("the store answers"), None);
    run.record(&current).expect("it leads");
    second.stop().expect("released");
    let _third = lead();
    assert_eq!(run.past_run().expect("the store answers").expect("a run").by, second.id());
}

#[test]
#[ignore = "needs a server"]
fn both_stores_fence_the_record_of_a_periodic_run() {
    a_run_is_recorded_by_the_holder_of_the_lease_and_outlasts_its_term(&MemoryStore::new());
    a_run_is_recorded_by_the_holder_of_the_lease_and_outlasts_its_term(&store(&Server::start().url()));
}
