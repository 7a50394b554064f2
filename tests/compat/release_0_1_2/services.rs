//! Programs whose job is started and stopped.

use std::io;
use std::sync::mpsc;

use taskrunner::election::{Builder, Elector, ErrorKind, Leadership, MemoryStore, Shards};

use super::{HOUR, MOMENT};
use crate::harness::{LIMIT, wait_for};

fn candidate(store: &MemoryStore) -> Builder {
    Elector::builder(store.clone(), "example").ttl(HOUR).wait(MOMENT).grace_period(LIMIT)
}

#[test]
fn a_service_has_stopped_before_the_next_one_starts() {
    let (store, (sender, events)) = (MemoryStore::new(), mpsc::channel());
    let start = |name: &'static str| {
        let (started, stopped) = (sender.clone(), sender.clone());
        candidate(&store)
            .service(
                move |_| started.send(("start", name)).map(|()| name),
                move |name| stopped.send(("stop", name)),
            )
            .start()
            .unwrap()
    };
    let next = || events.recv_timeout(LIMIT).unwrap();

    let first = start("first");
    assert_eq!(next(), ("start", "first"));
    let second = start("second");
    first.stop().unwrap();
    assert_eq!([next(), next()], [("stop", "first"), ("start", "second")]);
    second.stop().unwrap();
    assert_eq!(Vec::from_iter(events.try_iter()), [("stop", "second")]);
}

#[test]
fn a_start_that_fails_is_reported_and_another_instance_takes_over() {
    let (store, (stopped, stops)) = (MemoryStore::new(), mpsc::channel());
    let broken = candidate(&store).service(|_| Err("disk full"), move |()| stopped.send(())).start().unwrap();
    let error = wait_for(|| broken.status().last_error).0;
    assert!(error.to_string().contains("disk full"));

    let healthy = candidate(&store).service(|_| io::Result::Ok(()), drop).start().unwrap();
    healthy.wait_for_leadership(LIMIT).unwrap();
    assert!(stops.try_recv().is_err());
}

#[test]
fn a_service_that_reports_its_failure_is_stopped() {
    let ((started, starts), (stopped, stops)) = (mpsc::channel(), mpsc::channel());
    let start = move |leadership: Leadership| started.send(leadership.clone()).map(|()| leadership.token());
    let _elector =
        candidate(&MemoryStore::new()).service(start, move |token| stopped.send(token)).start().unwrap();

    let leadership = starts.recv_timeout(LIMIT).unwrap();
    leadership.fail("disk full");
    assert_eq!(stops.recv_timeout(LIMIT).unwrap(), leadership.token());
}

#[test]
fn each_shard_has_its_own_service() {
    let ((started, starts), (stopped, stops)) = (mpsc::channel(), mpsc::channel());
    let shards = Shards::builder(MemoryStore::new(), "example", ["acme", "globex"])
        .ttl(HOUR)
        .wait(MOMENT)
        .grace_period(LIMIT)
        .service(
            move |shard, _| started.send(shard.to_owned()).map(|()| shard.to_owned()),
            move |shard| stopped.send(shard),
        )
        .start()
        .unwrap();

    let mut running = [(); 2].map(|()| starts.recv_timeout(LIMIT).unwrap());
    running.sort();
    assert_eq!(running, ["acme", "globex"]);
    shards.stop().unwrap();
    let mut ended = Vec::from_iter(stops.try_iter());
    ended.sort();
    assert_eq!(ended, running);
}

#[test]
fn a_service_beside_leader_work_is_refused() {
    let builder = candidate(&MemoryStore::new()).lead(|_| Ok(())).service(|_| io::Result::Ok(()), drop);
    assert_eq!(builder.start().unwrap_err().kind(), ErrorKind::Permanent);
}
