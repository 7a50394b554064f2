//! Looking a task up by its id.

use super::queue::InspectedQueue;
use crate::base::Instant;
use crate::runner::error::Error;
use crate::runner::model::{TaskLookup, TaskState};
use crate::runner::store::reply::parse_id;
use crate::runner::store::{BoundedConnection, Script, script};

const FIND: Script = script!("inspect/find");

impl InspectedQueue {
    /// Checks every place at least once, and stops scanning at `deadline`.
    pub(crate) fn find(
        &self,
        connection: &mut BoundedConnection,
        id: &str,
        deadline: Instant,
    ) -> Result<TaskLookup, Error> {
        let mut lookup = self.locate(connection, id, deadline)?;
        if let TaskLookup::Found(task) = &mut lookup {
            let saved = self.store.session(connection).runs().read(id)?;
            (task.progress, task.checkpoint) = (saved.progress, saved.checkpoint);
            self.store.session(connection).runs().add_crashed_hosts(task)?;
            self.store.session(connection).history().add_start_times(std::slice::from_mut(&mut **task))?;
        }
        Ok(lookup)
    }

    fn locate(
        &self,
        connection: &mut BoundedConnection,
        id: &str,
        deadline: Instant,
    ) -> Result<TaskLookup, Error> {
        if id.is_empty() || id.contains(char::is_whitespace) {
            return Ok(TaskLookup::NotFound);
        }
        let (keys, score) = (&self.store.keys, delayed_score(id));
        let mut step = |(place, place_keys): &(&str, Vec<String>), cursor: &[u8]| {
            let mut eval = FIND.eval(&Vec::from_iter(place_keys.iter().map(String::as_str)));
            eval.arg(place).arg(&keys.group).arg(cursor).arg(id).arg(&score);
            let action = || format!("look up task {id:?} in queue {:?}", self.store.name);
            self.read_step(connection, &place_keys[0], &eval).map_err(|error| Error::call(action(), error))
        };
        // In the order in which tasks move, so that one that moves meanwhile is found in the next place.
        let mut places =
            Vec::from_iter(self.keys_of(TaskState::Delayed).into_iter().map(|key| ("delayed", vec![key])));
        let queue = (
            "queue",
            vec![
                keys.stream.clone(),
                keys.stream_index(),
                keys.retries(),
                keys.retries_index(),
                keys.limits(),
                keys.limit_lanes(),
                keys.limit_tasks(),
            ],
        );
        places.extend([queue, ("dead", vec![keys.dead_letters.clone(), keys.dead_index()])]);
        // The places take turns, so that a long scan of one does not delay a quick hit in another.
        let mut cursors = vec![Some(Vec::new()); places.len()];
        while cursors.iter().any(Option::is_some) {
            for (place, cursor) in places.iter().zip(&mut cursors) {
                let Some(from) = cursor else { continue };
                let mut read = step(place, from)?;
                if let Some(task) = read.tasks.pop() {
                    return Ok(TaskLookup::Found(task.into()));
                }
                *cursor = read.cursor;
            }
            if Instant::now() >= deadline && cursors.iter().any(Option::is_some) {
                return Ok(TaskLookup::Unfinished);
            }
        }
        // The task may have been requeued, or have moved during a scan.
        for place in places.iter().filter(|(place, _)| *place != "delayed") {
            if let Some(task) = step(place, &[])?.tasks.pop() {
                return Ok(TaskLookup::Found(task.into()));
            }
        }
        Ok(TaskLookup::NotFound)
    }
}

/// The due time at the start of a delayed task's id: a version 8 UUID with 48 bits of Unix ms and 12 bits of µs.
fn due_micros_of(id: &str) -> Option<u64> {
    let (high, _) = uuid::Uuid::try_parse(id).ok().filter(|id| id.get_version_num() == 8)?.as_u64_pair();
    Some((high >> 16) * 1000 + (high & 0xfff))
}

/// The score that a delayed task with this id has, or `any` if the id does not say.
fn delayed_score(id: &str) -> String {
    match due_micros_of(id) {
        Some(micros) => format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000),
        // Such a task was dispatched without a delay, so a scan would be wasted.
        None if parse_id(id).is_some() => "0".to_owned(),
        None => "any".to_owned(),
    }
}
