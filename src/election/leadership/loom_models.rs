//! The shared cell of leadership in every interleaving of the threads that use it.
//!
//! `RUSTFLAGS="--cfg loom" cargo test --release --lib loom` explores them. Time passes when a thread of the
//! model says so, and a thread may see that as late as the memory model lets it. A wait has no timeout here:
//! a wake-up that is lost is found as a deadlock.

#![allow(clippy::print_stderr, reason = "how much was explored is a figure worth showing")]

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use loom::thread::{self, JoinHandle};

use super::*;
use crate::base::pass_time_to;
use crate::election::model::{Hold, Role};

const fn at(seconds: u64) -> Instant {
    Instant::from_millis(1000 * seconds)
}

/// Runs the model in every interleaving, and says how many there were.
fn explore(model: &'static str, body: impl Fn() + Send + Sync + 'static) {
    let explored = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&explored);
    loom::model(move || {
        count.fetch_add(1, Ordering::Relaxed);
        body();
    });
    eprintln!("{model}: {} interleavings", explored.load(Ordering::Relaxed));
}

/// Something that a thread of the model has seen or done, noted in the order in which it happened. Loom knows
/// nothing of it: no thread waits for it, and none sees memory because of it.
#[derive(Clone, Default)]
struct Mark(Arc<AtomicBool>);

impl Mark {
    fn set(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    fn is_set(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

fn shared() -> Arc<SharedState> {
    pass_time_to(0);
    Arc::new(SharedState::new(|_| {}))
}

/// A term from second 0 to 10 under token 7.
fn led() -> (Arc<SharedState>, Leadership) {
    let shared = shared();
    let leadership = shared.begin_term(7, at(0), at(10)).expect("it has not ended");
    (shared, leadership)
}

fn has_fired(leadership: &Leadership) -> bool {
    leadership.lost().try_recv().is_err_and(|error| error.is_disconnected())
}

/// Every way to ask whether a term of this instance stands.
fn ways_to_ask(shared: &Arc<SharedState>, leadership: &Leadership) -> [Box<dyn Fn() -> bool + Send>; 4] {
    let [one, two, three] = [(); 3].map(|()| Arc::clone(shared));
    let leadership = leadership.clone();
    [
        Box::new(move || one.is_leader()),
        Box::new(move || two.status().role == Role::Leader),
        Box::new(move || three.leadership().is_some()),
        Box::new(move || leadership.is_valid()),
    ]
}

/// Two threads that each ask in two of the ways, one after the other.
fn two_readers(
    shared: &Arc<SharedState>,
    leadership: &Leadership,
    look: impl Fn(&dyn Fn() -> bool) + Clone + Send + 'static,
) -> [JoinHandle<()>; 2] {
    let [a, b, c, d] = ways_to_ask(shared, leadership);
    [[a, d], [b, c]].map(|asked| {
        let look = look.clone();
        thread::spawn(move || asked.iter().for_each(|ask| look(&**ask)))
    })
}

fn join<T>(threads: impl IntoIterator<Item = JoinHandle<T>>) -> Vec<T> {
    threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
}

#[test]
fn no_reader_sees_a_token_with_the_deadline_of_another_term() {
    explore("tokens and deadlines", || {
        let (shared, _) = led();
        let of_status = {
            let shared = Arc::clone(&shared);
            move || {
                let status = shared.status();
                assert_eq!(status.token.is_some(), status.role == Role::Leader);
                (status.token, status.remaining.as_secs())
            }
        };
        let of_leadership = {
            let shared = Arc::clone(&shared);
            move || match shared.leadership() {
                None => (None, 0),
                // The term may have ended since.
                Some(leadership) => match leadership.remaining().as_secs() {
                    0 if leadership.token() == 7 => (None, 0),
                    remaining => (Some(leadership.token()), remaining),
                },
            }
        };
        let reader = |look: Box<dyn Fn() -> (Option<u64>, u64) + Send>| {
            thread::spawn(move || {
                let mut newest = 0;
                for _ in 0..2 {
                    match look() {
                        (None, 0) => {}
                        (Some(token), remaining) => {
                            assert!(
                                matches!((token, remaining), (7, 10 | 15) | (8, 20)),
                                "{token} {remaining}"
                            );
                            assert!(remaining >= newest, "an earlier state after a later one");
                            newest = remaining;
                        }
                        seen => panic!("{seen:?}"),
                    }
                }
            })
        };
        let readers = [reader(Box::new(of_status)), reader(Box::new(of_leadership))];
        assert!(shared.renew_term(at(0), at(15)));
        shared.end_term();
        shared.begin_term(8, at(0), at(20)).expect("it has not ended");
        join(readers);
    });
}

#[test]
fn a_term_is_renewed_or_expires_and_no_reader_sees_true_after_any_has_seen_false() {
    static EXTENDED: AtomicUsize = AtomicUsize::new(0);
    static LAPSED: AtomicUsize = AtomicUsize::new(0);
    explore("an extension that races with the deadline", || {
        let (shared, leadership) = led();
        let seen_false = Mark::default();
        let readers = {
            let seen_false = seen_false.clone();
            two_readers(&shared, &leadership, move |ask| {
                let seen_before = seen_false.is_set();
                match ask() {
                    true => assert!(!seen_before, "true after false"),
                    false => seen_false.set(),
                }
            })
        };
        let time = thread::spawn(|| pass_time_to(10));
        let extended = shared.renew_term(at(0), at(20));
        join(readers);
        join([time]);
        assert_eq!(shared.is_leader(), extended);
        if extended {
            assert!(!seen_false.is_set(), "extended after it had lapsed");
            EXTENDED.fetch_add(1, Ordering::Relaxed);
        } else {
            assert_eq!(shared.end_term(), at(10), "an expired term ends at its deadline");
            LAPSED.fetch_add(1, Ordering::Relaxed);
        }
    });
    let outcomes = [&EXTENDED, &LAPSED].map(|count| count.load(Ordering::Relaxed));
    eprintln!("extended in {}, lapsed in {}", outcomes[0], outcomes[1]);
    assert!(outcomes.iter().all(|count| *count > 0), "the race was never run");
}

#[test]
fn the_lost_signal_fires_after_validity_has_ended_and_nobody_leads_after_the_end_of_a_term() {
    explore("the end of a term", || {
        let (shared, leadership) = led();
        let ended = Mark::default();
        let readers = {
            let (ended, leadership) = (ended.clone(), leadership.clone());
            two_readers(&shared, &leadership.clone(), move |ask| {
                let over = ended.is_set() || has_fired(&leadership);
                assert!(!(ask() && over), "true after the end");
            })
        };
        shared.end_term();
        assert!(has_fired(&leadership));
        ended.set();
        join(readers);
    });
}

#[test]
fn nobody_leads_after_the_end_of_the_elector_whatever_a_late_driver_does() {
    explore("the end of the elector beside a late driver", || {
        let (shared, first) = led();
        let ended = Mark::default();
        let stop = {
            let (shared, ended, first) = (Arc::clone(&shared), ended.clone(), first.clone());
            thread::spawn(move || {
                shared.end_elector(Ok(()));
                assert!(has_fired(&first));
                ended.set();
            })
        };
        let reader = {
            let (shared, ended) = (Arc::clone(&shared), ended.clone());
            thread::spawn(move || {
                let over = ended.is_set();
                assert!(!(shared.is_leader() && over), "true after the end");
            })
        };
        let waiter = {
            let shared = Arc::clone(&shared);
            thread::spawn(move || match shared.wait(None) {
                Ok(leadership) => assert!(matches!(leadership.token(), 7 | 8)),
                Err(error) => assert_eq!(error.kind(), ErrorKind::Stopped),
            })
        };
        let extended = shared.renew_term(at(0), at(15));
        assert!(extended || first.remaining().is_zero());
        shared.end_term();
        let second = shared.begin_term(8, at(0), at(20));
        join([stop, reader, waiter]);
        assert!(!shared.is_leader() && shared.leadership().is_none());
        // It has begun before the end, or not at all.
        assert!(second.is_none_or(|second| !second.is_valid() && has_fired(&second)));
    });
}

/// What two threads that wait for leadership hear, while the driver does this.
fn explore_waiters(
    model: &'static str,
    driver: impl Fn(&Arc<SharedState>) + Send + Sync + 'static,
    expect: impl Fn(Result<u64, ErrorKind>) + Send + Sync + 'static,
) {
    explore(model, move || {
        let shared = shared();
        let waiters = [(); 2].map(|()| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || {
                shared.wait(None).map(|leadership| leadership.token()).map_err(|error| error.kind())
            })
        });
        driver(&shared);
        join(waiters).into_iter().for_each(&expect);
    });
}

#[test]
fn no_waiter_misses_the_beginning_of_a_term_or_the_end_of_waiting() {
    explore_waiters(
        "waiting for a term",
        |shared| _ = shared.begin_term(7, at(0), at(10)),
        |heard| assert_eq!(heard, Ok(7)),
    );
    explore_waiters(
        "waiting through a term that is over before it begins",
        |shared| {
            shared.begin_term(7, at(0), at(0)).expect("it has not ended");
            shared.end_term();
            shared.begin_term(8, at(0), at(10)).expect("it has not ended");
        },
        |heard| assert_eq!(heard, Ok(8)),
    );
    explore_waiters(
        "waiting for what ends at once",
        |shared| {
            shared.begin_term(7, at(0), at(10)).expect("it has not ended");
            shared.end_term();
            shared.end_elector(Ok(()));
        },
        |heard| assert!(matches!(heard, Ok(7) | Err(ErrorKind::Stopped)), "{heard:?}"),
    );
    explore_waiters(
        "waiting while leader work overruns",
        |shared| {
            shared.add_guard(Hold::LeaderWork);
            shared.update_status(|status| status.overrun = Some((7, at(0))));
        },
        |heard| assert_eq!(heard, Err(ErrorKind::Overrun)),
    );
    explore_waiters(
        "waiting for the end",
        |shared| shared.end_elector(Err(Error::crashed())),
        |heard| assert_eq!(heard, Err(ErrorKind::Crashed)),
    );
}

#[test]
fn a_guard_is_refused_or_seen_by_the_step_that_ends_its_term() {
    explore("guards", || {
        pass_time_to(0);
        let is_woken = Mark::default();
        let wake = is_woken.clone();
        let shared = Arc::new(SharedState::new(move |_| wake.set()));
        let leadership = shared.begin_term(7, at(0), at(10)).expect("it has not ended");
        let user = thread::spawn(move || leadership.hold_release().ok());
        let was_guarded = shared.decide(|_| LeaseState::NotKept).is_some();
        shared.end_term();
        let guard = user.join().expect("no panic");
        assert_eq!(guard.is_some(), was_guarded);
        drop(guard);
        assert_eq!(is_woken.is_set(), was_guarded);
    });
}

#[test]
fn no_renewal_brings_back_a_term_that_was_given_up() {
    explore("giving up", || {
        let (shared, leadership) = led();
        let user = thread::spawn(move || {
            leadership.step_down();
            assert!(!leadership.is_valid() && has_fired(&leadership));
        });
        assert!(shared.renew_term(at(0), at(20)), "the driver must not take it for expired");
        join([user]);
        assert!(!shared.is_leader());
    });
}
