//! The jobs of a crontab on this machine. The main thread visits each when its time comes, and starts a thread for its work.
//!
//! Besides that, the table [loads](load) files, [polls](poll) the crontab's record, and [stops](stop).

mod load;
mod poll;
mod slot;
mod stop;

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crossbeam_channel::Sender;

use self::slot::{Slot, SlotState};
use super::catalog_sync::CatalogSync;
use super::crontab::{CronJob, Crontab};
use super::job_thread::{JobEvent, JobThread};
use super::shell::inherits_unusable_shell;
use crate::base::Instant;
use crate::cli::args::{CronOptions, PASSWORD_VARIABLE};
use crate::cli::process::{Holder, Invocation, Reaper, Term, command_digest, daemon_linger};
use crate::election::{Leadership, LockoutWatch, Shards};
use crate::jobs::RunLog;
use crate::jobs::crontab::catalog::Listing;
use crate::jobs::crontab::evidence::FailuresElsewhere;
use crate::jobs::planner::{Definition, HandOver, NextStep, Work};

/// How long one round of visits may keep signals and events waiting.
const ROUND: Duration = Duration::from_millis(100);

pub(super) struct JobTable<'a> {
    options: &'a CronOptions,
    shards: &'a Shards,
    /// The log of the crontab's group. All jobs share its connection.
    log: RunLog,
    reaper: Arc<Reaper>,
    events: Sender<JobEvent>,
    /// By the job's name.
    slots: BTreeMap<String, Slot>,
    /// How many runs the limit on open files allows.
    max_running: usize,
    catalog_sync: CatalogSync<'a>,
    /// A file that Redis does not know yet. Its jobs must be in the catalog before this machine takes their leases.
    pending: Option<Crontab>,
    /// Once this machine is stopping, when all runs must have ended.
    finish_by: Option<Instant>,
    /// Whether this machine is failing or stale, and so takes only the jobs that no other does.
    is_last_resort: bool,
    failures_elsewhere: FailuresElsewhere,
    /// When to read the crontab's record next.
    poll_at: Instant,
    /// `None` while Redis does not answer.
    last_poll: Option<PollResult>,
    /// How many polls in a row have failed.
    failed_polls: u32,
    lockout: LockoutWatch,
}

/// The parts of the crontab's record whose change makes all jobs plan again.
#[derive(Clone, Copy)]
struct PollResult {
    /// The server's clock minus ours, in seconds.
    clock_offset: f64,
    /// When an operator last made a request to any job.
    requested_at: Option<SystemTime>,
}

impl<'a> JobTable<'a> {
    /// An empty table. It starts no job until a crontab is loaded.
    pub(super) fn new(
        options: &'a CronOptions,
        shards: &'a Shards,
        log: RunLog,
        reaper: Arc<Reaper>,
        events: Sender<JobEvent>,
    ) -> Self {
        Self {
            options,
            shards,
            log: log.clone(),
            reaper,
            events,
            slots: BTreeMap::new(),
            max_running: 0,
            catalog_sync: CatalogSync::new(log, shards),
            pending: None,
            finish_by: None,
            is_last_resort: false,
            failures_elsewhere: FailuresElsewhere::default(),
            poll_at: Instant::ORIGIN,
            last_poll: None,
            failed_polls: 0,
            lockout: LockoutWatch::default(),
        }
    }

    /// Polls and visits whatever is due. Returns how long to wait before the next call.
    pub(super) fn advance(&mut self) -> Duration {
        if Instant::now() >= self.poll_at {
            self.poll();
        }

        let next_at = self.idle_slots().map(|(_, slot)| slot.visit_at).fold(self.poll_at, Instant::min);
        if let Some(pause) = next_at.checked_duration_since(Instant::now()) {
            return pause;
        }

        let room = self.max_running.saturating_sub(self.running_count());
        // While Redis does not answer, each job would wait for it in turn.
        if self.last_poll.is_none() || room == 0 {
            return self.poll_at.time_left();
        }

        self.visit_due_jobs(room);
        // The caller only checks for signals and events. The next call goes on with the visits, or finds the pause.
        Duration::ZERO
    }

    /// Takes note of a won lease, or takes a job back from its thread.
    pub(super) fn handle(&mut self, event: JobEvent) {
        match event {
            JobEvent::Promoted { name, leadership } => {
                // Another machine may just have renamed the job.
                self.poll_at = Instant::ORIGIN;
                if let Some(slot) = self.slots.get_mut(&name) {
                    slot.leadership = Some(leadership);
                    slot.visit_at = Instant::now();
                }
            }
            JobEvent::WorkEnded { name, job, supervision_error } => {
                let Some(slot) = self.slots.get_mut(&name) else { return };
                slot.state = SlotState::Idle(job);
                slot.visit_at = Instant::now();
                if let Some(error) = supervision_error {
                    slot.back_off(&name, &error);
                }

                if slot.line.is_none() {
                    self.slots.remove(&name);
                }
            }
        }
    }

    /// How many jobs have a thread.
    pub(super) fn running_count(&self) -> usize {
        self.slots.values().filter(|slot| slot.is_busy()).count()
    }

    fn idle_slots(&self) -> impl Iterator<Item = (&String, &Slot)> {
        self.slots.iter().filter(|(_, slot)| !slot.is_busy())
    }

    /// Visits the jobs in the order of their times, until the round is over or `room` of them have got a thread.
    fn visit_due_jobs(&mut self, mut room: usize) {
        let round_start = Instant::now();
        let due = self.idle_slots().filter(|(_, slot)| slot.visit_at <= round_start);
        let mut due = Vec::from_iter(due.map(|(name, slot)| (slot.visit_at, name.clone())));
        due.sort();

        for (_, name) in due {
            if room == 0 || Instant::now() >= round_start + ROUND {
                break;
            }

            // Taken out of the map, since `visit` borrows the whole table.
            let mut slot = self.slots.remove(&name).expect("it was just listed");
            self.visit(&name, &mut slot);
            match &slot.state {
                SlotState::Busy(_) => room -= 1,
                SlotState::Idle(job) => {
                    if let Some(at) = job.planner.failed_elsewhere_at() {
                        self.failures_elsewhere.add(at);
                    }
                }
            }
            self.slots.insert(name, slot);
        }
    }

    /// Lets an idle job read its record and decide. It then has a thread, or a time for its next visit.
    fn visit(&self, name: &str, slot: &mut Slot) {
        let SlotState::Idle(job) = &mut slot.state else { return };
        let Some(line) = &slot.line else { return };

        if mem::take(&mut slot.is_changed) {
            job.planner.redefine(self.definition(line, &slot.listing));
        }

        let is_last_resort = self.is_stopping() || self.is_last_resort || job.planner.avoids_job();
        if slot.is_last_resort != Some(is_last_resort) {
            slot.is_last_resort = Some(is_last_resort);
            self.shards.set_last_resort(name, is_last_resort);
        }

        let pause = match slot.leadership.clone().filter(Leadership::is_valid) {
            None => job.observe(self.shards.id()),
            Some(leadership) => match job.plan_within_deadline(&leadership, self.finish_by) {
                NextStep::Work(work) => return self.start_thread(name, slot, leadership, work),
                NextStep::Sleep(pause) => pause,
                NextStep::HandOver(hand_over) => {
                    if self.can_hand_over(&hand_over) {
                        leadership.step_down();
                    } else if self.can_restart_term(job.planner.failing_for()) {
                        // A fence may have rejected the run, and would reject every later one with this token.
                        self.shards.restart_term(name);
                        job.restarted_at = Some(Instant::now());
                        slot.leadership = None;
                    }
                    // This does not spin: the planner asks for a hand-over only once for each failure.
                    Duration::ZERO
                }
            },
        };
        slot.evidence = job.planner.evidence();
        slot.visit_at = Instant::now() + pause;
    }

    /// A machine that steps down stays out for `--wait`. In case it is alone, that may take at most a quarter of the time
    /// until the next run. A retry is handed over however soon it is due, if there is another machine.
    fn can_hand_over(&self, hand_over: &HandOver) -> bool {
        let is_back_in_time = hand_over.next_run_in / 4 >= self.options.lease.wait;
        is_back_in_time || hand_over.is_retry && self.shards.status().members > 1
    }

    /// Strict mode parks a released lease for the longest ttl after each restart, failover or full sync. That
    /// would cost a healthy job its runs, so it keeps its term until it has failed for longer.
    fn can_restart_term(&self, failing_for: Duration) -> bool {
        let lease = &self.options.lease;
        lease.strict.is_none() || failing_for >= lease.longest_ttl.unwrap_or(lease.ttl) + lease.ttl
    }

    /// Moves the job to a new thread, which does the work and returns the job in [`JobEvent::WorkEnded`].
    fn start_thread(&self, name: &str, slot: &mut Slot, leadership: Leadership, work: Work) {
        // The term may have ended since the job was planned.
        let Ok(guard) = leadership.hold_release() else { return };
        let Some(line) = &slot.line else { return };

        let invocation = self.invocation(line);
        let background = invocation.background.clone();
        let thread = JobThread {
            name: name.to_owned(),
            work,
            term: Term { leadership, holder: Holder::Shard { _guard: guard } },
            invocation,
            notify: self.options.notify.clone(),
            reaper: Arc::clone(&self.reaper),
            events: self.events.clone(),
        };

        match thread.spawn() {
            Ok(channels) => slot.hand_job_to(channels, background),
            Err(error) => {
                slot.back_off(name, &format!("cannot start a thread: {error}"));
                slot.offer(name, self.shards);
            }
        }
    }

    /// What the planner needs to know of a line.
    fn definition(&self, line: &CronJob, listing: &Listing) -> Definition {
        let digest = if self.options.commands_differ {
            String::new()
        } else {
            command_digest(&[line.shell(), "-c", &line.command])
        };
        Definition {
            timetable: line.timetable.clone(),
            digest,
            listing: listing.clone(),
            is_stopping: self.is_stopping(),
        }
    }

    /// How to start and stop a line's command.
    fn invocation(&self, line: &CronJob) -> Invocation {
        // `None` removes a variable from the command's environment.
        let credentials = ["REDIS_URL", PASSWORD_VARIABLE].map(|name| (name.to_owned(), None));
        // Cron sets this for every job. The file's own variables come later, and so win.
        let shell = inherits_unusable_shell().then(|| ("SHELL".to_owned(), Some("/bin/sh".to_owned())));
        let variables = line.env().map(|(name, value)| (name.to_owned(), Some(value.to_owned())));
        let invocation = Invocation {
            command: line.words().into_iter().map(Into::into).collect(),
            env: credentials.into_iter().chain(shell).chain(variables).collect(),
            input: Some(line.input.as_str().into()),
            output_prefix: Some(format!("{}: ", line.name)),
            is_stdout_data: false,
            keeps_unread_output: false,
            timeout: line.timeout,
            finish: self.options.finish,
            finish_by: self.finish_by,
            grace: self.options.grace,
            linger: self.options.linger,
            daemon_linger: daemon_linger(Some(&line.timetable.schedule)),
            // Without `--linger`, background processes may run until the job is due again.
            background: self.options.linger.is_none().then(Arc::default),
            detaches_last_command: line.detaches_last_command(),
            ttl: self.options.lease.ttl,
        };
        invocation.with_env("TASKRUNNER_GROUP", format!("{}/{}", self.shards.group(), line.name))
    }

    fn is_stopping(&self) -> bool {
        self.finish_by.is_some()
    }

    /// A removed job that has a thread stays until that ends.
    fn forget_removed(&mut self) {
        self.slots.retain(|_, slot| slot.line.is_some() || slot.is_busy());
    }
}
