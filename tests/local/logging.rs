//! The log levels are part of the API.

use std::sync::{Mutex, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::unbounded;
use harness::electors::{
    LONG, MS, SAFE_TTL, demotion, follows, leads, next, patient, renews, renews_when_due, steady,
};
use harness::warnings::warnings;
use harness::{CAP, eventually, in_own_process, wait_until};
use log::{Level, LevelFilter, Log, Metadata, Record};
use taskrunner::election::{Elector, Leadership, MemoryStore, Shards};

/// Records what the library logs.
struct Kept(Mutex<Vec<(Level, String)>>);

impl Log for Kept {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target().starts_with("taskrunner")
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            self.0.lock().expect("no panic").push((record.level(), record.args().to_string()));
        }
    }

    fn flush(&self) {}
}

static KEPT: Kept = Kept(Mutex::new(Vec::new()));

/// Waits until a message with these words was logged, and returns its level. Discards all messages up to it.
fn level_of(words: &str) -> Level {
    eventually(CAP, || {
        let mut kept = KEPT.0.lock().expect("no panic");
        match kept.iter().position(|(_, message)| message.contains(words)) {
            Some(at) => Ok(kept.drain(..=at).next_back().expect("it is there").0),
            None => Err(format!("{words:?} is not in {kept:?}")),
        }
    })
}

#[test]
fn every_change_is_logged_at_its_level_and_nothing_while_nothing_changes() {
    in_own_process(|| {
        log::set_logger(&KEPT).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Debug);
        let elector = steady(&MemoryStore::new())
            .ttl(SAFE_TTL)
            .on_new_leader(|_| panic!("as planned"))
            .start()
            .expect("good options");
        assert_eq!(level_of("promoted, token"), Level::Info);
        assert_eq!(level_of("on_new_leader panicked"), Level::Warn);
        KEPT.0.lock().expect("no panic").clear();
        renews_when_due(&elector, SAFE_TTL);
        let kept = std::mem::take(&mut *KEPT.0.lock().expect("no panic"));
        // The callback's panic is logged as an error as well, which may come after the warning.
        let kept: Vec<_> = kept.into_iter().filter(|(_, message)| !message.contains("panicked")).collect();
        assert!(kept.is_empty(), "nothing has changed: {kept:?}");

        elector.step_down(Duration::ZERO).expect("the memory store answers");
        assert_eq!(level_of("demoted, token"), Level::Info, "it was asked for");
        assert_eq!(level_of("promoted, token"), Level::Info);
        elector.stop().expect("the memory store answers");
        assert_eq!(level_of("demoted, token"), Level::Info, "it was asked for");

        let (store, switch) = MemoryStore::new().with_switch();
        let _elector = steady(&store).ttl(400 * MS).start().expect("good options");
        assert_eq!(level_of("promoted, token"), Level::Info);
        switch.cut();
        assert_eq!(level_of("demoted, token"), Level::Warn, "nobody asked for it");
        assert_eq!(level_of("could not connect"), Level::Warn);
        assert_eq!(level_of("could not connect"), Level::Debug, "it repeats itself");
        switch.mend();
        assert_eq!(level_of("promoted, token"), Level::Info);
    });
}

/// Panics at each message, as `println!` does where standard output is closed.
struct Panicking;

impl Log for Panicking {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        panic!("as planned, at {:?}", record.args().to_string());
    }

    fn flush(&self) {}
}

#[test]
fn a_logger_that_panics_ends_neither_the_process_nor_the_election() {
    in_own_process(|| {
        log::set_logger(&Panicking).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Trace);
        let (store, switch) = MemoryStore::new().with_switch();
        let elector =
            Elector::builder(store, "group").ttl(200 * MS).wait(200 * MS).start().expect("it starts");
        let events = elector.events();
        leads(&elector);
        switch.cut();
        next(&events, "of a demotion", demotion);
        switch.mend();
        leads(&elector);
        // It cannot release its lease, and logs that while its thread panics.
        switch.cut();
        let panics = thread::spawn(move || {
            let _elector = elector;
            panic!("as planned");
        });
        panics.join().expect_err("it panics");
    });
}

/// Asks who leads each time that a message is logged.
struct Asking(OnceLock<Elector>);

impl Log for Asking {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, _: &Record<'_>) {
        if let Some(elector) = self.0.get() {
            elector.current_leader().ok();
        }
    }

    fn flush(&self) {}
}

#[test]
fn a_logger_that_asks_who_leads_costs_no_leadership() {
    static ASKING: Asking = Asking(OnceLock::new());
    in_own_process(|| {
        log::set_logger(&ASKING).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Debug);
        // The ttl is shorter than the time for which a thread would wait for its own answer.
        let elector = steady(&MemoryStore::new()).ttl(400 * MS).start().expect("it starts");
        let elector = ASKING.0.get_or_init(|| elector);
        elector.step_down(Duration::ZERO).expect("the memory store answers");
        // If the logger held that thread up at each promotion, no term would last until its renewal.
        renews(elector, 2);
    });
}

/// Blocks at each message while it is locked, as where nobody reads standard error.
struct Blocking(Mutex<()>);

impl Log for Blocking {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        drop(self.0.lock());
        KEPT.log(record);
    }

    fn flush(&self) {}
}

static BLOCKING: Blocking = Blocking(Mutex::new(()));

#[test]
fn a_blocked_logger_delays_no_renewal_demotion_error_or_stop() {
    in_own_process(|| {
        log::set_logger(&BLOCKING).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Trace);
        let blocked = BLOCKING.0.lock().expect("no panic");
        let (store, switch) = MemoryStore::new().with_switch();
        let ((demoted, demotions), (failed, errors)) = (unbounded(), unbounded());
        let elector = patient(steady(&store))
            .ttl(200 * MS)
            .on_demote(move |demotion| _ = demoted.send(demotion))
            .on_error(move |error| _ = failed.send(error))
            .start()
            .expect("it starts");
        renews(&elector, 2);
        eventually(CAP, || elector.health());
        switch.cut();
        demotions.recv_timeout(CAP).expect("on_demote is called");
        errors.recv_timeout(CAP).expect("on_error is called");
        switch.mend();
        leads(&elector);
        elector.stop().expect("it does not wait for the logger");
        // This one logs that it could not release its lease.
        let dropped = steady(&store).ttl(200 * MS).start().expect("it starts");
        leads(&dropped);
        switch.cut();
        drop(dropped);
        drop(blocked);
        assert_eq!(level_of("promoted, token"), Level::Info, "the messages have waited");
    });
}

#[test]
fn callbacks_do_not_keep_waiting_for_a_blocked_logger() {
    in_own_process(|| {
        log::set_logger(&BLOCKING).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Info);
        let _blocked = BLOCKING.0.lock().expect("no panic");
        let (demoted, demotions) = unbounded();
        // With this margin, a callback may wait for a second. If each did, the terms would take twice the
        // limit.
        let builder = steady(&MemoryStore::new()).ttl(LONG).safety_margin(Duration::from_secs(10));
        let elector = builder.on_demote(move |_| _ = demoted.send(())).start().expect("it starts");
        let limit = Instant::now() + CAP;
        for _ in 0..2 * CAP.as_secs() {
            leads(&elector);
            elector.step_down(Duration::ZERO).expect("the memory store answers");
            demotions.recv_timeout(CAP).expect("on_demote is called");
            assert!(Instant::now() < limit, "each callback waits for the logger");
        }
    });
}

/// More errors arrive during one wait for the logger than the queue of reports holds.
#[test]
fn a_blocked_logger_costs_on_error_none_of_a_flood() {
    const SHARDS: usize = 400;
    const STEP: usize = 50;
    in_own_process(|| {
        let ((started, terms), (reported, errors)) = (unbounded(), unbounded());
        let names = (0..SHARDS).map(|number| number.to_string());
        let _shards = Shards::builder(MemoryStore::new(), "feeds", names)
            .ttl(LONG)
            .wait(LONG)
            .safety_margin(Duration::from_secs(10)) // A callback may wait for a second.
            .on_promote(move |_, leadership| _ = started.send(leadership))
            .on_error(move |_, _| _ = reported.send(()))
            .start()
            .expect("it starts");
        let terms = Vec::from_iter((0..SHARDS).map(|_| terms.recv_timeout(CAP).expect("a term")));

        // Only now, since no callback waits for a logger that has long been blocked.
        let _blocked = BLOCKING.0.lock().expect("no panic");
        log::set_logger(&BLOCKING).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Warn);
        for (step, terms) in terms.chunks(STEP).enumerate() {
            terms.iter().for_each(|leadership| leadership.fail("the disk is full"));

            // Lets `on_error` catch up on a busy machine, but not one that waits for the logger.
            let limit = Instant::now() + 120 * MS;
            while errors.len() < step * STEP && Instant::now() < limit {
                thread::sleep(MS);
            }
        }
        eventually(CAP, || (errors.len() == SHARDS).then_some(()).ok_or(errors.len()));
    });
}

#[test]
fn messages_that_a_blocked_logger_has_no_room_for_are_counted() {
    in_own_process(|| {
        log::set_logger(&BLOCKING).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Warn);
        let blocked = BLOCKING.0.lock().expect("no panic");
        let builder =
            steady(&MemoryStore::new()).on_promote(|leadership| leadership.fail("x".repeat(1 << 20)));
        let elector = builder.start().expect("it starts");
        wait_until(|| !elector.metrics().contains("to=\"log\"} 0\n"));
        elector.stop().expect("a clean stop");
        drop(blocked);
        assert_eq!(level_of("log messages, because the logger was blocked"), Level::Warn);
    });
}

#[test]
fn a_stop_from_an_awaited_callback_waits_for_the_last_log_lines() {
    in_own_process(|| {
        log::set_logger(&BLOCKING).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Info);
        // A stop gives up on a logger that a busy machine holds up, so one success is enough.
        wait_until(|| {
            let ((handle, own), (sender, outcome)) = (unbounded::<Elector>(), unbounded());
            let blocked = BLOCKING.0.lock();
            let builder = steady(&MemoryStore::new()).wait_for_callbacks(true).on_promote(move |_| {
                let elector = own.recv().expect("the test sends it");
                sender.send(elector.stop()).ok();
            });
            let elector = builder.start().expect("it starts");
            let leadership = leads(&elector);
            handle.send(elector).expect("the callback waits");
            leadership.lost().recv_timeout(CAP).ok();
            let has_waited = outcome.recv_timeout(100 * MS).is_err();
            drop(blocked);

            // Let the logger catch up. Otherwise the next try could block the logger while it still counts as stuck.
            let demotion = format!("demoted, token {}", leadership.token());
            wait_until(|| KEPT.0.lock().expect("no panic").iter().any(|(_, text)| text.contains(&demotion)));
            has_waited && outcome.recv_timeout(CAP).expect("stop() returns").is_ok()
        });
    });
}

#[test]
fn a_function_that_replaces_another_is_called_and_that_is_logged() {
    in_own_process(|| {
        let logged = warnings();
        let (first, calls) = unbounded();
        let second = first.clone();
        let builder = steady(&MemoryStore::new()).on_promote(move |_| _ = first.send("first"));
        let builder = builder.on_promote(move |_| _ = second.send("second"));
        let elector = builder.on_demote(drop).start().expect("it starts");
        assert_eq!(calls.recv_timeout(CAP), Ok("second"));
        elector.stop().expect("a clean stop");

        let warned = logged.with("is set more than once");
        assert!(matches!(&warned[..], [one] if one.contains("on_promote()")), "{warned:?}");
    });
}

#[test]
fn the_log_says_why_a_term_ends_with_its_work() {
    in_own_process(|| {
        let logged = warnings();
        let elector = steady(&MemoryStore::new()).lead(|_| Ok(())).start().expect("it starts");
        wait_until(|| elector.status().counters.demotions >= 2);
        elector.stop().expect("a clean stop");

        let warned = logged.with("the leader work has returned");
        assert!(matches!(&warned[..], [one] if one.contains("on_promote")), "{warned:?}");
    });
}

#[test]
fn each_new_error_of_a_shard_is_logged_up_to_ten() {
    in_own_process(|| {
        let logged = warnings();
        for (count, expected) in [(6, 6), (40, 10)] {
            let names = (0..count).map(|number| format!("feed {number} of {count}"));
            let (failed, errors) = unbounded();
            let shards = Shards::builder(MemoryStore::new(), "feeds", names).ttl(LONG).wait(50 * MS);
            let shards = shards.lead(|name, _| Err(format!("{name} is down").into()));
            let shards = shards.on_error(move |_, _| _ = failed.send(())).start().expect("it starts");
            (0..2 * count).for_each(|_| errors.recv_timeout(CAP).expect("a shard fails"));
            shards.stop().expect("a clean stop");
            assert_eq!(logged.with(&format!("of {count} is down")).len(), expected);
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_promotion_says_if_the_last_lease_had_expired() {
    in_own_process(|| {
        log::set_logger(&KEPT).expect("the process has no other logger");
        log::set_max_level(LevelFilter::Info);
        let promotion = |leadership: Leadership| {
            let words = format!("promoted, token {}", leadership.token());
            eventually(CAP, || {
                let kept = KEPT.0.lock().expect("no panic");
                kept.iter()
                    .map(|(_, text)| text.clone())
                    .find(|text| text.contains(&words))
                    .ok_or("no message")
            })
        };
        let store = MemoryStore::new();
        let (cut_off, switch) = store.with_switch();
        let first = steady(&cut_off).ttl(SAFE_TTL).name("first").start().expect("it starts");
        assert!(!promotion(leads(&first)).contains("expired"));

        // The log mentions the expiry only if the winning attempt was sent after it, so this instance must not retry sooner.
        let second = steady(&store).ttl(LONG).wait(LONG).start().expect("it starts");
        follows(&second);
        switch.cut();
        let message = promotion(leads(&second));
        assert!(message.contains("the lease of first/") && message.contains("had expired"), "{message}");

        let third = steady(&store).ttl(LONG).start().expect("it starts");
        follows(&third);
        second.stop().expect("a clean stop");
        assert!(!promotion(leads(&third)).contains("expired"));
    });
}
