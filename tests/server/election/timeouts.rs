//! A wait that times out says why.

use std::error::Error as _;

use harness::command_line::nowhere;
use harness::electors::{MS, follows, leads, long_lease};
use harness::{Server, wait_until};
use taskrunner::election::{Elector, Error, ErrorKind};

use crate::connections::logins::set_user;

fn start_failing(url: &str) -> Elector {
    let elector = long_lease(url, "group").wait(20 * MS).start().expect("good options");
    wait_until(|| elector.status().failing_since.is_some());
    elector
}

fn source_of_timeout(elector: &Elector) -> Option<Error> {
    let error = elector.wait_for_leadership(MS).expect_err("it does not lead");
    assert_eq!(error.kind(), ErrorKind::Timeout);
    error.source().map(|source| source.downcast_ref::<Error>().expect("an error of ours").clone())
}

#[test]
fn an_unreachable_server_is_the_source() {
    let source = source_of_timeout(&start_failing(&nowhere())).expect("a source");
    assert_eq!(source.kind(), ErrorKind::Transient, "{source}");
}

#[test]
fn a_refused_login_is_the_source_only_while_it_lasts() {
    let server = Server::start();
    let leader = long_lease(&server.url(), "group").start().expect("good options");
    leads(&leader);

    let elector = start_failing(&server.url().replace("//", "//svc:svc@"));
    let source = source_of_timeout(&elector).expect("a source");
    assert!(source.kind() == ErrorKind::Permanent && source.to_string().contains("WRONGPASS"), "{source}");

    // Its subscription is still refused, but that keeps nobody from leading.
    set_user(&server, "svc", &["~*", "resetchannels", "+@all"]);
    follows(&elector);
    wait_until(|| source_of_timeout(&elector).is_none());
}
