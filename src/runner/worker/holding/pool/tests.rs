//! Which worker gets a batch, and when.

use crossbeam_channel::{Receiver, bounded};
use servers::{CAP, wait_until};

use super::*;
use crate::runner::model::Entry;

fn add(pool: &Pool, priority: u32, count: usize) {
    add_from(pool, 0, priority, count);
}

fn add_from(pool: &Pool, queue: usize, priority: u32, count: usize) {
    let entry = |_| Entry { id: "1-0".into(), fields: Default::default(), deliveries: 1, has_waited: false };
    assert!(pool.add(
        queue,
        priority,
        None,
        &EntryBatch::new(&"c".into(), (0..count).map(entry).collect(), CAP)
    ));
}

/// Starts a worker that takes one entry and never comes back for another. It reports that entry's priority.
fn worker(pool: &Arc<Pool>) -> Receiver<Option<u32>> {
    let (pool, (taken, receiver)) = (Arc::clone(pool), bounded(1));
    pool.lock().target += 1;
    pool.lock().workers += 1;
    thread::spawn(move || taken.send(pool.next_batch().and_then(|(it, _)| it.take().map(|_| it.priority))));
    receiver
}

fn sleeping_worker(pool: &Arc<Pool>) -> Receiver<Option<u32>> {
    let before = pool.lock().sleeping.len();
    let worker = worker(pool);
    wait_until(|| pool.lock().sleeping.len() > before);
    worker
}

#[test]
fn the_worker_that_fell_asleep_last_is_woken_first() {
    let pool = Arc::default();
    let workers = [(); 3].map(|()| sleeping_worker(&pool));
    for worker in workers.iter().rev() {
        add(&pool, 0, 1);
        assert_eq!(worker.recv_timeout(CAP), Ok(Some(0)));
    }
}

#[test]
fn one_batch_wakes_all_workers() {
    let pool = Arc::default();
    let workers = [(); 5].map(|()| sleeping_worker(&pool));
    add(&pool, 0, 100);
    workers.iter().for_each(|worker| assert_eq!(worker.recv_timeout(CAP), Ok(Some(0))));
}

#[test]
fn more_urgent_entries_are_wanted_until_there_is_one_for_each_worker() {
    let pool = Pool::default();
    pool.lock().target = 3;
    let lowest = [(1, 100), (9, 1), (5, 1), (9, 1), (9, 1)].map(|(priority, count)| {
        add(&pool, priority, count);
        pool.lowest_next_priority()
    });
    assert_eq!(lowest, [1, 1, 1, 5, 9].map(Some));
}

/// The sizes of the waiting batches, in their order.
fn sizes(pool: &Pool) -> Vec<usize> {
    Vec::from_iter(pool.lock().batches.iter().map(|shared| shared.left()))
}

#[test]
fn a_queue_that_moves_forward_keeps_its_order_and_passes_no_higher_priority() {
    let pool = Pool::default();
    // The sizes tell the batches apart.
    for (queue, priority, size) in [(0, 9, 1), (1, 5, 2), (2, 5, 3), (1, 5, 4), (2, 5, 5)] {
        add_from(&pool, queue, priority, size);
    }
    pool.move_forward(&[2], CAP);
    assert_eq!(sizes(&pool), [1, 3, 5, 2, 4]);
}

#[test]
fn a_queue_that_keeps_moving_forward_does_not_pass_one_that_has_moved_before() {
    let pool = Pool::default();
    add_from(&pool, 0, 0, 1);
    for (queue, size) in [(1, 2), (2, 3), (2, 4)] {
        add_from(&pool, queue, 0, size);
        pool.move_forward(&[queue], CAP);
    }
    assert_eq!(sizes(&pool), [2, 3, 4, 1]);
}

#[test]
fn a_batch_that_has_waited_long_enough_is_not_passed() {
    let pool = Pool::default();
    add_from(&pool, 0, 0, 1);
    add_from(&pool, 1, 0, 2);
    pool.move_forward(&[1], Duration::ZERO);
    assert_eq!(sizes(&pool), [1, 2]);
}

#[test]
fn workers_leave_their_batch_only_if_another_has_moved_ahead() {
    let pool = Pool::default();
    add_from(&pool, 0, 0, 100);
    add_from(&pool, 1, 0, 1);
    let (backlog, _) = pool.next_batch().expect("a batch");

    pool.move_forward(&[2], CAP);
    assert!(pool.take(&backlog).is_some());

    pool.move_forward(&[1], CAP);
    assert!(pool.take(&backlog).is_none());
    let (next, _) = pool.next_batch().expect("a batch");
    assert_eq!(next.queue, 1);
}

/// A pool whose workers are all busy. They are the calling thread.
fn busy_pool(workers: u32) -> Pool {
    let pool = Pool::default();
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
    assert!(pool.next_batch().is_none());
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
