//! Reading what the diagnosis needs to know about a queue. An empty queue takes two round trips beyond its statistics.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use redis::cmd;

use super::queue::InspectionStore;
use crate::base::{between, from_unix_ms};
use crate::election::Leader;
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::{
    CRASHES, HistorySpan, IdleBatch, NAMED_SUSPECTS, NEW_DEAD_LETTER, QueueDetails, QueueSnapshot, Stats,
    TaskInfo, TaskQuery, TaskState, WaitingSet, due_time,
};
use crate::runner::store::reply::parse_id;
use crate::runner::store::{DelayedSet, QueueKeys, Registry, Script, is_denied, script};

const PROBE: Script = script!("inspect/probe");

const DAY: Duration = Duration::from_secs(86400);
/// How many unfinished batches are read, those that have been idle for longest first.
const MAX_BATCHES: usize = 5;
/// How many tasks are read in a search for one that is known to be there.
const SEARCHED: u32 = 200;
/// For how many suspects the crash record is read.
const CHECKED_SUSPECTS: usize = 50;
/// A batch that has changed more recently is not read.
const BUSY_BATCH: Duration = Duration::from_secs(1);

impl InspectionStore<'_> {
    /// Fails only if the statistics cannot be read.
    pub(crate) fn read_snapshot(
        &mut self,
        registry: &Registry,
        leader: Option<Leader>,
    ) -> Result<QueueSnapshot, Error> {
        type DetailReader<'a> =
            fn(&mut InspectionStore<'a>, &Registry, &Stats, &mut QueueDetails) -> Result<(), Error>;
        let stats = self.session.stats().read_with(registry, leader)?;
        let (mut details, mut failure) =
            (QueueDetails { now: registry.read_at(), ..QueueDetails::default() }, None);
        for read in [Self::probe as DetailReader<'_>, Self::read_runs, Self::read_examples] {
            // A server that does not answer would cost the call limit again.
            if let Err(error) = read(self, registry, &stats, &mut details)
                && !is_denied(&error)
                && failure.insert(error).kind() != ErrorKind::Permanent
            {
                break;
            }
        }
        let oldest = details.lines.iter().map(|line| line.since).min();
        let longest_limited_wait = oldest.zip(details.now).map(|(since, now)| between(since, now));
        Ok(QueueSnapshot { stats, longest_limited_wait, details, error: failure })
    }

    /// Reads the sorted sets, the schedules and the batches.
    fn probe(&mut self, _: &Registry, stats: &Stats, details: &mut QueueDetails) -> Result<(), Error> {
        type ProbeReply = (u64, [(u64, Option<f64>); 4], Vec<(String, u64)>, Option<Vec<String>>);
        let keys = self.session.keys;
        let (retries, workflow) = (keys.retries(), keys.delayed_set(DelayedSet::Workflow));
        let eval = PROBE.eval(&[
            &retries,
            &keys.own_delayed(),
            &workflow,
            &keys.outbox(),
            &keys.expiries(),
            &keys.schedules(),
        ]);
        let (now, [retries, own, workflow, outbox], batches, schedules): ProbeReply = self
            .session
            .query(&retries, &eval)
            .map_err(|error| Error::call(format!("inspect queue {:?}", self.session.store.name), error))?;
        let set = |(count, first): (u64, Option<f64>), per_second: f64| WaitingSet {
            count,
            first_due: first.and_then(|score| due_time(score / per_second)),
        };
        details.now = from_unix_ms(now);
        (details.retries, details.outbox) = (set(retries, 1e3), set(outbox, 1e6));
        (details.own_delayed, details.workflow_delayed) = (set(own, 1.0), set(workflow, 1.0));
        if stats.limited + stats.failing + stats.outbox + own.0 + workflow.0 > 0 {
            details.lacks_recent_instance =
                self.session.instances().read()?.iter().all(|it| it.stream.is_none());
        }
        let names = schedules.as_ref().map(|names| Vec::from_iter(names.iter().map(String::as_str)));
        let stored = match names {
            Some(names) => self.session.schedules().read(&names)?,
            None => self.session.schedules().read_all()?,
        };
        details.schedules = stored.into_iter().map(Into::into).collect();

        // A batch is kept for a day after its last change, or for 30 once it is sealed.
        let changed_at = |expiry: u64| {
            let is_sealed = Duration::from_millis(expiry.saturating_sub(now)) > DAY;
            from_unix_ms(expiry)?.checked_sub(if is_sealed { 30 * DAY } else { DAY })
        };
        let batches = batches.into_iter().filter_map(|(id, expiry)| Some((changed_at(expiry)?, id)));
        let idle = batches.filter(|(at, _)| Some(*at + BUSY_BATCH) <= details.now);
        for (changed_at, id) in BTreeSet::from_iter(idle).into_iter().take(MAX_BATCHES) {
            details
                .batches
                .extend(self.session.batches().read(&id)?.map(|info| IdleBatch { info, changed_at }));
        }
        Ok(())
    }

    /// Reads the history, the runs in progress, and the lines behind them.
    fn read_runs(&mut self, _: &Registry, stats: &Stats, details: &mut QueueDetails) -> Result<(), Error> {
        let stored = self.session.history().read()?;
        details.history = Some(stored.over(HistorySpan::Hour));
        (details.runs, details.streaks) = (stored.long_runs(), stored.streaks());
        details.last_runs = stored.last_runs(&details.streaks);
        if stats.limited > 0 {
            let running = Vec::from_iter(details.runs.iter().map(|run| run.report.id.as_str()));
            details.lines = self.session.limits().read_lines(&running)?;
        }
        self.session.runs().add_progress_times(&mut details.runs)
    }

    /// Reads the tasks that stand for each kind of failure.
    fn read_examples(
        &mut self,
        registry: &Registry,
        stats: &Stats,
        details: &mut QueueDetails,
    ) -> Result<(), Error> {
        if stats.failing > 0 {
            self.add_failing(details)?;
        }
        if stats.pending > 0 {
            self.add_suspects(registry, details)?;
        }
        if stats.last_dead_letter.is_some_and(|at| Some(at + NEW_DEAD_LETTER) > details.now) {
            details.dead_letters = self.session.dead_letters().list_new(&details.streaks)?;
        }
        if stats.unhandled > 0 {
            self.add_unhandled(details)?;
        }
        if stats.limits.iter().any(|limit| limit.admitted > 0) {
            self.session.coalescing().add_refusals(details)?;
        }
        let handed_back = stats.pending.saturating_sub(stats.running + stats.unhandled);
        if handed_back > 0 {
            self.add_handed_back(registry, handed_back, details)?;
        }
        Ok(())
    }

    fn add_suspects(&mut self, registry: &Registry, details: &mut QueueDetails) -> Result<(), Error> {
        let suspects = self.pending_suspects()?;
        if suspects.iter().all(|(_, deliveries)| *deliveries <= CRASHES) {
            return Ok(());
        }

        let queue = self.inspect_with(registry, &self.session.store.options)?;
        let mut tasks = Vec::new();
        for state in [TaskState::Running, TaskState::Waiting] {
            let page = queue.list(self.session.connection, &TaskQuery::new(state).limit(SEARCHED))?;
            tasks.extend(page.tasks.into_iter().map(|task| TaskInfo { payload: None, ..task }));
        }
        let found = suspects
            .iter()
            .filter_map(|(entry, count)| Some((take_task(&mut tasks, entry, *count)?, *count)));
        details.suspects = found.collect();

        details.culprit = self.find_culprit(&details.suspects, suspects.len() == 1)?;
        for (task, _) in details.suspects.iter_mut().take(NAMED_SUSPECTS) {
            self.session.runs().add_crashed_hosts(task)?;
        }
        Ok(())
    }

    /// The ids and deliveries of the oldest pending entries that have outlived several instances, the most first.
    pub(crate) fn pending_suspects(&mut self) -> Result<Vec<(String, u64)>, Error> {
        let QueueKeys { stream, group, .. } = self.session.keys;
        let mut pending: Vec<(String, String, u64, u64)> = self
            .session
            .query(stream, cmd("XPENDING").arg(stream).arg(group).arg("-").arg("+").arg(SEARCHED))
            .map_err(|error| Error::call(format!("read the pending entries of {stream:?}"), error))?;
        pending.sort_by_key(|(.., deliveries)| Reverse(*deliveries));
        Ok(pending
            .into_iter()
            .filter_map(|(id, _, _, count)| (count >= CRASHES).then_some((id, count)))
            .collect())
    }

    /// The position of the suspect that its crashes single out. The only one needs just one crash that it has not shared.
    fn find_culprit(
        &mut self,
        suspects: &[(TaskInfo, u64)],
        is_only_one: bool,
    ) -> Result<Option<usize>, Error> {
        for (position, (task, deliveries)) in suspects.iter().enumerate().take(CHECKED_SUSPECTS) {
            let crashes =
                u32::try_from(deliveries - u64::from(task.state == TaskState::Running)).unwrap_or(u32::MAX);
            let record = self.session.runs().read_crashes(&task.id)?;
            if record.is_conclusive(crashes) || is_only_one && crashes > record.shared {
                return Ok(Some(position));
            }
        }
        Ok(None)
    }
}

/// Removes the task of a pending entry from a list. One that has another id is known only by its time and its attempts.
fn take_task(tasks: &mut Vec<TaskInfo>, entry: &str, deliveries: u64) -> Option<TaskInfo> {
    let entered = from_unix_ms(parse_id(entry)?.0);
    let is_alike = |task: &TaskInfo| task.since == entered && u64::from(task.attempts) >= deliveries;
    let position =
        tasks.iter().position(|task| task.id == entry).or_else(|| tasks.iter().position(is_alike))?;
    Some(tasks.remove(position))
}
