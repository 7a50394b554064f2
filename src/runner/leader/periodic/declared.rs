//! Finds the declared schedules that are due.
//!
//! The leader reads all of them only when their definitions have changed. In between it remembers when each is due.
//!
//! To *reconcile* is to apply the instances' declarations to the schedules in Redis. A schedule that no live instance declares
//! is *retired*.

use std::collections::{BTreeMap, HashSet};
use std::mem;
use std::time::Duration;

use super::planner::{NextLook, SchedulePlanner};
use crate::base::{Instant, millis};
use crate::runner::error::Error;
use crate::runner::leader::term::LeaderTerm;
use crate::runner::model::ScheduleRecord;
use crate::runner::store::{ChoreError, SCHEDULES_PER_CALL};

/// How soon the leader tries a schedule again that the server has refused.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The shortest time between two checks of the declarations, which cost the server several times as much as a read.
const RECONCILE_PAUSE: Duration = Duration::from_millis(250);
/// How long a retired schedule keeps its state.
pub(crate) const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);
/// For how long, in ms, a leader removes none: after a long pause of the whole group, instances first have to declare theirs.
pub(crate) const REMOVES_NONE_FOR: u64 = 5 * 60_000;
/// The time in the timetable of a schedule that needs a look now.
const AT_ONCE: u64 = 0;

/// What the leader remembers about the declared schedules.
#[derive(Debug, Default)]
pub(crate) struct DeclaredTimetable {
    /// When the declarations were last checked.
    pub(crate) reconciled_at: Option<Instant>,
    /// That check has found the marker of stored schedules.
    pub(super) has_stored: bool,
    /// When the next check is allowed, if the last look came too early for one.
    put_off_until: Option<Instant>,
    /// When the declarations were last applied, in Unix µs, if the definitions stay as they are until the next time.
    applied_at: Option<u64>,
    /// The version at which all schedules were last read.
    read_as_of: Option<DefinitionsVersion>,
    /// The server's time at the last look, in Unix ms.
    looked_at: u64,
    /// The bytes of the longest message at that version.
    longest_message: usize,
    /// When to look at each schedule, by name, in Unix ms. `u64::MAX` means never.
    timetable: BTreeMap<String, u64>,
    /// These are checked at each look, since resuming one changes no definition.
    paused: HashSet<String>,
}

/// While this stays the same, so do the definitions of the schedules.
#[derive(Clone, Copy, Debug, PartialEq)]
struct DefinitionsVersion {
    /// When the declarations were last applied, in Unix µs.
    applied_at: u64,
    /// How often the connections were interrupted. Each time may have been a failover, which can set the schedules back.
    interruptions: u64,
}

impl DeclaredTimetable {
    /// Whether this instance has just started, and is about to declare its schedules. Reconciling before that would retire
    /// them, and what the last leader has left would count as missed.
    pub(super) fn awaits_own_declaration(&self, term: &mut LeaderTerm<'_>) -> Result<bool, Error> {
        let is_new =
            self.reconciled_at.is_none() && term.chores.started_at.elapsed() < term.session.call_limit();
        let declares = term.chores.scheduled_queues.contains(&term.store().name);
        Ok(is_new && declares && !term.session.schedules().has_declared(&term.fence)?)
    }

    /// Has the server apply the declarations, unless it has just done so.
    pub(super) fn reconcile_if_due(&mut self, term: &mut LeaderTerm<'_>, now: Instant) -> Result<(), Error> {
        // The end of an instance may have prompted this look, so the check is only put off.
        self.put_off_until = self.reconciled_at.map(|at| at + RECONCILE_PAUSE).filter(|due_at| now < *due_at);
        if self.put_off_until.is_some() {
            return Ok(());
        }

        let found = term.session.schedules().reconcile(&term.fence)?;
        self.applied_at = found.applied_at;
        self.has_stored = found.has_stored;
        self.reconciled_at = Some(Instant::now());
        Ok(())
    }

    /// The time until the declarations need a check.
    pub(super) fn until_reconciling(&self, now: Instant) -> Duration {
        self.put_off_until.map_or(Duration::MAX, |due_at| due_at.saturating_duration_since(now))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.timetable.is_empty()
    }

    /// Runs those that are due, and returns when the first one needs a look. Times are in Unix ms.
    pub(crate) fn run(
        &mut self,
        term: &mut LeaderTerm<'_>,
        planner: &mut SchedulePlanner,
        now: u64,
        on_removed: impl Fn(&str),
    ) -> Result<u64, ChoreError> {
        let schedules = self.read_due(term, now)?;
        for (schedule, next_look) in planner.run(term, &schedules, now)? {
            match next_look {
                NextLook::Due(at) | NextLook::AwaitsLock(at) => self.look_again(schedule, at),
                NextLook::Changed => self.look_again(schedule, AT_ONCE),
                NextLook::Failed => self.look_again(schedule, now + millis(RETRY_AFTER)),
                NextLook::Suspended => self.suspend(schedule),
            }
        }
        self.remove_expired(term, &schedules, planner.leads_since.unwrap_or(now), now, on_removed)?;
        Ok(self.timetable.values().copied().min().unwrap_or(u64::MAX))
    }

    /// Reads the schedules that need a look at this time: all of them if their definitions may have changed, or if
    /// the clock was set back. Otherwise those that are due or were resumed. `now` is the server's time in Unix ms.
    ///
    /// Each one that it returns is `AT_ONCE` in the timetable, until the caller has looked at it and sets its next time.
    fn read_due(&mut self, term: &mut LeaderTerm<'_>, now: u64) -> Result<Vec<ScheduleRecord>, Error> {
        // Without a version, nothing shows that the definitions are unchanged.
        let version = self
            .applied_at
            .map(|applied_at| DefinitionsVersion { applied_at, interruptions: term.store().interruptions() });
        let was_set_back = now < mem::replace(&mut self.looked_at, now);
        let mut store = term.session.schedules();
        if version.is_none() || version != self.read_as_of || was_set_back {
            let all = store.read_all()?;
            self.timetable = all.iter().map(|schedule| (schedule.name.clone(), AT_ONCE)).collect();
            self.paused.clear();
            self.read_as_of = version;
            self.longest_message = all.iter().map(|schedule| schedule.message.len()).max().unwrap_or(0);
            return Ok(all);
        }

        let still_paused = store.paused_among(&Vec::from_iter(self.paused.iter().map(String::as_str)))?;
        for resumed in self.paused.extract_if(|name| !still_paused.contains(name)) {
            self.timetable.insert(resumed, AT_ONCE);
        }

        let due = self.timetable.iter().filter(|(_, at)| **at <= now).map(|(name, _)| name.as_str());
        let schedules = store.read_many(&Vec::from_iter(due), self.longest_message)?;
        // The due ones are replaced by those that were found, so deleted schedules are forgotten.
        self.timetable.retain(|_, at| *at > now);
        self.timetable.extend(schedules.iter().map(|schedule| (schedule.name.clone(), AT_ONCE)));
        Ok(schedules)
    }

    /// Notes that a schedule is paused or retired. [`remove_expired`](Self::remove_expired) sets a retired one's next look.
    fn suspend(&mut self, schedule: &ScheduleRecord) {
        if schedule.is_paused {
            self.paused.insert(schedule.name.clone());
        }
        if !schedule.is_retired {
            self.look_again(schedule, u64::MAX);
        }
    }

    fn look_again(&mut self, schedule: &ScheduleRecord, at: u64) {
        self.timetable.insert(schedule.name.clone(), at);
    }

    /// Removes those of these schedules that have been retired for long enough, and notes when the other retired ones will be.
    fn remove_expired(
        &mut self,
        term: &mut LeaderTerm<'_>,
        schedules: &[ScheduleRecord],
        leads_since: u64,
        now: u64,
        on_removed: impl Fn(&str),
    ) -> Result<(), ChoreError> {
        let mut expired = Vec::new();
        for schedule in schedules.iter().filter(|schedule| schedule.is_retired) {
            // For a retired schedule, `declared_at` is when it was retired.
            // A new leader also waits a while, so that instances can first declare their schedules again.
            let kept_until =
                schedule.declared_at.saturating_add(millis(KEPT_FOR)).max(leads_since + REMOVES_NONE_FOR);
            if now <= kept_until {
                self.look_again(schedule, kept_until.saturating_add(1));
            } else {
                expired.push(schedule);
            }
        }

        for part in expired.chunks(SCHEDULES_PER_CALL) {
            let removed = term.session.schedules().remove(&term.fence, part)?;
            for schedule in part {
                self.look_again(schedule, u64::MAX);
            }
            for name in removed {
                self.timetable.remove(&name);
                on_removed(&name);
            }
        }
        Ok(())
    }
}
