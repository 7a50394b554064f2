//! A search across queues and states, which each request for its page carries on for a moment.
//!
//! A finished search is never shown again. It is kept only for the actions on its matches.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use super::error::PageError;
use super::link::Link;
use super::recent::{Recent, random_token};
use super::source::{Source, count, knows_task};
use super::text;
use crate::base::{Instant, locked};
use crate::cli::search::{Hit, SearchText};
use crate::records::group_status;
use crate::runner::{Client, TaskInfo, TaskQuery, TaskState};

/// How many matches are shown.
const MAX_SHOWN: usize = 50;
/// How many matches one action can retry or cancel.
const MAX_SELECTED: usize = 10_000;
/// How many searches are kept. The largest takes about 1.5 MB.
const MAX_KEPT: usize = 64;
const MAX_CAUSES: usize = 200;
/// How many tasks one step reads.
const STEP: u32 = 500;
/// How long all queues together may take to find a task by its id.
const LOOKUP_LIMIT: Duration = Duration::from_secs(1);
/// The states with few tasks, and those that people look for, come first.
const STATES: [TaskState; 7] = {
    use TaskState::{Dead, Delayed, Failing, Limited, Running, Unhandled, Waiting};
    [Running, Unhandled, Failing, Dead, Delayed, Limited, Waiting]
};

/// The searches of the last minutes, by the token in their links.
pub(crate) struct Searches(Recent<Arc<Mutex<Search>>>);

pub(crate) struct Search {
    token: String,
    pub(crate) began: Instant,
    /// The parameters that it was started with.
    filter: [Option<String>; 6],
    text: Option<SearchText>,
    task: Option<String>,
    pattern: Option<String>,
    /// Each with its group's name.
    queues: Vec<(String, Client)>,
    /// The queues and states that are left to read, in order.
    sections: VecDeque<(usize, TaskState)>,
    /// Within the first section.
    cursor: Option<String>,
    pub(crate) now: SystemTime,
    /// How many tasks there were to read at the start.
    pub(crate) total: u64,
    pub(crate) examined: u64,
    pub(crate) matched: u64,
    /// The first matches.
    pub(crate) shown: Vec<MatchRow>,
    /// The queue, id and state of the first matches that have yet to end.
    selected: BTreeSet<(usize, String, &'static str)>,
    /// How many matches have each task name and error pattern.
    pub(crate) causes: BTreeMap<(String, String), u64>,
    /// What could not be read.
    pub(crate) gaps: Vec<String>,
}

pub(crate) struct MatchRow {
    pub(crate) queue: Link,
    pub(crate) task: TaskInfo,
    /// Where the text was found, unless the row shows that anyway.
    pub(crate) hit: Option<Hit>,
}

impl Searches {
    pub(crate) fn new() -> Self {
        Self(Recent::new(MAX_KEPT, Duration::from_secs(30 * 60)))
    }

    /// Keeps a search if it has more to read, or matches to act on.
    pub(crate) fn keep(&self, search: Search) {
        if !search.is_finished() || !search.selected.is_empty() {
            self.0.insert(&search.token.clone(), Arc::new(Mutex::new(search)));
        }
    }

    /// Runs `body` on the search that a link names, unless that has expired. Other requests for it wait meanwhile.
    pub(crate) fn with<T>(&self, link: &Link, body: impl FnOnce(&mut Search) -> Option<T>) -> Option<T> {
        let search = self.0.get(link.get("search")?)?;
        let mut search = locked(&search);
        // Somebody may have edited the address.
        if search.filter == filter_of(link) { body(&mut search) } else { None }
    }
}

impl Search {
    /// Finds the queues and states that a link selects. It reads no task yet.
    pub(crate) fn new(source: &Source, link: &Link) -> Result<Self, PageError> {
        let given = |name| link.get(name).filter(|value| !value.trim().is_empty());
        let state: Option<TaskState> =
            given("state").map(str::parse).transpose().map_err(PageError::invalid)?;
        if state.is_none() && given("task").is_none() && given("q").is_none() {
            return Err(PageError::invalid("Enter a text to search for."));
        }
        let groups = match given("group") {
            Some(group) => vec![group_status(source.store(), group)?],
            None => source.monitor.group_keys()?.read(source.store())?,
        };
        let mut search = Self {
            token: random_token(),
            began: Instant::now(),
            filter: filter_of(link),
            text: given("q").map(SearchText::new),
            task: link.get("task").map(str::to_owned),
            pattern: link.get("pattern").map(str::to_owned),
            queues: Vec::new(),
            sections: VecDeque::new(),
            cursor: None,
            now: groups.first().map_or_else(SystemTime::now, |group| group.now),
            total: 0,
            examined: 0,
            matched: 0,
            shown: Vec::new(),
            selected: BTreeSet::new(),
            causes: BTreeMap::new(),
            gaps: groups.iter().filter_map(|group| group.error.clone()).collect(),
        };
        let mut all_stats = Vec::new();
        for (group, status) in groups.iter().filter_map(|status| Some((status.name.as_ref()?, status))) {
            let queues =
                source.monitor.queues(status).inspect_err(|error| search.gaps.push(error.to_string()));
            for (name, stats) in queues.into_iter().flatten() {
                match stats {
                    _ if given("queue").is_some_and(|queue| queue != name) => {}
                    Ok(stats) => {
                        search.queues.push((group.clone(), source.client(group, &name)?));
                        all_stats.push(stats);
                    }
                    Err(error) => search.gaps.push(error.to_string()),
                }
            }
        }
        for state in STATES.into_iter().filter(|it| state.is_none_or(|state| state == *it)) {
            // A task can enter a state that is empty now, and leave another before that is read.
            for (queue, stats) in all_stats.iter().enumerate() {
                search.total += count(stats, state);
                if STATES.iter().any(|state| count(stats, *state) > 0) {
                    search.sections.push_back((queue, state));
                }
            }
        }
        if !search.gaps.is_empty() {
            source.ping(None)?;
        }
        Ok(search)
    }

    /// The same link, for this very search.
    pub(crate) fn name_in(&self, link: &Link) -> Link {
        link.with("search", &self.token)
    }

    /// The page of the only task with this id, which may have ended. It is quicker than a scan.
    pub(crate) fn look_up(&self, id: &str) -> Option<Link> {
        if !id.contains('-') || !id.chars().all(|it| it == '-' || it.is_ascii_hexdigit()) {
            return None;
        }
        let deadline = Instant::now() + LOOKUP_LIMIT;
        let has_it =
            |(_, client): &&(String, Client)| knows_task(client, id, Duration::ZERO).unwrap_or(false);
        let found =
            Vec::from_iter(self.queues.iter().take_while(|_| Instant::now() < deadline).filter(has_it));
        let [(group, client)] = found[..] else { return None };
        Some(Link::queue(group, client.queue_name()).to("task").with("id", id))
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.sections.is_empty()
    }

    /// Reads on until the end, or until a step ends after `limit`. A queue that cannot be read becomes a gap. But
    /// if Redis is unavailable, this fails, and the next call goes on from the same place.
    pub(crate) fn advance(&mut self, source: &Source, limit: Duration) -> Result<(), PageError> {
        let deadline = Instant::now() + limit;
        while let Some(&(queue, state)) = self.sections.front().filter(|_| Instant::now() < deadline) {
            let query = self.cursor.iter().fold(TaskQuery::new(state).limit(STEP), TaskQuery::after);
            self.cursor = match source.list(&self.queues[queue].1, &query) {
                Ok(page) => {
                    self.examined += page.tasks.len() as u64;
                    page.tasks.into_iter().for_each(|task| self.examine(queue, task));
                    page.next
                }
                Err(error) => {
                    source.ping(None)?;
                    self.gaps.push(error.detail);
                    self.sections.retain(|(other, _)| *other != queue);
                    self.cursor = None;
                    continue;
                }
            };
            if self.cursor.is_none() {
                self.sections.pop_front();
            }
        }
        Ok(())
    }

    fn examine(&mut self, queue: usize, mut task: TaskInfo) {
        let name = task.task.as_deref().unwrap_or_default();
        let is_match = self.task.as_ref().is_none_or(|wanted| wanted == name)
            && self.text.as_ref().is_none_or(|text| text.is_in(&task))
            && (self.pattern.is_none() || self.pattern == task.error_pattern());
        if !is_match {
            return;
        }
        self.matched += 1;
        if let Some(cause) = task.error_pattern().map(|pattern| (text::excerpt(name, 1000), pattern))
            && (self.causes.len() < MAX_CAUSES || self.causes.contains_key(&cause))
        {
            *self.causes.entry(cause).or_default() += 1;
        }
        if task.state != TaskState::Dead && !task.id.is_empty() && self.selected.len() < MAX_SELECTED {
            self.selected.insert((queue, task.id.clone(), task.state.as_str()));
        }
        if self.shown.len() < MAX_SHOWN {
            let hit = self.text.as_ref().filter(|text| !is_in_row(text, &task)).and_then(|it| it.find(&task));
            // Only their start is shown.
            for text in [&mut task.payload, &mut task.error, &mut task.task].into_iter().flatten() {
                *text = text::excerpt(text, 1000);
            }
            task.headers.clear();
            let (group, client) = &self.queues[queue];
            self.shown.push(MatchRow { queue: Link::queue(group, client.queue_name()), task, hit });
        }
    }

    /// The queue and id of each selected task, or only of the failing ones.
    pub(crate) fn selection(&self, only_failing: bool) -> Vec<(Client, String)> {
        let selected =
            self.selected.iter().filter(|(.., state)| !only_failing || *state == TaskState::Failing.as_str());
        // A task that has changed its state can be there twice.
        let tasks = BTreeSet::from_iter(selected.map(|(queue, id, _)| (*queue, id)));
        tasks.into_iter().map(|(queue, id)| (self.queues[queue].1.clone(), id.clone())).collect()
    }

    /// Whether an action would leave out some matches.
    pub(crate) fn is_selection_partial(&self) -> bool {
        self.selected.len() == MAX_SELECTED
    }
}

/// Whether the text is in what a list shows of the task.
fn is_in_row(wanted: &SearchText, task: &TaskInfo) -> bool {
    let cells = [
        Some(task.id.clone()),
        Some(text::task_name(task.task.as_deref())),
        task.payload.as_deref().map(text::payload),
        task.error.as_deref().map(text::cause),
    ];
    cells.iter().flatten().any(|cell| wanted.is_in_text(cell))
}

fn filter_of(link: &Link) -> [Option<String>; 6] {
    ["q", "group", "queue", "state", "task", "pattern"].map(|name| link.get(name).map(str::to_owned))
}
