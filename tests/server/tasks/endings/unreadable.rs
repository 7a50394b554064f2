//! A task that has passed through an instance which cannot read its payload ends like one that has only waited.
//!
//! An *earlier* instance, which can read them, gets the subjects into the state of their [`Detour`]. Then the *outdated* one
//! leads and works alone, until it has refused them all. From there on, the case is that of a waiting task.

use std::fmt;
use std::time::SystemTime;

use crossbeam_channel::never;
use harness::{CAP, Server, eventually, rounds};
use serde::de::{self, Deserialize, Deserializer};
use taskrunner::runner::{
    Client, Context, DeadLetterFilter, Error, Schedule, Task, TaskInfo, TaskQuery, TaskResult, TaskRunner,
    TaskState,
};

use super::group::{QUEUES, Runs, builder, is_past, keys, make_due, wait_for_registration};
use super::{
    BATCH, BY_NAME, CHECKPOINT, COALESCING, Case, Ending, HOUR, IDEMPOTENCY_KEY, LIMIT, SOON, State, Subject,
    cases, feature_sets, queue_of, run_all,
};
use crate::tasks::hosted::nodes;

/// What a subject is when the outdated instance meets it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Detour {
    Waiting,
    Delayed,
    Failing,
    Limited,
    HandedBack,
    Crashed,
    Requeued,
    FollowUp,
    DelayedFollowUp,
    Periodic,
}

impl Detour {
    const ALL: [Self; 10] = {
        use Detour::*;
        [
            Waiting,
            Delayed,
            Failing,
            Limited,
            HandedBack,
            Crashed,
            Requeued,
            FollowUp,
            DelayedFollowUp,
            Periodic,
        ]
    };

    pub(super) fn is_follow_up(self) -> bool {
        matches!(self, Self::FollowUp | Self::DelayedFollowUp)
    }

    /// Whether the server knows the subject's key while it is refused.
    pub(super) fn knows_key(self, subject: &Subject) -> bool {
        match self {
            Self::Waiting | Self::FollowUp => !subject.has(BY_NAME),
            Self::Failing | Self::Limited | Self::HandedBack | Self::Crashed => true,
            Self::Delayed | Self::Requeued | Self::DelayedFollowUp | Self::Periodic => false,
        }
    }

    /// The attempt of the subject's next run, and whether that finds a checkpoint.
    pub(super) fn next_run(self, features: u16) -> (u32, bool) {
        match self {
            Self::Failing | Self::Crashed => (2, features & CHECKPOINT != 0),
            Self::HandedBack => (1, features & CHECKPOINT != 0),
            _ => (1, false),
        }
    }

    fn is_possible(self, ending: Ending, features: u16) -> bool {
        let has = |feature| features & feature != 0;
        match self {
            Self::Waiting | Self::Delayed => true,
            Self::Limited => has(LIMIT | COALESCING),
            // The others have started, or take no deadline.
            _ if ending == Ending::Expired => false,
            Self::Failing | Self::HandedBack | Self::Crashed => true,
            // Its batch has finished.
            Self::Requeued => !matches!(ending, Ending::CancelBatch | Ending::DropBatch),
            Self::FollowUp | Self::DelayedFollowUp => !has(IDEMPOTENCY_KEY),
            Self::Periodic => !has(IDEMPOTENCY_KEY | BATCH | BY_NAME),
        }
    }
}

/// One case on its detour.
pub(super) struct Deploy<'a> {
    pub(super) server: &'a Server,
    pub(super) url: &'a str,
    pub(super) client: &'a Client,
    pub(super) case: &'a Case,
    pub(super) detour: Detour,
    pub(super) runs: &'a Runs,
}

impl Deploy<'_> {
    /// Dispatches the subjects, and leaves them refused in paused queues without an instance.
    pub(super) fn run(&self, subjects: &mut [Subject]) -> TaskResult {
        let inspector = self.client.inspector();
        let pause = || QUEUES.iter().try_for_each(|queue| inspector.pause(queue).map(drop));

        if self.detour == Detour::Waiting || self.detour.is_follow_up() {
            pause()?;
        }
        let earlier = self.start_earlier()?;
        wait_for_registration(self.server, self.case);
        subjects.iter_mut().try_for_each(|subject| self.dispatch(subject))?;
        subjects.iter().try_for_each(|subject| self.wait_for_detour(subject))?;

        pause()?;
        let outdated = self.replace(earlier, subjects)?;
        self.runs.forget("subject");
        QUEUES.iter().try_for_each(|queue| self.release(queue))?;
        for subject in subjects {
            self.wait_for_refusal(subject);
        }

        pause()?;
        Ok(outdated.stop(CAP)?)
    }

    fn start_earlier(&self) -> Result<TaskRunner, Error> {
        let state = match self.detour {
            Detour::Failing => State::Failing,
            Detour::HandedBack | Detour::Crashed => State::Running,
            _ => State::Waiting,
        };
        let case = Case { state, ending: Ending::DeadLetter, ..self.case.clone() };
        let mut builder = builder(self.url, &case, true, self.runs, &never());
        if self.detour == Detour::Periodic {
            for &features in &case.features {
                builder = builder.periodic(
                    case.task::<String>(features),
                    "subject",
                    Schedule::every(365 * 24 * HOUR),
                );
            }
        }
        builder.start()
    }

    fn dispatch(&self, subject: &mut Subject) -> Result<(), Error> {
        let Self { client, case, .. } = *self;
        if self.detour == Detour::Limited {
            subject.task.dispatch(client, "blocker")?;
            self.runs.wait_for(case, subject.features, "blocker");
        }
        if case.ending == Ending::Expired {
            subject.expires_at = Some(SystemTime::now() + 6 * SOON);
        }

        let (origin, features) = (Task::<u16>::new("origin"), subject.features);
        match self.detour {
            Detour::Periodic => Ok(()),
            detour if !detour.is_follow_up() => subject.dispatch(case, client),
            _ if subject.has(BATCH) => subject.open_batch(case, client, |batch| batch.add(origin, &features)),
            _ => origin.dispatch(client, &features).map(drop),
        }
    }

    fn wait_for_detour(&self, subject: &Subject) -> Result<(), Error> {
        let Self { case, runs, .. } = *self;
        match self.detour {
            Detour::Failing => self.wait_for(subject, TaskState::Failing),
            Detour::Limited => self.wait_for(subject, TaskState::Limited),
            Detour::HandedBack | Detour::Crashed => runs.wait_for(case, subject.features, "subject"),
            Detour::Requeued => {
                self.wait_for(subject, TaskState::Dead);
                if subject.has(BATCH) {
                    runs.wait_for(case, subject.features, "final");
                }
            }
            Detour::Periodic => {
                let client = self.client.for_queue(queue_of(subject.features))?;
                eventually(CAP, || client.schedules().ok().filter(|all| !all.is_empty()).ok_or(case));
            }
            _ => {}
        }
        Ok(())
    }

    /// Hands the group over to the outdated instance. The schedules last only as long as the earlier one does.
    fn replace(&self, earlier: TaskRunner, subjects: &[Subject]) -> Result<TaskRunner, Error> {
        if self.detour == Detour::Periodic {
            earlier.elector().step_down(HOUR).expect("it steps down");
            let turn_back = "for _, field in ipairs(redis.call('HKEYS', KEYS[1])) do
                if string.find(field, '^done:') then redis.call('HSET', KEYS[1], field, 1) end end";
            for key in keys(self.server, &self.case.group).iter().filter(|key| key.contains(":schedules")) {
                self.server.command(&["EVAL", turn_back, "1", key]);
            }
        }
        let outdated = self.start_outdated()?;
        for subject in subjects.iter().filter(|_| self.detour == Detour::Periodic) {
            self.wait_for(subject, TaskState::Waiting);
        }
        earlier.stop(CAP)?;
        outdated.elector().wait_for_leadership(CAP).expect("it leads");
        Ok(outdated)
    }

    fn start_outdated(&self) -> Result<TaskRunner, Error> {
        let (case, detour) = (self.case.clone(), self.detour);
        let mut builder = TaskRunner::builder(self.url, &case.group).call_limit(CAP).add_queue("second");
        for &features in &case.features {
            builder = builder.task(case.task::<Blocker>(features), |_: &Context, _| Ok::<_, Error>(()));
        }
        let add_subject = move |context: &Context, features: u16| {
            let task = Subject::new(&case, features).declared(&case, features & BY_NAME != 0);
            match detour {
                Detour::DelayedFollowUp => context.then_after(task, "subject", SOON / 10),
                _ => context.then(task, "subject"),
            }
        };
        builder.task("origin", add_subject).start()
    }

    /// Lets a queue's subjects go on to the outdated instance.
    fn release(&self, queue: &str) -> Result<(), Error> {
        let group = &self.case.group;
        match self.detour {
            Detour::Delayed => make_due(self.server, group),
            Detour::Failing => _ = self.client.for_queue(queue)?.retry_now(None)?,
            Detour::Requeued => _ = self.client.for_queue(queue)?.requeue(&DeadLetterFilter::all())?,
            Detour::Crashed => {
                // Unlike a stop, a crash leaves the delivery counted.
                let crash = "for _, row in ipairs(redis.call('XPENDING', KEYS[1], ARGV[1], '-', '+', 1000)) do
                    redis.call('XCLAIM', KEYS[1], ARGV[1], ARGV[1] .. '_dead_1', 0, row[1], 'IDLE', 9000000, 'RETRYCOUNT', 1) end";
                self.server.command(&["EVAL", crash, "1", &format!("{group}:{queue}"), group]);
            }
            _ => {}
        }
        self.client.inspector().resume(queue).map(drop)
    }

    fn wait_for_refusal(&self, subject: &mut Subject) {
        let is_refused = |task: &TaskInfo| {
            task.error.as_ref().is_some_and(|error| error.contains("could not read the payload"))
        };
        let refused = self.find(subject, TaskState::Failing, is_refused);
        // No dispatch has returned the ids of these.
        if self.detour.is_follow_up() || self.detour == Detour::Periodic {
            subject.id = refused.expect("it cannot expire").id;
        }
    }

    fn wait_for(&self, subject: &Subject, state: TaskState) {
        self.find(subject, state, |_| true);
    }

    /// Waits until the subject is listed in this state. `None` if it expires first, as it can on a slow machine.
    fn find(
        &self,
        subject: &Subject,
        state: TaskState,
        is_ready: impl Fn(&TaskInfo) -> bool,
    ) -> Option<TaskInfo> {
        let query = TaskQuery::new(state).task(format!("{}-{}", self.case.group, subject.features));
        eventually(CAP, || {
            let page = self.client.inspector().list(queue_of(subject.features), &query);
            match page.expect("the server answers").tasks.into_iter().find(&is_ready) {
                None if !subject.expires_at.is_some_and(is_past) => Err((self.case, subject.features, state)),
                found => Ok(found),
            }
        })
    }
}

/// The only payload that the outdated instance can read.
struct Blocker;

impl<'de> Deserialize<'de> for Blocker {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = <String as Deserialize>::deserialize(deserializer)?;
        if text == "blocker" { Ok(Self) } else { Err(de::Error::custom("this version knows only blockers")) }
    }
}

impl fmt::Display for Blocker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("blocker")
    }
}

/// Each set of features after each detour, with one of its endings. A full run spreads the sets over all endings. A short one
/// has a single ending for each detour, and skips the sets that cannot have it. Each `turn` makes another choice.
fn cases_with_detours(turn: usize) -> Vec<Case> {
    let sets = feature_sets();
    let waiting = Vec::from_iter(cases(&sets).into_iter().filter(|case| case.state == State::Waiting));

    let mut all = Vec::new();
    for (turn, detour) in (turn..).zip(Detour::ALL) {
        let mut possible = waiting.clone();
        possible.retain_mut(|case| {
            case.features.retain(|&features| detour.is_possible(case.ending, features));
            !case.features.is_empty()
        });
        let ending_of = |features: u16| {
            let own = Vec::from_iter(possible.iter().filter(|case| case.features.contains(&features)));
            // The prime keeps the lowest bits from deciding alone.
            let spread = own[(turn + usize::from(features) % 31) % own.len()];
            rounds(spread, &possible[turn % possible.len()]).ending
        };

        for case in &possible {
            let mut case = Case { group: format!("g{}x", all.len()), detour: Some(detour), ..case.clone() };
            case.features.retain(|&features| ending_of(features) == case.ending);
            if !case.features.is_empty() {
                all.push(case);
            }
        }
    }
    all
}

#[test]
fn on_a_server() {
    let server = Server::start();
    run_all(&server, &server.plain_url(), cases_with_detours(0));
}

#[test]
fn on_a_cluster() {
    let [node] = nodes();
    run_all(&node, &node.plain_url().replace("redis:", "redis+cluster:"), cases_with_detours(7));
}
