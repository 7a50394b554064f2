//! The model of one group: what each operation returns, what runs because of it, and what is stored afterward.
//!
//! It does no I/O, and knows nothing of the other group.

mod coalescing;
mod schedules;
mod workflow;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use taskrunner::runner::Cancellation;

use self::coalescing::KeyWaits;
use self::schedules::ModelSchedule;
pub(super) use self::schedules::StoredSnapshot;
use self::workflow::{ModelBatch, TaskFlow};
use super::app::{Form, Job, Kind, QUEUES, Verdict, Version};
use super::operation::Operation;

#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) tasks: Vec<ModelTask>,
    pub(super) batches: Vec<ModelBatch>,
    /// How each task with a result has last ended.
    pub(super) results: BTreeMap<usize, &'static str>,
    /// The tasks that were added with an idempotency key.
    pub(super) keyed: BTreeMap<usize, Form>,
    /// The live instances, numbered in the order in which they started.
    pub(super) instances: BTreeMap<usize, Version>,
    pub(super) started_instances: usize,
    pub(super) paused: [bool; QUEUES.len()],
    /// The events that have yet to happen, in any order.
    pub(super) awaited: Vec<Event>,
    /// The limited tasks that have not ended, in the order in which they joined their lanes.
    lined_up: Vec<usize>,
    waits: BTreeMap<String, KeyWaits>,
    /// For each key with a dead letter, the newest task that has succeeded meanwhile.
    newest_successes: BTreeMap<String, usize>,
    /// How many operations there have been.
    steps: usize,
    /// Every schedule that was ever declared, and whether it is due.
    schedules: BTreeMap<&'static str, bool>,
    stored: BTreeMap<&'static str, ModelSchedule>,
}

#[derive(Debug)]
pub(super) struct ModelTask {
    pub(super) job: Job,
    pub(super) state: State,
    pub(super) flow: TaskFlow,
    /// How many instances were killed while it was in the queue.
    pub(super) kills: u32,
    /// It ends when an instance fetches it.
    pub(super) is_expired: bool,
    /// The steps at which it last joined its lane, and at which it last succeeded or was given up.
    joined_at: usize,
    finished_at: usize,
    /// The step at which it was given up, if it was then requeued by its name.
    died_at: Option<usize>,
    /// Its key's quiet time or postponement holds it back.
    is_debouncing: bool,
    is_replaced: bool,
    /// Its batch, until its queue knows that this is sealed or it has run.
    open_batch: Option<usize>,
    /// Its failures, and its runs that were lost to a kill.
    attempts: u32,
    /// How many kills may have caught it in an instance that was only passing it on.
    possible_attempts: u32,
    failures: u32,
    /// Where it last started.
    instance: usize,
    is_cancelled: bool,
    /// It was cancelled by its own id, and not only with its batch.
    is_cancelled_by_id: bool,
    /// A fetch that began before a pause may have taken it, and handed it back.
    met_pause: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum State {
    /// Its dispatch failed.
    Refused,
    Delayed,
    Limited,
    Waiting,
    /// Its instance has died.
    Orphaned,
    Running,
    Failing,
    Dead,
    Ended,
}

/// What an operation returns.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Done,
    Duplicate,
    /// An instance declares the schedule's name.
    Refused,
    Cancelled(Cancellation),
    Count(u64),
}

/// What the application's code sees.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(super) enum Event {
    Started(Job),
    SawCancellation(usize),
    /// A batch's final task has run, with the numbers of succeeded, dead and cancelled tasks.
    BatchFinished(usize, [u64; 3]),
    Fired(String, Version),
    /// An instance has logged that a queue is paused or resumed.
    SawPause(usize, bool),
}

/// What is stored for one queue. Tasks are listed by number.
#[derive(Debug, PartialEq)]
pub(super) struct Snapshot {
    /// In the stream, or waiting for a retry.
    pub(super) unfinished: usize,
    pub(super) delayed: BTreeSet<usize>,
    pub(super) limited: BTreeSet<usize>,
    /// With their attempts.
    pub(super) failing: Vec<(usize, u32)>,
    pub(super) dead: Vec<(usize, u32)>,
    pub(super) is_paused: bool,
    pub(super) cancellations: usize,
    pub(super) instances: usize,
    /// Empty while there is no instance.
    pub(super) schedules: BTreeMap<String, Version>,
}

impl ModelTask {
    fn new(job: Job, state: State) -> Self {
        Self {
            job,
            state,
            kills: 0,
            is_expired: false,
            joined_at: 0,
            finished_at: 0,
            died_at: None,
            is_debouncing: false,
            is_replaced: false,
            open_batch: None,
            attempts: 0,
            possible_attempts: 0,
            failures: 0,
            instance: 0,
            is_cancelled: false,
            is_cancelled_by_id: false,
            flow: TaskFlow::default(),
            met_pause: false,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_unfinished() || matches!(self.state, State::Delayed | State::Limited)
    }

    pub(super) fn waits_for_quiet(&self) -> bool {
        self.state == State::Limited && self.is_debouncing
    }

    pub(super) fn is_in_queue(&self) -> bool {
        self.waits() || self.state == State::Running
    }

    pub(super) fn is_passed_on(&self) -> bool {
        self.waits() && (self.met_pause || !Version::Old.runs(self.job.kind))
    }

    /// An old instance cannot read such a task, and leaves it among the failing ones until its next offer.
    pub(super) fn may_be_unreadable(&self) -> bool {
        self.job.kind == Kind::Changed && self.is_passed_on()
    }

    /// Whether an instance has it, or had it when it was killed.
    fn is_fetched(&self) -> bool {
        matches!(self.state, State::Running | State::Orphaned)
    }

    fn is_unfinished(&self) -> bool {
        self.is_in_queue() || self.state == State::Failing
    }

    pub(super) fn waits(&self) -> bool {
        matches!(self.state, State::Waiting | State::Orphaned)
    }

    fn runs_on(&self, instance: usize) -> bool {
        self.state == State::Running && self.instance == instance
    }

    fn finish(&mut self, verdict: Verdict) {
        if self.is_cancelled || verdict == Verdict::Succeed {
            self.flow.has_succeeded = !self.is_cancelled;
            self.state = State::Ended;
            return;
        }
        if verdict == Verdict::Postpone {
            self.state = State::Failing;
            return;
        }
        // Only its own failures use up its retries.
        (self.attempts, self.failures) = (self.attempts + 1, self.failures + 1);
        let is_given_up = verdict == Verdict::GiveUp || self.failures > self.job.kind.retries();
        self.state = if is_given_up { State::Dead } else { State::Failing };
    }
}

impl Model {
    pub(super) fn apply(&mut self, operation: &Operation) -> Outcome {
        self.steps += 1;
        let outcome = self.change(operation);
        self.forget_keys_without_letters();
        // Repeatedly, since a cancelled task ends when it is fetched, which admits the next.
        for _ in 0..=self.lined_up.len() + 1 {
            self.advance_workflows();
            self.apply_limits();
            self.run_what_can_run();
        }
        self.advance_workflows();
        outcome
    }

    /// Admits the first task of each lane, and holds the others back.
    fn apply_limits(&mut self) {
        self.lined_up.retain(|task| self.tasks[*task].is_open());
        for number in 0..self.tasks.len() {
            let task = &mut self.tasks[number];
            if task.state == State::Waiting && task.job.lane().is_some() && !self.lined_up.contains(&number) {
                (task.state, task.joined_at) = (State::Limited, self.steps);
                self.join_lane(number);
            }
        }
        self.lined_up.retain(|task| self.tasks[*task].is_open());
        self.apply_waits();
        let Self { tasks, lined_up, .. } = self;
        for (position, &task) in lined_up.iter().enumerate() {
            let is_first =
                lined_up[..position].iter().all(|other| tasks[*other].job.lane() != tasks[task].job.lane());
            if is_first && tasks[task].state == State::Limited && !tasks[task].is_debouncing {
                tasks[task].state = State::Waiting;
            }
        }
    }

    fn finish(&mut self, task: usize, verdict: Verdict) {
        self.tasks[task].finish(verdict);
        self.leave_key(task, verdict == Verdict::Postpone);
    }

    /// It is chance whether a job replaces a task that instances pass on. And a batch in another queue counts a replaced
    /// member only once there is a leader, which the model leaves out.
    pub(super) fn can_predict(&self, job: &Job) -> bool {
        let is_uncertain =
            |task: &ModelTask| task.is_passed_on() || task.flow.batch.is_some() && self.instances.is_empty();
        !job.kind.coalesces()
            || !self.tasks.iter().any(|task| task.job.lane() == job.lane() && is_uncertain(task))
    }

    /// Whether an instance fetches from this task's queue.
    pub(super) fn is_served(&self, task: usize) -> bool {
        self.serves(self.tasks[task].job.queue)
    }

    pub(super) fn serves(&self, queue: usize) -> bool {
        !self.paused[queue] && self.instances.values().any(|version| version.serves(queue))
    }

    fn change(&mut self, operation: &Operation) -> Outcome {
        match *operation {
            Operation::Workflow(ref step) => return self.change_workflow(step),
            Operation::Schedule(name, step) => return self.change_schedule(name, step),
            Operation::Dispatch(ref job) if self.is_locked(job) => {
                self.tasks.push(ModelTask::new(job.clone(), State::Refused));
                return Outcome::Duplicate;
            }
            Operation::Dispatch(ref job) => self.tasks.push(ModelTask::new(job.clone(), State::Waiting)),
            Operation::Delay(ref job) => self.tasks.push(ModelTask::new(job.clone(), State::Delayed)),
            Operation::DispatchWith(ref job, options) => {
                let plain = if options.is_delayed { Operation::Delay } else { Operation::Dispatch };
                let outcome = self.change(&plain(job.clone()));
                self.tasks[job.number].is_expired = options.is_expired;
                // A refused dispatch does not use up its key.
                self.keyed
                    .extend(options.form.filter(|_| outcome == Outcome::Done).map(|form| (job.number, form)));
                return outcome;
            }
            Operation::Repeat(..) => {}
            Operation::MakeDue(task) if self.is_locked(&self.tasks[task].job) => {
                self.tasks[task].state = State::Ended;
            }
            // It expires before it joins its lane.
            Operation::MakeDue(task) if self.tasks[task].is_expired && self.is_served(task) => {
                self.tasks[task].state = State::Ended;
            }
            Operation::MakeDue(task) => self.tasks[task].state = State::Waiting,
            Operation::EndQuietTime(task) => _ = self.waits.remove(&self.tasks[task].key()),
            Operation::Finish(task, verdict) => self.finish(task, verdict),
            Operation::RetryNow(kind) => {
                let mut count = 0;
                for task in
                    self.tasks.iter_mut().filter(|task| (task.state, task.job.kind) == (State::Failing, kind))
                {
                    (task.state, count) = (State::Waiting, count + 1);
                }
                return Outcome::Count(count);
            }
            Operation::Cancel(task) => return Outcome::Cancelled(self.cancel(task)),
            Operation::Requeue(task) if self.is_locked(&self.tasks[task].job) => return Outcome::Duplicate,
            Operation::RequeueByName(task) if self.is_stale_letter(&self.tasks[task]) => {
                return Outcome::Count(0);
            }
            Operation::Requeue(task) | Operation::RequeueByName(task) => {
                let died_at = self.tasks[task].finished_at;
                self.results.remove(&task);
                self.tasks[task] = ModelTask::new(self.tasks[task].job.clone(), State::Waiting);
                // Only a letter that was asked for by its id may run after what has succeeded since its death.
                self.tasks[task].died_at =
                    matches!(operation, Operation::RequeueByName(_)).then_some(died_at);
                return Outcome::Count(1);
            }
            Operation::DeleteDeadLetter(task) => {
                self.tasks[task].state = State::Ended;
                return Outcome::Count(1);
            }
            Operation::SetPaused(queue, is_paused) => {
                let changes = std::mem::replace(&mut self.paused[queue], is_paused) != is_paused;
                let told = self.instances.values().filter(|version| changes && version.serves(queue));
                self.awaited.extend(told.map(|_| Event::SawPause(queue, is_paused)));
                return Outcome::Count(changes.into());
            }
            Operation::Purge(queue) => {
                let mut count = 0;
                for task in self
                    .tasks
                    .iter_mut()
                    .filter(|task| task.job.queue == queue && task.is_open() && task.state != State::Running)
                {
                    (task.state, count) = (State::Ended, count + 1);
                }
                return Outcome::Count(count);
            }
            Operation::Tick => {
                self.schedules.values_mut().for_each(|is_due| *is_due = true);
                self.stored.values_mut().for_each(ModelSchedule::make_due);
            }
            Operation::Start(version) => {
                self.started_instances += 1;
                self.instances.insert(self.started_instances, version);
                let paused = (0..QUEUES.len()).filter(|queue| self.paused[*queue] && version.serves(*queue));
                self.awaited.extend(paused.map(|queue| Event::SawPause(queue, true)));
            }
            Operation::Stop(instance) => {
                self.instances.remove(&instance);
                for task in self.tasks.iter_mut().filter(|task| task.runs_on(instance)) {
                    task.state = if task.is_cancelled { State::Ended } else { State::Waiting };
                }
            }
            Operation::RedisOutage => {}
            Operation::Kill(instance) => {
                self.instances.remove(&instance);
                for task in self.tasks.iter_mut().filter(|task| task.is_in_queue()) {
                    task.kills += 1;
                    task.possible_attempts += u32::from(task.is_passed_on());
                    if task.runs_on(instance) {
                        (task.state, task.attempts) = (State::Orphaned, task.attempts + 1);
                    }
                }
            }
        }
        Outcome::Done
    }

    fn cancel(&mut self, number: usize) -> Cancellation {
        let task = &mut self.tasks[number];
        match task.state {
            State::Refused | State::Dead | State::Ended => Cancellation::NotFound,
            State::Delayed | State::Limited | State::Waiting | State::Failing => {
                task.state = State::Ended;
                Cancellation::Removed
            }
            State::Running | State::Orphaned => {
                if task.state == State::Running && !task.is_cancelled {
                    self.awaited.push(Event::SawCancellation(number));
                }
                (task.is_cancelled, task.is_cancelled_by_id) = (true, true);
                Cancellation::Requested
            }
        }
    }

    fn run_what_can_run(&mut self) {
        for task in self.tasks.iter_mut().filter(|task| task.waits()) {
            let serving =
                Vec::from_iter(self.instances.values().filter(|version| version.serves(task.job.queue)));
            if task.is_cancelled && !serving.is_empty() {
                // Even in a paused queue: an instance hands back what a dead one has left, and the leader ends it.
                task.state = State::Ended;
            } else if self.paused[task.job.queue] {
                task.met_pause |= !serving.is_empty();
            } else if task.is_expired && !serving.is_empty() {
                task.state = State::Ended;
            } else if serving.iter().any(|version| version.runs(task.job.kind)) {
                (task.state, task.met_pause) = (State::Running, false);
                self.waits.entry(task.key()).and_modify(|waits| waits.is_postponed = false);
                self.awaited.push(Event::Started(task.job.clone()));
            }
        }
        self.run_stored_schedules();
        for (name, version) in self.declared() {
            if self.schedules.insert(name, false) == Some(true) {
                self.awaited.push(Event::Fired(name.to_owned(), version));
            }
        }
    }

    /// Checks an event, which happened on this instance at this attempt.
    pub(super) fn observe(&mut self, event: &Event, instance: usize, attempt: u32) {
        let Some(index) = self.awaited.iter().position(|awaited| awaited == event) else {
            panic!("unexpected on instance {instance}: {event:?}; awaited: {:?}", self.awaited);
        };
        let Event::Started(job) = self.awaited.swap_remove(index) else { return };
        let task = &mut self.tasks[job.number];
        let earlier = task.attempts..=task.attempts + task.possible_attempts;
        assert!(earlier.contains(&(attempt - 1)), "unexpected attempt {attempt} of {task:?}");
        assert!(self.instances.contains_key(&instance), "{task:?} started on an instance that was stopping");
        assert!(
            self.instances[&instance].serves(job.queue),
            "{task:?} started on an instance that does not serve its queue"
        );
        (task.instance, task.attempts, task.possible_attempts) = (instance, attempt - 1, 0);
        if job.kind == Kind::TimesOut {
            task.finish(Verdict::Fail);
            self.advance_workflows();
        }
    }

    pub(super) fn instance_of(&self, task: usize) -> usize {
        self.tasks[task].instance
    }

    pub(super) fn snapshot(&self, queue: usize) -> Snapshot {
        let unfinished = || self.unfinished().filter(|task| task.job.queue == queue);
        let all =
            |state| self.tasks.iter().filter(move |task| task.state == state && task.job.queue == queue);
        let with_attempts = |state| all(state).map(|task| (task.job.number, task.attempts)).collect();
        Snapshot {
            unfinished: unfinished().count() + self.waiting_final_tasks(),
            delayed: all(State::Delayed).map(|task| task.job.number).collect(),
            limited: all(State::Limited).map(|task| task.job.number).collect(),
            failing: with_attempts(State::Failing),
            dead: with_attempts(State::Dead),
            is_paused: self.paused[queue],
            cancellations: unfinished().filter(|task| task.is_cancelled_by_id).count(),
            instances: self.instances.len(),
            schedules: self
                .declared()
                .into_iter()
                .map(|(name, version)| (name.to_owned(), version))
                .collect(),
        }
    }

    pub(super) fn locks(&self) -> usize {
        self.lock_holders().count()
    }

    fn is_locked(&self, job: &Job) -> bool {
        job.lock().is_some() && self.lock_holders().any(|task| task.job.lock() == job.lock())
    }

    fn lock_holders(&self) -> impl Iterator<Item = &ModelTask> {
        let unique = self.tasks.iter().filter(|task| task.job.lock().is_some());
        unique.filter(|task| task.is_unfinished() || task.state == State::Limited)
    }

    fn unfinished(&self) -> impl Iterator<Item = &ModelTask> {
        self.tasks.iter().filter(|task| task.is_unfinished())
    }

    /// The schedules of the live instances. The one that started last wins.
    fn declared(&self) -> BTreeMap<&'static str, Version> {
        let mut declared = BTreeMap::new();
        for version in self.instances.values() {
            declared.extend(version.schedules().map(|name| (name, *version)));
        }
        declared
    }
}
