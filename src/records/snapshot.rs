//! What a record means at the moment when it was read. No I/O.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::entries::{RunRecord, TermEnd, TermFailure, TermRecord, parse_time};
use super::job_state::JobState;
use super::standby::{Standby, live_standbys, standby_metrics};
use super::streak::FailedTerms;
use crate::election::store::record::{KEPT, RawRecord, ring_field};
use crate::election::store::standbys::slot_fields;
use crate::election::store::strict::PARKED_PREFIX;
use crate::election::{GroupKind, Inspection, Leader, parse_token, render_gauges};
use crate::redis::shortened;

const MAX_CLOCK_ERROR: Duration = Duration::from_secs(60 * 60);

/// The state of a group in its store. Times are by the store's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupStatus {
    /// The group's name. In a [list](super::groups), it is `None` if only Go instances or older versions took part.
    pub name: Option<String>,
    /// What the group is used for, if an instance has recorded that.
    pub kind: Option<GroupKind>,
    /// Whether the store has a lease or a record of this group, or instances that share its shards or died doing so.
    pub exists: bool,
    /// When this status was read. It is the local time if the Redis user may not call `TIME`.
    pub now: SystemTime,
    /// The lease and its holder.
    pub lease: Inspection,
    /// When the current term began. `None` if nobody leads, or a Go instance does.
    pub leader_since: Option<SystemTime>,
    /// The latest term whose job failed or hung. It stays after another instance has taken over.
    pub last_failure: Option<TermFailure>,
    pub(crate) failed_terms: Option<FailedTerms>,
    /// The run that started last. It may still be running.
    pub last_run: Option<RunRecord>,
    /// When the last successful run ended.
    pub last_success: Option<SystemTime>,
    /// The last due time of the schedule that was completed or skipped.
    pub last_due: Option<SystemTime>,
    /// The next due time, as the last leader announced it. It is in the past if the job is overdue.
    pub next_due: Option<SystemTime>,
    /// The schedule that the last leader followed, such as `0 3 * * * Europe/Berlin` or `every 15m`.
    pub schedule: Option<String>,
    /// Since when the schedule has been [paused](crate::election::control_job).
    pub paused_since: Option<SystemTime>,
    /// For the command line: since when a standby has had another schedule or command than the leader, and what differs.
    #[doc(hidden)]
    pub disagreement: Option<(SystemTime, String)>,
    #[doc(hidden)]
    pub job: JobState,
    /// Why the group could not be read, in which case only its lease key is known. Only a `Monitor` lists such groups.
    pub error: Option<String>,
    /// The live candidates that do not lead, sorted by id; at most [`Standby::MAX_LISTED`]. Go instances and older
    /// releases are not listed. One that has stopped or crashed disappears within two ttls.
    pub standbys: Vec<Standby>,
}

impl GroupStatus {
    /// Whether a run has succeeded within `max_age` before this status was read.
    #[must_use]
    pub fn has_succeeded_within(&self, max_age: Duration) -> bool {
        self.last_success.is_some_and(|at| self.now.duration_since(at).unwrap_or_default() <= max_age)
    }

    /// For the command line: a [disagreement](Self::disagreement) that has outlasted a deploy's minute.
    #[doc(hidden)]
    #[must_use]
    pub fn lasting_disagreement(&self) -> Option<&(SystemTime, String)> {
        self.disagreement.as_ref().filter(|(since, _)| *since + Duration::from_secs(60) <= self.now)
    }

    /// The last success, the next due time and the standbys, in the text format of Prometheus.
    #[must_use]
    pub fn metrics(&self) -> String {
        let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        let success = (
            "taskrunner_job_last_success_timestamp_seconds",
            "When the last successful run on any instance ended, or 0.",
            self.last_success.map_or(0.0, seconds),
        );
        let due = self.next_due.map(|due| {
            ("taskrunner_job_next_due_timestamp_seconds", "When the next run is due.", seconds(due))
        });
        render_gauges(self.label(), [success].into_iter().chain(due)) + &self.standby_metrics()
    }

    /// Empty for a sharded or unreadable group, where a count of zero would be wrong.
    pub(crate) fn standby_metrics(&self) -> String {
        if self.error.is_some() || self.kind == Some(GroupKind::Shards) {
            return String::new();
        }
        standby_metrics(self.label(), &self.standbys)
    }

    /// The status of the sharded group with the same name.
    #[cfg(feature = "runner")]
    pub(crate) fn as_sharded(&self) -> Self {
        let mut record = RawRecord { time: None, holder: None, remaining: None, fields: Default::default() };
        record.mark_sharded(self.label().to_owned());
        Self { now: self.now, ..record.status(&self.lease.key, None) }
    }

    fn label(&self) -> &str {
        self.name.as_ref().unwrap_or(&self.lease.key)
    }
}

/// The recent terms and runs of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The group's state at the same moment.
    pub status: GroupStatus,
    /// The last 50 terms, newest first.
    pub terms: Vec<TermRecord>,
    /// The last 50 runs, newest first.
    pub runs: Vec<RunRecord>,
}

/// The fields that [`RawRecord::status`] needs.
pub(crate) fn status_fields() -> Vec<String> {
    fields_without_standbys().into_iter().chain(slot_fields().flatten()).collect()
}

/// Enough for an update, and for the status of a crontab's job.
pub(crate) fn fields_without_standbys() -> Vec<String> {
    let names = "name kind token holder since metadata metadata_by failure streak \
        run run_by run_seen runs last_run last_success last_due next_due revision \
        last_output schedule command declared_by announced paused resumed run_request abort hung disagreement";
    names.split(' ').map(str::to_owned).collect()
}

/// The fields that [`RawRecord::history`] needs.
pub(crate) fn history_fields() -> Vec<String> {
    let rings = (0..KEPT).flat_map(|number| ["term", "run", "output"].map(|ring| ring_field(ring, number)));
    rings.chain(status_fields()).chain(["terms".to_owned()]).collect()
}

impl RawRecord {
    pub(crate) fn status(&self, key: &str, name: Option<&str>) -> GroupStatus {
        let token = self.current_token();
        let holder = self.holder.as_deref().filter(|holder| !holder.starts_with(PARKED_PREFIX));
        let metadata =
            self.field("metadata").filter(|_| self.field("metadata_by") == holder).map(str::to_owned);
        let leader = holder.map(|id| Leader { id: shortened(id).to_string(), token, metadata });
        let is_job = ["runs", "next_due", "run"].iter().any(|name| self.field(name).is_some());
        let kind = match self.field("kind").and_then(GroupKind::parse) {
            Some(GroupKind::Election) | None if is_job => Some(GroupKind::Job),
            kind => kind,
        };
        let (paused_since, job) = (self.time_in("paused"), self.job_state());
        let obeys_pause = job.is_obeyed_by(leader.as_ref());
        let leader_since = token.and(self.time_in("since"));
        GroupStatus {
            name: name.or(self.field("name")).map(str::to_owned),
            kind,
            exists: self.exists(),
            now: self.now(),
            lease: Inspection { key: key.to_owned(), leader, remaining: self.remaining },
            leader_since,
            failed_terms: self.field("streak").and_then(|it| FailedTerms::parse(it, leader_since)),
            last_failure: self.field("failure").and_then(TermFailure::parse),
            last_run: self.last_run(),
            // The store's clock was far ahead, and such a success would hide all later failures.
            last_success: self.last_success().filter(|at| *at < self.now() + MAX_CLOCK_ERROR),
            last_due: self.time_in("last_due"),
            next_due: self
                .time_in("next_due")
                .filter(|due| !(obeys_pause && paused_since.is_some()) && Some(*due) > job.resumed_at),
            schedule: self.field("schedule").filter(|it| !it.is_empty()).map(str::to_owned),
            paused_since,
            disagreement: self.disagreement(),
            job,
            error: None,
            standbys: live_standbys(self, self.now()),
        }
    }

    /// A sharded group has no term key of its own that could name it.
    pub(crate) fn mark_sharded(&mut self, name: String) {
        self.fields.extend([("name".to_owned(), name), ("kind".to_owned(), GroupKind::Shards.to_string())]);
    }

    /// A group that was forgotten has only its token.
    pub(crate) fn exists(&self) -> bool {
        self.holder.is_some() || self.fields.keys().any(|name| name != "token")
    }

    pub(crate) fn history(&self, key: &str, name: &str) -> History {
        let current = self.current_token();
        let mut terms: Vec<_> = self.ring("term").filter_map(|it| TermRecord::parse(it, current)).collect();
        // Older versions leave only their latest term. So do shards, which record no reason for its end.
        if let Some(latest) = self.latest_term().filter(|term| term.end.is_none() || !key.contains(":shard:"))
            && terms.first().is_none_or(|newest| newest.token != latest.token)
        {
            terms.insert(0, latest);
            terms.truncate(KEPT as usize);
        }
        let runs = self.ring("run").filter_map(|it| RunRecord::parse(it, current));
        let runs = runs.map(|run| self.with_output(&ring_field("output", run.number), run)).collect();
        History { status: self.status(key, Some(name)), terms, runs }
    }

    pub(crate) fn now(&self) -> SystemTime {
        let local = || u64::try_from(UNIX_EPOCH.elapsed().ok()?.as_micros()).ok();
        UNIX_EPOCH + Duration::from_micros(self.time.or_else(local).unwrap_or(0))
    }

    /// The token of the term that holds the lease.
    pub(crate) fn current_token(&self) -> Option<u64> {
        self.holder.as_ref().filter(|holder| !holder.starts_with(PARKED_PREFIX)).and(self.latest_token())
    }

    /// The token of the latest term, even if that has ended. `None` while a Go instance holds the lease.
    pub(crate) fn latest_token(&self) -> Option<u64> {
        let is_latest = self.holder.is_none() || self.holder.as_deref() == self.field("holder");
        self.field("token").filter(|_| is_latest).and_then(parse_token)
    }

    pub(crate) fn last_run(&self) -> Option<RunRecord> {
        Some(
            self.with_output("last_output", RunRecord::parse(self.field("last_run")?, self.current_token())?),
        )
    }

    /// An output begins with the number of its run, since older versions overwrite only the run.
    fn with_output(&self, field: &str, run: RunRecord) -> RunRecord {
        let output = self.field(field).and_then(|it| it.strip_prefix(&format!("{} ", run.number)));
        RunRecord { output: output.unwrap_or_default().to_owned(), ..run }
    }

    pub(crate) fn count(&self, name: &str) -> u64 {
        self.field(name).and_then(parse_token).unwrap_or(0)
    }

    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(String::as_str)
    }

    pub(crate) fn time_in(&self, name: &str) -> Option<SystemTime> {
        self.field(name).and_then(parse_time)
    }

    /// Older versions record only when a completed `once_per` run was requested, in the field `run`. That counts as a
    /// success unless the run is in the log, which knows whether it failed and was merely marked as done. The start
    /// of the next run stores this result, and notes in `run_seen` that it has.
    pub(crate) fn last_success(&self) -> Option<SystemTime> {
        let is_logged = self.field("run") == self.field("run_seen")
            || self.last_run().is_some_and(|run| Some(&*run.instance) == self.field("run_by"));
        self.time_in("last_success").max(self.time_in("run").filter(|_| !is_logged))
    }

    fn latest_term(&self) -> Option<TermRecord> {
        Some(TermRecord {
            instance: self.field("holder").filter(|holder| !holder.starts_with(PARKED_PREFIX))?.to_owned(),
            token: parse_token(self.field("token")?)?,
            started_at: self.time_in("since")?,
            ended_at: None,
            end: self.current_token().is_none().then_some(TermEnd::Unknown),
        })
    }

    /// The entries of the ring `term` or `run`, newest first.
    fn ring(&self, ring: &str) -> impl Iterator<Item = &str> {
        let numbers = (1..=self.count(&format!("{ring}s"))).rev().take(KEPT as usize);
        numbers.filter_map(move |number| self.field(&ring_field(ring, number)))
    }
}
