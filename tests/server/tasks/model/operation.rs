//! The operations, and how the next one is chosen.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::app::{
    Form, Job, Kind, Options, QUEUES, SHARED_NAME, STORED_NAMES, StoredDefinition, Verdict, Version,
};
use super::expected::{Model, ModelTask, State};

/// Fewer than an instance has workers, so every task that can run must start.
const MAX_TASKS: usize = 10;
const MAX_INSTANCES: usize = 3;
/// How many crashes every task is promised to survive.
const MAX_KILLS: u32 = 3;

/// Tasks and instances are identified by their numbers within the group.
#[derive(Clone, Debug)]
pub(super) enum Operation {
    Dispatch(Job),
    Delay(Job),
    /// In bulk, it also repeats the earlier jobs of its kind and queue, and has the new one twice.
    DispatchWith(Job, Options),
    /// Repeats a dispatch that had an idempotency key, perhaps with other options.
    Repeat(usize, Options),
    /// A delayed task becomes due.
    MakeDue(usize),
    /// The quiet time and the postponement of a task's key end.
    EndQuietTime(usize),
    Finish(usize, Verdict),
    RetryNow(Kind),
    Cancel(usize),
    Requeue(usize),
    /// Requeues the dead letters with this one's name and queue, of which all others are superseded.
    RequeueByName(usize),
    DeleteDeadLetter(usize),
    /// Pauses or resumes a queue.
    SetPaused(usize, bool),
    /// Deletes a queue's tasks, except those that are running or dead.
    Purge(usize),
    /// Every schedule becomes due, whether or not it is still declared.
    Tick,
    Start(Version),
    Stop(usize),
    /// `kill -9`, and the time until the others notice.
    Kill(usize),
    /// Nobody reaches Redis for longer than the reclaim delay.
    RedisOutage,
    Workflow(WorkflowStep),
    Schedule(&'static str, ScheduleStep),
}

/// What happens to a stored schedule.
#[derive(Clone, Copy, Debug)]
pub(super) enum ScheduleStep {
    Set(StoredDefinition),
    Remove,
    SetPaused(bool),
    /// It becomes due while there is no instance.
    MakeDue,
}

/// Batches are numbered like tasks.
#[derive(Clone, Debug)]
pub(super) enum WorkflowStep {
    Open,
    Add(usize, Job),
    Seal(usize),
    Cancel(usize),
    /// A running task saves this as its checkpoint and its progress.
    Save(usize, u64),
    /// A running task adds a follow-up, and ends.
    Follow(usize, Verdict, Job),
}

/// Draws an operation that is possible now, or the steps of a deploy or a rollback.
pub(super) fn draw(model: &Model, seed: u64) -> Vec<Operation> {
    use Operation::*;
    let random = &mut StdRng::seed_from_u64(seed);
    let (job, options) = (draw_job(model, random), Options::draw(random));
    let repeat = Vec::from_iter(&model.keyed).choose(random).map(|&(&task, &first)| {
        // A key means something else in bulk.
        let form = options.form.filter(|form| ![*form, first].contains(&Form::Bulk)).unwrap_or(first);
        Repeat(task, Options { form: Some(form), ..options })
    });
    let verdict =
        [Verdict::Succeed, Verdict::Fail, Verdict::Fail, Verdict::GiveUp, Verdict::Panic, Verdict::Postpone]
            [random.random_range(0..6)];
    let version = if random.random() { Version::New } else { Version::Old };
    let queue = random.random_range(0..QUEUES.len());
    // Until it is reclaimed, the task of a killed instance looks as if it were running.
    let can_purge =
        model.tasks.iter().all(|task| task.job.queue != queue || !task.waits() || task.kills == 0);
    let instances: Vec<_> = model.instances.keys().copied().collect();
    let instance = instances.choose(random).copied();
    let mut any = |is_fit: fn(&ModelTask) -> bool| {
        let fit: Vec<_> = model.tasks.iter().filter(|task| is_fit(task)).collect();
        fit.choose(random).map(|task| task.job.number)
    };
    let is_up = instance.is_some();
    let has_room = model.tasks.iter().filter(|task| task.is_open()).count() < MAX_TASKS;
    let survives_kill = model.tasks.iter().all(|task| !task.is_in_queue() || task.kills < MAX_KILLS);
    // After a crash, it may count as started, and become a dead letter.
    let survives_kill =
        survives_kill && !model.tasks.iter().any(|task| task.is_expired && task.is_passed_on());
    let can_add = has_room && model.can_predict(&job);
    // A delayed or requeued task joins its lane when it is fetched, so several that wait for that have no fixed order.
    let joins_now = |task: &usize| model.tasks[*task].job.lane().is_none() || model.is_served(*task);
    let outage = outage(model, &job);
    let choices = [
        (10, can_add.then(|| Dispatch(job.clone()))),
        (8, can_add.then(|| DispatchWith(job.clone(), options))),
        (4, repeat),
        (4, has_room.then_some(Delay(job))),
        (4, any(|task| task.state == State::Delayed).filter(|_| is_up).filter(joins_now).map(MakeDue)),
        (6, any(ModelTask::waits_for_quiet).filter(joins_now).map(EndQuietTime)),
        (12, any(|task| task.state == State::Running).map(|task| Finish(task, verdict))),
        (
            5,
            any(|task| task.state == State::Failing)
                .filter(|_| is_up)
                .map(|task| RetryNow(model.tasks[task].job.kind)),
        ),
        // It is chance where a task is that instances pass on, and so what `cancel` returns for it.
        (4, any(|task| task.is_open() && !task.is_passed_on()).map(Cancel)),
        (1, any(|task| matches!(task.state, State::Dead | State::Ended)).map(Cancel)),
        (4, any(|task| task.state == State::Dead).filter(|_| has_room).filter(joins_now).map(Requeue)),
        (
            4,
            any(|task| task.state == State::Dead && task.job.kind.coalesces())
                .filter(|task| {
                    has_room && joins_now(task) && model.requeues_no_other(&model.tasks[*task].job)
                })
                .map(RequeueByName),
        ),
        (1, any(|task| task.state == State::Dead).map(DeleteDeadLetter)),
        (2, Some(SetPaused(queue, true))),
        (if model.paused[queue] { 6 } else { 1 }, Some(SetPaused(queue, false))),
        (2, can_purge.then_some(Purge(queue))),
        (3, is_up.then_some(Tick)),
        (5, (instances.len() < MAX_INSTANCES).then_some(Start(version))),
        (2, instance.map(Stop)),
        (2, any(|task| task.state == State::Running).map(|_| RedisOutage)),
        (2, instance.filter(|_| survives_kill).map(Kill)),
    ];
    let mut choices: Vec<_> =
        choices.into_iter().filter_map(|(weight, choice)| Some((weight, vec![choice?]))).collect();
    choices.extend(
        workflow_steps(model, has_room, verdict, random).map(|(weight, step)| (weight, vec![Workflow(step)])),
    );
    choices.extend(outage.filter(|_| has_room).map(|steps| (4, steps)));
    // A rolling deploy or, with the old version, a rollback.
    choices.push((2, instances.iter().flat_map(|old| [Start(version), Stop(*old)]).collect()));
    choices.choose_weighted(random, |(weight, _)| *weight).expect("there is a choice").1.clone()
}

/// May draw a step of a stored schedule. It starts no task, so the next operation can follow at once.
pub(super) fn draw_schedule_step(model: &Model, random: &mut StdRng) -> Option<Operation> {
    let name = *STORED_NAMES.choose(random).filter(|name| model.can_predict_schedule(name))?;
    let version = if random.random() { Version::New } else { Version::Old };
    let definition = StoredDefinition { days: random.random_range(364..=365), version };
    let is_only_stored = model.is_stored(name) && name != SHARED_NAME;
    let step = match random.random_range(0..12) {
        0..4 => ScheduleStep::Set(definition),
        4 => ScheduleStep::Remove,
        5..7 if is_only_stored => ScheduleStep::SetPaused(random.random_ratio(1, 3)),
        _ if is_only_stored && model.instances.is_empty() => ScheduleStep::MakeDue,
        _ => return None,
    };
    Some(Operation::Schedule(name, step))
}

/// One version of an idle key dies, the next one succeeds, and then the dead letters are requeued.
fn outage(model: &Model, job: &Job) -> Option<Vec<Operation>> {
    use Operation::*;
    let [mut old, mut new] = [job.clone(), job.clone()];
    (old.kind, new.kind, new.number) = (Kind::Coalescing, Kind::Coalescing, job.number + 1);
    let is_idle = !model.tasks.iter().any(|task| task.is_open() && task.job.lane() == old.lane());
    (is_idle && model.serves(job.queue) && model.requeues_no_other(&old)).then(|| {
        vec![
            Dispatch(old),
            Finish(job.number, Verdict::GiveUp),
            Dispatch(new),
            Finish(job.number + 1, Verdict::Succeed),
            RequeueByName(job.number),
        ]
    })
}

/// Draws the next job. It often has the key of an earlier coalescing one, so that they meet.
fn draw_job(model: &Model, random: &mut StdRng) -> Job {
    let mut job = Job::draw(model.tasks.len(), random);
    if job.kind == Kind::Coalescing && random.random() {
        job.kind = Kind::Debounced;
    }
    let has_key =
        |task: &&ModelTask| task.job.kind.coalesces() && (task.is_open() || task.state == State::Dead);
    match Vec::from_iter(model.tasks.iter().filter(has_key)).choose(random) {
        Some(task) if random.random_ratio(1, 2) => job.in_lane_of(&task.job),
        _ => job,
    }
}

/// The steps of workflows that are possible now, with their weights.
fn workflow_steps(
    model: &Model,
    has_room: bool,
    verdict: Verdict,
    random: &mut StdRng,
) -> impl Iterator<Item = (i32, WorkflowStep)> {
    let mut job = draw_job(model, random);
    job.headers.clear();
    // It is chance when a task that instances pass on learns that its batch was cancelled.
    let job = Some(job).filter(|job| has_room && Version::Old.runs(job.kind) && model.can_predict(job));
    let running = Vec::from_iter(model.tasks.iter().filter(|task| task.state == State::Running));
    let running = running.choose(random).map(|task| &task.job);
    let open = model.batches.iter().position(|batch| !batch.is_sealed);
    let verdict = if random.random_ratio(2, 3) { Verdict::Succeed } else { verdict };
    let follow = running.zip(job.clone()).map(|(parent, mut job)| {
        job.headers.clone_from(&parent.headers);
        // A duplicate is counted only once its queue has an instance.
        job.queue = if job.lock().is_some() { parent.queue } else { job.queue };
        WorkflowStep::Follow(parent.number, verdict, job)
    });
    let recent = model.batches.len().checked_sub(random.random_range(1..=3));
    let steps = [
        (8, open.is_none().then_some(WorkflowStep::Open)),
        // It is chance whether the leader still searches for a member that is added to a cancelled batch.
        (
            10,
            open.filter(|batch| !model.batches[*batch].is_cancelled)
                .zip(job)
                .map(|(batch, job)| WorkflowStep::Add(batch, job)),
        ),
        (3, open.filter(|batch| model.can_predict_seal(*batch)).map(WorkflowStep::Seal)),
        (2, recent.filter(|batch| model.can_predict_cancel(*batch)).map(WorkflowStep::Cancel)),
        (6, running.map(|job| WorkflowStep::Save(job.number, random.random()))),
        (8, follow),
    ];
    steps.into_iter().filter_map(|(weight, step)| Some((weight, step?)))
}

/// The next step toward a group in which all tasks have ended and all instances have stopped.
pub(super) fn wind_down(model: &Model) -> Option<Operation> {
    if let Some(queue) = model.paused.iter().position(|is_paused| *is_paused) {
        return Some(Operation::SetPaused(queue, false));
    }
    if let Some(name) = STORED_NAMES.into_iter().find(|name| model.is_stored(name)) {
        return Some(Operation::Schedule(name, ScheduleStep::Remove));
    }
    if let Some(batch) = model.batches.iter().position(|batch| !batch.is_sealed) {
        return Some(Operation::Workflow(WorkflowStep::Seal(batch)));
    }
    let of_task = |task: &ModelTask| match task.state {
        _ if task.waits_for_quiet() && model.is_served(task.job.number) => {
            Some(Operation::EndQuietTime(task.job.number))
        }
        State::Refused | State::Limited | State::Ended if !task.waits_for_quiet() => None,
        State::Dead => Some(Operation::DeleteDeadLetter(task.job.number)),
        State::Running => Some(Operation::Finish(task.job.number, Verdict::Succeed)),
        State::Delayed if model.is_served(task.job.number) => Some(Operation::MakeDue(task.job.number)),
        State::Failing if !model.instances.is_empty() => Some(Operation::RetryNow(task.job.kind)),
        _ => Some(Operation::Start(Version::New)),
    };
    model
        .tasks
        .iter()
        .find_map(of_task)
        .or_else(|| model.instances.keys().next().copied().map(Operation::Stop))
}
