use super::*;
use crate::election::model::{Group, UNUSED};

const RELEASE: LeaseScript = LeaseScript::Release { token: 1, reason: UNUSED };
const RECORD: LeaseScript =
    LeaseScript::Job(JobScript::RecordFailure { token: 1, reason: "failed", error: String::new() });

fn at(millis: u64) -> Instant {
    Instant::from_millis(millis)
}

fn queued(election: ElectionId, script: LeaseScript, until: u64) -> QueuedOperation {
    let operation = LeaseOperation::new(&Group::new("group").expect("a valid name"), script);
    QueuedOperation { election, purpose: Purpose::Machine { op: 1 }, operation, until: at(until) }
}

fn batch(queue: &mut SendQueue, now: u64) -> Vec<(ElectionId, LeaseScript)> {
    queue.take_batch(at(now)).into_iter().map(|queued| (queued.election, queued.operation.script)).collect()
}

fn failed_at(times: &[u64]) -> SendQueue {
    let mut queue = SendQueue::default();
    for time in times {
        queue.batch_failed(Moment { at: at(*time), dice: 1.0 });
    }
    queue
}

#[test]
fn only_the_release_after_a_failure_waits_for_the_next_batch() {
    let mut queue = SendQueue::default();
    queue.waiting.extend([queued(1, RECORD, 100), queued(1, RELEASE, 100), queued(2, RELEASE, 100)]);
    assert_eq!(batch(&mut queue, 0), [(1, RECORD), (2, RELEASE)]);
    assert_eq!(batch(&mut queue, 0), [(1, RELEASE)]);
    assert_eq!(queue.due_at(at(0)), Instant::NEVER);
}

#[test]
fn a_record_gets_the_time_of_the_release_that_waits_for_it() {
    let mut queue = SendQueue::default();
    queue.waiting.extend([queued(1, RECORD, 100), queued(1, RELEASE, 300), queued(2, RECORD, 100)]);
    let limits = Vec::from_iter(queue.take_batch(at(0)).iter().map(|queued| queued.until));
    assert_eq!(limits, [at(300), at(100)]);
}

#[test]
fn a_single_failed_batch_causes_no_pause() {
    let mut queue = failed_at(&[0]);
    queue.waiting.push(queued(1, RELEASE, 2_000));
    assert_eq!(batch(&mut queue, 0), [(1, RELEASE)]);
}

#[test]
fn a_pause_leaves_each_operation_most_of_its_time() {
    let mut queue = failed_at(&[0, 20_000]);
    queue.waiting.push(queued(1, RELEASE, 30_000));
    assert_eq!(queue.due_at(at(20_000)), at(21_000));

    queue.waiting.push(queued(2, RELEASE, 22_000));
    assert_eq!(batch(&mut queue, 20_399), []);
    assert_eq!(batch(&mut queue, 20_400), [(1, RELEASE), (2, RELEASE)]);
}

#[test]
fn a_pause_ends_when_the_store_is_back_a_user_asks_or_a_batch_is_full() {
    let causes: [fn(&mut SendQueue); 4] = [
        SendQueue::batch_succeeded,
        SendQueue::end_pause,
        |queue| {
            let purpose = Purpose::Question { done: crossbeam_channel::bounded(1).0 };
            queue.waiting.push(QueuedOperation { purpose, ..queued(2, LeaseScript::Look, 22_000) });
        },
        |queue| queue.waiting.extend((1..LARGEST_BATCH).map(|_| queued(2, RELEASE, 22_000))),
    ];
    for cause in causes {
        let mut queue = failed_at(&[0, 20_000]);
        queue.waiting.push(queued(1, RELEASE, 22_000));
        assert_eq!(batch(&mut queue, 20_000), []);
        cause(&mut queue);
        assert_eq!(batch(&mut queue, 20_000)[0], (1, RELEASE));
    }
}

#[test]
fn renewals_go_first_if_one_batch_cannot_hold_all_operations() {
    let renewal = LeaseScript::Renew { token: 1 };
    let mut queue = SendQueue::default();
    queue.waiting.extend((0..LARGEST_BATCH).map(|_| queued(1, RELEASE, 100)));
    queue.waiting.push(queued(2, renewal.clone(), 100));
    assert_eq!(batch(&mut queue, 0)[0], (2, renewal));
    assert_eq!(batch(&mut queue, 0), [(1, RELEASE)]);
}
