//! One job under several names, with its machines and a model of Redis.

use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::process::ExitStatusExt;
use std::process::ExitStatus;
use std::time::{Duration, SystemTime};

use crate::election::Leader;
use crate::jobs::crontab::JobMismatch;
use crate::jobs::crontab::catalog::Catalog;
use crate::jobs::crontab::edition::{LoadCause, LoadedFile};
use crate::jobs::planner::writes::Change;
use crate::jobs::planner::*;
use crate::jobs::run_log::new_run;
use crate::records::crontab::{Edition, Listed};
use crate::records::store::RawRecord;
use crate::records::{GroupStatus, History, RunOutcome, RunRecord};
use crate::schedule::{Missed, Schedule};

pub(super) const MACHINES: usize = 3;

/// There are so few versions that many deploys are rollbacks.
#[derive(Clone, Copy, Debug)]
pub(super) struct File {
    /// `None` if the job is not in it.
    pub(super) name: Option<&'static str>,
    pub(super) is_frequent: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    Deploy {
        file: File,
        missed_by: usize,
    },
    /// A machine takes a free lease, and makes one decision.
    Visit(usize),
    Minutes(u64),
    End {
        succeeds: bool,
    },
    Die(usize),
    Restart(usize),
    Pause(bool),
    Retire,
}

pub(super) type Bug = fn(&mut Planner, &mut GroupStatus);

/// A machine, and a name of the job.
type Slot = (usize, &'static str);

pub(super) struct World {
    now: SystemTime,
    missed: Missed,
    pub(super) schedules: [Schedule; 2],
    catalog: Catalog,
    edition: Option<Edition>,
    /// The file that was deployed last, of those that a machine has loaded, and when.
    newest: (File, SystemTime),
    deployed_at: [SystemTime; MACHINES],
    loaded: [Option<LoadedFile>; MACHINES],
    loaded_at: [SystemTime; MACHINES],
    files: [File; MACHINES],
    is_alive: [bool; MACHINES],
    planners: BTreeMap<Slot, Planner>,
    records: BTreeMap<&'static str, History>,
    running: Option<Slot>,
    is_paused: bool,
    /// When the job was in no file.
    absences: Vec<Range<SystemTime>>,
    succeeded: Vec<SystemTime>,
    /// The past due times that both schedules have, and that are not in the history yet.
    pub(super) unrecorded: Vec<SystemTime>,
    pub(super) is_hang_notified: bool,
    /// Tampers with what a planner knows before each decision.
    pub(super) bug: Bug,
}

impl File {
    fn listed(self) -> Vec<Listed> {
        let line = |name: &str| Listed {
            name: name.to_owned(),
            command: "x".to_owned(),
            timing: self.is_frequent.to_string(),
        };
        self.name.into_iter().map(line).collect()
    }
}

impl World {
    pub(super) fn new(start: &str, missed: Missed, file: File) -> Self {
        let now = humantime::parse_rfc3339(start).expect("a time");
        let blank = |name| RawRecord::default().history(name, name);
        Self {
            now,
            missed,
            schedules: ["30 0-23 * * *", "*/30 * * * *"].map(|it| Schedule::cron(it, "Europe/Berlin")),
            catalog: Catalog::first(&file.listed()),
            edition: Some(Edition { file: format!("{file:?}"), recorded_at: now, changed_at: Some(now) }),
            newest: (file, now),
            deployed_at: [now; MACHINES],
            loaded: Default::default(),
            loaded_at: [now; MACHINES],
            files: [file; MACHINES],
            is_alive: [true; MACHINES],
            planners: BTreeMap::new(),
            records: ["a", "b", "c"].map(|name| (name, blank(name))).into(),
            running: None,
            is_paused: false,
            absences: Vec::new(),
            succeeded: Vec::new(),
            unrecorded: Vec::new(),
            is_hang_notified: false,
            bug: |_, _| {},
        }
    }

    pub(super) fn planner(&self, machine: usize) -> &Planner {
        &self.planners[&(machine, "a")]
    }

    pub(super) fn apply(&mut self, events: impl IntoIterator<Item = Event>) {
        for event in events {
            self.now += Duration::from_millis(1);
            match event {
                Event::Deploy { file, missed_by } => {
                    for machine in (0..MACHINES).filter(|it| *it != missed_by) {
                        (self.files[machine], self.deployed_at[machine]) = (file, self.now);
                        self.load(machine, LoadCause::Reload);
                    }
                }
                Event::Visit(machine) => {
                    self.poll(machine);
                    self.name_on(machine).into_iter().for_each(|name| self.visit((machine, name)));
                }
                Event::Minutes(minutes) => self.pass(Duration::from_secs(60 * minutes)),
                Event::End { succeeds } => self.end(succeeds),
                Event::Die(machine) => self.kill(machine),
                Event::Restart(machine) => {
                    self.kill(machine);
                    self.is_alive[machine] = true;
                    self.load(machine, LoadCause::Start);
                }
                Event::Pause(pauses) => self.pause(pauses),
                Event::Retire => self.retire(),
            }
            self.release_unwanted();
            self.check_reports();
        }
    }

    fn name_on(&self, machine: usize) -> Option<&'static str> {
        self.files[machine].name.filter(|_| self.is_alive[machine])
    }

    fn is_absent(&self) -> bool {
        self.newest.0.name.is_none() && (0..MACHINES).all(|machine| self.name_on(machine).is_none())
    }

    /// The job's status at this moment.
    pub(super) fn record(&mut self, name: &str) -> &mut GroupStatus {
        let History { status, runs, .. } = self.records.get_mut(name).expect("a known name");
        (status.now, status.next_due, status.last_run) =
            (self.now, status.job.announced, runs.first().cloned());
        status
    }

    pub(super) fn history(&mut self, name: &str) -> &mut History {
        self.record(name);
        self.records.get_mut(name).expect("a known name")
    }

    fn load(&mut self, machine: usize, load: LoadCause) {
        if !self.is_alive[machine] {
            return;
        }
        let (file, changed_at) = (self.files[machine], self.deployed_at[machine]);
        if changed_at >= self.newest.1 {
            self.newest = (file, changed_at);
        }
        let (lines, digest) = (file.listed(), format!("{file:?}"));
        self.loaded[machine] = Some(LoadedFile { lines, digest, changed_at, load: Some(load) });
        self.loaded_at[machine] = self.now;
        self.poll(machine);
    }

    fn poll(&mut self, machine: usize) {
        if let Some(file) = self.loaded[machine].as_mut().filter(|_| self.is_alive[machine])
            && let Some((edition, catalog)) =
                file.compare(self.edition.as_ref(), Some(&self.catalog), self.now)
        {
            (self.edition, self.catalog) = (Some(edition), catalog);
        }
    }

    /// A job in the newest file is on a machine or reported, and a job outside it is on none or reported.
    fn check_reports(&self) {
        let names = (0..MACHINES).filter_map(|machine| self.name_on(machine)).collect();
        let (found, is_wanted) =
            (JobMismatch::between(&self.catalog.0, &names), self.newest.0.name.is_some());
        assert_eq!(!found.missing.is_empty(), is_wanted && names.is_empty(), "the report of a missing job");
        assert_eq!(!found.removed.is_empty(), !is_wanted && !names.is_empty(), "the report of a removed job");
    }

    fn pass(&mut self, time: Duration) {
        let (from, until) = (self.now, self.now + time);
        self.absences.extend(self.is_absent().then_some(from..until));
        // A new job begins with its first leader.
        if self.newest.0.name.is_some() && self.records.values().any(|it| it.status.last_due.is_some()) {
            let times = std::iter::successors(Some(from), |time| self.schedules[0].next_after(*time));
            self.unrecorded.extend(times.skip(1).take_while(|time| *time <= until));
        }
        self.now = until;
    }

    fn kill(&mut self, machine: usize) {
        self.is_alive[machine] = false;
        if let Some((_, name)) = self.running.take_if(|slot| slot.0 == machine) {
            self.history(name).runs[0].outcome = RunOutcome::Abandoned;
        }
        self.release_unwanted();
    }

    fn release_unwanted(&mut self) {
        for slot in Vec::from_iter(self.planners.keys().copied()) {
            if self.name_on(slot.0) != Some(slot.1) && self.running != Some(slot) {
                self.planners.remove(&slot);
                self.release(slot);
            }
        }
    }

    pub(super) fn release(&mut self, (machine, name): Slot) {
        let record = self.record(name);
        if leads(machine, record) {
            (record.lease.leader, record.leader_since) = (None, None);
        }
    }

    fn pause(&mut self, pauses: bool) {
        let records = self.records.values_mut().map(|it| &mut it.status);
        for record in records.filter(|it| it.schedule.is_some() && it.paused_since.is_some() != pauses) {
            record.paused_since = pauses.then_some(self.now);
            if !pauses {
                record.job.resumed_at = Some(self.now);
            }
            self.is_paused = pauses;
        }
    }

    fn retire(&mut self) {
        for (name, removed_at) in Vec::from_iter(self.catalog.removed().filter(|_| self.is_absent())) {
            let record = self.record(&name);
            let has_open_run = record.last_run.as_ref().is_some_and(|run| run.due > record.last_due);
            if record.lease.leader.is_none() && record.job.announced > Some(removed_at) && !has_open_run {
                (record.last_due, record.job.announced) = (None, None);
            }
        }
    }

    fn line(&self, (machine, name): Slot) -> Definition {
        let schedule = self.schedules[usize::from(self.files[machine].is_frequent)].clone();
        let timetable = Timetable {
            schedule,
            missed: self.missed,
            max_late: None,
            retries: 1,
            retry_delay: Duration::from_secs(40 * 60),
        };
        let (_, listing) = self
            .catalog
            .listings(self.loaded_at[machine])
            .find(|(it, _)| *it == name)
            .expect("it was loaded");
        Definition { timetable, digest: String::new(), listing, is_stopping: false }
    }

    fn visit(&mut self, slot @ (machine, name): Slot) {
        let (line, id) = (self.line(slot), machine.to_string());
        let mut planner = self.planners.remove(&slot).unwrap_or_else(|| Planner::new(line.clone()));
        let definition =
            |line: &Definition| (line.listing.clone(), line.timetable.schedule.timing().to_owned());
        if self.running != Some(slot) && definition(planner.definition()) != definition(&line) {
            planner.redefine(line);
        }
        let record = self.record(name);
        if record.lease.leader.is_none() {
            record.lease.leader = Some(Leader { id: id.clone(), token: None, metadata: None });
            record.leader_since = Some(record.now);
            planner.promoted();
        }
        let mut record = record.clone();
        let history =
            if planner.needs_history(&record) { self.history(name).runs.clone() } else { Vec::new() };
        (self.bug)(&mut planner, &mut record);
        if self.running == Some(slot) {
            self.is_hang_notified |= self.write(slot, planner.watch(&record, &history)).is_some();
        } else if !leads(machine, &record) {
            self.write(slot, planner.observe(&record, &id));
        } else {
            let aliases = Vec::from_iter(planner.aliases().iter().map(|name| self.record(name).clone()));
            match self.write(slot, planner.lead(&record, &history, &aliases)) {
                NextStep::HandOver(_) => self.release(slot),
                NextStep::Work(Work::Run(planned)) => {
                    self.start(slot, planned.expect("nobody asks for a run").due);
                    if let Start::OnlyRecord(run) = planner.started(planned, self.now) {
                        self.finish(&mut planner, &run);
                    }
                }
                NextStep::Sleep(_) | NextStep::Work(Work::Notify(_)) => {}
            }
        }
        self.planners.insert(slot, planner);
    }

    fn start(&mut self, slot: Slot, due: SystemTime) {
        assert_eq!(self.running.replace(slot), None, "the job overlaps itself");
        assert!(!self.succeeded.contains(&due), "a due time that has succeeded runs again");
        assert!(
            !self.absences.iter().any(|it| it.contains(&due)),
            "the job was not in the file at its due time"
        );
        assert!(!self.is_paused, "the job has lost its pause");
        self.unrecorded.retain(|time| *time != due);
        let run = RunRecord { started_at: self.now, ..new_run(&RawRecord::default(), 0, Some(due)) };
        self.history(slot.1).runs.insert(0, run);
    }

    fn end(&mut self, succeeds: bool) {
        let Some((slot, mut planner)) = self.running.and_then(|slot| self.planners.remove_entry(&slot))
        else {
            return;
        };
        let ending = RunEnding::Exited(ExitStatus::from_raw(i32::from(!succeeds) << 8));
        let due = self.record(slot.1).last_run.as_ref().and_then(|run| run.due);
        let run = planner.ended(
            ending,
            RunResult { due, outcome: ending.outcome(), detail: String::new(), output: String::new() },
        );
        self.finish(&mut planner, &run);
        self.planners.insert(slot, planner);
    }

    fn finish(&mut self, planner: &mut Planner, run: &FinishedRun) {
        let (_, name) = self.running.take().expect("a run");
        let History { status: record, runs, .. } = self.history(name);
        let entry = &mut runs[0];
        (entry.outcome, entry.ended_at) = (run.result.outcome, Some(record.now));
        if run.result.outcome == RunOutcome::Succeeded {
            record.last_success = Some(record.now);
            self.succeeded.extend(run.result.due);
        }
        self.change(name, &run.change);
        planner.recorded(run);
    }

    fn write<T>(&mut self, (machine, name): Slot, decision: Decision<T>) -> T {
        for write in decision.effects.writes {
            let record = self.record(name);
            match write {
                Write::Declare => {
                    (record.schedule, record.job.declared) =
                        (Some("any".to_owned()), Some((String::new(), machine.to_string())));
                }
                Write::Progress(change) => self.change(name, &change),
                Write::Pause(pause) => {
                    (record.paused_since, record.job.resumed_at) = (pause.since, pause.resumed_at);
                }
                Write::Adopt(other) => {
                    let (own, mut moved) = (record.clone(), self.history(&other).clone());
                    (moved.status.lease, moved.status.leader_since) = (own.lease, own.leader_since);
                    moved.status.job.declared = own.job.declared;
                    *self.history(name) = moved;
                    let source = self.record(&other);
                    (source.schedule, source.last_due, source.job.announced) = (None, None, None);
                }
                Write::Notified => record.job.notified_at = Some(record.now),
                Write::Request => record.job.is_run_requested = true,
                Write::LateResult(_) => panic!("this model loses no result"),
                Write::Hung | Write::Disagree { .. } => {}
            }
        }
        decision.next
    }

    fn change(&mut self, name: &str, change: &Change) {
        if let Some(((first, _), until)) = change.skipped.as_ref().zip(change.last_due) {
            self.unrecorded.retain(|time| !(*first..=until).contains(time));
        }
        let record = self.record(name);
        record.last_due = change.last_due.or(record.last_due);
        record.job.announced = change.next_due.unwrap_or(record.job.announced);
    }
}

fn leads(machine: usize, record: &GroupStatus) -> bool {
    record.lease.leader.as_ref().is_some_and(|leader| leader.id == machine.to_string())
}
