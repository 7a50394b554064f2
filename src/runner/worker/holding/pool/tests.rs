//! Which worker gets a batch, and when.

use crossbeam_channel::{Receiver, bounded};
use servers::{CAP, wait_until};

use super::*;
use crate::runner::model::Entry;

/// A pool for three queues, of which the last has the highest weight.
fn pool(is_strict: bool) -> Arc<Pool> {
    Arc::new(Pool::new(vec![1, 5, 9], is_strict))
}

fn add(pool: &Pool, queue: usize, count: usize) {
    let entry = |_| Entry { id: "1-0".into(), fields: Default::default(), deliveries: 1, has_waited: false };
    assert!(pool.add(queue, None, &EntryBatch::new(&"c".into(), (0..count).map(entry).collect(), CAP)));
}

/// Starts a worker that takes one entry and never comes back for another. It reports that entry's queue.
fn worker(pool: &Arc<Pool>) -> Receiver<Option<usize>> {
    let (pool, (taken, receiver)) = (Arc::clone(pool), bounded(1));
    pool.lock().target += 1;
    pool.lock().workers += 1;
    thread::spawn(move || taken.send(pool.take(None).map(|taken| taken.run.shared.queue)));
    receiver
}

fn sleeping_worker(pool: &Arc<Pool>) -> Receiver<Option<usize>> {
    let before = pool.lock().sleeping.len();
    let worker = worker(pool);
    wait_until(|| pool.lock().sleeping.len() > before);
    worker
}

#[test]
fn the_worker_that_fell_asleep_last_is_woken_first() {
    let pool = pool(false);
    let workers = [(); 3].map(|()| sleeping_worker(&pool));
    for worker in workers.iter().rev() {
        add(&pool, 0, 1);
        assert_eq!(worker.recv_timeout(CAP), Ok(Some(0)));
    }
}

#[test]
fn one_batch_wakes_all_workers() {
    let pool = pool(false);
    let workers = [(); 5].map(|()| sleeping_worker(&pool));
    add(&pool, 0, 100);
    workers.iter().for_each(|worker| assert_eq!(worker.recv_timeout(CAP), Ok(Some(0))));
}

#[test]
fn more_urgent_entries_are_wanted_until_there_is_one_for_each_worker() {
    let pool = pool(true);
    pool.lock().target = 3;
    assert_eq!(pool.overtaking_queues(), None);
    let wanted = [(0, 100), (2, 1), (1, 1), (2, 1), (2, 1)].map(|(queue, count)| {
        add(&pool, queue, count);
        pool.overtaking_queues().expect("entries wait")
    });
    assert_eq!(wanted, [&[2, 1][..], &[2, 1], &[2, 1], &[2], &[]]);
}

#[test]
fn with_weights_only_a_queue_for_which_a_worker_stays_free_is_read_into_a_full_pool() {
    let pool = pool(false);
    pool.lock().target = 3;
    add(&pool, 0, 100);
    pool.expect_task(1, Duration::from_millis(750));
    assert_eq!(pool.overtaking_queues(), None);

    pool.lock().sleeping.push(thread::current());
    pool.expect_task(1, Duration::from_millis(750));
    assert_eq!(pool.overtaking_queues(), Some(vec![1]));
}

#[test]
fn a_worker_takes_from_the_queues_in_turn_whichever_has_arrived_first() {
    let pool = pool(false);
    add(&pool, 0, 100);
    add(&pool, 1, 3);
    add(&pool, 1, 100);

    let mut last = None;
    let taken = [(); 8].map(|()| {
        let TakenEntry { run, index, .. } = pool.take(last.take()).expect("an entry");
        (last.insert(run).shared.queue, index)
    });
    assert_eq!(taken, [(1, 0), (0, 0), (1, 1), (1, 2), (1, 0), (1, 1), (1, 2), (0, 1)]);
}

#[test]
fn a_worker_that_ends_wakes_another_for_the_entry_that_it_was_woken_for() {
    let pool = pool(false);
    let [other, woken] = [(); 2].map(|()| sleeping_worker(&pool));
    pool.lock().target = 1;
    add(&pool, 0, 1);
    assert_eq!((woken.recv_timeout(CAP), other.recv_timeout(CAP)), (Ok(None), Ok(Some(0))));
}

#[test]
fn a_closed_pool_refuses_a_batch_so_that_it_is_handed_back() {
    let pool = pool(false);
    pool.close();
    assert!(!pool.add(0, None, &EntryBatch::new(&"c".into(), Vec::new(), CAP)));
}

/// A pool whose workers are all busy. They are the calling thread.
fn busy_pool(workers: u32) -> Pool {
    let pool = Pool::new(vec![1], false);
    pool.lock().target = workers;
    pool.lock().workers = workers;
    pool.busy.store(workers, Ordering::SeqCst);
    pool
}

#[test]
fn a_replaced_worker_makes_room_and_is_surplus_when_it_returns() {
    let pool = busy_pool(2);
    let (started, has_started) = bounded(1);
    let replaced = pool.replace_worker(1, move || _ = started.send(())).expect("a thread");
    assert_eq!(has_started.recv_timeout(CAP), Ok(()));
    assert_eq!((pool.threads(), pool.busy(), pool.idle()), (2, 1, 1));

    drop(replaced);
    assert_eq!((pool.threads(), pool.busy(), pool.idle()), (3, 2, 0));
    assert!(pool.take(None).is_none());
    assert_eq!(pool.threads(), 2);
}

#[test]
fn no_worker_is_replaced_beyond_the_bound_or_during_a_stop() {
    let pool = busy_pool(2);
    let leave = || pool.replace_worker(1, || ()).expect("no error");
    let first = leave().expect("there is room for one");
    assert!(leave().is_none());

    drop(first);
    assert!(leave().is_some());
    pool.close();
    assert!(leave().is_none());
}
