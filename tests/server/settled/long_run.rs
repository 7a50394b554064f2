//! A renewal fails during a run of `every`, which is inside one long call. By default the term ends. A run that cannot stop in
//! time needs `RenewErrorPolicy::Retry`, and the overrun's message says so.

use std::time::Duration;

use harness::electors::{MS, SAFE_TTL, leads, renews};
use harness::{CAP, Gate, Server, wait_until};
use taskrunner::election::{Builder, Elector, ErrorKind, Leadership, Reason, RenewErrorPolicy, group_status};

/// As a period, it does not end during a test.
const DECADE: Duration = Duration::from_secs(3650 * 86400);

fn builder(server: &Server) -> Builder {
    Elector::builder(server.url(), "billing").ttl(SAFE_TTL).grace_period(100 * MS)
}

/// Makes Redis refuse scripts until a renewal has failed. The lease stays.
fn fail_a_renewal(server: &Server, elector: &Elector) {
    server.command(&["ACL", "SETUSER", "default", "-@scripting"]);
    wait_until(|| elector.status().last_error.is_some());
    server.command(&["ACL", "SETUSER", "default", "+@all"]);
}

/// The message of the overrun that follows a failed renewal.
fn overrun_of(set_job: impl FnOnce(Builder, Gate) -> Builder) -> String {
    let (server, gate) = (Server::start(), Gate::new());
    let elector = set_job(builder(&server), gate.clone()).start().expect("good options");
    let mut message = String::new();
    gate.hold(|| {
        fail_a_renewal(&server, &elector);
        assert_eq!(elector.on_demote().recv_timeout(CAP).expect("a demotion").reason, Reason::RenewError);
        let mut errors = std::iter::from_fn(|| elector.on_error().recv_timeout(CAP).ok());
        message = errors.find(|error| error.kind() == ErrorKind::Overrun).expect("an overrun").to_string();
    });
    message
}

#[test]
#[ignore = "slow"]
fn by_default_the_term_ends_and_the_overrun_advises_retry() {
    let message = overrun_of(|builder, gate| builder.every(DECADE, move |_| gate.pass()));
    assert!(message.contains("renew_error(RenewErrorPolicy::Retry)"), "{message}");
}

#[test]
#[ignore = "slow"]
fn the_overrun_of_other_leader_work_does_not_speak_of_runs() {
    let message = overrun_of(|builder, gate| builder.lead(move |_| gate.pass()));
    assert!(!message.contains("every()"), "{message}");
}

#[test]
#[ignore = "slow"]
fn with_retry_the_run_keeps_its_term_and_succeeds() {
    let (server, gate) = (Server::start(), Gate::new());
    let passing = gate.clone();
    let job = move |leadership: Leadership| {
        passing.pass()?;
        Ok(leadership.check()?)
    };
    // The retries have half of this ttl, which is enough on a busy machine.
    let builder = builder(&server).ttl(2 * SAFE_TTL).renew_error(RenewErrorPolicy::Retry);
    let elector = builder.every(DECADE, job).start().expect("good options");
    let leadership = leads(&elector);
    gate.hold(|| {
        fail_a_renewal(&server, &elector);
        renews(&elector, 1);
    });
    wait_until(|| group_status(&server.url(), "billing").expect("it answers").last_success.is_some());
    assert!(leadership.is_valid());
}
