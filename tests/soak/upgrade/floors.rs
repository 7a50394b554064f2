//! The release exceeds a floor that this build has stored. `tests/server/formats/election.rs` has the other direction.

use harness::electors::{expire, key_of, term_of};
use harness::{CAP, Server, wait_until};
use taskrunner::election::{Elector, WorkResult};

use super::fleet::MixedGroup;
use super::ledger::Build;
use super::{GROUP, create_users};

/// A day in µs, so the server's clock does not catch up with such a token.
const AHEAD: u64 = 86_400_000_000;

#[test]
fn the_release_leads_above_a_fence_that_has_rejected_this_build() -> WorkResult {
    let server = Server::start();
    create_users(&server, "");
    let elector = Elector::builder(server.url(), GROUP).ttl(20 * CAP).wait(20 * CAP).start()?;
    let leadership = elector.wait_for_leadership(CAP)?;
    // This holds back the release of the lease, which would turn the floor into the last token.
    let _guard = leadership.hold_release()?;
    let highest = leadership.token() + AHEAD;
    assert!(leadership.check_token(highest).is_err());
    wait_until(|| server.command(&["HEXISTS", &term_of(&key_of(GROUP)), "floor"]).int() == 1);
    expire(&mut server.admin(), &key_of(GROUP));

    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);
    let (token, _) = fleet.wait(|ledger| ledger.leader().ok_or("nobody leads"));
    assert!(token > highest);
    Ok(())
}
