//! A shard's service has not returned from its start. It is rebalanced if that start is the job, and not if it is only slow.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::{MS, side_by_side};
use harness::{CAP, eventually, wait_until};
use taskrunner::election::{Leadership, MemoryStore, RenewErrorPolicy, Shards, WorkResult};

const TTL: Duration = Duration::from_secs(2);

type Step = fn(&Leadership) -> WorkResult;

#[test]
fn a_start_that_follows_its_term_is_rebalanced() {
    let starts: [(&str, Step); 7] = [
        ("awaits the end", await_end),
        ("takes guards", take_guards),
        ("joins threads that sleep", |term| on_threads(term, sleep)),
        ("joins threads that receive", |term| on_threads(term, receive)),
        ("joins threads that poll", |term| on_threads(term, poll)),
        ("joins threads that await the end", |term| on_threads(term, await_end)),
        ("joins threads that take guards", |term| on_threads(term, take_guards)),
    ];
    side_by_side(starts, |(name, start)| {
        let store = MemoryStore::new();
        let first = instance(&store, start);
        wait_until(|| first.held().len() == 2);
        let second = instance(&store, start);
        eventually(CAP, || (second.held().len() == 1).then_some(()).ok_or(name));
    });
}

#[test]
fn a_slow_start_keeps_its_shard_although_the_term_is_in_use() {
    let first_steps: [(&str, Step); 2] = [
        ("spawns jobs", |term| {
            for job in [sleep, poll, take_guards] {
                term.spawn(move |term| job(&term));
            }
            Ok(())
        }),
        ("prepares to await the end", |term| {
            let _ended = term.ended();
            Ok(())
        }),
    ];
    side_by_side(first_steps, |(name, first_step)| {
        let store = MemoryStore::new();
        let (finish, finished) = unbounded::<()>();
        let start = move |term: &Leadership| {
            first_step(term)?;
            finished.recv_timeout(2 * CAP).ok();
            Ok(())
        };
        let first = instance(&store, start.clone());
        wait_until(|| first.held().len() == 2);
        let terms = first.held();

        // The second is owed its share after one ttl. This thread is no part of the start, so its waits do not count.
        let second = instance(&store, start);
        second.wait_until_ready(CAP).expect("it joins");
        assert!(terms.values().all(|term| term.sleep(TTL).is_ok()), "{name}");
        assert!(terms.values().all(Leadership::is_valid), "{name}");

        drop(finish);
        wait_until(|| second.held().len() == 1);
    });
}

#[test]
#[ignore = "slow"]
fn a_slow_start_that_seems_to_follow_its_term_keeps_the_lease_until_it_returns() {
    let first_steps: [(&str, Step); 4] = [
        ("starts a watcher", |term| {
            let term = term.clone();
            thread::spawn(move || receive(&term));
            Ok(())
        }),
        ("takes guards in turn", |term| Ok((0..3).try_for_each(|_| term.hold_release().map(drop))?)),
        ("checks once on each thread", |term| on_threads(term, |term| Ok(term.check()?))),
        ("polls the end once", |term| {
            _ = pin!(term.ended()).poll(&mut Context::from_waker(Waker::noop()));
            Ok(())
        }),
    ];
    side_by_side(first_steps, |(name, first_step)| {
        let store = MemoryStore::new();
        let (finish, finished) = unbounded::<()>();
        let first = instance(&store, move |term| {
            first_step(term)?;
            finished.recv_timeout(2 * CAP).ok();
            Ok(())
        });
        wait_until(|| first.held().len() == 2);
        let second = instance(&store, |_| Ok(()));
        wait_until(|| first.held().len() == 1);

        // Longer than the grace period and the lease together.
        thread::sleep(3 * TTL);
        assert!(second.held().is_empty() && first.health().is_ok(), "{name}");

        drop(finish);
        wait_until(|| second.held().len() == 1);
    });
}

fn instance(
    store: &MemoryStore,
    start: impl Fn(&Leadership) -> WorkResult + Send + Sync + 'static,
) -> Shards {
    let builder =
        Shards::builder(store.clone(), "feeds", ["a", "b"]).ttl(TTL).renew_error(RenewErrorPolicy::Retry);
    builder.service(move |_, term| start(&term), drop).start().expect("valid options")
}

fn on_threads(term: &Leadership, step: Step) -> WorkResult {
    let threads = [term.clone(), term.clone()].map(|term| thread::spawn(move || step(&term)));
    threads.into_iter().try_for_each(|thread| thread.join().expect("no panic"))
}

fn sleep(term: &Leadership) -> WorkResult {
    Ok(term.sleep(4 * CAP)?)
}

fn receive(term: &Leadership) -> WorkResult {
    term.lost().recv_timeout(4 * CAP).ok();
    Ok(())
}

fn poll(term: &Leadership) -> WorkResult {
    loop {
        term.check()?;
        thread::sleep(10 * MS);
    }
}

fn take_guards(term: &Leadership) -> WorkResult {
    loop {
        let _guard = term.hold_release()?;
        thread::sleep(10 * MS);
    }
}

fn await_end(term: &Leadership) -> WorkResult {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }

    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut ended = pin!(term.ended());
    while ended.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        thread::park_timeout(4 * CAP);
    }
    Ok(())
}
