//! A queue as its rules see it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::action::QueueAction;
use super::outcomes::Check;
use crate::base::text::{counted, number};
use crate::election::Leader;
use crate::runner::model::{QueueDetails, Stats};

pub(super) struct QueueView<'a> {
    pub(super) group: &'a str,
    /// How a summary begins: `Queue shop / mails`.
    pub(super) subject: String,
    pub(super) leader: Option<&'a Leader>,
    pub(super) stats: &'a Stats,
    pub(super) details: &'a QueueDetails,
    pub(super) stuck_after: Duration,
    pub(super) is_server_full: bool,
}

impl QueueView<'_> {
    pub(super) fn now(&self) -> SystemTime {
        self.details.now.unwrap_or(UNIX_EPOCH)
    }

    pub(super) fn check(&self) -> Check {
        Check { now: self.now(), stuck_after: self.stuck_after }
    }

    /// Zero for a time that has yet to come.
    pub(super) fn age(&self, time: SystemTime) -> Duration {
        self.check().age(time)
    }

    pub(super) fn ago(&self, age: Duration) -> Option<SystemTime> {
        self.details.now?.checked_sub(age)
    }

    /// The time, if it is too long ago.
    pub(super) fn too_late(&self, due: Option<SystemTime>) -> Option<SystemTime> {
        due.filter(|due| self.now().duration_since(*due).is_ok_and(|late| late >= self.stuck_after))
    }

    /// The tasks that wait for a worker or a limit.
    pub(super) fn backlog(&self) -> u64 {
        self.stats.waiting + self.stats.limited
    }

    /// Only a Go leader has no token.
    pub(super) fn is_led_by_go(&self) -> bool {
        self.leader.is_some_and(|leader| leader.token.is_none())
    }

    /// Go instances have no record, so they are not counted.
    pub(super) fn has_only_go_instances(&self) -> bool {
        self.is_led_by_go() && self.stats.instances == 0
    }

    pub(super) fn command(&self, action: QueueAction<'_>) -> String {
        action.command(self.group, &self.stats.queue)
    }
}

/// `1 task` or `1,200 tasks`.
pub(super) fn tasks(count: u64) -> String {
    counted(number(count), "task")
}
