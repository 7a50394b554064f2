//! The scripts' budgets, and the numbers that Rust and Lua share. A script uses them by name, and the build puts in their values.

#![allow(
    dead_code,
    reason = "only the build uses the list, and only the feature `runner` the queue's numbers"
)]

macro_rules! constants {
    ($($(#[$doc:meta])* $name:ident: $type:ty = $value:expr;)*) => {
        $($(#[$doc])* pub(crate) const $name: $type = $value;)*

        /// The name and value of each.
        pub(crate) const ALL: &[(&str, u64)] = &[$((stringify!($name), $name as u64)),*];
    };
}

const HOUR_MS: u64 = 60 * 60 * 1000;
const DAY_MS: u64 = 24 * HOUR_MS;

constants! {
    /// Every token is below this. Lua and many JSON readers are exact up to there.
    TOKEN_LIMIT: u64 = (1 << 53) - 1;
    /// The largest token that a group takes over from elsewhere. It leaves room below the limit for all later terms.
    HIGHEST_FLOOR: u64 = 9_000_000_000_000_000;
    /// The longest ttl. A standby assumes it for a lease without an expiry.
    LONGEST_LEASE_MS: u64 = DAY_MS;
    /// How many terms, and how many runs, a group keeps.
    RING_SIZE: u64 = 50;
    /// How many standbys a group records. `slots.lua` lists their fields.
    STANDBY_SLOTS: usize = 32;
    /// Work without an end has recovered after this long, however long it took to fail before.
    LONGEST_TRIAL_US: u64 = 1000 * HOUR_MS;
    /// The ages between which a volunteer's answer counts. A younger one may only show that a shared fault has just ended,
    /// and an older one may be from a standby that has gone. A leader's request counts up to the same age.
    YOUNGEST_VOLUNTEER_MS: u64 = 10_000;
    OLDEST_VOLUNTEER_MS: u64 = 60_000;

    /// After an outage, a running job has a quarter of its ttl to take the lease back, but no more than this. That covers a
    /// renewal that still hangs, and the pause before the next.
    LONGEST_TAKE_BACK_MS: u64 = 3000;

    // `election/rules/succession.rs` explains these.
    RESERVATION_MS: u64 = 250;
    RESERVED_RETRY_MS: u64 = 50;
    OUTAGE_RESERVATION_MS: u64 = 5000;
    UNSTABLE_TERMS: usize = 5;
    UNSTABLE_PERIOD_US: u64 = 1000 * HOUR_MS;
    SHORT_TERM_US: u64 = 60_000_000;
    TERMS_PER_TURN: usize = 20;

    // A script blocks the whole server, so it stops when it has spent a budget, and leaves the rest to the next call.
    /// How many bytes of tasks a script reads or moves.
    BUDGET_BYTES: usize = 1 << 20;
    /// How many tasks it moves or checks.
    BUDGET_TASKS: usize = 500;
    /// How many tasks a purge or a clean-up ends.
    END_BUDGET_TASKS: usize = 250;
    /// How many entries or members it examines in a search.
    BUDGET_ENTRIES: usize = 1000;
    /// The same for a search that only compares ids.
    FIND_BUDGET_ENTRIES: usize = 2000;
    /// How many bytes it reads to look up a list of delayed tasks.
    LOOK_UP_BUDGET_BYTES: usize = 1 << 19;
    /// How many bytes it reads to cancel a list of tasks.
    CANCEL_BUDGET_BYTES: usize = 1 << 18;
    /// How many bytes it reads in a search for refused payloads, which every idle instance repeats.
    REFUSED_BUDGET_BYTES: usize = 1 << 18;
    /// It reads several tasks with one command only after a reply with fewer bytes than this.
    SMALL_READ_BYTES: usize = 1 << 15;
    /// How many tasks it then reads at most with one command.
    MAX_READ_COUNT: usize = 16;
    /// How many more bytes it reads to replace coalescing tasks than the new tasks have brought.
    REPLACE_BUDGET_BYTES: usize = 4 * BUDGET_BYTES;
    /// How many lanes it revisits, and how many due timers it runs.
    TIMER_BUDGET_LANES: usize = 200;
    /// How many steps it takes from each end of a line to find a task's place.
    PLACE_BUDGET_STEPS: usize = 100;
    /// How many lines it samples in the order of their names, and how many of the permits that have been held for longest.
    SAMPLE_BUDGET_LINES: usize = 100;
    /// How many records it reads at once to find unfinished batches.
    SAMPLE_BUDGET_RECORDS: usize = 500;
    /// How many fields it scans for the names of schedules.
    SAMPLE_BUDGET_FIELDS: usize = 2000;
    /// Among how many retries with the same due time it searches for one task.
    SEARCH_BUDGET_RETRIES: usize = 4096;
    /// How many of one task's indexed entries it tries.
    SEARCH_BUDGET_ENTRIES: usize = 100;
    /// How many gaps between pending entries it searches for entries that were acknowledged but not deleted.
    SEARCH_BUDGET_GAPS: usize = 100;
    /// How many more finished tasks it deletes than it adds, so that a lower limit takes effect.
    PRUNE_BUDGET_TASKS: usize = 100;
    /// How many delayed tasks it lists.
    LIST_BUDGET_TASKS: usize = 300;
    /// How many delayed tasks that are about to be due it reads ahead, and how many bytes of them.
    UPCOMING_BUDGET_TASKS: usize = 32;
    UPCOMING_BUDGET_BYTES: usize = 1 << 14;
    /// How many pending entries Redis may walk past while the script hands entries back.
    RETURN_BUDGET_STEPS: usize = 1_000_000;

    /// How long a coalescing key's last run is kept for tasks whose key no instance could read yet.
    KEYLESS_WAIT_MS: u64 = 2 * HOUR_MS;
    /// How much of a finished task's message is kept.
    FINISHED_MESSAGE_BYTES: usize = 8192;
    /// How many values `end_runs.lua` gets for each task.
    VALUES_PER_TASK: usize = 8;

    /// How long an open batch is kept after its last change. Its expiry therefore tells when that was.
    OPEN_BATCH_LASTS_MS: u64 = DAY_MS;
    /// The same for a batch that is sealed but unfinished.
    SEALED_BATCH_LASTS_MS: u64 = 30 * DAY_MS;
    /// The same for a task's progress, checkpoint and crashes.
    RUN_RECORD_LASTS_MS: u64 = 30 * DAY_MS;

    /// The scores of stored schedules that have no next occurrence, and of paused ones. Both are later than any time.
    NEVER_DUE_SCORE: u64 = 900_000_000_000_000;
    PAUSED_SCORE: u64 = NEVER_DUE_SCORE + 1;

    // The two rings of a queue's history.
    HOUR_STEP_SECONDS: u64 = 60;
    HOUR_STEPS: u64 = 60;
    DAY_STEP_SECONDS: u64 = 600;
    DAY_STEPS: u64 = 144;
    /// The length of the steps in which a task's runs are counted.
    TASK_STEP_SECONDS: u64 = 600;
    /// How many causes a task's streak counts.
    MAX_STREAK_CAUSES: usize = 5;
    /// How many keys of a task are reported as failing.
    MAX_KEY_STREAKS: usize = 10;
}
