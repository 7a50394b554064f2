//! Each build continues from the checkpoint that the other one has left.

use harness::{CAP, Server};
use taskrunner::election::{Elector, WorkResult};

use super::create_users;
use super::fleet::MixedGroup;
use super::instance::electors::GATEWAY;
use super::ledger::Build;

#[test]
fn a_checkpoint_is_handed_over_in_both_directions() -> WorkResult {
    let server = Server::start();
    create_users(&server, "");
    let start = || Elector::builder(server.url(), GATEWAY).ttl(CAP).start();
    let first = start()?;
    first.wait_for_leadership(CAP)?.save_checkpoint("saved")?;

    let mut fleet = MixedGroup::new(&server.url());
    fleet.add(Build::Released);
    first.stop()?;
    fleet.wait(|ledger| ledger.is_serving(Build::Released).then_some(()).ok_or("the service has not moved"));

    let last = start()?;
    fleet.stop_oldest();
    assert_eq!(last.wait_for_leadership(CAP)?.checkpoint()?.as_deref(), Some(&b"saved+"[..]));
    Ok(())
}
