//! Taking a call by id to the queue that has the id. A client from `for_queue` keeps its queue.

use std::collections::BTreeMap;

use super::handle::Client;
use crate::runner::error::Error;
use crate::runner::model::{DeadLetterFilter, Location, Locations, Sought};
use crate::runner::store::is_denied;

impl Client {
    /// For each id, the queues that have it. Where the group has no other queue, it may look for nothing.
    pub(crate) fn locate(&self, ids: &[&str], sought: Sought) -> Result<Vec<Locations>, Error> {
        let others = self.other_known_queues();
        let has_no_choice = others.is_none() && matches!(sought, Sought::Task | Sought::LetterOfTask);
        if has_no_choice || !ids.iter().any(|id| sought.as_task(id) || sought.as_letter(id)) {
            return Ok(vec![Locations::default(); ids.len()]);
        }
        self.backend().locate(others.as_deref(), ids, sought)
    }

    /// Calls `act` for the queue that has this task, or else for each that may, until it returns a value. Returns that with
    /// the queue's client.
    pub(crate) fn at_location<T>(
        &self,
        id: &str,
        locations: &Locations,
        act: impl Fn(&Self) -> Result<Option<T>, Error>,
    ) -> Result<Option<(Self, T)>, Error> {
        let unsearched = locations.unsearched.iter().map(|(queue, _)| queue.as_str());
        let candidates = match locations.only(id)? {
            Some(location) => vec![location.queue.as_str()],
            // A lookup needs more permissions than some changes do.
            None => [self.queue_name()]
                .into_iter()
                .chain(unsearched.filter(|it| *it != self.queue_name()))
                .collect(),
        };

        let mut outcome = Ok(None);
        for (position, queue) in candidates.into_iter().enumerate() {
            let client = self.for_queue(queue)?;
            match act(&client) {
                Ok(Some(value)) => return Ok(Some((client, value))),
                Ok(None) => {}
                // A producer's ACL may cover only its own queue.
                Err(error) if position > 0 && is_denied(&error) => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }

    /// Splits a filter into one for each queue that has some of its ids. What no queue has, and a filter without ids, stays
    /// with this client's queue. `sought` says what the filter's `ids` name.
    pub(crate) fn split_filter(
        &self,
        filter: &DeadLetterFilter,
        sought: Sought,
    ) -> Result<Vec<(Self, DeadLetterFilter)>, Error> {
        let (ids, sought) = match &filter.ids {
            Some(ids) => (Vec::from_iter(ids.iter().map(String::as_str)), sought),
            None => (Vec::from_iter(filter.task_ids.iter().map(String::as_str)), Sought::LetterOfTask),
        };
        if ids.is_empty() {
            return Ok(vec![(self.clone(), filter.clone())]);
        }

        let mut by_queue = BTreeMap::<String, Vec<String>>::new();
        for (id, locations) in ids.iter().zip(self.locate(&ids, sought)?) {
            let (queue, letter) = self.letter_of(id, locations, sought)?;
            let id = letter.filter(|_| filter.ids.is_some()).unwrap_or_else(|| (*id).to_owned());
            by_queue.entry(queue).or_default().push(id);
        }
        let part = |(queue, ids): (String, Vec<String>)| {
            let part = match filter.ids {
                Some(_) => DeadLetterFilter { ids: DeadLetterFilter::ids(ids).ids, ..filter.clone() },
                None => DeadLetterFilter { task_ids: ids.into_iter().collect(), ..filter.clone() },
            };
            Ok((self.for_queue(&queue)?, part))
        };
        by_queue.into_iter().map(part).collect()
    }

    /// The queue in which to select an id, and its letter's id if that is known.
    fn letter_of(
        &self,
        id: &str,
        locations: Locations,
        sought: Sought,
    ) -> Result<(String, Option<String>), Error> {
        let own = self.queue_name();
        let needs_own_id = sought == Sought::Letter && sought.as_letter(id);
        let found =
            locations.only(id)?.filter(|it| !needs_own_id || it.letter.as_deref() == Some(id)).cloned();

        // Another queue's denial may be meant. A filter by task ids needs no lookup in its own.
        let matters = |(queue, error): &(String, Error)| {
            !is_denied(error) || (queue == own && sought != Sought::LetterOfTask)
        };
        let failure = locations.unsearched.into_iter().find(matters);
        match (found, failure) {
            // A letter's id may be in the unsearched queue too.
            (found, Some((_, error))) if found.is_none() || sought.as_letter(id) => Err(error),
            (Some(Location { queue, letter }), _) => Ok((queue, letter)),
            (None, _) => Ok((own.to_owned(), None)),
        }
    }
}
