//! Reading what the diagnosis needs to know about a queue. An empty queue takes two round trips beyond its statistics.
//!
//! A *suspect* is a pending task that was held by several instances when they crashed. The *culprit* is the suspect that
//! the crashes single out. A *line* is the tasks that wait for one key of a limit. A batch is *sealed* once it takes no
//! more members. The *outbox* has the messages that wait to be forwarded to their queues.
//!
//! A *run* is one execution of a task's handler. A *streak* is a period in which most attempts of the tasks with one name
//! have failed or expired. A task is *unhandled* while it waits for an instance that has a handler for its name.

use std::collections::BTreeSet;
use std::time::Duration;

use super::queue::InspectionStore;
use crate::base::{between, from_unix_ms};
use crate::election::Leader;
use crate::lua::constants::{NEVER_DUE_SCORE, OPEN_BATCH_LASTS_MS, PAUSED_SCORE, SEALED_BATCH_LASTS_MS};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    CRASHES, HistorySpan, IdleBatch, NAMED_SUSPECTS, NEW_DEAD_LETTER, QueueDetails, QueueSnapshot, Stats,
    StoredSchedules, TaskInfo, TaskQuery, TaskState, WaitingSet, due_time,
};
use crate::runner::store::reply::parse_id;
use crate::runner::store::{DelayedSet, Registry, Script, Session, is_denied, script};

const PROBE: Script = script!("inspect/probe");
const COUNT_STORED: Script = script!("inspect/count_stored");

const OPEN_BATCH_LASTS: Duration = Duration::from_millis(OPEN_BATCH_LASTS_MS);
const SEALED_BATCH_LASTS: Duration = Duration::from_millis(SEALED_BATCH_LASTS_MS);
/// How many sealed batches are read, and how many open ones. Those that have been idle for longest come first.
const MAX_BATCHES: usize = 5;
/// How many tasks are read in a search for one that is known to be there.
const SEARCHED: u32 = 200;
/// For how many suspects the crash record is read.
const CHECKED_SUSPECTS: usize = 50;
/// How many active stored schedules are read, and how many paused ones.
const STORED_SAMPLE: usize = 20;
/// A batch that has changed more recently is not read.
const BUSY_BATCH: Duration = Duration::from_secs(1);

/// The details of a queue are read in these parts, each of which can fail by itself.
enum DetailPart {
    Sets,
    Runs,
    Examples,
}

/// A sorted set's number of members, and the score of the first.
type SetReply = (u64, Option<f64>);

impl InspectionStore<'_> {
    /// Fails only if the statistics cannot be read. The snapshot has the details that could be read, and the last error
    /// of the others, unless that is a missing permission. Its dead letters have no outages yet.
    pub(crate) fn read_snapshot(
        &mut self,
        registry: &Registry,
        leader: Option<Leader>,
    ) -> Result<QueueSnapshot, Error> {
        let stats = self.session.stats().read_with(registry, leader)?;
        let has_own_retention = registry.retention(&stats.queue).is_some();
        let mut details =
            QueueDetails { now: registry.read_at(), has_own_retention, ..QueueDetails::default() };

        let mut failure = None;
        for part in [DetailPart::Sets, DetailPart::Runs, DetailPart::Examples] {
            let read = match part {
                DetailPart::Sets => self.read_sets(&mut details),
                DetailPart::Runs => self.read_runs(&stats, &mut details),
                DetailPart::Examples => self.read_examples(registry, &stats, &mut details),
            };
            // A user who may not read a part does without it.
            let Some(error) = read.err().filter(|error| !is_denied(error)) else { continue };

            // If the server does not answer, each further part would wait for a whole timeout too.
            let is_unanswered = error.kind() != ErrorKind::Permanent;
            failure = Some(error);
            if is_unanswered {
                break;
            }
        }

        let oldest_line = details.lines.iter().map(|line| line.since).min();
        let longest_limited_wait = oldest_line.zip(details.now).map(|(since, now)| between(since, now));
        Ok(QueueSnapshot { stats, longest_limited_wait, details, error: failure })
    }

    /// Reads the size and the first due time of each sorted set in which tasks wait, and samples of the schedules and of the
    /// idle batches.
    fn read_sets(&mut self, details: &mut QueueDetails) -> Result<(), Error> {
        // The server's time in Unix ms; a `SetReply` for each of the first four keys below; the ids and expiries of some
        // unfinished batches; the names of some declared schedules (`None` if the user may not sample those); and
        // whether there are stored ones.
        type ProbeReply = (u64, [SetReply; 4], Vec<(String, u64)>, Option<Vec<String>>, bool);
        let Session { store, keys, .. } = self.session;
        let eval = PROBE.eval(&[
            &keys.retries(),
            &keys.own_delayed(),
            &keys.delayed_set(DelayedSet::Workflow),
            &keys.outbox(),
            &keys.expiries(),
            &keys.schedules(),
        ]);
        let (now_ms, [retries, own, workflow, outbox], batch_expiries, schedule_names, has_stored): ProbeReply = self
            .session
            .query(&keys.retries(), &eval)
            .map_err(|error| Error::call(format!("inspect queue {:?}", store.name), error))?;

        details.now = from_unix_ms(now_ms);
        // The scores of the retries are in ms, those of the outbox in µs, and those of delayed tasks in seconds.
        details.retries = waiting_set(retries, 1e3);
        details.outbox = waiting_set(outbox, 1e6);
        details.own_delayed = waiting_set(own, 1.0);
        details.workflow_delayed = waiting_set(workflow, 1.0);

        let schedules = match schedule_names {
            Some(names) => {
                self.session.schedules().read(&Vec::from_iter(names.iter().map(String::as_str)))?
            }
            None => self.session.schedules().read_all()?,
        };
        details.schedules = schedules.into_iter().map(Into::into).collect();

        self.add_idle_batches(batch_expiries, now_ms, details)?;
        if has_stored {
            details.stored_schedules = self.read_stored_schedules()?;
        }
        Ok(())
    }

    fn read_stored_schedules(&mut self) -> Result<StoredSchedules, Error> {
        let key = self.session.keys.stored_due();
        let (total, active, due, paused) = self
            .session
            .query(&key, &COUNT_STORED.eval(&[&key]))
            .map_err(|error| Error::call(format!("count the stored schedules in {key:?}"), error))?;

        let mut schedules = self.session.schedules();
        let mut sample = schedules.read_stored_between(0, NEVER_DUE_SCORE - 1, STORED_SAMPLE)?;
        if paused > 0 {
            sample.extend(schedules.read_stored_between(PAUSED_SCORE, PAUSED_SCORE, STORED_SAMPLE)?);
        }
        // One whose name an instance declares is not meant to run.
        let declared = schedules.read(&Vec::from_iter(sample.iter().map(|stored| stored.name.as_str())))?;
        sample.retain(|stored| declared.iter().all(|other| other.is_retired || other.name != stored.name));

        let sample = sample.into_iter().map(Into::into).collect();
        Ok(StoredSchedules { total, active, due, paused, sample })
    }

    /// Adds the batches that have been idle for longest. `expiries` is a sample of the unfinished ones: the id of each, and
    /// when it expires in Unix ms.
    fn add_idle_batches(
        &mut self,
        expiries: Vec<(String, u64)>,
        now_ms: u64,
        details: &mut QueueDetails,
    ) -> Result<(), Error> {
        // Only a sealed batch can be critical, so open ones must not crowd those out.
        let mut sealed = BTreeSet::new();
        let mut open = BTreeSet::new();
        for (id, expiry_ms) in expiries {
            // A batch expires a fixed time after its last change, so its expiry tells when that was.
            let is_sealed = Duration::from_millis(expiry_ms.saturating_sub(now_ms)) > OPEN_BATCH_LASTS;
            let (idle, lasts) =
                if is_sealed { (&mut sealed, SEALED_BATCH_LASTS) } else { (&mut open, OPEN_BATCH_LASTS) };
            if let Some(changed_at) = from_unix_ms(expiry_ms).and_then(|expiry| expiry.checked_sub(lasts))
                && Some(changed_at + BUSY_BATCH) <= details.now
            {
                idle.insert((changed_at, id));
            }
        }

        for (changed_at, id) in [sealed, open].into_iter().flat_map(|idle| idle.into_iter().take(MAX_BATCHES))
        {
            if let Some(info) = self.session.batches().read(&id)? {
                details.batches.push(IdleBatch { info, changed_at });
            }
        }
        Ok(())
    }

    /// Reads the queue's history, and fills in the details from it: the last hour's throughput, the runs that have been in
    /// progress for a second or more, and for each task name its streaks and when its last run ended. It also adds a sample
    /// of the lines, and when each of those runs last saved its progress.
    fn read_runs(&mut self, stats: &Stats, details: &mut QueueDetails) -> Result<(), Error> {
        let stored = self.session.history().read()?;
        details.history = Some(stored.over(HistorySpan::Hour));
        details.runs = stored.long_runs();
        details.streaks = stored.streaks();
        details.last_runs = stored.last_runs(&details.streaks);
        if stats.limited > 0 {
            // A long run can hold the permit that a line waits for, so the sample is told to include such lines.
            let running_ids = Vec::from_iter(details.runs.iter().map(|run| run.report.id.as_str()));
            details.lines = self.session.limits().read_lines(&running_ids)?;
        }
        self.session.runs().add_progress_times(&mut details.runs)
    }

    /// Adds example tasks for each kind of trouble that the statistics show. It needs the streaks and last runs that
    /// [`read_runs`](Self::read_runs) has added.
    fn read_examples(
        &mut self,
        registry: &Registry,
        stats: &Stats,
        details: &mut QueueDetails,
    ) -> Result<(), Error> {
        if stats.queue_workers == 0 && stats.length + stats.limited + stats.failing + stats.outbox > 0 {
            details.worker_seen = self.session.instances().last_report()?;
        }
        if stats.failing > 0 {
            self.add_failing(details)?;
        }
        if stats.pending > 0 {
            self.add_suspects(registry, details)?;
        }
        // Dead letters matter only while the latest one is recent.
        if stats.last_dead_letter.is_some_and(|at| Some(at + NEW_DEAD_LETTER) > details.now) {
            details.dead_letters = self.session.dead_letters().list_new()?;
        }
        if stats.unhandled > 0 {
            self.add_unhandled(details)?;
        }
        // A coalescing task that instances refuse to start has been admitted by its limit, whose record notes the refusal.
        if stats.limits.iter().any(|limit| limit.admitted > 0) {
            self.session.coalescing().add_refusals(details)?;
        }
        // The remaining pending entries were handed back by an instance, as when it stopped, and wait for another.
        let handed_back = stats.pending.saturating_sub(stats.running + stats.unhandled);
        if handed_back > 0 {
            self.add_handed_back(registry, handed_back, details)?;
        }
        Ok(())
    }

    /// Adds the tasks whose instances have crashed several times, and which of them is to blame, if that is clear.
    fn add_suspects(&mut self, registry: &Registry, details: &mut QueueDetails) -> Result<(), Error> {
        let suspects = self.session.pending().list_suspects()?;
        // These have at least `CRASHES` deliveries, but the last may still be running. Only one more proves that many
        // crashes.
        if suspects.iter().all(|(_, deliveries)| *deliveries <= CRASHES) {
            return Ok(());
        }

        // `suspects` has only entry ids and deliveries, so find their tasks among the first running and waiting ones.
        let mut tasks = Vec::new();
        self.with_queue_in(registry, &self.session.store.options, |queue| {
            for state in [TaskState::Running, TaskState::Waiting] {
                let page = queue.list(&TaskQuery::new(state).limit(SEARCHED))?;
                tasks.extend(page.tasks.into_iter().map(|task| TaskInfo { payload: None, ..task }));
            }
            Ok(())
        })?;
        let found = suspects.iter().filter_map(|(entry_id, deliveries)| {
            Some((take_task(&mut tasks, entry_id, *deliveries)?, *deliveries))
        });
        details.suspects = found.collect();

        let is_only_one = suspects.len() == 1;
        details.culprit = self.find_culprit(&details.suspects, is_only_one)?;
        // The diagnosis names only the first suspects, so only they need the hosts on which they have crashed.
        for (task, _) in details.suspects.iter_mut().take(NAMED_SUSPECTS) {
            self.session.runs().add_crashed_hosts(task)?;
        }
        Ok(())
    }

    /// The position of the first suspect that has crashed often enough with no other suspect beside it. If it is the only
    /// suspect, once is enough. Each comes with its number of deliveries.
    fn find_culprit(
        &mut self,
        suspects: &[(TaskInfo, u64)],
        is_only_one: bool,
    ) -> Result<Option<usize>, Error> {
        for (position, (task, deliveries)) in suspects.iter().enumerate().take(CHECKED_SUSPECTS) {
            // Each delivery has ended in a crash, except one that is still running.
            let crashes =
                u32::try_from(deliveries - u64::from(task.state == TaskState::Running)).unwrap_or(u32::MAX);
            let record = self.session.runs().read_crashes(&task.id)?;
            // Crashes are numbered from 1, and `shared` is the last one before which it ran beside another suspect.
            let has_crashed_alone = crashes > record.shared;
            if record.is_conclusive(crashes) || (is_only_one && has_crashed_alone) {
                return Ok(Some(position));
            }
        }
        Ok(None)
    }
}

/// `scores_per_second` is the unit of the set's scores, which count from the Unix epoch.
fn waiting_set(reply: SetReply, scores_per_second: f64) -> WaitingSet {
    let (count, first_score) = reply;
    WaitingSet { count, first_due: first_score.and_then(|score| due_time(score / scores_per_second)) }
}

/// Removes and returns the task of the pending entry with this id. A task that was retried or delayed has another id than
/// its entry, so it is matched by when it entered the stream and by its attempts.
fn take_task(tasks: &mut Vec<TaskInfo>, entry: &str, deliveries: u64) -> Option<TaskInfo> {
    let (entered_ms, _sequence) = parse_id(entry)?;
    let entered = from_unix_ms(entered_ms);
    let is_alike = |task: &TaskInfo| task.since == entered && u64::from(task.attempts) >= deliveries;
    let position =
        tasks.iter().position(|task| task.id == entry).or_else(|| tasks.iter().position(is_alike))?;
    Some(tasks.remove(position))
}
