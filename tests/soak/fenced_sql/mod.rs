//! The guide's recipes for SQL databases. `tests/scripts/check_fences.sh` provides the programs that these tests need.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

mod database;
mod faults;
mod group;
mod guide;
mod hangs;
mod instance;
mod parallel;
mod programs;

use database::Engine;

const TASKRUNNER: &str = env!("CARGO_BIN_EXE_taskrunner");

/// Declares a test for each of these functions of `faults`: first those for every database, then those for this one.
macro_rules! tests {
    ($module:ident, $engine:ident: $($own:ident)*) => {
        tests!(@ $module, $engine:
            writes_resume_after_each_kill
            a_leader_that_froze_before_its_transaction_is_rejected
            writes_resume_after_a_standby_has_led_on_the_old_primary
            writes_resume_on_an_empty_redis_whose_clock_is_behind
            without_the_fence_a_former_leader_commits
            $($own)*
        );
    };
    (@ $module:ident, $engine:ident: $($test:ident)*) => {
        mod $module {$(
            #[test]
            fn $test() {
                super::faults::$test(super::Engine::$engine);
            }
        )*}
    };
}

tests! { postgres, Postgres:
    a_leader_that_freezes_inside_its_transaction_is_rolled_back
    a_client_that_stops_reading_a_result_is_rolled_back
    without_the_fence_a_number_is_issued_twice
}

tests! { mariadb, MariaDb:
    a_leader_that_freezes_inside_its_transaction_is_rolled_back
    a_client_that_stops_reading_a_result_is_rolled_back
    without_the_fence_a_number_is_issued_twice
}

tests! { sqlite, Sqlite:
    a_leader_that_freezes_inside_its_transaction_blocks_the_others_until_it_wakes
}
