//! A task that has ended leaves nothing behind, whatever state it was in, however it ended, and whichever features it used.
//!
//! Each case of a state and an ending is one group, with one task for each set of features.

mod group;
mod refusals;
mod test_client;

use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use taskrunner::runner::{
    Batch, Client, Completion, Context, Error, Retry, Task, TaskResult, TaskWithResult,
};

use crate::logins::set_user;
use crate::support::{CAP, Server, rounds};

const HOUR: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Delayed,
    Limited,
    Waiting,
    Unhandled,
    Running,
    HandedBack,
    Failing,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Success,
    DeadLetter,
    /// `on_failed_task` takes it.
    Callback,
    Cancel,
    Purge,
    CancelBatch,
    DropBatch,
    /// Another task holds its lock when it is due.
    Duplicate,
}

const UNIQUE: u8 = 1;
const LIMIT: u8 = 2;
const BATCH: u8 = 4;
const RESULT: u8 = 8;
const CHECKPOINT: u8 = 16;
const SECOND_QUEUE: u8 = 32;
/// Its producer knows none of its options.
const BY_NAME: u8 = 64;
const ALL: u8 = 127;

#[derive(Clone, Debug)]
struct Case {
    group: String,
    state: State,
    ending: Ending,
    features: Vec<u8>,
}

/// Every case that is possible with some of these sets of features.
fn cases(features: &[u8]) -> Vec<Case> {
    use {Ending::*, State::*};
    let is_possible = |state, ending, features: u8| {
        let has = |feature| features & feature != 0;
        (state != Limited || has(LIMIT))
            && match ending {
                // A purge spares running tasks.
                Purge => state != Running,
                CancelBatch | DropBatch => has(BATCH),
                // A member has only the lock that its producer knows of.
                Duplicate => state == Delayed && has(UNIQUE) && !(has(BATCH) && has(BY_NAME)),
                _ => true,
            }
    };
    let mut cases = Vec::new();
    for state in [Delayed, Limited, Waiting, Unhandled, Running, HandedBack, Failing] {
        for ending in [Success, DeadLetter, Callback, Cancel, Purge, CancelBatch, DropBatch, Duplicate] {
            let features = Vec::from_iter(
                features.iter().copied().filter(|features| is_possible(state, ending, *features)),
            );
            if !features.is_empty() {
                cases.push(Case { group: format!("g{}x", cases.len()), state, ending, features });
            }
        }
    }
    cases
}

/// Every set of features in a full soak run. Otherwise none, each alone, each in a batch, and all.
fn feature_sets() -> Vec<u8> {
    let is_picked = |features: &u8| (features & !BATCH).count_ones() <= 1 || features | BY_NAME == ALL;
    (0..=ALL).filter(|features| rounds(true, is_picked(features))).collect()
}

/// The task that a case is about. Other tasks of its name are told apart by their payloads.
struct Subject {
    features: u8,
    /// As its runner knows it.
    task: Task<String>,
    id: String,
    batch: Option<Batch>,
    batch_id: Option<String>,
}

impl Subject {
    fn new(case: &Case, features: u8) -> Self {
        let mut task = Task::<String>::new(format!("{}-{features}", case.group)).queue(queue_of(features));
        if features & UNIQUE != 0 {
            task = task.unique_by(HOUR, |payload| payload.replace("twin", "subject"));
        }
        if features & LIMIT != 0 {
            task = task.concurrency(1);
        }
        if features & RESULT != 0 {
            task = task.returning::<()>(HOUR).into();
        }
        Self { features, task, id: String::new(), batch: None, batch_id: None }
    }

    fn has(&self, feature: u8) -> bool {
        self.features & feature != 0
    }

    fn dispatch(&mut self, case: &Case, client: &Client) -> Result<(), Error> {
        let by_name = Task::new(format!("{}-{}", case.group, self.features)).queue(queue_of(self.features));
        let (task, is_delayed) =
            (if self.has(BY_NAME) { &by_name } else { &self.task }, case.state == State::Delayed);
        if !self.has(BATCH) {
            self.id = match is_delayed {
                true => task.dispatch_after(client, "subject", HOUR)?.id().to_owned(),
                false => task.dispatch(client, "subject")?,
            };
            return Ok(());
        }
        let mut batch = client.batch(Task::<u8>::new("final"), &self.features)?;
        self.id =
            if is_delayed { batch.add_after(task, "subject", HOUR)? } else { batch.add(task, "subject")? };
        if case.ending != Ending::DropBatch {
            batch.seal()?;
        }
        (self.batch_id, self.batch) = (Some(batch.id().to_owned()), Some(batch));
        Ok(())
    }

    /// Does nothing if the task has to end by itself.
    fn cancel(&mut self, case: &Case, client: &Client) -> Result<(), Error> {
        match (case.ending, &self.batch_id) {
            (Ending::Cancel, _) => _ = self.task.cancel(client, &self.id)?,
            (Ending::CancelBatch, Some(id)) => assert!(client.cancel_batch(id)?),
            (Ending::DropBatch, _) => self.batch = None,
            _ => {}
        }
        Ok(())
    }

    /// Waits until its waiter has the answer and its batch has counted it.
    fn check_answers(&self, case: &Case, client: &Client) -> Result<(), Error> {
        let features = self.features;
        if self.has(RESULT) {
            let awaited: TaskWithResult<_, ()> = self.task.clone().returning(HOUR);
            match (awaited.wait(client, &self.id, CAP)?, case.ending) {
                (Some(Completion::Succeeded(())), Ending::Success) => {}
                (Some(Completion::Failed(_)), Ending::DeadLetter | Ending::Callback) => {}
                (Some(Completion::Cancelled), _) if !case.runs_to_the_end() => {}
                (other, _) => panic!("{case:?}: the result with features {features} is {other:?}"),
            }
        }
        if let Some(id) = &self.batch_id {
            let counts =
                client.wait_for_batch(id, CAP)?.map(|batch| [batch.succeeded, batch.dead, batch.cancelled]);
            let expected = match case.ending {
                Ending::Success => [2, 0, 0],
                Ending::DeadLetter | Ending::Callback => [0, 1, 0],
                _ => [0, 0, 1],
            };
            assert_eq!(counts, Some(expected), "{case:?}: the batch with features {features}");
        }
        Ok(())
    }
}

impl Case {
    fn runs_to_the_end(&self) -> bool {
        matches!(self.ending, Ending::Success | Ending::DeadLetter | Ending::Callback)
    }

    /// The subject's handler. `hold` returns when a running task may go on.
    fn run_subject(&self, context: &Context, features: u8, hold: impl FnOnce() -> TaskResult) -> TaskResult {
        if features & CHECKPOINT != 0 {
            context.save_checkpoint(&1)?;
        }
        hold()?;
        match self.ending {
            _ if self.state == State::Failing && context.attempt() == 1 => {
                Err(Retry::after(HOUR, "no luck").into())
            }
            Ending::DeadLetter | Ending::Callback => Err(Retry::never("hopeless").into()),
            _ => Ok(context.then(Task::<u8>::new("follow-up"), &features)?),
        }
    }
}

fn queue_of(features: u8) -> &'static str {
    if features & SECOND_QUEUE != 0 { "second" } else { "queue" }
}

/// Runs the cases through this port. Runners have only the commands that the guide lists for them.
fn run_all(server: &Server, scheme: &str, port: u16, cases: Vec<Case>) {
    let guide = include_str!("../../../src/guide/redis.md");
    let rules = guide[guide.find("ACL SETUSER tasks").expect("it is documented")..].split("```").next();
    let commands = rules.expect("a code block").split_whitespace().filter(|rule| rule.starts_with('+'));
    let runner = Vec::from_iter(["-@all", "~*", "&*", "+asking"].into_iter().chain(commands));
    set_user(server, "runner", &runner);
    set_user(server, "client", &[&runner[..], &["+zcard", "+zcount", "+xrevrange", "+zscan"]].concat());
    let (urls, cases) = (
        ["runner", "client"].map(|user| format!("{scheme}://{user}:{user}@127.0.0.1:{port}")),
        Mutex::new(cases),
    );
    let next = || cases.lock().expect("no panic with it").pop();
    thread::scope(|scope| {
        for _ in 0..rounds(2, 4) {
            scope.spawn(|| {
                while let Some(case) = next() {
                    group::run(server, &urls, &case).unwrap_or_else(|error| panic!("{case:?}: {error}"));
                }
            });
        }
    });
}

#[test]
fn on_a_server() {
    let server = Server::start();
    run_all(&server, "redis", server.port(), cases(&feature_sets()));
}

#[test]
fn on_a_cluster() {
    let [node] = super::hosted::nodes();
    run_all(&node, "redis+cluster", node.port(), cases(&feature_sets()));
}
