//! What is wrong with a group, since when, why, and what fixes it. The guide's page on problems lists these rules.
//!
//! A group goes to [elections] or [shards]. The first asks [jobs] about its runs, also for each job of a crontab, and the second
//! asks [crontabs] about a crontab's machines. The rules for a queue are in `runner/diagnosis`.
//!
//! Nothing here does I/O or reads a clock: every rule is a function of a [`Snapshot`].

mod crontabs;
mod elections;
mod fences;
mod jobs;
mod outages;
mod overruns;
mod server;
mod services;
mod shards;
mod streaks;
#[cfg(test)]
mod tests;
mod unused;

use std::time::Duration;

use super::snapshot::{GroupSnapshot, Snapshot};
use crate::base::text::{counted, number, with_prefix_flag};
use crate::election::GroupKind;
use crate::runner::diagnosis::outcomes::Check;
use crate::runner::diagnosis::{of_queue, unreadable};
use crate::runner::{Problem, ProblemKind};

impl Snapshot {
    /// Sets how long work may stand still before that is a problem. It replaces the minute in these places:
    ///
    /// - `backlog`, `blocked`, `expiring`, `no_workers`, `overdue`, `stuck_batch` and `unhandled`
    /// - the time until `stalled` is critical, if some workers are not stuck
    /// - the time since a job was removed, in `disagreement`
    /// - the time that failing or rejected work must stay up to recover
    /// - the time until `failing` reports tasks that used to succeed
    /// - the time that a long task may take between two progress reports
    ///
    /// Defaults to a minute.
    #[must_use]
    pub fn stuck_after(self, stuck_after: Duration) -> Self {
        Self { stuck_after, ..self }
    }

    /// The subject of the server's finding that this problem reports, such as `persistence`.
    #[cfg(feature = "cli")]
    pub(crate) fn subject_of(&self, problem: &Problem) -> Option<&'static str> {
        let mut findings = self.server.iter().flatten();
        Some(findings.find(|finding| server::problem(finding).as_ref() == Some(problem))?.subject)
    }

    /// The [problems](crate::guide::problems) of the server and the groups, the critical ones first. It does no I/O.
    ///
    /// # After an outage
    ///
    /// Missing instances are not reported until 10 s after Redis is back, and a missing leader not until 10 s after the
    /// lease's parking has ended, except in strict mode. A parking with more than two minutes left is a problem itself.
    ///
    /// # Scheduled jobs
    ///
    /// A scheduled job is critical once its oldest due time since its last success is as old as a hung run may be, and a
    /// later one has passed. No retry, repeat, skip or new leader restarts that clock; a pause or a new schedule does.
    /// After a single skipped due time, the run of the next one gets its chance, and so does a first attempt to catch up.
    /// The problem has the kind of its cause, or else is `overdue`.
    ///
    /// If the history has no success, but has a failure or 50 runs, that due time need only be ten minutes old.
    ///
    /// A job that the system's cron starts gets `long_run` only if its previous run was completed with `--once-per`, or if its
    /// previous two runs succeeded and each was followed by a break of at least six minutes.
    ///
    /// # Task names
    ///
    /// A task name is a problem once a task of it has waited for a minute†, and none has run meanwhile. Delays, backoffs and two
    /// turns of a rate limit do not count as waiting, and instances get 10 s more to report a run. No new offer, younger task
    /// or other name restarts that clock, but a run that was postponed, cancelled or interrupted can hold it for ten minutes.
    /// The problem has the kind of its cause, or else is a `blocked` or a `backlog` warning.
    ///
    /// # Work that keeps failing
    ///
    /// All work is judged by its *streak*: its failures since it last recovered, as the table below defines that. A
    /// retry, a replacement, a new term or a deploy does not restart a streak, and earlier successes do not count
    /// against it. The problem quotes its commonest error.
    ///
    /// A streak is a problem in either case:
    ///
    /// - It has ten more failures than successes. A task name that has just succeeded gets a minute† to recover.
    /// - The work has failed at least twice, and has gone on for five minutes without a success. For this rule, a
    ///   coalescing key needs five failures, and leader work that runs for five minutes before it fails needs three.
    ///
    /// Tasks that no instance can run have no streak. Their name keeps failing if one became a dead letter, and none has
    /// run in the hour that it waited or since. A name that has never run needs two such letters.
    ///
    /// A command runs rarely, so its first failure is enough. That is only a warning while the due time has a retry left
    /// and fewer than ten failures, while the job is paused, if an operator has started and aborted the run, or while a command
    /// without a schedule runs again after one failure, or after two of which the second took five minutes.
    ///
    /// | Work | A failure is | Its streak ends with |
    /// |---|---|---|
    /// | a task name | a run that fails, panics or times out | a success, unless most runs still fail |
    /// | a coalescing key | the same | a success of that key |
    /// | leader work, a shard | a term whose job fails or hangs | a term that lasts a minute†, and twice as long as the failed one, up to an hour; for leader work, also a step-down or a drain |
    /// | a scheduled command | a run that fails or times out; an abandoned run that nobody takes over, or the second in a row | a success |
    /// | any other command | the same | a success, or a run that lasts a minute†, and twice as long as the failed one, up to an hour |
    ///
    /// Except for commands, work that is no longer tried stops being a problem after five minutes, or after twice its
    /// usual time between failures, up to a day. A task name stays one while its tasks wait for a retry or are new dead
    /// letters.
    ///
    /// [`stuck_after`](Self::stuck_after) replaces the times marked †.
    ///
    /// # Present thresholds
    ///
    /// These may change in any release.
    ///
    /// A service or a leader *keeps restarting* if five terms or runs in a row, within an hour, have crashed, failed or lasted less
    /// than a minute. Those that end in a success, a step-down or a resignation do not count. Nor does a queue's worker that starts
    /// for each burst of tasks, does them all, and stops cleanly.
    ///
    /// Five rejected terms are a warning, and ten are critical. The problem ends after a minute† without a rejection, or after twice
    /// the usual time between them if that is longer.
    ///
    /// A run that reports no progress is judged as follows:
    ///
    /// | The task has a recent success | It has a timeout | The run is *unusually slow* | It is also *stuck* |
    /// |---|---|---|---|
    /// | yes | yes | at three times the longest recent success | if it ignores the timeout |
    /// | yes | no | at three times the longest recent success | at the same moment |
    /// | no | yes | if it ignores the timeout | at the same moment |
    /// | no | no | from the start | after `hung_after` |
    ///
    /// - `stalled` takes 10 s without a start, or ten times the average run time if that is longer. If some workers are not stuck,
    ///   it stays a warning for a minute†, unless a run ignores its timeout or cancellation, or outlasts a lowered `hung_after`.
    /// - `blocked` needs each slow holder to have run for a minute†, or to be hung. Behind a backoff of less than a minute†, it is
    ///   reported only if no task with that name has succeeded in that time.
    /// - `expiring` takes ten expired tasks in the last hour. It is critical once ten more have expired than started for a minute†,
    ///   and until they have started in time for about as long.
    ///
    /// # Suggested commands
    ///
    /// Only two lose tasks or records. `queue cancel` is for an unusually slow run without progress that has outlasted a
    /// [`hung_after`](crate::runner::Builder::hung_after) below the default, and for a batch whose members are gone.
    /// `queue purge` asks first. `forget` appears only in the advice, since a group that has crashed looks like one that is gone.
    ///
    /// A requeue covers one task name, back through its streak and then to an hour without a dead letter with the latest one's
    /// error. The letters are only listed if that hour is more than about a day ago, if another group shares the
    /// stream, if the check runs out of time, or if the latest is the final task of a batch in which members did not succeed.
    ///
    /// # Sampling
    ///
    /// An instance follows 500 coalescing keys of a task every 3 s, and Redis keeps ten that fail. A check reads the
    /// 200 longest runs of each instance and queue, about 200 schedules, and 1,500 records, out of which stored results can
    /// crowd a batch. It looks for the oldest task of each name among a queue's next 10,000 retries or 10 MB, the first 100
    /// tasks of a limit, and 100 names without a handler. It reports ten names among the last hour's newest 1,000 and
    /// oldest 100 dead letters.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        let mut problems = Vec::from_iter(self.server.iter().flatten().filter_map(server::problem));
        let is_full = self.server.iter().flatten().any(|finding| finding.subject == "memory");
        let refusal = self.server.iter().flatten().find(|finding| server::may_refuse_writes(finding));
        problems.extend(self.skipped_groups());
        for group in &self.groups {
            let (name, leader) = (group.name(), group.status.lease.leader.as_ref());
            let check = Check { now: group.status.now, stuck_after: self.stuck_after };
            let mut own = match (&group.error, &group.shards) {
                (Some(error), _) => vec![unreadable(&format!("Group {name}"), error)],
                // Its status says this much.
                _ if group.is_skipped => {
                    let found = jobs::failed(group, check).into_iter().chain(jobs::overdue(group, check));
                    found.map(|problem| jobs::allow_for_another_program(group, problem)).collect()
                }
                (None, Some(found)) => shards::problems(group, found, &self.groups, check),
                // An inspector reads no shards. Such a group needs a leader only if tasks were dispatched to it.
                (None, None)
                    if group.status.kind == Some(GroupKind::Shards)
                        && group.queues.values().flatten().all(|queue| queue.unfinished() == 0) =>
                {
                    Vec::new()
                }
                (None, None) => elections::problems(group, check),
            };
            // A crontab reports the parking of its jobs once.
            if !self.is_job_of_listed_crontab(group) {
                own.extend(outages::long_parking(group, check));
            }
            let own = own.into_iter().map(|problem| match refusal {
                Some(refusal) if server::is_silence(group, &problem) => {
                    server::explain_silence(refusal, problem)
                }
                _ => self.suggest_forgetting(group, problem, check),
            });
            problems.extend(own.map(|problem| Problem {
                group: Some(name.to_owned()),
                command:
                    problem.command.map(|command| with_prefix_flag(&command, group.status.lease_prefix())),
                ..problem
            }));

            // A deploy that stops all instances first leaves tasks behind that may have waited for long.
            // Instances that exit and restart in a loop look the same each time.
            let is_deploy =
                group.is_between_leaders(check.handover()) && group.status.unstable_terms.is_none();
            for (queue, read) in &group.queues {
                let found = of_queue((name, leader), (queue, read), self.stuck_after, is_full).into_iter();
                let found = found.filter(|problem| !(is_deploy && problem.kind == ProblemKind::NoWorkers));
                let found = found.filter(|problem| !outages::explains(group, problem, check));
                let found = found.map(|problem| match problem.kind {
                    // An instance that stops leaves no record, but the end of its term.
                    ProblemKind::NoWorkers => {
                        Problem { since: problem.since.max(group.left_at()), ..problem }
                    }
                    _ => problem,
                });
                problems.extend(found.map(|problem| match refusal {
                    Some(refusal) if server::is_silence(group, &problem) => {
                        server::explain_silence(refusal, problem)
                    }
                    _ => problem,
                }));
            }
        }
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        problems
    }

    /// False for a job that is checked on its own.
    pub(crate) fn is_job_of_listed_crontab(&self, group: &GroupSnapshot) -> bool {
        group.crontab_name().is_some() && self.groups.len() > 1
    }

    fn skipped_groups(&self) -> Option<Problem> {
        let skipped = Vec::from_iter(self.groups.iter().filter(|group| group.is_skipped));
        let first = skipped.first()?.name();
        let summary = format!("The check did not reach {}", counted(number(skipped.len()), "group"));
        let cause = format!(
            "The other groups took all its time, so only the failed and overdue jobs among these are reported. The first is {first}."
        );
        let advice = "Check one with `taskrunner problems --group`, and delete those that are gone for good with `taskrunner forget`.";
        Some(Problem::warning(ProblemKind::Unreadable, summary).cause(cause).advice(advice))
    }
}
