//! The tasks of a [`TestClient`](super::TestClient), in memory. They are locked and cancelled as on a server.

mod schedules;
mod workflow;

use std::collections::{BTreeMap, HashSet};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use self::schedules::TestSchedule;
use self::workflow::TestBatch;
pub(super) use self::workflow::TestRun;
use crate::base::{Instant, from_unix_ms, locked};
use crate::runner::error::Error;
use crate::runner::model::{
    AnyTask, Cancellation, Completion, DeclaredSchedule, DelayedDraft, DelayedMessage, Fingerprint, Location,
    Locations, PreparedTask, ScheduleInfo, Tag, TaskMessage,
};
use crate::runner::shared::fetched::FetchedEntry;
use crate::runner::store::{DueTime, duplicate};

#[derive(Debug, Default)]
pub(super) struct TestQueue {
    /// Every task that was dispatched, in order. None is ever removed, so an index identifies a task.
    tasks: Mutex<Vec<DispatchedTask>>,
    /// Lock these first.
    batches: Mutex<Vec<TestBatch>>,
    /// By name, which is unique in the group.
    schedules: Mutex<BTreeMap<String, TestSchedule>>,
}

#[derive(Clone, Debug)]
pub(super) struct DispatchedTask {
    pub(super) id: String,
    pub(super) queue: String,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) task: String,
    pub(super) payload: Box<RawValue>,
    /// The delay with which it was dispatched.
    pub(super) delay: Option<Duration>,
    /// How many attempts have begun.
    pub(super) attempts: u32,
    /// See [`Tag`].
    pub(super) tag: String,
    pub(super) run: TestRun,
    /// How its last attempt ended.
    completion: Option<Completion<String>>,
    pub(super) due: SystemTime,
    expires_at: Option<SystemTime>,
    /// The digest of its idempotency key, and the end of the window.
    remembered: Option<([u8; 16], Instant)>,
    /// The lane in which a later task replaces it.
    lane: Option<String>,
    /// Whether its batch is sealed, if it has one.
    is_sealed: bool,
    lock: Option<TestLock>,
    state: State,
    is_cancelled: bool,
}

#[derive(Clone, Debug)]
struct TestLock {
    name: String,
    lasts: Duration,
    expires: Instant,
}

impl TestLock {
    fn new((name, lasts): (String, Duration)) -> Self {
        Self { name, lasts, expires: Instant::now() + lasts }
    }
}

#[derive(Clone, Debug)]
enum State {
    Delayed,
    /// For its first attempt, or for the next one.
    Waiting,
    Running(FetchedEntry),
    Ended,
}

impl DispatchedTask {
    fn new(queue: &str, id: &str, task: &str, payload: &RawValue) -> Self {
        Self {
            id: id.to_owned(),
            queue: queue.to_owned(),
            headers: BTreeMap::new(),
            task: task.to_owned(),
            payload: payload.to_owned(),
            delay: None,
            attempts: 0,
            tag: String::new(),
            run: TestRun::default(),
            completion: None,
            due: SystemTime::now(),
            expires_at: None,
            remembered: None,
            lane: None,
            is_sealed: false,
            lock: None,
            state: State::Waiting,
            is_cancelled: false,
        }
    }

    pub(super) fn is(&self, task: &AnyTask) -> bool {
        self.task == **task.name()
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.state, State::Delayed | State::Waiting)
    }

    pub(super) fn payload<P: DeserializeOwned>(&self) -> P {
        let (task, payload) = (&self.task, self.payload.get());
        serde_json::from_str(payload).unwrap_or_else(|error| {
            panic!("task {task:?} was dispatched with a payload of another type, {payload}: {error}")
        })
    }

    fn holds(&self, task: &AnyTask, wanted: &TestLock) -> bool {
        let is_it = |lock: &TestLock| lock.name == wanted.name && Instant::now() < lock.expires;
        self.is(task) && !matches!(self.state, State::Ended) && self.lock.as_ref().is_some_and(is_it)
    }

    fn cancel(&mut self) -> Cancellation {
        let outcome = match &self.state {
            State::Ended => return Cancellation::NotFound,
            State::Running(entry) => {
                entry.batch.cancel(&HashSet::from([self.id.clone()]));
                Cancellation::Requested
            }
            State::Delayed | State::Waiting => {
                self.state = State::Ended;
                Cancellation::Removed
            }
        };
        self.is_cancelled = true;
        outcome
    }
}

impl TestQueue {
    /// Adds tasks, and returns for each its id or why it was not added.
    pub(super) fn add_all(
        &self,
        task: &AnyTask,
        tasks: impl Iterator<Item = Result<PreparedTask, Error>>,
    ) -> Vec<Result<String, Error>> {
        let added = tasks.map(|prepared| self.add(task, &prepared?)).collect();
        // A task that was replaced may have been the last open member of its batch.
        if task.limits().coalesces() {
            self.update_batches();
        }
        added
    }

    /// Adds delayed tasks, and returns for each its id and its draft, or why it could not be drafted.
    pub(super) fn add_all_delayed(
        &self,
        due: DueTime,
        drafts: impl Iterator<Item = Result<DelayedDraft, Error>>,
    ) -> Vec<Result<(String, DelayedDraft), Error>> {
        let added = drafts.map(|draft| {
            let draft = draft?;
            let id = self.add_delayed(due, &draft);
            Ok((id, draft))
        });
        added.collect()
    }

    pub(super) fn set_schedule(&self, queue: &str, definition: DeclaredSchedule) {
        let name = definition.name.clone();
        locked(&self.schedules).insert(name, TestSchedule { queue: queue.to_owned(), definition });
    }

    /// Returns whether it existed.
    pub(super) fn remove_schedule(&self, name: &str) -> bool {
        locked(&self.schedules).remove(name).is_some()
    }

    pub(super) fn schedule(&self, name: &str) -> Option<ScheduleInfo> {
        locked(&self.schedules).get(name).map(TestSchedule::info)
    }

    pub(super) fn schedules_after(&self, queue: &str, after: &str, limit: usize) -> Vec<ScheduleInfo> {
        let schedules = locked(&self.schedules);
        let later = schedules.values().filter(|it| it.queue == queue && it.definition.name.as_str() > after);
        later.take(limit).map(TestSchedule::info).collect()
    }

    /// Adds a task, and returns its id.
    fn add(&self, task: &AnyTask, prepared: &PreparedTask) -> Result<String, Error> {
        let message = TaskMessage::parse(prepared.message.as_bytes()).expect("it was just written");
        let lock = prepared.lock.as_ref().map(|(lock, lasts)| TestLock::new((lock.name.clone(), *lasts)));
        let mut tasks = self.tasks();
        if let Some(id) = first_id(&tasks, &prepared.queue, prepared.fingerprint) {
            return Ok(id);
        }
        if lock.as_ref().is_some_and(|lock| is_held(&tasks, &prepared.queue, task, lock)) {
            return Err(duplicate(task));
        }
        let id = format!("{}-0", tasks.len() + 1);
        let mut headers: BTreeMap<String, String> =
            serde_json::from_str(prepared.headers.as_deref().unwrap_or("{}"))
                .expect("they were just written");
        tasks.push(DispatchedTask {
            lock,
            expires_at: message.expires_at.and_then(from_unix_ms),
            remembered: prepared.fingerprint.map(|it| (it.digest, Instant::now() + it.window)),
            tag: headers.remove(Tag::HEADER).unwrap_or_default(),
            headers,
            ..DispatchedTask::new(&prepared.queue, &id, task.name(), message.payload)
        });
        let index = tasks.len() - 1;
        tasks[index].lane = prepared.lanes.coalescing_lane();
        coalesce(&mut tasks, index);
        Ok(id)
    }

    /// Adds a delayed task, and returns its id.
    fn add_delayed(&self, due: DueTime, draft: &DelayedDraft) -> String {
        let (time, delay) = match due {
            DueTime::At(time) => (time, None),
            DueTime::After(delay) => (UNIX_EPOCH.elapsed().unwrap_or_default() + delay, Some(delay)),
        };
        let micros = u64::try_from(time.as_nanos().div_ceil(1000)).unwrap_or(u64::MAX);
        let id = draft.id(micros);
        let (_, entry) = draft.entry(&id).expect("it is the id of a delayed task");
        let mut message = DelayedMessage::parse(entry.as_bytes()).expect("it was just written");
        let queue = message.target.as_deref().unwrap_or(&message.queue);
        let task = DispatchedTask::new(queue, &message.id, &message.task, message.payload);
        let mut tasks = self.tasks();
        if let Some(id) = first_id(&tasks, queue, draft.fingerprint) {
            return id;
        }
        tasks.push(DispatchedTask {
            expires_at: message.expires_at.and_then(from_unix_ms),
            remembered: draft.fingerprint.map(|it| (it.digest, Instant::now() + it.window)),
            due: UNIX_EPOCH + time,
            delay,
            tag: message.headers.remove(Tag::HEADER).unwrap_or_default(),
            headers: message.headers,
            state: State::Delayed,
            ..task
        });
        id
    }

    pub(super) fn locate(&self, id: &str) -> Locations {
        let mut locations = Locations::default();
        for task in self.tasks().iter().filter(|task| task.id == id) {
            locations.add(Location { queue: task.queue.clone(), letter: None });
        }
        locations
    }

    pub(super) fn cancel(&self, queue: &str, id: &str) -> Cancellation {
        let outcome = self
            .tasks()
            .iter_mut()
            .find(|task| task.queue == queue && task.id == id)
            .map_or(Cancellation::NotFound, DispatchedTask::cancel);
        self.update_batches();
        outcome
    }

    /// Cancels the task of this entry if it is still delayed, and returns whether it was.
    pub(super) fn cancel_entry(&self, entry: &str) -> bool {
        let Ok(DelayedMessage { id, .. }) = DelayedMessage::parse(entry.as_bytes()) else { return false };

        let mut tasks = self.tasks();
        let delayed = tasks.iter_mut().find(|task| task.id == id && matches!(task.state, State::Delayed));
        let was_delayed = delayed.map(DispatchedTask::cancel).is_some();
        drop(tasks);

        self.update_batches();
        was_delayed
    }

    /// All tasks that were not cancelled.
    pub(super) fn dispatched(&self) -> Vec<DispatchedTask> {
        self.tasks().iter().filter(|task| !task.is_cancelled).cloned().collect()
    }

    /// The tasks of this name that wait or are delayed, with their indices, earliest first.
    pub(super) fn waiting(&self, task: &AnyTask) -> Vec<(usize, DispatchedTask)> {
        let tasks = self.tasks();
        let waiting = tasks.iter().enumerate().filter(|(_, other)| other.is(task) && other.is_waiting());
        let mut waiting: Vec<_> = waiting.map(|(index, task)| (index, task.clone())).collect();
        waiting.sort_by_key(|(_, task)| task.due);
        waiting
    }

    /// Lets a task become due if it is delayed. It takes its unique lock, or ends if it cannot.
    pub(super) fn make_due(&self, index: usize, task: &AnyTask) -> Result<(), Error> {
        let payload = match &self.tasks()[index] {
            DispatchedTask { state: State::Delayed, payload, .. } => payload.clone(),
            _ => return Ok(()),
        };
        // This calls the user's closure, so the mutex must not be held.
        let lock = task.lock(&payload).inspect_err(|_| self.end(index, task, None))?.map(TestLock::new);
        let mut tasks = self.tasks();
        let is_duplicate = lock.as_ref().is_some_and(|lock| is_held(&tasks, &tasks[index].queue, task, lock));
        if let due @ DispatchedTask { state: State::Delayed, .. } = &mut tasks[index] {
            (due.state, due.lock) = (if is_duplicate { State::Ended } else { State::Waiting }, lock);
        }
        drop(tasks);
        self.update_batches();
        Ok(())
    }

    /// Applies a task's coalescing key, which its producer may not have known.
    pub(super) fn coalesce(&self, index: usize, lane: Option<String>) {
        if lane.is_some() {
            self.tasks()[index].lane = lane;
            coalesce(&mut self.tasks(), index);
            self.update_batches();
        }
    }

    /// Begins an attempt. Returns false if the task no longer waits, or has expired.
    pub(super) fn begin(&self, index: usize, entry: &FetchedEntry) -> bool {
        let mut tasks = self.tasks();
        let task = &mut tasks[index];
        if !matches!(task.state, State::Waiting) {
            return false;
        }
        if task.expires_at.take().is_some_and(|deadline| deadline < task.due.max(SystemTime::now())) {
            task.cancel();
            drop(tasks);
            self.update_batches();
            return false;
        }
        (task.state, task.attempts) = (State::Running(entry.clone()), task.attempts + 1);
        true
    }

    /// Ends an attempt. With a `backoff` the task waits for another one, unless it was cancelled.
    pub(super) fn end(&self, index: usize, task: &AnyTask, backoff: Option<Duration>) {
        let mut tasks = self.tasks();
        tasks[index].state = State::Ended;
        let Some(backoff) = backoff.filter(|_| !tasks[index].is_cancelled) else {
            return end_run(&mut tasks, index);
        };
        // The lock may have expired, and belong to another task by now.
        if let Some(lock) =
            tasks[index].lock.clone().filter(|lock| !is_held(&tasks, &tasks[index].queue, task, lock))
        {
            tasks[index].lock = Some(TestLock { expires: Instant::now() + backoff + lock.lasts, ..lock });
        }
        tasks[index].state = State::Waiting;
        coalesce(&mut tasks, index);
    }

    /// Ends a run without using an attempt.
    pub(super) fn postpone(&self, index: usize, task: &AnyTask, delay: Duration) {
        self.tasks()[index].attempts -= 1;
        self.end(index, task, Some(delay));
    }

    fn tasks(&self) -> MutexGuard<'_, Vec<DispatchedTask>> {
        locked(&self.tasks)
    }
}

fn is_held(tasks: &[DispatchedTask], queue: &str, task: &AnyTask, lock: &TestLock) -> bool {
    tasks.iter().any(|other| other.queue == queue && other.holds(task, lock))
}

/// The id of the task that a dispatch repeats.
fn first_id(tasks: &[DispatchedTask], queue: &str, fingerprint: Option<Fingerprint>) -> Option<String> {
    let (wanted, now) = (fingerprint?.digest, Instant::now());
    let is_first = |task: &&DispatchedTask| {
        task.queue == queue && task.remembered.is_some_and(|(digest, until)| digest == wanted && now < until)
    };
    tasks.iter().find(is_first).map(|task| task.id.clone())
}

/// Lets a task that waits or runs meet the others of its key. A task's index is its place in the order of dispatches.
fn coalesce(tasks: &mut [DispatchedTask], index: usize) {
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
fn end_run(tasks: &mut [DispatchedTask], index: usize) {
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
