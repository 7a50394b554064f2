//! Looking a task up by its id.

use redis::Cmd;

use super::queue::InspectedQueue;
use super::row::ReadStep;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::{FollowUpIds, Sought, TaskLookup, TaskState};
use crate::runner::store::reply::parse_id;
use crate::runner::store::{Script, Session, script};

const FIND: Script = script!("inspect/find");

/// Keys of one slot that `find.lua` searches together.
pub(super) struct Place {
    /// The script's name for it: `delayed`, `queue` (the stream, the retries and the tasks that limits hold back) or `dead`.
    kind: &'static str,
    pub(super) keys: Vec<String>,
    /// Where its scan goes on: empty at first, and `None` at the end.
    pub(super) cursor: Option<Vec<u8>>,
}

impl Place {
    /// The call for the next step of the search for this id.
    pub(super) fn step(&self, group: &str, id: &str) -> Cmd {
        let mut eval = FIND.eval(&Vec::from_iter(self.keys.iter().map(String::as_str)));
        eval.arg(self.kind)
            .arg(group)
            .arg(self.cursor.as_deref().unwrap_or_default())
            .arg(id)
            .arg(delayed_score(id));
        eval
    }

    pub(super) fn may_have(&self, id: &str, sought: Sought) -> bool {
        match self.kind {
            "dead" => sought != Sought::Task,
            "delayed" => sought == Sought::Task && may_be_delayed(id),
            _ => sought == Sought::Task,
        }
    }
}

impl InspectedQueue<'_> {
    /// Finds a task, with what its runs have recorded. It checks every place at least once, and returns `Unfinished` if
    /// a scan is still incomplete at `deadline`.
    pub(crate) fn find(&mut self, id: &str, deadline: Instant) -> Result<TaskLookup, Error> {
        let mut lookup = self.locate(id, deadline)?;
        if let TaskLookup::Found(task) = &mut lookup {
            let saved = self.session.runs().read(id)?;
            task.progress = saved.progress;
            task.checkpoint = saved.checkpoint;
            self.session.runs().add_crashed_hosts(task)?;
            self.session.history().add_start_times(std::slice::from_mut(&mut **task))?;
        }
        Ok(lookup)
    }

    /// Finds the task, without what its runs have recorded.
    fn locate(&mut self, id: &str, deadline: Instant) -> Result<TaskLookup, Error> {
        if id.is_empty() || id.contains(char::is_whitespace) {
            return Ok(TaskLookup::NotFound);
        }

        // The places take turns, so that a long scan of one does not delay a quick hit in another.
        let mut places = self.places();
        loop {
            for place in places.iter_mut().filter(|place| place.cursor.is_some()) {
                let mut step = self.search(place, id)?;
                if let Some(task) = step.tasks.pop() {
                    return Ok(TaskLookup::Found(task.into()));
                }
                place.cursor = step.cursor;
            }

            if places.iter().all(|place| place.cursor.is_none()) {
                break;
            }
            if Instant::now() >= deadline {
                return Ok(TaskLookup::Unfinished);
            }
        }

        // During the scans, the task may have moved to a place that was already searched, as by a requeue. So take one
        // more step in the queue and the dead letters. A first step looks the id up in the index, and scans a short stream.
        for place in self.places().iter().filter(|place| place.kind != "delayed") {
            if let Some(task) = self.search(place, id)?.tasks.pop() {
                return Ok(TaskLookup::Found(task.into()));
            }
        }
        Ok(TaskLookup::NotFound)
    }

    /// The places to search, in the order in which tasks move, so that one that moves meanwhile is found in the next place.
    pub(super) fn places(&self) -> Vec<Place> {
        let keys = self.session.keys;
        let place = |kind, keys| Place { kind, keys, cursor: Some(Vec::new()) };
        let queue_keys = vec![
            keys.stream.clone(),
            keys.stream_index(),
            keys.retries(),
            keys.retries_index(),
            keys.limits(),
            keys.limit_lanes(),
            keys.limit_tasks(),
        ];

        let mut places = Vec::from_iter(
            self.keys_of(TaskState::Delayed).into_iter().map(|set| place("delayed", vec![set])),
        );
        places.push(place("queue", queue_keys));
        places.push(place("dead", vec![keys.dead_letters.clone(), keys.dead_index()]));
        places
    }

    /// Does one step of the search in a place. Returns the task if it was found, and the cursor for the next step.
    fn search(&mut self, place: &Place, id: &str) -> Result<ReadStep, Error> {
        let Session { store, keys, .. } = self.session;
        self.read_step(&place.keys[0], &place.step(&keys.group, id))
            .map_err(|error| Error::call(format!("look up task {id:?} in queue {:?}", store.name), error))
    }
}

/// The due time at the start of a delayed task's id: a version 8 UUID with 48 bits of Unix ms and 12 bits of µs.
pub(in crate::runner::store) fn due_micros_of(id: &str) -> Option<u64> {
    let (high, _) = uuid::Uuid::try_parse(id).ok().filter(|id| id.get_version_num() == 8)?.as_u64_pair();
    Some((high >> 16) * 1000 + (high & 0xfff))
}

/// The score (its due time in Unix seconds) that a delayed task with this id has, if the id says.
pub(in crate::runner::store) fn score_in_id(id: &str) -> Option<String> {
    due_micros_of(id).map(|micros| format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000))
}

/// The score at which `find.lua` looks for a delayed task, or `any`.
fn delayed_score(id: &str) -> String {
    match score_in_id(id) {
        Some(score) => score,
        None if may_be_delayed(id) => "any".to_owned(),
        // Any fixed score spares the scan of the whole set.
        None => "0".to_owned(),
    }
}

/// A delayed task's id never has the form of a stream id, or that of an immediate follow-up.
pub(in crate::runner::store) fn may_be_delayed(id: &str) -> bool {
    parse_id(id).is_none() && !FollowUpIds::is_immediate(id)
}
