//! Plays a plan on a server: it reports runs as instances do, and moves the flood through the stream.

use std::sync::Arc;
use std::time::Duration;

use servers::{Admin, CAP, Relay, Reply, Server, command_proxy};

use super::super::{
    CallbackEvent, CollectedTimings, Leader, METRICS, Queue, QueueStore, STREAM, Settings, answered, measure,
    open,
};
use super::{FLOOD, Plan, Run};
use crate::runner::model::OutcomeReport;
use crate::runner::store::{EndedRuns, HistoryUpdate, InstanceReport, registration, update_histories};

/// How often an instance reports to a queue's history, and to the group's timings.
pub(super) const RECORD_EVERY: u64 = 3000;
const REPORT_TIMINGS_EVERY: u64 = 1000;

/// The run time of a busy neighbour's tasks.
const NEIGHBOUR_RUN: u64 = 500;

/// Adds `ARGV[2]` tasks at the time `ARGV[1]`.
const ADD_TASKS: &str = "redis.call('XGROUP', 'CREATE', KEYS[1], 'group', '0', 'MKSTREAM') \
    for i = 1, ARGV[2] do redis.call('XADD', KEYS[1], ARGV[1] .. '-' .. i, 'payload', '{}') end";
/// Starts `ARGV[1]` tasks, and ends the `ARGV[2]` oldest.
const RUN_TASKS: &str = "\
    if ARGV[1] ~= '0' then \
      redis.call('XREADGROUP', 'GROUP', 'group', 'group_host_1', 'COUNT', ARGV[1], 'STREAMS', KEYS[1], '>') \
    end \
    for _, entry in ipairs(redis.call('XPENDING', KEYS[1], 'group', '-', '+', ARGV[2])) do \
      redis.call('XACK', KEYS[1], 'group', entry[1]) \
      redis.call('XDEL', KEYS[1], entry[1]) \
    end";

/// The group's second queue, which has an instance with one worker to itself.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Neighbour {
    None,
    Idle,
    Busy,
}

pub(super) struct Group {
    leader: Leader,
    collected: CollectedTimings,
    plan: Plan,
    workers: usize,
    neighbour: Neighbour,
    now: u64,
    admin: Admin,
    _proxy: Relay,
    _server: Server,
}

impl Group {
    pub(super) fn start() -> Self {
        let server = Server::start();
        let proxy = command_proxy::with_script_texts(&server, read_time_from_list);
        let mut leader = Leader::new(&server).holds(&server);
        leader.chores.store = open(&proxy.url());
        leader.connection = leader.chores.store.connection(&leader.chores.exiting, CAP);
        Self {
            leader,
            collected: CollectedTimings::default(),
            plan: Plan::default(),
            workers: 0,
            neighbour: Neighbour::None,
            now: 0,
            admin: server.admin(),
            _proxy: proxy,
            _server: server,
        }
    }

    /// Deletes all data but the lease, and begins a new trial.
    pub(super) fn begin(&mut self, plan: Plan, workers: usize, neighbour: Neighbour) {
        let clear = "for _, key in ipairs(redis.call('KEYS', '*')) do \
                     if not string.find(key, 'leader') then redis.call('DEL', key) end end";
        self.command(&["EVAL", clear, "0"]);
        self.collected = CollectedTimings::default();
        self.now = plan.first_report - RECORD_EVERY;
        self.plan = plan;
        self.workers = workers;
        self.neighbour = neighbour;

        self.set_clock(self.now);
        self.register(&self.main());
        if neighbour != Neighbour::None {
            self.register(&self.other());
            self.record(&self.other(), 100, 100 * NEIGHBOUR_RUN);
        }
        if neighbour == Neighbour::Busy {
            let stream = self.other().keys.stream.clone();
            self.command(&["EVAL", ADD_TASKS, "1", &stream, &self.now.to_string(), "1"]);
            self.command(&["EVAL", RUN_TASKS, "1", &stream, "1", "0"]);
        }
    }

    pub(super) fn advance_to(&mut self, now: u64) {
        let before = self.now;
        let reports = (self.plan.first_report..=now).step_by(RECORD_EVERY as usize);
        for at in reports.filter(|at| *at > before) {
            let (runs, total) = sum(self.ended_between(at - RECORD_EVERY, at));
            if runs > 0 {
                self.set_clock(at);
                self.record(&self.main(), runs, total);
            }
        }

        self.now = now;
        self.set_clock(now);
        let last_report = |at| at - at % REPORT_TIMINGS_EVERY;
        let (runs, total) = sum(self.ended_between(last_report(before), last_report(now)));
        self.add_timings(runs, total);
        self.move_flood(before, now);

        self.record_instance(&self.main(), self.workers);
        if self.neighbour != Neighbour::None {
            self.record_instance(&self.other(), 1);
        }
        if self.neighbour == Neighbour::Busy {
            self.add_timings((now - before) / NEIGHBOUR_RUN, now - before);
            self.record(&self.other(), RECORD_EVERY / NEIGHBOUR_RUN, RECORD_EVERY);
        }
    }

    /// The wait that `Client::stats` predicts.
    pub(super) fn stats(&mut self) -> Duration {
        let stats = self.leader.with(|term| term.session.stats().read_among_others(None));
        stats.expect("a reply").predicted_wait
    }

    /// The wait that the leader predicts.
    pub(super) fn measure(&mut self) -> Duration {
        let measured = self.leader.with(|term| measure(term, &mut self.collected));
        answered(measured).expect("a reply").expect("it leads");
        match self.leader.events.try_recv() {
            Ok(CallbackEvent::Measured(measurement)) => measurement.predicted_wait,
            Ok(CallbackEvent::Error(error)) => panic!("{error}"),
            _ => panic!("no measurement"),
        }
    }

    fn ended_between(&self, after: u64, until: u64) -> &[Run] {
        let ended_by = |time| self.plan.runs.partition_point(|run| run.ends <= time);
        &self.plan.runs[ended_by(after)..ended_by(until)]
    }

    fn move_flood(&mut self, before: u64, now: u64) {
        if now < FLOOD {
            return;
        }
        if before < FLOOD {
            let tasks = self.plan.starts.len().to_string();
            self.command(&["EVAL", ADD_TASKS, "1", STREAM, &FLOOD.to_string(), &tasks]);
        }
        let started = self.plan.starts.iter().filter(|start| (before + 1..=now).contains(start)).count();
        let ended = self.ended_between(before.max(FLOOD), now).len();
        self.command(&["EVAL", RUN_TASKS, "1", STREAM, &started.to_string(), &ended.to_string()]);
    }

    fn main(&self) -> Arc<QueueStore> {
        Arc::clone(&self.leader.chores.store)
    }

    fn other(&self) -> Arc<QueueStore> {
        Arc::new(self.main().sibling(&Queue::named("other")).expect("a valid name"))
    }

    fn register(&mut self, queue: &QueueStore) {
        let settings = Settings { queue: queue.options.clone(), ..Settings::default() };
        let registration = registration("group", &settings, [].into_iter());
        self.leader.with(|term| term.session.registry().register_runner(&registration)).expect("a reply");
    }

    fn record_instance(&mut self, queue: &QueueStore, workers: usize) {
        let leader = self.leader.elector.identity().1.as_str().to_owned();
        let id = if queue.name == self.main().name { &leader } else { "other" };
        let report = InstanceReport {
            id,
            host: "host",
            workers: workers as u32,
            stalled: Duration::ZERO,
            served: &[queue],
        };
        queue.session(&mut self.leader.connection).instances().record(&report).expect("a reply");
    }

    fn record(&mut self, queue: &QueueStore, runs: u64, total: u64) {
        let counts = [runs, 0, runs, total * 1000, 0];
        let ended = vec![("job", EndedRuns { counts, longest: 0, outcomes: OutcomeReport::default() })];
        let update = HistoryUpdate { queue, ended, running: Vec::new() };
        update_histories(&mut self.leader.connection, "host", &[update]).expect("a reply");
    }

    fn add_timings(&mut self, runs: u64, total: u64) {
        self.command(&["HINCRBY", METRICS, "job_count", &runs.to_string()]);
        self.command(&["HINCRBY", METRICS, "job_sum", &total.to_string()]);
    }

    fn set_clock(&mut self, now: u64) {
        self.command(&["LPUSH", "clock", &(now % 1000 * 1000).to_string(), &(now / 1000).to_string()]);
    }

    fn command(&mut self, words: &[&str]) {
        let reply = self.admin.command(words);
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
}

/// The number of these runs, and their total time.
fn sum(runs: &[Run]) -> (u64, u64) {
    (runs.len() as u64, runs.iter().map(|run| run.takes).sum())
}

/// Replaces `TIME`, also in scripts, by the first two items of the list `clock`.
fn read_time_from_list(command: &mut Vec<Vec<u8>>) {
    if command[0] == b"TIME" {
        *command = ["LRANGE", "clock", "0", "1"].map(Vec::from).into();
    } else if command[0] == b"EVAL" {
        let script = String::from_utf8_lossy(&command[1]).replace("'TIME'", "'LRANGE', 'clock', 0, 1");
        command[1] = script.into_bytes();
    }
}
