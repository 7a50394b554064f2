//! The only exceptions that the judge grants. Each quotes the guide.

use std::fmt;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Exception {
    page: &'static str,
    sentence: &'static str,
}

impl fmt::Display for Exception {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}, \"{}\"", self.page, self.sentence)
    }
}

macro_rules! exceptions {
    ($($name:ident = $page:literal: $sentence:literal;)*) => {
        $(pub(super) const $name: Exception = Exception { page: $page, sentence: $sentence };)*

        #[test]
        fn each_exception_is_in_the_guide() {
            $(assert!(
                include_str!(concat!("../../../../src/guide/", $page)).replace('\n', " ").replace("   ", " ").contains($sentence),
                "{}", $name
            );)*
        }
    };
}

exceptions! {
    LONG_CLEAN_UP = "guarantees.md": "Two jobs overlap only if that lease cannot be renewed";
    NO_PRIMARY = "failover.md": "Nobody is elected, and dispatching fails, until Sentinel or the cluster has promoted a replica.";
    ERASED_TASK = "lifecycle.md": "Tasks that Redis loses in a restart, failover or eviction are gone.";
    SILENT_INSTANCE = "lifecycle.md": "its process is paused, or cut off from Redis, for about the [reclaim delay](#crashes)";
    STOPPED_INSTANCE = "lifecycle.md": "`stop()` interrupts it, or it outlives the grace period";
    LOST_DELIVERY = "failover.md": "Its delivery or its acknowledgement";
    OUT_OF_SYNC = "failover.md": "if it promotes a replica that was out of sync, or if a primary without replicas goes on accepting writes";
    LOST_KEY = "failover.md": "The key of a lost task, so that a repeat adds it";
    REPEATED_FOLLOW_UP = "failover.md": "the task runs again and adds them";
    REPEATED_FINAL_TASK = "failover.md": "Members and the final task";
    INTERRUPTED_MOVE = "failover.md": "A failover of either primary during a move can lose any key of the slot";
    UNSTORED_RESULT = "schedulers.md": "if its process dies before Redis has the result";
    LOST_RESULT = "schedulers.md": "if Redis loses the result and no running instance knows it";
    RECENT_FAILURES = "problems.md": "must last a minute, and twice as long as the failed one";
}
