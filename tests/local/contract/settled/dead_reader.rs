//! A program has read promotions before, and now leaves one unread. Its reader may have died, or it may have stopped caring.
//! The term goes on, and the log says so in each such term.

use harness::electors::{leads, steady};

use super::*;

/// No renewal wakes it during the test.
fn start() -> Elector {
    steady(&MemoryStore::new()).ttl(HOUR).start().expect("valid options")
}

#[test]
#[ignore = "slow"]
fn each_term_whose_promotion_stays_unread_goes_on_with_one_warning() {
    in_own_process(|| {
        let logged = warnings();
        let elector = start();
        elector.on_promote().recv_timeout(CAP).expect("a promotion");
        for terms in 1..=2 {
            elector.step_down(Duration::ZERO).expect("the lease is released");
            let leadership = leads(&elector);
            wait_until(|| logged.with("still unread").len() == terms);
            assert!(leadership.is_valid() && elector.health().is_ok() && elector.on_error().is_empty());
        }
        elector.stop().expect("a clean stop");
        assert_eq!(logged.with("").len(), 2);
    });
}

#[test]
#[ignore = "slow"]
fn a_program_that_reads_every_promotion_or_none_is_not_warned() {
    in_own_process(|| {
        let logged = warnings();
        side_by_side([true, false], |reads| {
            let elector = start();
            let wait_for_term = || {
                if reads {
                    elector.on_promote().recv_timeout(CAP).expect("a promotion")
                } else {
                    leads(&elector)
                }
            };
            wait_for_term().step_down();
            // Beyond the documented 2 s.
            wait_for_term().sleep(2200 * MS).expect("it leads");
            elector.stop().expect("a clean stop");
        });
        assert_eq!(logged.with(""), [""; 0]);
    });
}
