//! Which of a test client's coalescing tasks survive. A task's index is its place in the order of dispatches.

use super::{DispatchedTask, State};
use crate::runner::model::Tag;

/// Lets a task that waits or runs meet the others of its key.
pub(super) fn coalesce(tasks: &mut [DispatchedTask], index: usize) {
    for other in rivals(tasks, index) {
        let (older, newer) = (other.min(index), other.max(index));
        let batch = |at: usize| Tag::parse(&tasks[at].tag).batch.filter(|_| !tasks[at].is_sealed);
        let supersedes =
            has_joined(&tasks[newer]) && (batch(newer).is_none() || batch(newer) == batch(older));
        if supersedes && matches!(tasks[older].state, State::Waiting) {
            tasks[older].cancel();
        }
    }
}

/// Keeps older tasks from running after one that has succeeded or was given up.
pub(super) fn end_run(tasks: &mut [DispatchedTask], index: usize) {
    for other in rivals(tasks, index) {
        if other < index && !tasks[index].is_cancelled && matches!(tasks[other].state, State::Waiting) {
            tasks[other].cancel();
        }
    }
}

fn has_joined(task: &DispatchedTask) -> bool {
    matches!(task.state, State::Waiting | State::Running(_))
}

fn rivals(tasks: &[DispatchedTask], index: usize) -> Vec<usize> {
    let DispatchedTask { queue, lane: lane @ Some(_), .. } = &tasks[index] else { return Vec::new() };
    let is_rival = |task: &DispatchedTask| has_joined(task) && (&task.queue, &task.lane) == (queue, lane);
    (0..tasks.len()).filter(|&other| other != index && is_rival(&tasks[other])).collect()
}
