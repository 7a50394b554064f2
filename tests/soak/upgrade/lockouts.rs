//! The release answers this build's request for a volunteer. `tests/server/formats/lockouts.rs` has the other direction.

use harness::{CAP, Server};
use taskrunner::election::{Elector, RenewErrorPolicy, WorkResult};

use super::fleet::MixedGroup;
use super::ledger::Build;
use super::release_0_1_3::{DIGEST, PERIOD};
use super::{create_users, format, is_skipped_unless};

#[test]
fn a_leader_that_is_locked_out_makes_way_for_the_release() -> WorkResult {
    if is_skipped_unless(format() >= 10) {
        return Ok(());
    }
    let server = Server::start();
    create_users(&server, "");
    // The lease outlasts the test, so only a volunteer can end the term.
    let leader = Elector::builder(server.url(), DIGEST)
        .ttl(20 * CAP)
        .grace_period(CAP)
        .renew_error(RenewErrorPolicy::Retry)
        .every(PERIOD, |_| Ok(()))
        .start()?;
    leader.wait_for_leadership(CAP)?;
    // The job needs this command for its record.
    server.command(&["ACL", "SETUSER", "default", "-pttl"]);

    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);
    fleet.wait(|ledger| ledger.has_latest_run(Build::Released).then_some(()).ok_or("the job has not moved"));
    Ok(())
}
