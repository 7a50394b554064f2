//! Finding out which of a group's queues have an id. All queues share the round trips of the search.

use std::collections::BTreeSet;
use std::slice;

use redis::Cmd;

use super::find::Place;
use super::queue::{InspectedQueue, InspectionStore};
use super::row::RowStep;
use crate::redis::{CallError, Reply, Request};
use crate::runner::error::Error;
use crate::runner::model::{Location, Locations, Sought, TaskInfo, queue_of_batch};
use crate::runner::settings::Queue;
use crate::runner::store::reply::{decode, is_denied};
use crate::runner::store::{QueueStore, Registry, Script, Session, script};

const FIND_PRESENT: Script = script!("dead/find_present");

/// How many scripts share a round trip.
const MAX_CALLS: usize = 128;
/// How many ids are looked up together.
const MAX_IDS: usize = 50;

/// A search for some ids. Each is named by its position.
struct GroupSearch<'a, 'b> {
    session: &'a mut Session<'b>,
    registry: &'a Registry,
    queues: &'a [QueueStore],
    ids: &'a [&'a str],
    sought: Sought,
    locations: Vec<Locations>,
}

/// The search for one task in one place of one queue.
struct PlaceSearch<'a> {
    position: usize,
    queue: &'a QueueStore,
    place: Place,
}

impl InspectionStore<'_> {
    /// Looks for each id in this queue. With `others`, it also looks in those, and in all that the group has registered.
    pub(crate) fn locate(
        &mut self,
        others: Option<&[Queue]>,
        ids: &[&str],
        sought: Sought,
    ) -> Result<Vec<Locations>, Error> {
        let registry = if others.is_some() { self.read_queues()? } else { Registry::default() };
        let own = self.session.store;
        let mut queues = vec![own.sibling(&own.options)?];
        // No task can be in a queue whose name is invalid.
        let named = registry.queues().chain(others.unwrap_or_default().iter().cloned());
        for queue in named.flat_map(|queue| own.sibling(&queue)) {
            if queues.iter().all(|known| known.name != queue.name) {
                queues.push(queue);
            }
        }
        if queues.len() == 1 && matches!(sought, Sought::Task | Sought::LetterOfTask) {
            return Ok(vec![Locations::default(); ids.len()]);
        }

        let search = |ids: &[&str]| {
            let (session, locations) = (&mut self.session, vec![Locations::default(); ids.len()]);
            GroupSearch { session, registry: &registry, queues: &queues, ids, sought, locations }.run()
        };
        Ok(ids.chunks(MAX_IDS).flat_map(search).collect())
    }

    /// A producer's ACL may hide them.
    fn read_queues(&mut self) -> Result<Registry, Error> {
        match self.session.registry().read() {
            Err(error) if is_denied(&error) => Ok(Registry::default()),
            read => read,
        }
    }
}

impl<'a> GroupSearch<'a, '_> {
    fn run(mut self) -> Vec<Locations> {
        let may_name_task =
            |id: &str| !id.is_empty() && !id.contains(char::is_whitespace) && queue_of_batch(id).is_none();
        let tasks = self.positions(|id| may_name_task(id) && self.sought.as_task(id));
        let mut first_steps = self.begin(&tasks);
        self.step(&mut first_steps);

        // Scans take turns, since each completes the indexes for the next.
        for position in BTreeSet::from_iter(first_steps.iter().map(|search| search.position)) {
            let mut scans = self.begin(slice::from_ref(&position));
            while !scans.is_empty() {
                self.step(&mut scans);
            }
            // A task that has moved to a place which the scan had passed is in an index now.
            let mut last_steps = self.begin(slice::from_ref(&position));
            self.step(&mut last_steps);
        }
        self.find_letters();
        self.locations
    }

    fn positions(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<usize> {
        (0..self.ids.len()).filter(|position| is_wanted(self.ids[*position])).collect()
    }

    /// The searches for those of these tasks that are not found yet.
    fn begin(&mut self, positions: &[usize]) -> Vec<PlaceSearch<'a>> {
        let mut searches = Vec::new();
        for &position in positions.iter().filter(|position| self.locations[**position].found.is_empty()) {
            for queue in self.queues {
                let places = InspectedQueue::new(self.session.for_queue(queue), self.registry).places();
                let places =
                    places.into_iter().filter(|place| place.may_have(self.ids[position], self.sought));
                searches.extend(places.map(|place| PlaceSearch { position, queue, place }));
            }
        }
        searches
    }

    /// Takes one step of each search, and keeps those that have to go on.
    fn step(&mut self, searches: &mut Vec<PlaceSearch<'_>>) {
        let ids = self.ids;
        let replies = self.send_together(searches, |PlaceSearch { position, queue, place }| {
            (place.keys[0].clone(), place.step(&queue.keys.group, ids[*position]))
        });
        let mut in_shared_set = BTreeSet::new();
        for (search, reply) in searches.iter_mut().zip(replies) {
            let is_shared_set = search.place.keys[0] == search.queue.keys.delayed;
            match self.advance(search, reply) {
                // Go's delayed tasks name no queue, so several can claim one.
                Ok(Some(_)) if is_shared_set && !in_shared_set.insert(search.position) => {}
                Ok(Some(TaskInfo { queue, dead_letter_id, .. })) => {
                    self.locations[search.position].add(Location { queue, letter: dead_letter_id });
                }
                Ok(None) => {}
                Err(error) => self.note_failure(search.position, search.queue, error),
            }
        }
        searches.retain(|search| {
            search.place.cursor.is_some() && self.locations[search.position].found.is_empty()
        });
    }

    /// Takes the reply to a search's step. An error ends that search.
    fn advance(&mut self, search: &mut PlaceSearch<'_>, reply: Reply) -> Result<Option<TaskInfo>, CallError> {
        search.place.cursor = None;
        let queue = InspectedQueue::new(self.session.for_queue(search.queue), self.registry);
        let mut step = queue.decode_step(RowStep::decode(reply?)?)?;
        search.place.cursor = step.cursor;
        Ok(step.tasks.pop())
    }

    /// Finds the dead letters that have the ids themselves.
    fn find_letters(&mut self) {
        let (ids, positions) = (self.ids, self.positions(|id| self.sought.as_letter(id)));
        if positions.is_empty() {
            return;
        }
        let wanted = Vec::from_iter(positions.iter().map(|position| ids[*position]));
        let replies = self.send_together(self.queues, |queue| {
            (queue.keys.dead_letters.clone(), FIND_PRESENT.eval_with(&[&queue.keys.dead_letters], &wanted))
        });

        for (queue, reply) in self.queues.iter().zip(replies) {
            let present = reply.and_then(decode::<BTreeSet<String>>);
            for &position in &positions {
                match present.as_ref().map(|present| present.get(ids[position]).cloned()) {
                    Ok(None) => {}
                    Ok(letter) => {
                        self.locations[position].add(Location { queue: queue.name.to_string(), letter });
                    }
                    Err(error) => self.note_failure(position, queue, error.clone()),
                }
            }
        }
    }

    /// Sends a command for each item, given with its key, and returns their replies.
    fn send_together<T>(&mut self, items: &[T], command: impl Fn(&T) -> (String, Cmd)) -> Vec<Reply> {
        let limit = self.session.call_limit();
        let send = |part: &[T]| {
            let requests = part.iter().map(&command).map(|(key, command)| Request::one(&key, &command));
            self.session.connection.send_each_within(limit, &Vec::from_iter(requests))
        };
        items.chunks(MAX_CALLS).flat_map(send).flatten().collect()
    }

    fn note_failure(&mut self, position: usize, queue: &QueueStore, error: CallError) {
        let unsearched = &mut self.locations[position].unsearched;
        if unsearched.iter().all(|(name, _)| *name != *queue.name) {
            let action = format!("look up {:?} in queue {:?}", self.ids[position], queue.name);
            unsearched.push((queue.name.to_string(), Error::call(action, error)));
        }
    }
}
