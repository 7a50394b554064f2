//! What the instances have logged, and the checks on it.

use std::collections::{BTreeMap, BTreeSet};

use super::instance::idempotency::BULK;
use super::instance::periodic::{TICK, TICK_MS};
use super::timeline::Timeline;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Build {
    Released,
    Current,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InstanceId {
    pub(super) build: Build,
    pub(super) pid: u32,
}

/// A task's kind and its payload.
pub(super) type TaskId = (String, String);

#[derive(Default)]
pub(super) struct Ledger {
    dispatched: BTreeMap<TaskId, InstanceId>,
    finished: BTreeMap<TaskId, Vec<InstanceId>>,
    /// The builds that have sent each bulk dispatch, by the time in ns at which the call returned.
    bulk_senders: BTreeMap<String, BTreeMap<u64, Build>>,
    terms: Terms,
    /// The terms of the group that runs a service, from its start to its stop.
    services: Terms,
    /// The terms of the group with the job of `every`, from their first run to their last.
    runs: Terms,
    /// The calls of `retry_backoff`, by their time in µs.
    backoffs: BTreeMap<u64, Backoff>,
    pub(super) killed: Vec<InstanceId>,
    pub(super) timeline: Timeline,
}

/// By fencing token and process.
type Terms = BTreeMap<(u64, u32), Term>;

/// The first and the last moment at which a leader was seen, in µs.
#[derive(Debug)]
struct Term {
    leader: InstanceId,
    first: u64,
    last: u64,
}

#[derive(Debug)]
struct Backoff {
    build: Build,
    failures: u64,
}

impl Ledger {
    /// Records a line of an instance's log. Panics if it reports a missing permission, or unreadable or wrong data.
    pub(super) fn record(&mut self, by: InstanceId, line: &str) {
        let number = |text: &str| text.parse::<u64>().expect("a number");
        match line.splitn(4, ' ').collect::<Vec<_>>()[..] {
            [event @ ("dispatched" | "began" | "failed" | "finished"), kind, id, at] => {
                let task = (kind.to_owned(), id.to_owned());
                self.timeline.record(by, event, &task, number(at));
                if (event, kind) == ("dispatched", BULK) {
                    self.bulk_senders.entry(id.to_owned()).or_default().insert(number(at), by.build);
                }
                match event {
                    "dispatched" => _ = self.dispatched.insert(task, by),
                    "finished" => self.finished.entry(task).or_default().push(by),
                    _ => {}
                }
            }
            ["page", page, id, at] => self.timeline.record_page(by, id, number(page), number(at)),
            [event @ ("leads" | "serves" | "runs"), token, at] => {
                let terms = match event {
                    "leads" => &mut self.terms,
                    "serves" => &mut self.services,
                    _ => &mut self.runs,
                };
                let at = number(at);
                let term = Term { leader: by, first: at, last: at };
                terms.entry((number(token), by.pid)).or_insert(term).last = at;
            }
            ["pauses", failures, at] => {
                self.backoffs.insert(number(at), Backoff { build: by.build, failures: number(failures) });
            }
            ["error", "Permanent" | "Payload" | "Panicked", ..] | ["wrong", ..] => {
                panic!("{by:?}: {line}")
            }
            // The release's ACL has no INFO or WAIT.
            _ if line.contains("writes cannot wait for replicas") => {}
            _ if line.contains("NOPERM") => panic!("{by:?}: {line}"),
            _ if line.contains("planned failure") || line.contains("task \"expired\"") => {}
            _ if line.contains("\"billing\": demoted") && line.ends_with("the leader work failed") => {}
            _ => println!("{by:?}: {line}"),
        }
    }

    /// The token and the leader of the latest term.
    pub(super) fn leader(&self) -> Option<(u64, InstanceId)> {
        self.terms.last_key_value().map(|((token, _), term)| (*token, term.leader))
    }

    /// Whether this build has started the latest service.
    pub(super) fn is_serving(&self, build: Build) -> bool {
        self.services.last_key_value().is_some_and(|(_, term)| term.leader.build == build)
    }

    /// Whether this build has made the latest run of `every`.
    pub(super) fn has_latest_run(&self, build: Build) -> bool {
        self.runs.last_key_value().is_some_and(|(_, term)| term.leader.build == build)
    }

    /// Whether this build has counted the latest failure of `every`, which was not the first.
    pub(super) fn has_latest_backoff(&self, build: Build) -> bool {
        self.backoffs.last_key_value().is_some_and(|(_, last)| last.build == build && last.failures > 1)
    }

    /// No leader has started the count of failures over. A number repeats if its write did not reach Redis.
    pub(super) fn check_backoffs(&self) {
        assert!(self.backoffs.values().is_sorted_by_key(|it| it.failures), "{:?}", self.backoffs);
    }

    pub(super) fn has_worked(&self, instance: InstanceId) -> bool {
        self.finished.values().flatten().any(|by| *by == instance)
    }

    /// A coalescing task also counts once a newer one has finished.
    pub(super) fn is_finished(&self, task: &TaskId) -> bool {
        self.finished.contains_key(task) || self.timeline.is_superseded(task)
    }

    /// The tasks that have yet to finish: those that were dispatched, and the schedule's runs up to the next one.
    pub(super) fn unfinished(&self) -> Vec<TaskId> {
        let ticks = self.finished.keys().filter(|(kind, _)| kind == TICK);
        let next = ticks
            .map(|(kind, due)| (kind.clone(), (due.parse::<u64>().expect("a time") + TICK_MS).to_string()));
        let dispatched = self.dispatched.keys().cloned();
        dispatched.chain(next).filter(|task| !self.is_finished(task)).collect()
    }

    /// Each term ended before the one with the next token began.
    pub(super) fn check_terms(&self) {
        let pairs =
            [&self.terms, &self.services, &self.runs].map(|terms| terms.iter().zip(terms.iter().skip(1)));
        for (earlier, later) in pairs.into_iter().flatten() {
            let (((token, _), term), ((next_token, _), next)) = (earlier, later);
            assert!(token < next_token && term.last < next.first, "two leaders: {earlier:?} and {later:?}");
        }
    }

    /// No task finished twice, except where the guide allows it.
    pub(super) fn check_duplicates(&self, is_cluster: bool) {
        for (task @ (kind, _), runs) in &self.finished {
            let crosses_slots = is_cluster && matches!(kind.as_str(), "delayed" | "requeued");
            let survivors = runs.iter().filter(|by| !self.killed.contains(by)).count();
            assert!(survivors <= 1 || crosses_slots, "{task:?} was finished by {runs:?}");
        }
    }

    /// Whether this build has run the schedule's task, and tasks of all these kinds that the other had dispatched.
    pub(super) fn has_shared_tasks(&self, build: Build, kinds: &[&str]) -> Result<(), String> {
        let shared = self.finished.iter().filter(|(task, runs)| {
            runs[0].build == build && self.dispatched.get(task).map_or(task.0 == TICK, |by| by.build != build)
        });
        let shared: BTreeSet<_> = shared.map(|((kind, _), _)| kind.as_str()).collect();
        match kinds.iter().chain(&[TICK]).find(|kind| !shared.contains(**kind)) {
            Some(kind) => Err(format!("the {build:?} build has run no {kind} task of the other")),
            None => Ok(()),
        }
    }

    /// Whether this build has repeated a bulk dispatch that the other one sent first.
    pub(super) fn has_repeated_bulk(&self, build: Build) -> bool {
        self.bulk_senders.values().any(|senders| {
            let mut builds = senders.values();
            builds.next() != Some(&build) && builds.any(|sender| *sender == build)
        })
    }

    pub(super) fn summary(&self) -> String {
        let (tasks, terms, kills) = (self.finished.len(), self.terms.len(), self.killed.len());
        let mut repeated = BTreeMap::<_, u32>::new();
        for ((kind, _), _) in self.finished.iter().filter(|(_, runs)| runs.len() > 1) {
            *repeated.entry(kind).or_default() += 1;
        }
        format!("{tasks} tasks, {terms} terms, {kills} kills; finished more than once: {repeated:?}")
    }
}
