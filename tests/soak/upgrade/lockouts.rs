//! The release answers this build's request for a volunteer. `tests/server/formats/lockouts.rs` has the other direction.

use harness::{CAP, Server};
use taskrunner::election::{Elector, RenewErrorPolicy, WorkResult};

use super::create_users;
use super::fleet::MixedGroup;
use super::instance::electors::{DIGEST, DIGEST_PERIOD};
use super::ledger::Build;

#[test]
fn a_leader_that_is_locked_out_makes_way_for_the_release() -> WorkResult {
    let server = Server::start();
    create_users(&server, "");
    // The lease outlasts the test, so only a volunteer can end the term.
    let leader = Elector::builder(server.url(), DIGEST)
        .ttl(20 * CAP)
        .grace_period(CAP)
        .renew_error(RenewErrorPolicy::Retry)
        .every(DIGEST_PERIOD, |_| Ok(()))
        .start()?;
    leader.wait_for_leadership(CAP)?;
    // The job needs this command for its record.
    server.command(&["ACL", "SETUSER", "default", "-pttl"]);

    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);
    fleet.wait(|ledger| ledger.has_latest_run(Build::Released).then_some(()).ok_or("the job has not moved"));
    Ok(())
}
