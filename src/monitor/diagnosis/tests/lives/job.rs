//! One scheduled job on one machine, with its record in a model of Redis.

use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::problems_of;
use crate::base::unix_us;
use crate::jobs::crontab::catalog::Listing;
use crate::jobs::planner::{
    Decision, Definition, FinishedRun, NextStep, Planner, RunEnding, RunResult, Start, Timetable, Work, Write,
};
use crate::jobs::run_log::{EndedRun, JobChange, begin_run};
use crate::monitor::GroupSnapshot;
use crate::records::fields::*;
use crate::records::store::RawRecord;
use crate::records::value::Update;
use crate::records::{History, RunOutcome, RunRecord};
use crate::runner::{Problem, Severity};

const GROUP: &str = "backup";

/// Tampers with what the diagnosis sees.
pub(super) type Bug = fn(&mut GroupSnapshot);

/// What a run does.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Behavior {
    Succeeds,
    Fails,
    TimesOut,
    Hangs,
    /// Its machine is restarted cleanly.
    IsInterrupted,
    /// Its machine dies, and comes back.
    Crashes,
}

pub(super) struct SimulatedJob {
    pub(super) timetable: Timetable,
    pub(super) now: SystemTime,
    /// When it last succeeded, was resumed, or was added.
    pub(super) done_at: SystemTime,
    pub(super) has_succeeded: bool,
    /// The details that `--notify` has got, except for skipped due times.
    pub(super) notifications: Vec<String>,
    record: RawRecord,
    /// `None` while the machine is away.
    planner: Option<Planner>,
    running: Option<RunInProgress>,
    bug: Bug,
}

struct RunInProgress {
    run: RunRecord,
    behavior: Behavior,
    ends_at: SystemTime,
}

impl SimulatedJob {
    pub(super) fn new(timetable: Timetable, bug: Bug) -> Self {
        let now = UNIX_EPOCH + Duration::from_secs(20_000 * 86_400);
        let record = RawRecord { time: Some(unix_us(now)), ..RawRecord::default() };
        let mut job = Self {
            timetable,
            now,
            done_at: now,
            has_succeeded: false,
            notifications: Vec::new(),
            record,
            planner: None,
            running: None,
            bug,
        };
        job.restart_machine();
        job
    }

    pub(super) fn due_after(&self, time: SystemTime) -> SystemTime {
        self.timetable.schedule.next_after(time).expect("an interval goes on")
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_none()
    }

    /// Whether the last run that has ended was a success, and none but a successful one is in progress.
    pub(super) fn has_just_succeeded(&self) -> bool {
        let runs = self.read().runs;
        let last = runs.iter().find(|run| !matches!(run.outcome, RunOutcome::Skipped | RunOutcome::Running));
        last.is_some_and(|run| run.outcome == RunOutcome::Succeeded)
            && self.running.as_ref().is_none_or(|running| running.behavior == Behavior::Succeeds)
    }

    /// Lets time pass. Runs that start then behave as listed, in turn, and take `length` unless they hang.
    pub(super) fn advance(&mut self, time: Duration, behaviors: [Behavior; 3], length: Duration) {
        self.now += time;
        self.record.time = Some(unix_us(self.now));
        for behavior in behaviors {
            self.end_run_if_due();
            let Some(work) = self.plan() else { break };
            self.start(work, behavior, length);
        }
    }

    /// When the run in progress began, if it will never end.
    pub(super) fn hangs_since(&self) -> Option<SystemTime> {
        self.running.as_ref().filter(|it| it.behavior == Behavior::Hangs).map(|it| it.run.started_at)
    }

    pub(super) fn critical_problem(&self) -> Option<Problem> {
        self.problems().into_iter().find(|problem| problem.severity == Severity::Critical)
    }

    pub(super) fn problems(&self) -> Vec<Problem> {
        let History { status, runs, .. } = self.read();
        let mut group = GroupSnapshot::of(status);
        if group.needs_runs() {
            group.runs = runs;
        }
        (self.bug)(&mut group);
        problems_of(group)
    }

    /// A new process takes the lease. A run in progress is abandoned.
    pub(super) fn restart_machine(&mut self) {
        let token = self.record.get(TOKEN).unwrap_or(0) + 1;
        let id = format!("web-1/{token}");
        self.store([TOKEN.set(token), HOLDER.set(id.clone()), SINCE.set(self.now)]);
        self.record.holder = Some(id);
        self.running = None;

        let (timetable, listing) = (self.timetable.clone(), Listing::default());
        self.planner =
            Some(Planner::new(Definition { timetable, digest: "a".to_owned(), listing, is_stopping: false }));
        self.plan();
    }

    pub(super) fn set_away(&mut self, is_away: bool) {
        if is_away {
            (self.record.holder, self.planner, self.running) = (None, None, None);
        } else if self.planner.is_none() {
            self.restart_machine();
        }
    }

    pub(super) fn pause(&mut self) {
        if self.record.get(PAUSED).is_none() {
            self.store([PAUSED.set(self.now)]);
        }
    }

    pub(super) fn resume(&mut self) {
        if self.record.get(PAUSED).is_some() {
            self.store([PAUSED.set(None), RESUMED.set(self.now)]);
            self.done_at = self.now;
        }
    }

    pub(super) fn ask_for_run(&mut self) {
        self.store([RUN_REQUEST.set(self.record.last_start())]);
    }

    pub(super) fn run_by_hand_and_abort(&mut self) {
        self.start(Work::Run(None), Behavior::Hangs, Duration::ZERO);
        self.end_run(RunEnding::Aborted);
    }

    /// Follows the planner until it sleeps or asks for a run.
    fn plan(&mut self) -> Option<Work> {
        loop {
            let History { status, mut runs, .. } = self.read();
            let planner = self.planner.as_mut()?;
            if !planner.needs_history(&status) {
                runs.clear();
            }
            if self.running.is_some() {
                let decision = planner.watch(&status, &runs);
                let hang = self.carry_out(decision);
                self.notifications.extend(hang.map(|result| result.detail));
                return None;
            }

            let decision = planner.lead(&status, &runs, &[]);
            match self.carry_out(decision) {
                NextStep::Work(Work::Notify(result)) if result.outcome == RunOutcome::Skipped => {}
                NextStep::Work(Work::Notify(result)) => self.notifications.push(result.detail),
                NextStep::Work(run) => return Some(run),
                NextStep::Sleep(pause) if !pause.is_zero() => return None,
                // The only machine gets the job back.
                NextStep::Sleep(_) | NextStep::HandOver(_) => {}
            }
        }
    }

    fn start(&mut self, work: Work, behavior: Behavior, length: Duration) {
        let Work::Run(planned) = work else { return };
        let mut updates = Vec::new();
        let run = begin_run(&self.record, planned.map(|run| run.due), false, &mut updates);
        self.store(updates);

        match self.planner().started(planned, run.started_at) {
            Start::RunCommand => {
                self.running = Some(RunInProgress { run, behavior, ends_at: self.now + length });
            }
            Start::OnlyRecord(finished) => self.record_result(&run, &finished),
        }
    }

    fn end_run_if_due(&mut self) {
        let Some(running) = self.running.as_ref().filter(|it| it.ends_at <= self.now) else { return };
        let exited = |code: i32| RunEnding::Exited(ExitStatus::from_raw(code << 8));
        match running.behavior {
            Behavior::Succeeds => {
                self.end_run(exited(0));
                (self.done_at, self.has_succeeded) = (self.now, true);
            }
            Behavior::Fails => self.end_run(exited(1)),
            Behavior::TimesOut => self.end_run(RunEnding::TimedOut(Duration::from_secs(1))),
            Behavior::Hangs => {}
            Behavior::IsInterrupted => {
                self.end_run(RunEnding::Stopped(ExitStatus::default()));
                self.restart_machine();
            }
            Behavior::Crashes => self.restart_machine(),
        }
    }

    fn end_run(&mut self, ending: RunEnding) {
        let RunInProgress { run, .. } = self.running.take().expect("a run is in progress");
        let result = RunResult {
            due: run.due,
            outcome: ending.outcome(),
            detail: ending.to_string(),
            output: String::new(),
        };
        let finished = self.planner().ended(ending, result);
        self.record_result(&run, &finished);
    }

    fn record_result(&mut self, run: &RunRecord, finished: &FinishedRun) {
        let RunResult { outcome, detail, .. } = &finished.result;
        let ended = EndedRun { run, outcome: *outcome, detail, output: "", at: None };
        self.change(&JobChange { ended: Some(ended), ..finished.change.for_run_log() });
        self.planner().recorded(finished);
        self.notifications.extend(finished.notifies.then(|| detail.clone()));
    }

    fn carry_out<T>(&mut self, decision: Decision<T>) -> T {
        let schedule = self.timetable.schedule.clone();
        for write in &decision.effects.writes {
            self.change(&match write {
                Write::Declare => {
                    JobChange { definition: Some((schedule.timing(), "a")), ..JobChange::default() }
                }
                Write::Progress(change) => change.for_run_log(),
                Write::Hung => JobChange { is_hung: true, ..JobChange::default() },
                Write::Notified => JobChange { is_notified: true, ..JobChange::default() },
                Write::Request => JobChange { is_requested: true, ..JobChange::default() },
                Write::Adopt(_) | Write::LateResult(_) | Write::Pause(_) | Write::Disagree { .. } => {
                    panic!("the job has one name and one machine, and Redis loses nothing")
                }
            });
        }
        decision.next
    }

    fn planner(&mut self) -> &mut Planner {
        self.planner.as_mut().expect("the machine is there")
    }

    fn read(&self) -> History {
        self.record.history("lease", GROUP)
    }

    fn change(&mut self, change: &JobChange<'_>) {
        let mut updates = Vec::new();
        change.write(GROUP, &self.record, &mut updates);
        self.store(updates);
    }

    fn store(&mut self, updates: impl IntoIterator<Item = Update>) {
        self.record.fields.extend(updates);
    }
}
