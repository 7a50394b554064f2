//! At most one instance leads, and tokens prove which one.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{fs, thread};

use crossbeam_channel::bounded;
use harness::electors::{LONG, MS, attempts, follows, leads, promoted, steady, strict_builder};
use harness::{CAP, eventually, rounds, wait_until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use taskrunner::election::{Elector, ErrorKind, Event, Leadership, MemoryStore, Strict};

/// Seen in other libraries: the id was the host's name, and all instances on one host led at once.
#[test]
fn of_instances_with_one_name_one_leads() {
    let store = MemoryStore::new();
    let start = || {
        let builder = Elector::builder(store.clone(), "group").name("web-1").ttl(LONG).wait(50 * MS);
        builder.start().expect("good options")
    };
    let first = start();
    let token = first.wait_for_leadership(CAP).expect("leads").token();
    let others = [start(), start()];
    for other in &others {
        assert_eq!(follows(other), first.id(), "the leader is another instance with the same name");
        assert_ne!(other.id(), first.id());
    }
    others.iter().for_each(|other| attempts(other, 2));
    assert!(others.iter().all(|other| other.status().counters.promotions == 0));
    first.stop().expect("the memory store answers");
    let next = eventually(CAP, || others.iter().find_map(Elector::leadership).ok_or("nobody leads"));
    assert!(next.token() > token && !others.iter().all(Elector::is_leader));
}

/// Calls random methods of two electors of one group until the flag is set. Returns the number of calls.
fn hammer(electors: &[Elector; 2], is_over: &AtomicBool, seed: u64) -> u64 {
    let mut random = StdRng::seed_from_u64(seed);
    let mut highest = [0; 2];
    let mut calls = 0;
    while !is_over.load(Ordering::Relaxed) {
        calls += 1;
        let which = random.random_range(0..2);
        let (elector, other) = (&electors[which], &electors[1 - which]);
        match random.random_range(0..1000) {
            // Rarely, so that there are terms to check between the changes.
            0 => elector.step_down(Duration::ZERO).expect("the memory store answers"),
            1 => elector.step_down(MS).expect("the memory store answers"),
            2..5 => {
                if let Some(leadership) = elector.leadership() {
                    leadership.step_down();
                }
            }
            5..15 => {
                if let Err(error) = elector.wait_for_leadership(MS) {
                    assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
                }
            }
            15..30 => {
                let events = elector.events();
                let first = events.recv_timeout(CAP).expect("a subscription begins with the present state");
                assert!(matches!(first, Event::Promoted(_) | Event::LeaderChanged(_)), "{first:?}");
            }
            30..40 => {
                elector.on_promote().try_iter().count();
                elector.on_demote().try_iter().count();
                let error = elector.on_error().try_recv().ok();
                assert!(error.is_none(), "{error:?}");
            }
            40..50 => assert!(format!("{elector:?} {:?}", elector.leadership()).contains(elector.id())),
            _ => {
                let before = elector.leadership();
                let leads = elector.is_leader();
                let after = elector.leadership();
                let tokens = [&before, &after].map(|leadership| leadership.as_ref().map(Leadership::token));
                // A term that has ended does not come back, so it lasted all the time between.
                if tokens[0].is_some() && tokens[0] == tokens[1] {
                    assert!(leads, "not leading within the term {:?}", tokens[0]);
                }
                for token in tokens.into_iter().flatten() {
                    assert!(token >= highest[which], "token {token} after {}", highest[which]);
                    highest[which] = token;
                }
                // If this term were still valid, both would have been valid when the other was read.
                if let Some(leadership) = &after
                    && let Some(others) = other.leadership()
                {
                    assert!(!leadership.is_valid(), "{leadership:?} and {others:?} at once");
                }
            }
        }
    }
    calls
}

#[test]
fn sixteen_threads_that_call_everything_while_leaders_change_see_one_consistent_leader() {
    const THREADS: u64 = 16;
    let store = MemoryStore::new();
    let electors = Arc::new([(); 2].map(|()| steady(&store).start().expect("good options")));
    let is_over = Arc::new(AtomicBool::new(false));
    let changes = Arc::new(AtomicU64::new(0));
    let counts = electors.iter().map(|elector| {
        let (events, changes) = (elector.events(), Arc::clone(&changes));
        thread::spawn(move || {
            for event in events {
                changes.fetch_add(promoted(&event).map_or(0, |_| 1), Ordering::Relaxed);
            }
        })
    });
    let counts: Vec<_> = counts.collect();
    let seed: u64 = rounds(rand::random(), 1);
    eprintln!("seed {seed}");
    let (done, all_done) = bounded(THREADS as usize);
    for number in 0..THREADS {
        let (electors, is_over, done) = (Arc::clone(&electors), Arc::clone(&is_over), done.clone());
        // If the thread panics, the sender is dropped without a message.
        thread::spawn(move || done.send(hammer(&electors, &is_over, seed.wrapping_add(number))));
    }
    drop(done);
    wait_until(|| changes.load(Ordering::Relaxed) >= rounds(100, 10));
    is_over.store(true, Ordering::Relaxed);
    let mut calls = Vec::new();
    for _ in 0..THREADS {
        calls.push(all_done.recv_timeout(CAP).expect("no thread panics, and none is stuck"));
    }
    for elector in electors.iter() {
        elector.stop().expect("the memory store answers");
    }
    for count in counts {
        count.join().expect("no panic");
    }
    let changes = changes.load(Ordering::Relaxed);
    eprintln!("{} calls during {changes} promotions", calls.iter().sum::<u64>());
}

#[test]
fn instances_of_a_group_that_are_not_alike_say_so() {
    let store = MemoryStore::new();
    let plain = Elector::builder(store.clone(), "group").start().expect("good options");
    plain.wait_for_leadership(CAP).expect("leads");
    let one = strict_builder(store, Strict::replicas(2)).start().expect("good options");
    let error = one.on_error().recv_timeout(CAP).expect("an error is reported");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    for part in [plain.id(), "is not strict", "strict with 2 replicas", "must be alike"] {
        assert!(error.to_string().contains(part), "{error} lacks {part:?}");
    }
}

#[test]
fn a_ttl_above_the_longest_ttl_of_another_instance_is_reported() {
    // The ttls are so close that the rest of the longer lease is below the shorter ttl.
    for (first, second) in [(600 * MS, 599 * MS), (599 * MS, 600 * MS)] {
        let store: MemoryStore = MemoryStore::new();
        let start =
            |ttl| strict_builder(store.clone(), Strict::replicas(0)).ttl(ttl).start().expect("good options");
        let one: Elector = start(first);
        one.wait_for_leadership(CAP).expect("leads");
        thread::sleep(2 * MS);
        let two: Elector = start(second);
        // The follower reports it, and after a stall that may be either of them.
        let error = eventually(CAP, || two.on_error().try_recv().or_else(|_| one.on_error().try_recv()));
        assert_eq!(error.kind(), ErrorKind::Permanent);
        for part in ["longest ttl of 600ms", "longest ttl of 599ms", "must be alike"] {
            assert!(error.to_string().contains(part), "{error} lacks {part:?}");
        }
    }
}

#[test]
fn no_instance_is_called_what_a_parked_lease_is_known_by() {
    let named = Elector::builder(MemoryStore::new(), "group").name("hold").start();
    let error = named.expect_err("a parked lease would look the same");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    drop(Elector::builder(MemoryStore::new(), "group").name("holder").start().expect("a good name"));
}

/// Seen in other libraries: a leader was paused between its check and its write, and wrote although another one led.
#[test]
fn a_resource_that_compares_tokens_refuses_the_write_of_an_earlier_term() {
    // What the README's SQL does.
    struct Resource {
        token: u64,
        written_by: &'static str,
    }
    impl Resource {
        fn write(&mut self, token: u64, by: &'static str) -> bool {
            let accepted = token >= self.token;
            if accepted {
                (self.token, self.written_by) = (token, by);
            }
            accepted
        }
    }
    let mut resource = Resource { token: 0, written_by: "nobody" };
    let store = MemoryStore::new();
    let (cuttable, switch) = store.with_switch();
    let builder = |store: MemoryStore| Elector::builder(store, "fenced").ttl(300 * MS).wait(100 * MS);
    let old = builder(cuttable).start().expect("good options");
    let first = leads(&old);

    assert!(resource.write(first.token(), "old"));
    // From here on the old leader is between its check and its write.
    switch.cut();
    let new = builder(store).start().expect("good options");
    let second = leads(&new);
    assert!(resource.write(second.token(), "new"));
    assert!(!resource.write(first.token(), "old"), "the write of an earlier term");
    assert_eq!(resource.written_by, "new");
    assert_eq!(first.check().expect_err("another one leads").kind(), ErrorKind::NotLeading);
    assert!(first.remaining().is_zero() && old.leadership().is_none());
}

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("a directory of the crate") {
        let path = entry.expect("an entry of it").path();
        // Unit tests may measure durations with any clock.
        if path.is_dir() && !path.ends_with("tests") {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Seen in other libraries: leases were measured with a clock that operators and time servers set.
#[test]
fn no_lease_is_measured_with_the_wall_clock() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    ["election", "redis"].iter().for_each(|layer| sources(&root.join(layer), &mut files));
    files.push(root.join("base/clock.rs"));
    assert!(files.len() > 30, "only {} sources were found", files.len());
    // `structure::there_is_one_clock` rules out the clock that stands still.
    let reads_a_clock =
        |file: &PathBuf| fs::read_to_string(file).expect("a source can be read").contains("SystemTime");
    let mut readers: Vec<_> = files.iter().filter(|file| reads_a_clock(file)).collect();
    readers.sort();
    // The first converts an instant for people. The second, like Redis, derives tokens from the time, and they only grow.
    let expected = ["base/clock.rs", "election/store/memory.rs"].map(|file| root.join(file));
    assert_eq!(readers, expected.iter().collect::<Vec<_>>());
}
