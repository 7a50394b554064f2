//! Programs whose jobs run on further threads.

use std::sync::mpsc;
use std::{io, thread};

use taskrunner::election::{Leadership, MemoryStore, WorkResult};

use super::{HOUR, MOMENT, candidate};
use crate::harness::{LIMIT, wait_until};

#[test]
fn a_spawned_job_has_returned_before_the_next_one_starts() {
    let (store, (sender, events)) = (MemoryStore::new(), mpsc::channel());
    let start = |name: &'static str| {
        let sender = sender.clone();
        let job = move |leadership: Leadership| -> WorkResult {
            sender.send(("start", name))?;
            while leadership.sleep(HOUR).is_ok() {}
            thread::sleep(5 * MOMENT);
            Ok(sender.send(("end", name))?)
        };
        candidate(store.clone()).on_promote(move |leadership| leadership.spawn(job.clone())).start().unwrap()
    };
    let next = || events.recv_timeout(LIMIT).unwrap();

    let first = start("first");
    assert_eq!(next(), ("start", "first"));
    let second = start("second");
    first.stop().unwrap();
    assert_eq!([next(), next()], [("end", "first"), ("start", "second")]);
    second.stop().unwrap();
    assert_eq!(Vec::from_iter(events.try_iter()), [("end", "second")]);
}

#[test]
fn a_spawned_job_that_fails_or_panics_is_reported_and_ends_its_term() {
    let jobs: [fn(Leadership) -> WorkResult; 2] = [|_| Err("disk full".into()), |_| panic!("disk full")];
    for job in jobs {
        let elector = candidate(MemoryStore::new()).start().unwrap();
        let leadership = elector.wait_for_leadership(LIMIT).unwrap();
        leadership.spawn(job);
        wait_until(|| !leadership.is_valid());
        wait_until(|| elector.status().last_error.is_some_and(|it| it.0.to_string().contains("disk full")));
    }
}

#[test]
fn a_term_that_has_ended_spawns_nothing() {
    let (started, starts) = mpsc::channel();
    let elector = candidate(MemoryStore::new()).start().unwrap();
    let leadership = elector.wait_for_leadership(LIMIT).unwrap();
    leadership.step_down();
    leadership.spawn(move |_| Ok(started.send(())?));
    assert_eq!(starts.recv_timeout(LIMIT), Err(mpsc::RecvTimeoutError::Disconnected));
}

#[test]
fn a_joined_thread_may_return_the_end_of_its_term_as_an_io_error() {
    let (started, starts) = mpsc::channel();
    let start = move |leadership: Leadership| {
        started.send(leadership.clone()).unwrap();
        thread::Builder::new().spawn(move || -> io::Result<()> { Ok(leadership.sleep(HOUR)?) })
    };
    let elector = candidate(MemoryStore::new()).service(start, |thread| thread.join()).start().unwrap();

    starts.recv_timeout(LIMIT).unwrap().step_down();
    starts.recv_timeout(LIMIT).unwrap();
    assert!(elector.status().last_error.is_none());
    elector.stop().unwrap();
}
