//! Lives of a command without a schedule, through the real record and diagnosis.
//!
//! The judge knows only how many runs in a row have ended early without being asked to.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rand::SeedableRng;
use rand::rngs::StdRng;

use super::job::Bug;
use super::{HOUR, MINUTE, SECOND, pick, problems_of, search, seeds};
use crate::base::unix_us;
use crate::election::Reason;
use crate::jobs::run_log::{EndedRun, JobChange, begin_run};
use crate::monitor::GroupSnapshot;
use crate::records::fields::{HOLDER, SINCE, TOKEN};
use crate::records::store::RawRecord;
use crate::records::{History, RunOutcome, RunRecord};
use crate::runner::{Problem, Severity};

const GROUP: &str = "relay";

/// How a run ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Fails,
    /// A deploy or a watchdog sends SIGTERM.
    IsStopped,
    /// Its process dies, and records nothing.
    Crashes,
    Resigns,
}

struct Service {
    now: SystemTime,
    record: RawRecord,
    running: Option<RunRecord>,
    machines: u64,
    bug: Bug,
}

impl Service {
    fn start(machines: u64, bug: Bug) -> Self {
        let now = UNIX_EPOCH + Duration::from_secs(20_000 * 86_400);
        let mut service = Self { now, record: RawRecord::default(), running: None, machines, bug };
        service.wait(Duration::ZERO);
        service.start_run();
        service
    }

    fn wait(&mut self, time: Duration) {
        self.now += time;
        self.record.time = Some(unix_us(self.now));
    }

    /// The machines take turns, each with a new process.
    fn start_run(&mut self) {
        let token = self.record.get(TOKEN).unwrap_or(0) + 1;
        let id = format!("web-{}/{token}", token % self.machines);
        self.record.fields.extend([TOKEN.set(token), HOLDER.set(id.clone()), SINCE.set(self.now)]);
        self.record.holder = Some(id);

        let mut updates = Vec::new();
        self.running = Some(begin_run(&self.record, None, false, &mut updates));
        self.record.fields.extend(updates);
    }

    /// Ends the run after this time, and starts the next.
    fn restart_after(&mut self, time: Duration, end: End) {
        self.wait(time);
        let run = self.running.take().expect("a run is in progress");
        let result = match end {
            End::Fails => Some((RunOutcome::Failed, "exit status 1".to_owned())),
            End::IsStopped => Some((RunOutcome::Interrupted, format!("stopped ({})", Reason::Stopped))),
            End::Resigns => Some((RunOutcome::Interrupted, format!("stopped ({})", Reason::Resigned))),
            End::Crashes => None,
        };
        if let Some((outcome, detail)) = &result {
            let ended = EndedRun { run: &run, outcome: *outcome, detail, output: "", at: None };
            let mut updates = Vec::new();
            JobChange { ended: Some(ended), ..JobChange::default() }.write(GROUP, &self.record, &mut updates);
            self.record.fields.extend(updates);
        }
        self.start_run();
    }

    fn problems(&self) -> Vec<Problem> {
        let History { status, runs, .. } = self.record.history("lease", GROUP);
        let mut group = GroupSnapshot::of(status);
        if group.needs_runs() {
            group.runs = runs;
        }
        (self.bug)(&mut group);
        problems_of(group)
    }

    fn check_is_quiet(&self) -> Result<(), String> {
        self.problems()
            .first()
            .map_or(Ok(()), |problem| Err(format!("a healthy service is reported: {problem:?}")))
    }

    /// Runs for a long time, and then goes through one deploy, some resignations, a crash or a failure.
    fn work(&mut self, random: &mut StdRng) -> Result<(), String> {
        self.wait(3 * HOUR);
        self.check_is_quiet()?;

        let deploy = (End::IsStopped, self.machines);
        let (end, count) = pick(random, &[deploy, (End::Resigns, 8), (End::Crashes, 1), (End::Fails, 1)]);
        for _ in 0..count {
            self.restart_after(pick(random, &[SECOND, 20 * SECOND]), end);
            if end != End::Fails {
                self.check_is_quiet()?;
            } else if let Some(problem) = self.problems().iter().find(|it| it.severity == Severity::Critical)
            {
                return Err(format!("a healthy service is critical: {problem:?}"));
            }
        }
        Ok(())
    }

    /// Ends every run early, for longer than the history reaches back.
    fn keep_ending(&mut self, random: &mut StdRng) -> Result<(), String> {
        let any = [End::Fails, End::IsStopped, End::Crashes];
        let ends = pick(random, &[&any[..], &any[..1], &any[1..2], &any[2..], &any[1..]]);
        // The first one ends a run that has lasted.
        self.restart_after(3 * HOUR, End::IsStopped);
        for early_ends in 1..60 {
            self.restart_after(pick(random, &[Duration::ZERO, SECOND, 50 * SECOND]), pick(random, ends));
            if early_ends >= 5 && early_ends > self.machines && self.problems().is_empty() {
                return Err(format!("stopped work is not reported after {early_ends} of {ends:?}"));
            }
        }
        Ok(())
    }
}

fn live(seed: u64, bug: Bug) -> Result<(), String> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut service = Service::start(pick(&mut random, &[1, 2, 3, 4]), bug);
    for _ in 0..pick(&mut random, &[0, 3, 10]) {
        service.work(&mut random)?;
    }
    service.keep_ending(&mut random)?;

    service.wait(2 * MINUTE);
    service.check_is_quiet()
}

#[test]
#[ignore = "slow"]
fn a_service_that_does_not_stay_up_is_reported_until_it_does_and_a_healthy_one_is_not() -> Result<(), String>
{
    search(seeds(), |seed| live(seed, |_| {}))
}

#[test]
#[ignore = "slow"]
fn the_judge_notices_planted_bugs() {
    fn keep_while(group: &mut GroupSnapshot, is_kept: fn(&RunRecord) -> bool) {
        group.runs = Vec::from_iter(group.runs.drain(..).take_while(is_kept));
    }
    let bugs: [(Bug, &str); 3] = [
        // A stop restarts the count.
        (|group| keep_while(group, |run| run.outcome != RunOutcome::Interrupted), "not reported"),
        // A crash does.
        (|group| keep_while(group, |run| run.outcome != RunOutcome::Abandoned), "not reported"),
        // A resignation counts.
        (|group| group.runs.iter_mut().for_each(|run| run.detail.clear()), "healthy service is reported"),
    ];
    for (number, (bug, verdict)) in bugs.into_iter().enumerate() {
        let found = search(1..1000, |seed| live(seed, bug)).expect_err("the bug is noticed");
        assert!(found.contains(verdict), "bug {number}: {found}");
    }
}
