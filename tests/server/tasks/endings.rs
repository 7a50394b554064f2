//! A task that has ended leaves nothing behind, whatever state it was in, however it ended, and whichever features it used.
//!
//! Each case of a state and an ending is one group, with one task for each set of features.

mod group;
mod halfway;
mod limited_batches;
pub(crate) mod lua_54;
mod refusals;
mod test_client;
mod tour;
mod unreadable;

use std::sync::Mutex;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use harness::{CAP, Server, rounds};
use serde::de::DeserializeOwned;
use taskrunner::runner::{
    Batch, Client, Completion, Context, Error, Retry, Task, TaskResult, TaskWithResult,
};

use self::unreadable::Detour;
use super::replicated::Replicated;
use crate::connections::logins::set_user;

const HOUR: Duration = Duration::from_secs(3600);
/// The time to reach a state that an expired task would never get into.
const SOON: Duration = Duration::from_millis(500);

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
    /// A later task has its coalescing key. If its turn comes first, it fails and is not retried.
    Replaced(Successor),
    Expired,
}

/// Where the task comes from that replaces the subject.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Successor {
    Dispatch,
    FollowUp,
    /// Its producer does not know that it coalesces, so a worker has to find that out.
    ByName,
}

const UNIQUE: u16 = 1;
const LIMIT: u16 = 2;
const BATCH: u16 = 4;
const RESULT: u16 = 8;
const CHECKPOINT: u16 = 16;
const SECOND_QUEUE: u16 = 32;
/// Its producer knows none of its options.
const BY_NAME: u16 = 64;
const COALESCING: u16 = 128;
const IDEMPOTENCY_KEY: u16 = 256;
const ALL: u16 = 511;
/// No task can have both features of a pair.
const CONFLICTS: [u16; 2] = [UNIQUE | COALESCING, BATCH | IDEMPOTENCY_KEY];

#[derive(Clone, Debug)]
struct Case {
    group: String,
    state: State,
    ending: Ending,
    features: Vec<u16>,
    detour: Option<Detour>,
}

/// Every case that is possible with some of these sets of features.
fn cases(features: &[u16]) -> Vec<Case> {
    use {Ending::*, State::*};
    let is_possible = |state: State, ending, features: u16| {
        let has = |feature| features & feature != 0;
        CONFLICTS.iter().all(|pair| features & pair != *pair)
            && (state != Limited || has(LIMIT | COALESCING))
            && match ending {
                // A purge spares running tasks.
                Purge => state != Running,
                CancelBatch | DropBatch => has(BATCH),
                // A member has only the lock that its producer knows of.
                Duplicate => state == Delayed && has(UNIQUE) && !(has(BATCH) && has(BY_NAME)),
                Replaced(_) => has(COALESCING),
                // A member takes no deadline, and a task that has started never expires.
                Expired => !has(BATCH) && !state.has_run(),
                _ => true,
            }
    };
    let replaced = [Successor::Dispatch, Successor::FollowUp, Successor::ByName].map(Replaced);
    let others = [Success, DeadLetter, Callback, Cancel, Purge, CancelBatch, DropBatch, Duplicate, Expired];
    let mut cases = Vec::new();
    for state in [Delayed, Limited, Waiting, Unhandled, Running, HandedBack, Failing] {
        for ending in others.into_iter().chain(replaced) {
            let features = Vec::from_iter(
                features.iter().copied().filter(|features| is_possible(state, ending, *features)),
            );
            if !features.is_empty() {
                cases.push(Case {
                    group: format!("g{}x", cases.len()),
                    state,
                    ending,
                    features,
                    detour: None,
                });
            }
        }
    }
    cases
}

/// Every set of features in a full soak run.
fn feature_sets() -> Vec<u16> {
    rounds(Vec::from_iter(0..=ALL), picked_feature_sets())
}

/// No feature, each alone, each in a batch, and two sets of as many as fit together.
fn picked_feature_sets() -> Vec<u16> {
    let full = [ALL & !(COALESCING | IDEMPOTENCY_KEY), ALL & !(UNIQUE | BATCH)];
    let is_picked =
        |features: &u16| (features & !BATCH).count_ones() <= 1 || full.contains(&(features | BY_NAME));
    (0..=ALL).filter(is_picked).collect()
}

/// The task that a case is about. Other tasks of its name are told apart by their payloads.
struct Subject {
    features: u16,
    /// As its runner knows it.
    task: Task<String>,
    id: String,
    expires_at: Option<SystemTime>,
    batch: Option<Batch>,
    batch_id: Option<String>,
}

impl Subject {
    fn new(case: &Case, features: u16) -> Self {
        let task = case.task(features);
        Self { features, task, id: String::new(), expires_at: None, batch: None, batch_id: None }
    }

    fn has(&self, feature: u16) -> bool {
        self.features & feature != 0
    }

    /// The task as a producer knows it.
    fn declared(&self, case: &Case, is_by_name: bool) -> Task<String> {
        let by_name = Task::new(format!("{}-{}", case.group, self.features)).queue(queue_of(self.features));
        if is_by_name { by_name } else { self.task.clone() }
    }

    fn dispatch(&mut self, case: &Case, client: &Client) -> Result<(), Error> {
        if !self.has(BATCH) {
            self.id = self.send(case, client)?;
            return Ok(());
        }
        let (task, is_delayed) = (self.declared(case, self.has(BY_NAME)), case.is_delayed());
        self.open_batch(case, client, |batch| {
            if is_delayed { batch.add_after(task, "subject", HOUR) } else { batch.add(task, "subject") }
        })
    }

    /// Opens its batch, to which `add` adds the only member.
    fn open_batch(
        &mut self,
        case: &Case,
        client: &Client,
        add: impl FnOnce(&mut Batch) -> Result<String, Error>,
    ) -> Result<(), Error> {
        let mut batch = client.batch(Task::<u16>::new("final"), &self.features)?;
        self.id = add(&mut batch)?;
        if case.ending != Ending::DropBatch {
            batch.seal()?;
        }
        (self.batch_id, self.batch) = (Some(batch.id().to_owned()), Some(batch));
        Ok(())
    }

    /// Dispatches it outside a batch, and returns its id.
    fn send(&self, case: &Case, client: &Client) -> Result<String, Error> {
        let mut dispatch = self.declared(case, self.has(BY_NAME)).prepare(client);
        if case.is_delayed() {
            dispatch = dispatch.delay(HOUR);
        }
        if self.has(IDEMPOTENCY_KEY) {
            dispatch = dispatch.idempotency_key("key", HOUR);
        }
        if case.ending == Ending::Expired {
            dispatch = dispatch.expires_at(self.expires_at.unwrap_or(UNIX_EPOCH + HOUR));
        }
        Ok(dispatch.send("subject")?.id().to_owned())
    }

    /// Repeats its dispatch if that had an idempotency key.
    fn repeat(&self, case: &Case, client: &Client) -> Result<(), Error> {
        if self.has(IDEMPOTENCY_KEY) {
            assert_eq!(
                self.send(case, client)?,
                self.id,
                "{case:?}: the repeat with features {}",
                self.features
            );
        }
        Ok(())
    }

    /// Does nothing if the task has to end by itself.
    fn cancel(&mut self, case: &Case, client: &Client) -> Result<(), Error> {
        match (case.ending, &self.batch_id) {
            (Ending::Cancel, _) => _ = self.task.cancel(client, &self.id)?,
            (Ending::CancelBatch, Some(id)) => assert!(client.cancel_batch(id)?),
            (Ending::DropBatch, _) => self.batch = None,
            (Ending::Replaced(Successor::FollowUp), _) => {
                Task::<u16>::new("parent").queue(case.queue_of_parents()).dispatch(client, &self.features)?;
            }
            (Ending::Replaced(by), _) => {
                self.declared(case, by == Successor::ByName).dispatch(client, "successor")?;
            }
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
            let parents = u64::from(case.detour.is_some_and(Detour::is_follow_up));
            let expected = match case.ending {
                // A batch counts only a member's first ending.
                _ if case.detour == Some(Detour::Requeued) => [0, 1, 0],
                Ending::Success => [parents + 2, 0, 0],
                Ending::DeadLetter | Ending::Callback => [parents, 1, 0],
                _ => [parents, 0, 1],
            };
            assert_eq!(counts, Some(expected), "{case:?}: the batch with features {features}");
        }
        Ok(())
    }
}

impl State {
    fn has_run(self) -> bool {
        matches!(self, Self::Running | Self::HandedBack | Self::Failing)
    }
}

impl Case {
    /// The task with these features, for an instance that reads its payloads as `P`.
    fn task<P: DeserializeOwned + ToString + 'static>(&self, features: u16) -> Task<P> {
        let mut task = Task::<P>::new(format!("{}-{features}", self.group)).queue(queue_of(features));
        if features & UNIQUE != 0 {
            task = task.unique_by(HOUR, |payload| payload.to_string().replace("twin", "subject"));
        }
        if features & LIMIT != 0 {
            task = task.concurrency(1);
        }
        // A worker reads the payload for a rate, and for a limit's key.
        if features & LIMIT != 0 && self.detour.is_some() {
            task = task.rate_limit(100, Duration::from_secs(1));
            if features & (COALESCING | BATCH) == BATCH {
                task = task.concurrency_by(1, P::to_string);
            }
        }
        if features & COALESCING != 0 {
            // Under another limit, the subject waits in that one's line. Otherwise it waits in its key's.
            let shares_key =
                move |payload: &str| payload == "successor" || payload == "blocker" && features & LIMIT == 0;
            task = task.coalesce_by(move |payload| {
                let payload = payload.to_string();
                if shares_key(&payload) { "subject".to_owned() } else { payload }
            });
            // Half of them also pass through a quiet time.
            if features & CHECKPOINT != 0 {
                task = task.debounce(SOON / 25, SOON / 5);
            }
        }
        if features & RESULT != 0 {
            task = task.returning::<()>(HOUR).into();
        }
        task
    }

    /// Whether the subjects are dispatched with a delay.
    fn is_delayed(&self) -> bool {
        self.state == State::Delayed || self.detour == Some(Detour::Delayed)
    }

    fn is_replaced(&self) -> bool {
        matches!(self.ending, Ending::Replaced(_))
    }

    /// Whether the subjects' queues are paused until they end.
    fn is_paused(&self) -> bool {
        matches!(self.state, State::Waiting | State::HandedBack)
            || self.state == State::Delayed && self.is_replaced()
    }

    /// A follow-up for another queue goes through the outbox.
    fn queue_of_parents(&self) -> &'static str {
        if self.is_paused() { "third" } else { "queue" }
    }

    /// The handler of the task whose follow-up replaces a subject.
    fn run_parent(&self, context: &Context, features: u16) -> Result<(), Error> {
        context.then(Subject::new(self, features).task, "successor")
    }

    fn runs_to_the_end(&self) -> bool {
        matches!(self.ending, Ending::Success | Ending::DeadLetter | Ending::Callback)
    }

    /// The subject's handler. `hold` returns when a running task may go on.
    fn run_subject(&self, context: &Context, features: u16, hold: impl FnOnce() -> TaskResult) -> TaskResult {
        if features & CHECKPOINT != 0 {
            context.save_checkpoint(&1)?;
        }
        hold()?;
        match self.ending {
            _ if self.state == State::Failing && context.attempt() == 1 => {
                Err(Retry::after(HOUR, "no luck").into())
            }
            Ending::Replaced(_) => Err(Retry::after(HOUR, "outdated").into()),
            Ending::DeadLetter | Ending::Callback => Err(Retry::never("hopeless").into()),
            _ => Ok(context.then(Task::<u16>::new("follow-up"), &features)?),
        }
    }
}

fn queue_of(features: u16) -> &'static str {
    if features & SECOND_QUEUE != 0 { "second" } else { "queue" }
}

/// Runs the cases through this URL, which has no login. Runners have only the commands that the guide lists for them.
fn run_all(server: &Server, url: &str, cases: Vec<Case>) {
    let guide = include_str!("../../../src/guide/redis.md");
    let rules = guide[guide.find("ACL SETUSER tasks").expect("it is documented")..].split("```").next();
    let commands = rules.expect("a code block").split_whitespace().filter(|rule| rule.starts_with('+'));
    let runner = Vec::from_iter(["-@all", "~*", "&*", "+asking"].into_iter().chain(commands));
    set_user(server, "runner", &runner);
    set_user(server, "client", &[&runner[..], &["+zcard", "+zcount", "+xrevrange", "+zscan"]].concat());
    let (urls, cases) = (
        ["runner", "client"].map(|user| url.replacen("://", &format!("://{user}:{user}@"), 1)),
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
    run_all(&server, &server.plain_url(), cases(&feature_sets()));
}

#[test]
fn on_a_cluster() {
    let [node] = super::hosted::nodes();
    run_all(&node, &node.plain_url().replace("redis:", "redis+cluster:"), cases(&feature_sets()));
}

/// Runs the picked sets of features, and unless this is a full soak run only every fourth case.
pub(super) fn run_with_replicas(servers: &Replicated) {
    let mut cases = Vec::from_iter(cases(&picked_feature_sets()).into_iter().step_by(rounds(1, 4)));
    // A case counts each run, which a failover may repeat. So that comes between two cases.
    let later = cases.split_off(cases.len() / 2);
    run_all(servers.primary(), &servers.url(), cases);
    servers.fail_over_and_back();
    run_all(servers.primary(), &servers.url(), later);
}
