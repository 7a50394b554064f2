//! A slow, panicking or missing listener delays nothing, and sees the current state once it has caught up.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, TryRecvError, bounded, unbounded};
use harness::electors::{
    MS, SAFE_TTL, leads, patient, promoted, renews, renews_when_due, side_by_side, steady, wait_for_errors,
};
use harness::{CAP, eventually, rounds, wait_until};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use taskrunner::election::{Builder, Demotion, Elector, ErrorKind, Event, Leadership, MemoryStore, Reason};

/// What the user's code does until the flag says that the test is over.
type Behaviour = fn(&AtomicBool);

#[test]
fn a_callback_or_leader_work_that_blocks_or_spins_costs_the_lease_nothing() {
    // Ends after a while even if the test fails.
    fn until_over(is_over: &AtomicBool, wait: fn()) {
        let from = Instant::now();
        while !is_over.load(Ordering::Relaxed) && from.elapsed() < 2 * CAP {
            wait();
        }
    }
    let blocks: Behaviour = |is_over| until_over(is_over, || thread::park_timeout(10 * MS));
    let spins: Behaviour = |is_over| until_over(is_over, std::hint::spin_loop);
    let cases = [
        ("a callback that blocks", blocks, false),
        ("leader work that blocks", blocks, true),
        ("a callback that spins", spins, false),
        ("leader work that spins", spins, true),
    ];
    let case = |what: &str, behaviour: Behaviour, is_work: bool| {
        let is_over = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_over);
        let builder = Elector::builder(MemoryStore::new(), "group").ttl(SAFE_TTL).grace_period(50 * MS);
        let act = move |_| behaviour(&flag);
        let builder = match is_work {
            true => builder.lead(move |leadership| {
                act(leadership);
                Ok(())
            }),
            false => builder.on_promote(act),
        };
        let elector = builder.start().expect("good options");
        let leadership = leads(&elector);
        for _ in 0..rounds(3, 1) {
            renews_when_due(&elector, SAFE_TTL);
        }
        assert!(leadership.is_valid(), "{what}");
        let error = elector.stop().expect_err("the user's code still runs");
        assert_eq!(error.kind(), ErrorKind::Overrun, "{what}");
        assert!(error.to_string().contains("1 of its threads"), "{what}: {error}");
        assert!(!elector.is_leader(), "{what}");
        is_over.store(true, Ordering::Relaxed);
    };
    // Spinning takes the cores from all other tests.
    let cases = &cases[..rounds(4, 2)];
    side_by_side(cases, |&(what, behaviour, is_work)| case(what, behaviour, is_work));
}

#[test]
fn an_error_hook_that_falls_behind_and_panics_is_not_called_with_its_own_panics() {
    let (sender, received) = unbounded();
    let (release, released) = bounded::<()>(0);
    let store = MemoryStore::new();
    let (cuttable, switch) = store.with_switch();
    switch.cut();
    let elector = steady(&cuttable)
        .wait(20 * MS)
        .on_error(move |error| {
            // Errors queue up behind the first.
            _ = released.recv();
            sender.send(error.kind()).expect("the receiver exists");
            panic!("as planned")
        })
        .start()
        .expect("good options");
    wait_for_errors(&elector, 5);
    switch.mend();
    leads(&elector);
    drop(release);
    elector.stop().expect("the callback comes to an end");
    assert!(
        received.iter().all(|kind| kind == ErrorKind::Transient),
        "its own panics are reported elsewhere only"
    );
}

fn recv(events: &Receiver<Event>) -> Event {
    events.recv_timeout(CAP).expect("an event comes")
}

#[test]
fn a_subscriber_that_slept_through_many_changes_hears_how_many_it_missed_and_the_true_state() {
    let terms = rounds(500, 80);
    let elector = steady(&MemoryStore::new()).start().expect("good options");
    let first = elector.wait_for_leadership(CAP).expect("leads").token();
    let (sleeper, reader) = (elector.events(), elector.events());
    let mut all = Vec::new();
    let mut last = first;
    for _ in 0..terms {
        elector.step_down(Duration::ZERO).expect("the memory store answers");
        last = elector.wait_for_leadership(CAP).expect("leads again").token();
        all.extend(reader.try_iter());
    }
    // The instance leads before the event is emitted. Once a later subscription has begun, it has been emitted.
    recv(&elector.events());

    // First the events for which it has room, then the number of those that it missed.
    let mut before = Vec::new();
    let missed = loop {
        match recv(&sleeper) {
            Event::Missed { count } => break count,
            event => before.push(event),
        }
    };
    assert_eq!(before.len(), 256, "the documented size of a subscription");
    assert_eq!(promoted(&recv(&sleeper)), Some(last), "the true state: this instance leads");
    match recv(&sleeper) {
        Event::LeaderChanged(Some(leader)) => {
            assert_eq!((leader.id.as_str(), leader.token), (elector.id(), Some(last)));
        }
        event => panic!("{event:?} in the place of the holder"),
    }
    assert_eq!(elector.leadership().map(|leadership| leadership.token()), Some(last));

    // From here on it receives every event again.
    elector.step_down(CAP).expect("the memory store answers");
    match recv(&sleeper) {
        Event::Demoted(demotion) => {
            assert_eq!((demotion.token, demotion.reason), (last, Reason::SteppedDown));
        }
        event => panic!("{event:?} in the place of the demotion"),
    }
    assert!(matches!(recv(&sleeper), Event::LeaderChanged(None)));
    elector.stop().expect("the memory store answers");
    assert!(matches!(recv(&sleeper), Event::Stopped));
    assert!(sleeper.recv().is_err(), "nothing follows");

    // The subscription that was always read received every event: the initial state, in each round a promotion, a
    // demotion and a change of the leader with each, and the end.
    all.extend(reader);
    assert_eq!(all.iter().filter_map(promoted).count(), terms + 1);
    assert_eq!(all.len(), 2 + 4 * terms + 2 + 1);
    // The last three events came after the sleeper had caught up.
    assert_eq!(before.len() as u64 + missed, all.len() as u64 - 3, "the events read and missed add up");
    for (slept, read) in before.iter().zip(&all) {
        assert_eq!(format!("{:?}", promoted(slept)), format!("{:?}", promoted(read)), "{slept:?} {read:?}");
    }
    eprintln!("a subscriber read {} events, missed {missed} and then knew the state", before.len());
}

fn seeded() -> u64 {
    let seed = rounds(rand::random(), 1);
    eprintln!("seed {seed}");
    seed
}

/// Describes an event uniquely among those of the same elector.
fn shown(event: &Event) -> String {
    match event {
        Event::Promoted(leadership) => format!("promoted {}", leadership.token()),
        Event::Demoted(demotion) => format!("demoted {} {}", demotion.token, demotion.reason),
        Event::LeaderChanged(leader) => {
            format!("leader {:?}", leader.as_ref().and_then(|leader| leader.token))
        }
        other => format!("{other:?}"),
    }
}

/// All events that were emitted, as received by a subscription that missed none.
struct Emitted(Vec<String>);

impl Emitted {
    /// Checks the events of another subscription, apart from the initial state. They must be all that were emitted
    /// from some event on, except that `Missed` and the state after it replace exactly those that are absent. Returns
    /// how many were missed.
    #[track_caller]
    fn check(&self, received: &[Event]) -> u64 {
        let is_leader = |event: &&Event| matches!(event, Event::LeaderChanged(_));
        // The initial state ends with the current leader, which is repeated when others subscribe. What follows is a
        // change of role or the end, each of which is emitted once.
        let mut received =
            received.iter().skip_while(|event| !is_leader(event)).skip_while(is_leader).peekable();
        let first = received.peek().map(|event| shown(event)).expect("the end, if nothing else");
        let emitted = self.0.iter().position(|emitted| *emitted == first);
        let mut next = emitted.unwrap_or_else(|| panic!("{first} was not emitted"));
        let mut missed = 0;
        while let Some(event) = received.next() {
            if let Event::Missed { count } = event {
                missed += count;
                next += usize::try_from(*count).expect("few");
                let before = &self.0[..next];
                let last = |kinds: &[&str]| {
                    let of_kind = |emitted: &&String| kinds.iter().any(|kind| emitted.starts_with(kind));
                    before.iter().rev().find(of_kind).expect("the elector has led").clone()
                };
                let present = [last(&["promoted", "demoted"]), last(&["leader"])];
                let state =
                    [received.next(), received.next()].map(|event| event.map_or_else(String::new, shown));
                assert_eq!(state, present, "the state after {count} missed events");
            } else {
                assert_eq!(self.0.get(next), Some(&shown(event)), "event {next} of {}", self.0.len());
                next += 1;
            }
        }
        assert_eq!(next, self.0.len(), "the events received and missed add up");
        missed
    }
}

/// Subscribes again and again until the elector has stopped. Counts and returns some of the subscriptions, each with
/// its first event.
fn subscribe_all_the_time(
    elector: Arc<Elector>,
    seed: u64,
    count: Arc<AtomicUsize>,
) -> JoinHandle<Vec<(Event, Receiver<Event>)>> {
    thread::spawn(move || {
        let mut random = StdRng::seed_from_u64(seed);
        let mut kept = Vec::new();
        loop {
            let subscription = elector.events();
            let first = subscription.recv_timeout(CAP).expect("the current state, or the end");
            if matches!(first, Event::Stopped) {
                assert!(subscription.recv().is_err(), "nothing follows");
                return kept;
            }
            // The others are dropped, mostly while events are delivered.
            if random.random_bool(0.1) {
                kept.push((first, subscription));
                count.fetch_add(1, Ordering::Relaxed);
            }
            thread::sleep(Duration::from_micros(random.random_range(0..2000)));
        }
    })
}

#[test]
fn what_a_hundred_subscriptions_read_and_missed_adds_up_exactly_to_what_was_emitted() {
    const UNREAD: usize = 40;
    const SLEEPY: usize = 40;
    const QUICK: usize = 20;
    const DROPPED: usize = 40;
    let terms = rounds(500, 100);
    let seed = seeded();
    let mut random = StdRng::seed_from_u64(seed);
    let elector = Arc::new(steady(&MemoryStore::new()).start().expect("good options"));
    leads(&elector);
    let subscribe = |count| (0..count).map(|_| elector.events()).collect::<Vec<_>>();
    let witness = elector.events();
    let (unread, sleepy, quick, dropped) =
        (subscribe(UNREAD), subscribe(SLEEPY), subscribe(QUICK), subscribe(DROPPED));

    // These are read after every term, so they never fall behind.
    let mut quick: Vec<_> = quick.into_iter().chain([witness]).map(|quick| (quick, Vec::new())).collect();
    // Some of these fall behind, and catch up, and fall behind again.
    let sleepy = thread::spawn(move || {
        let mut random = StdRng::seed_from_u64(seed.wrapping_add(1));
        let mut received = vec![Vec::new(); SLEEPY];
        let has_ended = |received: &Vec<Event>| matches!(received.last(), Some(Event::Stopped));
        while !received.iter().all(has_ended) {
            let which = random.random_range(0..SLEEPY);
            let most = random.random_range(0..600);
            received[which].extend(sleepy[which].try_iter().take(most));
            thread::sleep(Duration::from_micros(random.random_range(0..3000)));
        }
        received
    });
    let kept = Arc::new(AtomicUsize::new(0));
    let late = subscribe_all_the_time(Arc::clone(&elector), seed.wrapping_add(2), Arc::clone(&kept));
    let mut dropped = dropped.into_iter();
    let mut change = || {
        elector.step_down(Duration::ZERO).expect("the memory store answers");
        leads(&elector);
        quick.iter_mut().for_each(|(quick, received)| received.extend(quick.try_iter()));
        if random.random_bool(0.1) {
            drop(dropped.next());
        }
    };
    (0..terms).for_each(|_| change());
    wait_until(|| {
        change();
        kept.load(Ordering::Relaxed) > 5
    });
    elector.stop().expect("the memory store answers");

    quick.iter_mut().for_each(|(quick, received)| received.extend(quick.iter()));
    let (_, witness) = quick.pop().expect("it is the last");
    let emitted = Emitted(witness.iter().map(shown).collect());
    assert!(!emitted.0.iter().any(|event| event.starts_with("Missed")), "the witness missed something");
    let roles =
        emitted.0.iter().filter(|event| event.starts_with("promoted") || event.starts_with("demoted"));
    for (at, role) in roles.enumerate() {
        assert_eq!(role.starts_with("promoted"), at % 2 == 0, "event {at} of those that alternate is {role}");
    }
    let all = |subscription: &Receiver<Event>| subscription.iter().collect::<Vec<_>>();
    for unread in &unread {
        assert!(emitted.check(&all(unread)) > terms, "a subscription that is never read misses events");
    }
    let sleepy: Vec<_> =
        sleepy.join().expect("no panic").iter().map(|received| emitted.check(received)).collect();
    for (_, received) in &quick {
        assert_eq!(emitted.check(received), 0, "a subscription that is always read misses nothing");
    }
    let late = late.join().expect("no panic");
    for (first, late) in &late {
        let received: Vec<_> = [first.clone()].into_iter().chain(late).collect();
        emitted.check(&received);
    }
    eprintln!(
        "{} events; {} of {SLEEPY} sleepy listeners fell behind, {} subscribed later",
        emitted.0.len(),
        sleepy.iter().filter(|missed| **missed > 0).count(),
        late.len(),
    );
}

/// What all threads together have received from the channels of `on_promote` and `on_demote`.
#[derive(Default)]
struct Taken {
    /// The newest change that was received: its token, and whether it was the demotion.
    newest: (u64, bool),
    promotions: usize,
    demotions: usize,
}

impl Taken {
    fn take(&mut self, promote: &Receiver<Leadership>, demote: &Receiver<Demotion>, first_promote: bool) {
        let mut changes = Vec::new();
        for promotions in [first_promote, !first_promote] {
            if promotions {
                changes.extend(promote.try_recv().map(|leadership| (leadership.token(), false)));
            } else {
                changes.extend(demote.try_recv().map(|demotion| (demotion.token, true)));
            }
        }
        for change in changes {
            assert!(change > self.newest, "{change:?} after {:?} (token, demoted)", self.newest);
            self.newest = change;
            *if change.1 { &mut self.demotions } else { &mut self.promotions } += 1;
        }
    }
}

#[test]
fn a_random_reader_never_takes_from_the_pair_of_channels_what_a_newer_entry_contradicts() {
    const READERS: u64 = 4;

    let seed = seeded();
    let elector = Arc::new(steady(&MemoryStore::new()).start().expect("good options"));
    let (events, is_over) = (elector.events(), Arc::new(AtomicBool::new(false)));
    let taken = Arc::new(Mutex::new(Taken::default()));
    let readers: Vec<_> = (0..READERS)
        .map(|number| {
            let (elector, taken, is_over) = (Arc::clone(&elector), Arc::clone(&taken), Arc::clone(&is_over));
            thread::spawn(move || {
                let mut random = StdRng::seed_from_u64(seed.wrapping_add(number));
                while !is_over.load(Ordering::Relaxed) {
                    let (promote, demote) = (elector.on_promote(), elector.on_demote());
                    // One thread at a time, so that the changes received have an order.
                    taken.lock().expect("no panic").take(&promote, &demote, random.random_bool(0.5));
                    thread::sleep(Duration::from_micros(random.random_range(0..500)));
                }
            })
        })
        .collect();
    let (promote, demote) = (elector.on_promote(), elector.on_demote());
    let mut random = StdRng::seed_from_u64(seed.wrapping_add(READERS));
    let next_event = || events.recv_timeout(CAP).expect("an event comes");
    let mut change = || {
        let token = loop {
            if let Event::Promoted(leadership) = next_event() {
                break leadership.token();
            }
        };
        // Nothing changes until this thread asks for it: the channels hold this promotion, or nothing.
        assert!(demote.is_empty(), "a demotion beside the promotion under token {token}");
        // Leave the other promotions to the readers, or to the demotion, which removes them.
        if random.random_bool(0.3) {
            let mut taken = taken.lock().expect("no panic");
            taken.take(&promote, &demote, true);
            assert_eq!(taken.newest, (token, false));
        }
        elector.step_down(Duration::ZERO).expect("the memory store answers");
    };
    (0..rounds(2000, 100)).for_each(|_| change());
    // Fewer would prove nothing.
    wait_until(|| {
        change();
        taken.lock().expect("no panic").demotions > 20
    });
    elector.stop().expect("the memory store answers");
    is_over.store(true, Ordering::Relaxed);
    readers.into_iter().for_each(|reader| reader.join().expect("no panic"));
    let mut taken = taken.lock().expect("no panic");
    taken.take(&promote, &demote, true);
    assert!(taken.newest.1, "the last change in the channels is the end of the last term");
    assert!(promote.try_recv().is_err() && demote.try_recv() == Err(TryRecvError::Disconnected));
    eprintln!("{} promotions and {} demotions were received", taken.promotions, taken.demotions);
}

fn plain(store: &MemoryStore) -> Builder {
    Elector::builder(store.clone(), "group")
}

/// Seen in other libraries: while a channel was full, the time of the next renewal was not set, and renewals followed
/// each other without a pause.
#[test]
fn listeners_that_never_read_cause_no_more_renewals() {
    const RENEWALS: u64 = 3;
    let ttl = 200 * MS;
    let elector = patient(plain(&MemoryStore::new()))
        .ttl(ttl)
        .wait(10 * MS)
        .jitter(Duration::ZERO)
        .start()
        .expect("good options");
    let events = elector.events();
    // Fill the subscription, which holds 256 events.
    while events.len() < 256 {
        elector.wait_for_leadership(CAP).expect("leads");
        // With this ttl, a release can time out on a busy machine. The term has ended all the same.
        elector.step_down(Duration::ZERO).ok();
    }
    elector.wait_for_leadership(CAP).expect("leads");
    let (from, before) = (Instant::now(), elector.status().counters.renewals);
    renews(&elector, RENEWALS);
    let made = elector.status().counters.renewals - before;
    // Each comes half a ttl after the one before, and the first may have been due when the clock was read.
    let most = from.elapsed().as_millis() / (ttl / 2).as_millis() + 1;
    assert!(u128::from(made) <= most, "{made} renewals, but only {most} were due");
    assert!(events.len() >= 256 && elector.on_promote().len() <= 1, "nobody has read");
}

/// Seen in other libraries: a callback that panicked while it read the elector's state poisoned it.
#[test]
fn after_a_panic_in_every_callback_every_method_answers() {
    let cell: Arc<OnceLock<Elector>> = Arc::default();
    let (panicked, panics) = unbounded();
    let touch = |what: &'static str| {
        let (cell, panicked) = (Arc::clone(&cell), panicked.clone());
        move || {
            let elector = cell.wait();
            let seen = (elector.status(), elector.leadership(), elector.is_leader(), format!("{elector:?}"));
            let subscription = elector.events();
            panicked.send(what).expect("the receiver exists");
            let _unwound = (seen, subscription);
            panic!("as planned in {what}");
        }
    };
    let (promote, demote, error, leader) =
        (touch("promote"), touch("demote"), touch("error"), touch("leader"));
    let elector = steady(&MemoryStore::new())
        .wait_for_callbacks(false)
        .on_promote(move |_| promote())
        .on_demote(move |_| demote())
        .on_error(move |_| error())
        .on_new_leader(move |_| leader())
        .start()
        .expect("good options");
    let elector = cell.get_or_init(|| elector);
    // `on_error` is called with the panics of the others.
    let mut seen = Vec::new();
    while !["promote", "demote", "error", "leader"].iter().all(|what| seen.contains(what)) {
        seen.push(panics.recv_timeout(CAP).unwrap_or_else(|_| panic!("only {seen:?} have panicked")));
    }
    // The panic in `on_promote` ends each term at once, so the test cannot rely on seeing one.
    let status = eventually(CAP, || match elector.status() {
        status if status.counters.promotions >= 3 => Ok(status),
        status => Err(format!("{status:?}")),
    });
    assert_eq!(status.last_error.expect("there were some").0.kind(), ErrorKind::Panicked);
    assert!(
        elector.on_demote().recv_timeout(CAP).is_ok_and(|demotion| demotion.reason == Reason::WorkFailed)
    );
    elector.current_leader().expect("the memory store answers");
    assert!(elector.events().recv_timeout(CAP).is_ok());
    elector.step_down(Duration::ZERO).expect("the memory store answers");
    elector.stop().expect("every callback has returned or panicked");
    assert!(!elector.is_leader());
}
