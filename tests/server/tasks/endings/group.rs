//! One case on a real server.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, bounded, select};
use harness::{CAP, Reply, Server, eventually};
use taskrunner::runner::{
    Builder, Client, Context, Error, Task, TaskLookup, TaskQuery, TaskResult, TaskRunner, TaskState,
};

use super::unreadable::Deploy;
use super::{
    BY_NAME, Case, Ending, HOUR, IDEMPOTENCY_KEY, LIMIT, SOON, State, Subject, Successor, UNIQUE, queue_of,
};

pub(super) const QUEUES: [&str; 2] = ["queue", "second"];

/// The features and the payload of each run that has begun.
#[derive(Clone, Default)]
pub(super) struct Runs(Arc<Mutex<Vec<(u16, String)>>>);

impl Runs {
    fn add(&self, features: u16, payload: &str) {
        self.0.lock().expect("no panic with it").push((features, payload.to_owned()));
    }

    fn count(&self, features: u16, payload: &str) -> usize {
        self.0
            .lock()
            .expect("no panic with it")
            .iter()
            .filter(|run| run.0 == features && run.1 == payload)
            .count()
    }

    /// Forgets the runs whose payload begins like this.
    pub(super) fn forget(&self, prefix: &str) {
        self.0.lock().expect("no panic with it").retain(|run| !run.1.starts_with(prefix));
    }

    #[track_caller]
    pub(super) fn wait_for(&self, case: &Case, features: u16, payload: &str) {
        eventually(CAP, || {
            (self.count(features, payload) > 0).then_some(()).ok_or((case, features, payload))
        });
    }
}

pub(super) fn run(server: &Server, [runner_url, client_url]: &[String; 2], case: &Case) -> TaskResult {
    let began = Instant::now();
    let client = Client::builder(client_url, &case.group).call_limit(CAP).connect()?;
    let (inspector, runs, (let_go, held)) = (client.inspector(), Runs::default(), bounded::<()>(0));
    let mut subjects = Vec::from_iter(case.features.iter().map(|features| Subject::new(case, *features)));
    let start = |has_handlers| builder(runner_url, case, has_handlers, &runs, &held).start();
    let pause = || QUEUES.iter().try_for_each(|queue| inspector.pause(queue).map(drop));

    // The subjects get into their state.
    if let Some(detour) = case.detour {
        Deploy { server, url: runner_url, client: &client, case, detour, runs: &runs }.run(&mut subjects)?;
    } else if case.is_paused() && case.state != State::HandedBack {
        pause()?;
    }
    let mut runner = start(case.state != State::Unhandled)?;
    wait_for_registration(server, case);
    for subject in subjects.iter_mut().filter(|_| case.detour.is_none()) {
        let blocker = if case.ending == Ending::Duplicate { "twin" } else { "blocker" };
        if case.state == State::Limited || case.ending == Ending::Duplicate {
            subject.task.dispatch(&client, blocker)?;
            runs.wait_for(case, subject.features, blocker);
        }
        if case.ending == Ending::Expired && matches!(case.state, State::Limited | State::Unhandled) {
            subject.expires_at = Some(SystemTime::now() + SOON);
        }
        subject.dispatch(case, &client)?;
    }
    let has_run = case.state.has_run();
    subjects.iter().filter(|_| has_run).for_each(|subject| runs.wait_for(case, subject.features, "subject"));
    if case.state == State::HandedBack {
        pause()?;
        runner.stop(CAP)?;
        runner = start(true)?;
    }
    let wait_for_state = |state| {
        for subject in &subjects {
            eventually(CAP, || match inspector.task_within(queue_of(subject.features), &subject.id, CAP) {
                Ok(TaskLookup::Found(task)) if task.state == state => Ok(()),
                // On a slow machine it expires on its way there.
                _ if subject.expires_at.is_some_and(is_past) => Ok(()),
                other => Err((case, subject.features, other)),
            });
        }
    };
    if case.detour.is_some() {
        QUEUES.iter().try_for_each(|queue| client.for_queue(queue)?.retry_now(None).map(drop))?;
    }
    wait_for_state(listed_state(case.state));
    // A task can be replaced only once it is due.
    if case.state == State::Delayed && case.is_replaced() {
        make_due(server, &case.group);
        wait_for_state(TaskState::Waiting);
    }
    let send_next = |subjects: &[Subject]| {
        subjects
            .iter()
            .filter(|subject| subject.has(LIMIT))
            .try_for_each(|subject| subject.task.dispatch(&client, "next").map(drop))
    };

    // They end.
    if case.ending == Ending::Purge {
        QUEUES.iter().try_for_each(|queue| inspector.purge(queue, TaskState::QUEUED, drop).map(drop))?;
    }
    send_next(&subjects)?;
    subjects.iter_mut().try_for_each(|subject| subject.cancel(case, &client))?;
    eventually(CAP, || subjects.iter().filter_map(|it| it.expires_at).all(is_past).then_some(()).ok_or(case));
    if case.runs_to_the_end() || matches!(case.ending, Ending::Duplicate | Ending::Expired) {
        make_due(server, &case.group);
        QUEUES.iter().try_for_each(|queue| client.for_queue(queue)?.retry_now(None).map(drop))?;
    }
    // A task that is cancelled must not need its turn for that.
    let is_cancelled = !(case.runs_to_the_end() || case.is_replaced() || case.ending == Ending::Expired);
    if is_cancelled {
        subjects.iter().try_for_each(|subject| subject.check_answers(case, &client))?;
        if case.ending != Ending::Duplicate && case.state != State::Running {
            subjects
                .iter()
                .filter(|subject| subject.has(UNIQUE))
                .for_each(|subject| send_twin(case, &client, subject));
        }
    }
    if case.state == State::Running && is_cancelled {
        subjects
            .iter()
            .filter(|subject| subject.has(UNIQUE))
            .for_each(|subject| send_twin(case, &client, subject));
        subjects.iter().for_each(|subject| runs.wait_for(case, subject.features, "cancelled"));
    }
    for subject in subjects.iter().filter(|subject| is_replaced_at_once(case, subject)) {
        eventually(CAP, || has_ended(&client, subject).then_some(()).ok_or((case, subject.features)));
        subject.check_answers(case, &client)?;
    }
    // A successor is held until its subject has met it.
    let let_go = case.is_replaced().then_some(let_go);
    if case.state == State::Unhandled {
        runner.stop(CAP)?;
        runner = start(true)?;
    }
    QUEUES.iter().try_for_each(|queue| inspector.resume(queue).map(drop))?;
    for subject in subjects.iter().filter(|_| case.is_replaced()) {
        let is_running =
            || runs.count(subject.features, "subject") > usize::from(has_run && case.state != State::Running);
        eventually(CAP, || {
            let has_met =
                has_ended(&client, subject) || is_running() && has_successor_in_line(&client, case, subject);
            has_met.then_some(()).ok_or((case, subject.features))
        });
    }
    drop(let_go);

    // Nothing is left of them.
    for subject in &subjects {
        subject.check_answers(case, &client)?;
        if subject.has(LIMIT) {
            runs.wait_for(case, subject.features, "next");
        }
        if case.is_replaced() {
            runs.wait_for(case, subject.features, "successor");
        }
    }
    // A coalescing key remembers its last run while an older entry is unfinished, and then for up to twice as long again.
    eventually(CAP + 2 * began.elapsed(), || {
        Some(leftovers(server, &case.group))
            .filter(|left| !left.is_empty())
            .map_or(Ok(()), |left| Err((case, left)))
    });
    runner.stop(CAP)?;
    subjects.iter().try_for_each(|subject| subject.repeat(case, &client))?;
    let added = leftovers(server, &case.group);
    assert!(added.is_empty(), "{case:?}: a repeat has added {added:?}");
    let remembered = keys(server, &case.group).iter().filter(|key| key.contains(":sent:")).count();
    assert_eq!(remembered, subjects.iter().filter(|it| it.has(IDEMPOTENCY_KEY)).count(), "{case:?}");
    let letters = QUEUES
        .iter()
        .map(|queue| Ok(client.for_queue(queue)?.stats()?.dead_letters as usize))
        .sum::<Result<usize, Error>>()?;
    assert_eq!(letters, if case.ending == Ending::DeadLetter { subjects.len() } else { 0 }, "{case:?}");
    for subject in &subjects {
        let [own, follow_ups, finals] =
            ["subject", "follow-up", "final"].map(|payload| runs.count(subject.features, payload));
        let runs_again = case.runs_to_the_end() && case.state != State::Running;
        let has_final = subject.batch_id.is_some() && case.ending != Ending::DropBatch;
        let least = usize::from(has_run) + usize::from(runs_again);
        let most = least + usize::from(may_get_its_turn(case, subject));
        assert!((least..=most).contains(&own), "{case:?}: {} ran {own} times", subject.features);
        if let Some(detour) = case.detour {
            let expected = subject_run(detour.next_run(subject.features));
            assert_eq!(runs.count(subject.features, &expected), own, "{case:?}: {}", subject.features);
        }
        assert_eq!(runs.count(subject.features, "successor"), usize::from(case.is_replaced()), "{case:?}");
        assert_eq!(follow_ups, usize::from(case.ending == Ending::Success), "{case:?}: {}", subject.features);
        // A purge can delete the final task too.
        assert!(
            finals == usize::from(has_final) || case.ending == Ending::Purge && finals == 0,
            "{case:?}: {}",
            subject.features
        );
    }
    Ok(())
}

/// Until a leader has registered, a client cannot know which tasks have results.
pub(super) fn wait_for_registration(server: &Server, case: &Case) {
    let queues = format!("taskrunner:{}:queues", case.group);
    eventually(CAP, || {
        (server.command(&["HEXISTS", &queues, "second"]).int() == 1).then_some(()).ok_or(case)
    });
}

/// What a subject's run adds to [`Runs`] besides its payload: its attempt, and whether it has found a checkpoint.
fn subject_run(found: (u32, bool)) -> String {
    format!("subject {found:?}")
}

/// Whether the subject has to end while its queue is still paused, or its blocker still runs.
fn is_replaced_at_once(case: &Case, subject: &Subject) -> bool {
    let Ending::Replaced(by) = case.ending else { return false };
    match case.state {
        State::Limited | State::Failing => true,
        // No worker has seen the successor yet.
        _ if by == Successor::ByName => false,
        State::HandedBack => true,
        // Its key is known only if its producer knew it.
        State::Waiting | State::Unhandled => {
            case.detour.map_or(!subject.has(BY_NAME), |detour| detour.knows_key(subject))
        }
        State::Delayed | State::Running => false,
    }
}

/// Whether a worker can start the subject before its successor has reached their key.
fn may_get_its_turn(case: &Case, subject: &Subject) -> bool {
    matches!(case.ending, Ending::Replaced(Successor::FollowUp | Successor::ByName))
        && case.state != State::Running
        && !is_replaced_at_once(case, subject)
}

fn has_ended(client: &Client, subject: &Subject) -> bool {
    let found = client.inspector().task_within(queue_of(subject.features), &subject.id, CAP);
    matches!(found, Ok(TaskLookup::NotFound))
}

fn has_successor_in_line(client: &Client, case: &Case, subject: &Subject) -> bool {
    let query = TaskQuery::new(TaskState::Limited).task(format!("{}-{}", case.group, subject.features));
    let page = client.inspector().list(queue_of(subject.features), &query).expect("the server answers");
    page.tasks.iter().any(|task| task.payload.as_deref() == Some("\"successor\""))
}

/// Deadlines are stored in ms.
pub(super) fn is_past(deadline: SystemTime) -> bool {
    SystemTime::now() > deadline + Duration::from_millis(2)
}

pub(super) fn builder(
    url: &str,
    case: &Case,
    has_handlers: bool,
    runs: &Runs,
    held: &Receiver<()>,
) -> Builder {
    let mut builder = TaskRunner::builder(url, &case.group).call_limit(CAP).add_queue("second");
    builder = builder.workers(case.features.len() as u32 + 2).interrupt_after(Duration::ZERO);
    if case.ending == Ending::Callback {
        builder = builder.on_failed_task(|_| Ok::<_, String>(()));
    }
    if case.ending == Ending::Replaced(Successor::FollowUp) {
        let case = case.clone();
        builder = builder
            .add_queue("third")
            .task("parent", move |context: &Context, features| case.run_parent(context, features));
    }
    for name in ["follow-up", "final"] {
        let runs = runs.clone();
        builder = builder.task(Task::<u16>::new(name), move |_: &Context, features| {
            runs.add(features, name);
            Ok::<_, String>(())
        });
    }
    for &features in &case.features {
        let (task, case, runs, held) =
            (Subject::new(case, features).task, case.clone(), runs.clone(), held.clone());
        let work = move |context: &Context, payload: String| {
            let hold = |holds: bool| -> TaskResult {
                runs.add(features, &payload);
                if holds {
                    select! {
                        recv(held) -> _ => {}
                        recv(context.cancelled()) -> _ => {
                            runs.add(features, "cancelled");
                            return Err("asked to end".into());
                        }
                    }
                }
                Ok(())
            };
            if payload == "subject" && case.detour.is_some() {
                runs.add(features, &subject_run((context.attempt(), context.checkpoint::<u8>()?.is_some())));
            }
            match &*payload {
                "subject" => case.run_subject(context, features, || {
                    let awaits_successor = case.is_replaced() && case.state != State::Failing;
                    hold(awaits_successor || matches!(case.state, State::Running | State::HandedBack))
                }),
                "blocker" | "successor" => hold(true),
                _ => hold(case.ending == Ending::Duplicate && payload == "twin"),
            }
        };
        builder = if has_handlers { builder.task(task, work) } else { builder.declare(task) };
    }
    builder
}

fn listed_state(state: State) -> TaskState {
    match state {
        State::Delayed => TaskState::Delayed,
        State::Limited => TaskState::Limited,
        State::Waiting | State::HandedBack => TaskState::Waiting,
        State::Unhandled => TaskState::Unhandled,
        State::Running => TaskState::Running,
        State::Failing => TaskState::Failing,
    }
}

/// Dispatches a task with the subject's unique key, as soon as that is possible.
fn send_twin(case: &Case, client: &Client, subject: &Subject) {
    eventually(CAP, || subject.task.dispatch(client, "twin").map_err(|error| (case, error)));
}

pub(super) fn make_due(server: &Server, group: &str) {
    let script = "for _, task in ipairs(redis.call('ZRANGE', KEYS[1], 0, -1)) do redis.call('ZADD', KEYS[1], 1, task) end";
    for key in keys(server, group).iter().filter(|key| key.contains("delayed") && !key.ends_with(":token")) {
        server.command(&["EVAL", script, "1", key]);
    }
    for set in ["delayed_tasks", "delayed", "workflow-delayed"] {
        server.command(&["PUBLISH", &format!("taskrunner:{group}:{set}:wake"), "1"]);
    }
}

pub(super) fn keys(server: &Server, group: &str) -> Vec<String> {
    server.command(&["KEYS", &format!("*{group}*")]).list().iter().map(|key| key.text().to_owned()).collect()
}

/// All that the group stores about tasks, except for dead letters and for records with a documented expiry.
fn leftovers(server: &Server, group: &str) -> Vec<String> {
    let mut left = Vec::new();
    for key in keys(server, group) {
        let is = |names: &[&str]| names.iter().any(|name| key.contains(name));
        if is(&[":records:", ":expiries:"]) {
            let names = if is(&[":records:"]) { &["HKEYS", &key][..] } else { &["ZRANGE", &key, "0", "-1"] };
            let is_kept = |name: &&str| {
                ["result:", "batch:", "sent", "received:"].iter().any(|kind| name.starts_with(kind))
            };
            left.extend(
                server
                    .command(names)
                    .list()
                    .iter()
                    .map(Reply::text)
                    .filter(|name| !is_kept(name))
                    .map(str::to_owned),
            );
            left.extend((server.command(&["TTL", &key]).int() == -1).then(|| format!("{key} has no expiry")));
        } else if is(&[":sent:"]) {
            let lasts = server.command(&["TTL", &key]).int();
            left.extend(
                (!(1..=HOUR.as_secs() as i64).contains(&lasts)).then(|| format!("{key} lasts {lasts} s")),
            );
        } else if QUEUES.iter().chain(&["third"]).any(|queue| key == format!("{group}:{queue}")) {
            let pending = server.command(&["XPENDING", &key, group, "-", "+", "1"]);
            if server.command(&["XLEN", &key]).int() > 0
                || matches!(pending, Reply::List(rows) if !rows.is_empty())
            {
                left.push(key);
            }
        } else if !is(&[
            ":dead",
            ":token",
            ":history:",
            ":reclaim:",
            ":metrics",
            ":instances",
            ":queues",
            ":schedules:",
            ":declarations:",
        ]) {
            left.push(key);
        }
    }
    left
}
