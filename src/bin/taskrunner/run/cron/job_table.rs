//! The jobs of a crontab on this machine: when each needs attention, and the threads of those that run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crossbeam_channel::Sender;
use signal_hook::consts::SIGTERM;
use taskrunner::cli::{MachineFailure, MachineState};
use taskrunner::election::{Leadership, RunLog, Shards};

use super::catalog_sync::CatalogSync;
use super::crontab::{CronJob, Crontab};
use super::open_files::make_room;
use crate::args::{CronOptions, PASSWORD_VARIABLE};
use crate::output::{CliError, report, report_repeated};
use crate::run::background::{Background, SHORT_LINGER};
use crate::run::backoff;
use crate::run::clock::now;
use crate::run::executor::Executor;
use crate::run::exit::EarlyExit;
use crate::run::invocation::{Invocation, command_digest};
use crate::run::planner::{
    Definition, Evidence, FailuresElsewhere, Listing, Load, NextStep, POLL_INTERVAL, Work, failing_since,
};
use crate::run::reaper::Reaper;
use crate::run::scheduled_job::ScheduledJob;
use crate::run::signals::Signals;
use crate::run::term::{Holder, Term};

/// How long one round of planning may keep signals and events waiting.
const ROUND: Duration = Duration::from_millis(100);
/// If the server's clock moves this far against ours, all jobs are planned again.
const CLOCK_TOLERANCE: f64 = 0.5;
/// Fewer failed polls in a row may be just machines that reload at the same time.
const QUIET_POLLS: u32 = 5;
const LEAVE_RETRIES: Duration = Duration::from_millis(300);

pub(super) enum JobEvent {
    Promoted(String, Leadership),
    /// A job's thread has ended, with an error if the system has refused its command.
    Done(String, Box<ScheduledJob>, Option<String>),
}

pub(super) struct JobTable<'a> {
    options: &'a CronOptions,
    shards: &'a Shards,
    log: RunLog,
    reaper: Arc<Reaper>,
    events: Sender<JobEvent>,
    slots: BTreeMap<String, Slot>,
    catalog_sync: CatalogSync<'a>,
    /// A file that Redis does not know yet. Its jobs must be in the catalog before this machine takes their leases.
    pending: Option<Crontab>,
    /// Once this machine is stopping, when all runs must have ended.
    finish_by: Option<Duration>,
    /// Whether this machine is failing or stale, and so takes only the jobs that no other does.
    is_last_resort: bool,
    failures_elsewhere: FailuresElsewhere,
    failed_polls: u32,
    max_running: usize,
    poll_at: Duration,
    /// The server's clock minus ours in seconds, and the time of the last request. `None` while Redis does not answer.
    polled: Option<(f64, Option<SystemTime>)>,
}

struct Slot {
    /// `None` once it has been removed from the file.
    job: Option<Box<CronJob>>,
    /// Its definition has changed since its scheduler last saw it.
    is_changed: bool,
    listing: Listing,
    /// What the shards were last told.
    is_last_resort: Option<bool>,
    evidence: Option<Evidence>,
    state: SlotState,
    leadership: Option<Leadership>,
    wake_at: Duration,
    /// How often in a row the system has refused its command or thread.
    refusals: u32,
}

impl Slot {
    fn back_off(&mut self, name: &str, error: &str) {
        report_repeated(error, &format!("{name}: {error}"));
        self.refusals = self.refusals.saturating_add(1);
        self.wake_at = now() + backoff::after_refusals(self.refusals);
    }
}

enum SlotState {
    Idle(Box<ScheduledJob>),
    /// Its thread has the scheduler, and takes signals.
    Busy {
        signals: Sender<i32>,
        is_finishing: bool,
        background: Option<Arc<Background>>,
    },
}

impl<'a> JobTable<'a> {
    pub(super) fn new(
        options: &'a CronOptions,
        shards: &'a Shards,
        log: RunLog,
        reaper: Arc<Reaper>,
        events: Sender<JobEvent>,
    ) -> Self {
        let (slots, pending, failed_polls, max_running, poll_at, polled) = Default::default();
        let catalog_sync = CatalogSync::new(log.clone(), shards);
        Self {
            options,
            shards,
            log,
            reaper,
            events,
            slots,
            catalog_sync,
            pending,
            finish_by: None,
            is_last_resort: false,
            failures_elsewhere: FailuresElsewhere::default(),
            failed_polls,
            max_running,
            poll_at,
            polled,
        }
    }

    pub(super) fn load(&mut self, crontab: Crontab, load: Load) {
        self.catalog_sync.load(&crontab, load, self.options.commands_differ);
        self.pending = Some(crontab);
        self.poll();
    }

    fn apply(&mut self, crontab: Crontab, server_now: SystemTime) {
        if let Err(error) = self.shards.set_names(crontab.names()) {
            report(&error.to_string());
        }
        self.max_running = make_room(crontab.jobs.len() + self.running().count(), self.options);
        if self.max_running < crontab.jobs.len() {
            let most = self.max_running;
            report(&format!(
                "the limit on open files lets only {most} jobs run at once; raise it with ulimit -n or LimitNOFILE"
            ));
        }
        for job in &crontab.jobs {
            if let Some(Slot { job: Some(old), state, .. }) = self.slots.get(&job.name)
                && let SlotState::Busy { background: Some(background), .. } = state
                && old.timetable.schedule.timing() != job.timetable.schedule.timing()
            {
                background.make_way_for(&job.timetable.schedule, server_now, server_now);
            }
        }
        self.slots.values_mut().for_each(|slot| slot.job = None);
        for job in crontab.jobs {
            let slot = self.slots.remove(&job.name).unwrap_or_else(|| {
                let listing = Listing::default();
                let scheduler = ScheduledJob::new(
                    self.line(&job, &listing),
                    format!("{}: ", job.name),
                    self.options.lease.ttl,
                    self.log.of_job(&job.name),
                );
                let (state, wake_at) = (SlotState::Idle(Box::new(scheduler)), Duration::ZERO);
                Slot {
                    job: None,
                    is_changed: false,
                    listing,
                    is_last_resort: None,
                    evidence: None,
                    state,
                    leadership: None,
                    wake_at,
                    refusals: 0,
                }
            });
            self.slots.insert(
                job.name.clone(),
                Slot {
                    job: Some(Box::new(job)),
                    is_changed: true,
                    is_last_resort: None,
                    wake_at: Duration::ZERO,
                    ..slot
                },
            );
        }
        self.forget_removed();
    }

    pub(super) fn handle(&mut self, event: JobEvent) {
        match event {
            JobEvent::Promoted(name, leadership) => {
                // Another machine may just have renamed the job.
                self.poll_at = Duration::ZERO;
                if let Some(slot) = self.slots.get_mut(&name) {
                    (slot.leadership, slot.wake_at) = (Some(leadership), now());
                }
            }
            JobEvent::Done(name, scheduler, refusal) => {
                let Some(slot) = self.slots.get_mut(&name) else { return };
                (slot.state, slot.wake_at) = (SlotState::Idle(scheduler), now());
                match refusal {
                    Some(error) => slot.back_off(&name, &error),
                    None => slot.refusals = 0,
                }
                if slot.job.is_none() {
                    self.slots.remove(&name);
                }
            }
        }
    }

    /// For each run in progress, whether it was asked to finish.
    pub(super) fn running(&self) -> impl Iterator<Item = bool> {
        self.slots.values().filter_map(|slot| match slot.state {
            SlotState::Busy { is_finishing, .. } => Some(is_finishing),
            SlotState::Idle(_) => None,
        })
    }

    /// Leaves each job to another machine as soon as there is one.
    pub(super) fn offer_all(&mut self, finish_by: Duration) {
        (self.finish_by, self.poll_at) = (Some(finish_by), Duration::ZERO);
        for (name, slot) in &mut self.slots {
            taskrunner::cli::set_last_resort(self.shards, name, true);
            slot.is_changed = true;
        }
        self.drop_outdated();
    }

    /// Records that this machine has stopped on purpose. Others that stop with it can make a write fail.
    pub(super) fn leave(&mut self) {
        let until = now() + LEAVE_RETRIES;
        while self.catalog_sync.poll(MachineState::Stopping, None).is_err() && now() < until {
            thread::sleep(LEAVE_RETRIES / 20);
        }
    }

    /// A stopping machine gets no reload, so it follows the removals of the others.
    fn drop_outdated(&mut self) {
        for (name, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.listing.is_removed) {
            self.shards.remove(name).ok();
            slot.job = None;
        }
        self.forget_removed();
    }

    /// Asks the runs to finish that do not know of the stop yet.
    pub(super) fn finish(&mut self) {
        for slot in self.slots.values_mut() {
            if let SlotState::Busy { signals, is_finishing: is_finishing @ false, .. } = &mut slot.state {
                *is_finishing = true;
                signals.send(SIGTERM).ok();
            }
        }
    }

    /// Passes a stop signal to the jobs that run.
    pub(super) fn signal(&self, signal: i32) {
        for slot in self.slots.values() {
            if let SlotState::Busy { signals, .. } = &slot.state {
                // Its thread may just have ended.
                signals.send(signal).ok();
            }
        }
    }

    /// Does what is due. Returns when to call again.
    pub(super) fn advance(&mut self) -> Duration {
        if now() >= self.poll_at {
            self.poll();
        }
        let next: Duration = self.idle().map(|(at, _)| at).fold(self.poll_at, Duration::min);
        if let Some(pause) = next.checked_sub(now()) {
            return pause;
        }
        let mut room = self.max_running.saturating_sub(self.running().count());
        // While Redis does not answer, each job would wait for it in turn.
        if self.polled.is_none() || room == 0 {
            return self.poll_at.saturating_sub(now());
        }
        let start: Duration = now();
        let mut due = Vec::from_iter(
            self.idle().filter(|(at, _)| *at <= start).map(|(at, name)| (at, name.to_owned())),
        );
        due.sort();
        for (_, name) in due {
            if room == 0 || now() >= start + ROUND {
                break;
            }
            let slot = self.slots.remove(&name).expect("it was just listed");
            let slot = self.visit(&name, slot);
            if let SlotState::Idle(scheduler) = &slot.state
                && let Some(at) = scheduler.planner.failed_elsewhere_at()
            {
                self.failures_elsewhere.add(at);
            }
            room -= usize::from(matches!(slot.state, SlotState::Busy { .. }));
            self.slots.insert(name, slot);
        }
        Duration::ZERO
    }

    /// The jobs without a thread, and when each needs attention.
    fn idle(&self) -> impl Iterator<Item = (Duration, &str)> {
        let idle = self.slots.iter().filter(|(_, slot)| matches!(slot.state, SlotState::Idle(_)));
        idle.map(|(name, slot)| (slot.wake_at, name.as_str()))
    }

    /// Finds out whether any job has a request, whether the catalog has changed, and whether the clock has jumped.
    fn poll(&mut self) {
        let evidence = self.slots.values().filter_map(|slot| slot.evidence);
        let since = failing_since(evidence, &self.failures_elsewhere);
        let state = match since.is_some() {
            _ if self.is_stopping() => MachineState::Stopping,
            true => MachineState::Failing,
            false => MachineState::Running,
        };
        let record = self.catalog_sync.poll(state, since.and_then(|since| self.failure_at(since)));
        let was_last_resort = self.is_last_resort;
        self.is_last_resort = since.is_some() || self.catalog_sync.is_stale;
        self.failed_polls = if record.is_ok() { 0 } else { self.failed_polls.saturating_add(1) };
        match &record {
            Ok(record) => self.follow_catalog(record.now),
            Err(error) if self.failed_polls >= QUIET_POLLS => {
                let what = "the jobs are waiting for Redis";
                report_repeated(what, &format!("{what}: {error}"));
            }
            Err(_) => {}
        }
        let offset = |time: SystemTime| {
            time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() - now().as_secs_f64()
        };
        let polled = record.ok().map(|record| (offset(record.now), record.requested));
        let is_same = self
            .polled
            .zip(polled)
            .is_some_and(|(old, new)| (old.0 - new.0).abs() < CLOCK_TOLERANCE && old.1 == new.1);
        if !is_same || self.is_last_resort != was_last_resort {
            // A standby has to know of a pause too, in case Redis loses it. The leaders go first.
            for slot in self.slots.values_mut() {
                let delay = if slot.leadership.is_some() { Duration::ZERO } else { ROUND };
                slot.wake_at = slot.wake_at.min(now() + delay);
            }
            self.polled = polled;
        }
        // A job that has moved away is watched again.
        for slot in
            self.slots.values_mut().filter(|slot| slot.leadership.as_ref().is_some_and(|it| !it.is_valid()))
        {
            (slot.leadership, slot.wake_at) = (None, now());
        }
        self.poll_at = now()
            + if polled.is_some() { POLL_INTERVAL } else { backoff::after_redis_errors(self.failed_polls) };
    }

    fn failure_at(&self, since: SystemTime) -> Option<MachineFailure> {
        let (job, slot) =
            self.slots.iter().find(|(_, it)| it.evidence == Some(Evidence::FailedOnlyHere(since)))?;
        let SlotState::Idle(scheduler) = &slot.state else { return None };
        let (machine, error) = (self.shards.id().to_owned(), scheduler.last_error.clone());
        Some(MachineFailure { machine, since, job: job.clone(), error })
    }

    fn follow_catalog(&mut self, server_now: SystemTime) {
        if let Some(crontab) = self.pending.take() {
            self.apply(crontab, server_now);
        }
        for (name, listing) in self.catalog_sync.take_listings() {
            if let Some(slot) = self.slots.get_mut(name).filter(|slot| slot.listing != listing) {
                (slot.listing, slot.is_changed) = (listing, true);
            }
        }
        if self.is_stopping() {
            self.drop_outdated();
        }
    }

    fn visit(&self, name: &str, mut slot: Slot) -> Slot {
        let (SlotState::Idle(scheduler), Some(job)) = (&mut slot.state, &slot.job) else { return slot };
        if std::mem::take(&mut slot.is_changed) {
            scheduler.planner.redefine(self.line(job, &slot.listing));
        }
        let is_last_resort = self.is_stopping() || self.is_last_resort || scheduler.planner.avoids_job();
        if slot.is_last_resort.replace(is_last_resort) != Some(is_last_resort) {
            taskrunner::cli::set_last_resort(self.shards, name, is_last_resort);
        }
        let pause = match slot.leadership.clone().filter(Leadership::is_valid) {
            None => scheduler.observe(self.shards.id()),
            Some(leadership) => match scheduler.plan_until(&leadership, self.finish_by) {
                NextStep::Sleep(time) => time,
                NextStep::Work(work) => return self.start(name, slot, leadership, work),
                NextStep::HandOver { left, is_retry } => {
                    // A machine that is alone must be back in time for the next run.
                    if left / 4 >= self.options.lease.wait || is_retry && self.shards.status().members > 1 {
                        leadership.step_down();
                    }
                    Duration::ZERO
                }
            },
        };
        slot.evidence = scheduler.planner.evidence();
        Slot { wake_at: now().saturating_add(pause), ..slot }
    }

    fn start(&self, name: &str, mut slot: Slot, leadership: Leadership, work: Work) -> Slot {
        let (Ok(_guard), Some(job)) = (leadership.hold_release(), &slot.job) else { return slot };
        let (invocation, notify, reaper) =
            (self.invocation(job), self.options.notify.clone(), Arc::clone(&self.reaper));
        let (owned_name, events, (relay, signals)) =
            (name.to_owned(), self.events.clone(), Signals::relayed());
        let background = invocation.background.clone();
        // The scheduler follows only once the thread exists, or a failure would lose it.
        let (hand_in, handed) = crossbeam_channel::bounded::<Box<ScheduledJob>>(1);
        let perform = move || {
            let Ok(mut scheduler) = handed.recv() else { return };
            let job =
                Executor::new((&invocation, notify.as_deref()), &reaper, &signals, scheduler.log.clone());
            let refusal =
                match scheduler.perform(work, &Term { leadership, holder: Holder::Shard { _guard } }, &job) {
                    Err(EarlyExit::Error(CliError::Runtime(error))) => Some(error),
                    _ => None,
                };
            events.send(JobEvent::Done(owned_name, scheduler, refusal)).ok();
        };
        if let Err(error) = thread::Builder::new().name("tr-job".to_owned()).spawn(perform) {
            slot.back_off(name, &format!("cannot start a thread: {error}"));
            return slot;
        }
        if let SlotState::Idle(scheduler) = std::mem::replace(
            &mut slot.state,
            SlotState::Busy { signals: relay, is_finishing: false, background },
        ) {
            hand_in.send(scheduler).ok();
        }
        slot
    }

    fn line(&self, job: &CronJob, listing: &Listing) -> Definition {
        let digest =
            (!self.options.commands_differ).then(|| command_digest(&[job.shell(), "-c", &job.command]));
        Definition {
            timetable: job.timetable.clone(),
            digest: digest.unwrap_or_default(),
            listing: listing.clone(),
            is_stopping: self.is_stopping(),
        }
    }

    fn invocation(&self, job: &CronJob) -> Invocation {
        let CronOptions { finish, grace, linger, lease, .. } = self.options;
        let hidden = ["REDIS_URL", PASSWORD_VARIABLE].map(|name| (name.to_owned(), None));
        let set = job.env().map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
        let invocation = Invocation {
            command: job.words().into_iter().map(Into::into).collect(),
            env: hidden.into_iter().chain(set).collect(),
            input: Some(job.input.as_str().into()),
            output_prefix: Some(format!("{}: ", job.name)),
            timeout: job.timeout,
            finish: *finish,
            finish_by: self.finish_by,
            grace: *grace,
            linger: linger.unwrap_or(SHORT_LINGER),
            background: linger.is_none().then(Arc::default),
            detaches_last_command: job.detaches_last_command(),
            ttl: lease.ttl,
        };
        invocation.with_env("TASKRUNNER_GROUP", format!("{}/{}", self.shards.group(), job.name))
    }

    fn is_stopping(&self) -> bool {
        self.finish_by.is_some()
    }

    fn forget_removed(&mut self) {
        self.slots.retain(|_, slot| slot.job.is_some() || matches!(slot.state, SlotState::Busy { .. }));
    }
}
