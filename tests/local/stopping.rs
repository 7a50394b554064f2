//! Every stop returns in time, and leaves nothing behind.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::cell::RefCell;
use std::io::Read;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Barrier, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::{Sender, TryRecvError, bounded, unbounded};
use harness::electors::{MS, leads, patient, steady};
use harness::leaks::{counts, expect_counts, expect_flat, short_lease};
use harness::own_process::{in_own_process_with_large_stacks, leave_room_for_threads};
use harness::procfs::expect_no_threads_of_ours;
use harness::server::free_port;
use harness::warnings::warnings;
use harness::{CAP, eventually, in_own_process, rounds, unique_group, wait_until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use taskrunner::election::{Elector, Error, ErrorKind, Event, MemoryStore, Reason, Role};
use taskrunner::runner;
use taskrunner::runner::TaskRunner;

/// An elector that several threads stop at the same moment.
struct Stoppable {
    elector: OnceLock<Elector>,
    start: Barrier,
    sender: Sender<Result<(), Error>>,
}

impl Stoppable {
    fn stop(&self) -> &Elector {
        self.start.wait();
        let elector = self.elector.get().expect("it was set before the start");
        let outcome = elector.stop();
        self.sender.send(outcome).expect("the receiver exists");
        elector
    }

    /// Stops the elector on one of its own threads, which must not keep the elector alive.
    fn stop_once(this: &Arc<Self>, really: bool) -> impl Fn() + Send + Sync + use<> {
        let (this, is_done) = (Arc::downgrade(this), AtomicBool::new(!really));
        move || {
            if let (false, Some(this)) = (is_done.swap(true, Ordering::Relaxed), this.upgrade()) {
                this.stop();
            }
        }
    }
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn stops_from_thirty_two_threads_a_hook_and_the_lead_work_all_return_and_agree() {
    in_own_process(|| {
        const THREADS: usize = 32;
        let last_round = rounds(21, 3);
        for round in 0..=last_round {
            // Never both, since the work begins when the callback has returned.
            let (from_hook, from_work) = (round % 3 == 1, round % 3 == 2);
            // If the store is cut off, the lease cannot be released, and every stop reports that. The work returns
            // with its term, so the release is tried for two call limits. A stop waits longer by the grace period, which
            // covers a stall.
            let is_cut = round == last_round;
            let grace = if is_cut { 3000 * MS } else { CAP };
            let (store, switch) = MemoryStore::new().with_switch();
            let stops = THREADS + usize::from(from_hook) + usize::from(from_work);
            let (sender, outcomes) = unbounded();
            let start = Barrier::new(stops);
            let stoppable = Arc::new(Stoppable { elector: OnceLock::new(), start, sender });
            let callback = Stoppable::stop_once(&stoppable, from_hook);
            let work = Stoppable::stop_once(&stoppable, from_work);
            let elector = steady(&store)
                .on_promote(move |_| callback())
                .lead(move |leadership| {
                    work();
                    leadership.lost().recv().expect_err("no message is ever sent");
                    Ok(())
                })
                .grace_period(grace)
                .start()
                .expect("good options");
            leads(&elector);
            stoppable.elector.set(elector).expect("set once");
            if is_cut {
                switch.cut();
            }
            for _ in 0..THREADS {
                let stoppable = Arc::clone(&stoppable);
                thread::spawn(move || {
                    let elector = stoppable.stop();
                    assert!(!elector.is_leader() && elector.leadership().is_none(), "it leads after stop()");
                });
            }
            let what = format!("round {round}, callback {from_hook}, work {from_work}, cut {is_cut}");
            let mut seen = Vec::new();
            while seen.len() < stops {
                let outcome = outcomes.recv_timeout(CAP);
                seen.push(
                    outcome.unwrap_or_else(|_| panic!("{what}: only {} stops have returned", seen.len())),
                );
            }
            let elector = stoppable.elector.get().expect("it was set");
            let last = elector.stop();
            assert_eq!(elector.status().role, Role::Stopped);
            assert_eq!(last.is_err(), is_cut, "{what}: {last:?}");
            // A stop within the leader work returns before the term has ended.
            let others = seen.iter().filter(|outcome| format!("{outcome:?}") != format!("{last:?}"));
            assert!(others.count() <= usize::from(from_work), "{what}: {last:?}, but {seen:?}");
            drop(stoppable);
            expect_no_threads_of_ours();
        }
    });
}

fn seeded() -> u64 {
    let seed = rounds(rand::random(), 1);
    eprintln!("seed {seed}");
    seed
}

/// Calls a random method, and checks that its result is possible while the elector ends. `run` returns only when the
/// elector stops, so it is called only if somebody stops it.
fn call_anything(elector: &Elector, random: &mut StdRng, is_stopped: bool) {
    let expected = |error: &Error| {
        let kinds = [ErrorKind::Stopped, ErrorKind::Timeout];
        assert!(kinds.contains(&error.kind()), "{}", error.to_string());
    };
    match random.random_range(0..11 + u32::from(is_stopped)) {
        0 => _ = elector.is_leader(),
        1 => _ = elector.status(),
        2 => _ = elector.wait_for_leadership(MS).inspect_err(expected),
        3 => _ = elector.step_down(Duration::ZERO).inspect_err(expected),
        4 => _ = elector.current_leader().inspect_err(expected),
        5 => _ = elector.events().recv_timeout(CAP).expect("the present state, or the end"),
        6 => _ = elector.on_promote().try_recv(),
        7 => _ = elector.on_demote().try_recv(),
        8 => assert!(elector.on_error().try_recv().is_err(), "nothing fails"),
        9 => assert!(format!("{elector:?}").contains(elector.id())),
        10 => {
            if let Some(leadership) = elector.leadership() {
                leadership.step_down();
                _ = leadership.check().inspect_err(|error| assert_eq!(error.kind(), ErrorKind::NotLeading));
            }
        }
        _ => elector
            .run(|leadership| {
                leadership.step_down();
                Ok(())
            })
            .unwrap_or_else(|error| {
                // Another thread's work may be running.
                assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
            }),
    }
}

#[test]
#[cfg(target_os = "linux")]
fn an_elector_that_is_stopped_or_dropped_while_others_call_everything_leaves_nobody_waiting() {
    in_own_process(|| {
        const THREADS: u64 = 8;

        let seed = seeded();
        let calls = Arc::new(AtomicUsize::new(0));
        for round in 0..rounds(40, 6) {
            let elector = Arc::new(steady(&MemoryStore::new()).start().expect("good options"));
            let first = leads(&elector);
            let (events, promote, demote) = (elector.events(), elector.on_promote(), elector.on_demote());
            let (done, all_done) = bounded(THREADS as usize);
            let stops = round % 2 == 0;
            let is_over = Arc::new(AtomicBool::new(false));
            for number in 0..THREADS {
                let (elector, calls) = (Arc::clone(&elector), Arc::clone(&calls));
                let (is_over, done) = (Arc::clone(&is_over), done.clone());
                let mut random = StdRng::seed_from_u64(seed.wrapping_add(THREADS * round + number));
                thread::spawn(move || {
                    while !is_over.load(Ordering::Relaxed) {
                        call_anything(&elector, &mut random, stops);
                        calls.fetch_add(1, Ordering::Relaxed);
                    }
                    drop(elector);
                    done.send(()).expect("the receiver exists");
                });
            }
            let more_calls = || {
                let before = calls.load(Ordering::Relaxed);
                wait_until(|| calls.load(Ordering::Relaxed) >= before + 50);
            };
            more_calls();
            if stops {
                // The threads call methods of an elector that is stopping, and of one that has stopped.
                elector.stop().expect("the memory store answers");
                assert!(!elector.is_leader());
                more_calls();
            }
            is_over.store(true, Ordering::Relaxed);
            drop(elector);
            // The `Leadership` outlives the elector, and is used while the last thread drops it.
            eventually(CAP, || {
                first.step_down();
                assert!(!(first.check().is_err() && first.is_valid()), "an ended term is valid again");
                if all_done.len() == THREADS as usize { Ok(()) } else { Err(all_done.len()) }
            });
            assert!(!first.is_valid() && first.lost().try_recv() == Err(TryRecvError::Disconnected));
            let events: Vec<_> = events.iter().collect();
            assert!(matches!(events.last(), Some(Event::Stopped)), "{:?}", events.last());
            let ends = |event: &&Event| matches!(event, Event::Demoted(demotion) if demotion.reason == Reason::Stopped);
            assert!(events.iter().filter(ends).count() <= 1);
            assert_eq!(promote.iter().count(), 0, "a promotion is left over");
            assert!(demote.iter().count() <= 1);
            expect_no_threads_of_ours();
        }
        eprintln!("{} calls", calls.load(Ordering::Relaxed));
    });
}

/// Seen in other libraries: the last handle was dropped, but threads that held another one went on.
#[test]
#[cfg(target_os = "linux")]
fn channels_and_leaderships_that_outlive_an_elector_keep_no_thread_alive() {
    in_own_process(|| {
        let store = MemoryStore::new();
        let elector = Elector::builder(store.clone(), "outlived").start().expect("good options");
        let leadership = leads(&elector);
        drop((elector, leadership));
        expect_no_threads_of_ours();
        let before = counts();
        let elector = Elector::builder(store, "outlived").start().expect("good options");
        let leadership = leads(&elector);
        let lost = leadership.lost();
        let (events, demotions) = (elector.events(), elector.on_demote());
        drop(elector);
        expect_counts("outlived", before);
        assert!(!leadership.is_valid() && lost.try_recv().is_err_and(|error| error.is_disconnected()));
        assert!(matches!(events.iter().last(), Some(Event::Stopped)));
        assert_eq!(demotions.iter().map(|demotion| demotion.reason).collect::<Vec<_>>(), [Reason::Stopped]);
    });
}

#[test]
#[cfg(target_os = "linux")]
fn electors_that_come_and_go_leave_nothing_behind_with_redis_down() {
    in_own_process(|| {
        let (url, group) = (format!("redis://127.0.0.1:{}/", free_port()), unique_group("down"));
        let start = || short_lease(&url, &group).start().expect("no server is needed to start");
        expect_flat("refused and stopped", rounds(1000, 25), || {
            let elector = start();
            elector.on_error().recv_timeout(CAP).expect("nobody listens there");
            elector.stop().expect("there is nothing to release");
        });
        expect_flat("dropped", rounds(1000, 25), || drop(start()));
    });
}

#[test]
#[cfg(target_os = "linux")]
fn electors_that_come_and_go_leave_nothing_behind_with_a_server_that_never_answers() {
    in_own_process(|| {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port is free");
        let address = listener.local_addr().expect("it is bound");
        let (url, group) = (format!("redis://{address}/"), unique_group("silent"));
        thread::spawn(move || {
            // Each connection is read to its end, so that this process keeps its descriptor for as long as the
            // elector does.
            let read = |mut stream: TcpStream| stream.read_to_end(&mut Vec::new());
            for stream in listener.incoming().flatten() {
                thread::spawn(move || read(stream).ok());
            }
        });
        expect_flat("unanswered", rounds(100, 5), || {
            let elector = short_lease(&url, &group).start().expect("no server is needed to start");
            elector.on_error().recv_timeout(CAP).expect("nobody answers");
            // An error is fine: as far as the elector knows, its attempt may still win.
            _ = elector.stop();
        });
    });
}

thread_local! {
    static KEPT: RefCell<Option<Elector>> = const { RefCell::new(None) };
}

/// Seen in other libraries: an elector that was dropped when nothing else was running any more hung or panicked.
#[test]
fn an_elector_kept_in_a_thread_local_is_stopped_when_its_thread_ends() {
    let store = MemoryStore::new();
    let kept = store.clone();
    let (sender, receiver) = bounded(1);
    thread::spawn(move || {
        // So long that nobody else leads within the cap, unless the lease is released.
        let elector = Elector::builder(kept, "group").ttl(CAP * 4).start().expect("good options");
        sender.send((leads(&elector), elector.events())).expect("the receiver exists");
        KEPT.set(Some(elector));
        // The thread ends, and drops the elector.
    });
    let (leadership, events) = receiver.recv_timeout(CAP).expect("it leads");
    let next = Elector::builder(store, "group").start().expect("good options");
    assert!(leads(&next).token() > leadership.token());
    let end = std::iter::from_fn(|| events.recv_timeout(CAP).ok()).last();
    assert!(matches!(end, Some(Event::Stopped)), "{end:?}");
}

/// Seen in other libraries: a lock that one thread had acquired could not be released by another.
#[test]
fn one_thread_starts_another_stops_and_a_third_drops() {
    let store = MemoryStore::new();
    let start = {
        let store = store.clone();
        move || Elector::builder(store, "group").ttl(CAP * 4).start().expect("good options")
    };
    for stops in [true, false] {
        let elector = thread::spawn(start.clone()).join().expect("no panic");
        let (elector, leadership) =
            thread::spawn(move || (leads(&elector), elector)).join().map(|(l, e)| (e, l)).expect("no panic");
        let elector = thread::spawn(move || {
            if stops {
                elector.stop().expect("the memory store answers");
            }
            elector
        });
        let elector = elector.join().expect("no panic");
        thread::spawn(move || drop(elector)).join().expect("no panic");
        assert!(!leadership.is_valid());
    }
    leads(&Elector::builder(store, "group").start().expect("good options"));
}

/// Seen in other libraries: the release was skipped at the end, without any message.
#[test]
fn a_drop_that_could_not_release_says_so() {
    in_own_process(|| {
        let warnings = warnings();
        let (cuttable, switch) = MemoryStore::new().with_switch();
        // The release is tried for two call limits. The drop waits longer by the grace period, which covers a stall.
        let elector = patient(steady(&cuttable)).grace_period(3000 * MS).start().expect("good options");
        elector.wait_for_leadership(CAP).expect("leads");
        switch.cut();
        drop(elector);
        let warnings = warnings.lock().expect("no panic");
        let reported =
            |warning: &String| warning.contains("dropping") && warning.contains("was not released");
        assert!(warnings.iter().any(reported), "{warnings:?}");
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_task_runner_to_which_the_system_refuses_a_thread_waits_for_nothing() {
    in_own_process_with_large_stacks(|| {
        leave_room_for_threads(32);
        let builder = TaskRunner::builder("redis://127.0.0.1:1/", "group").workers(1000).call_limit(CAP);
        let from = Instant::now();
        let error = builder.start().expect_err("there is no room");
        assert_eq!(error.kind(), runner::ErrorKind::System);
        assert!(from.elapsed() < CAP, "it waited for a thread that never began");
    });
}
