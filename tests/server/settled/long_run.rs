//! A renewal fails during a run of `every`, which is inside one long call. The term ends, but the run still
//! holds the lease.

use std::time::Duration;

use harness::electors::{SAFE_TTL, leads, renews};
use harness::{CAP, Gate, Server, wait_until};
use taskrunner::election::{
    Builder, Elector, ErrorKind, Leadership, Reason, RedisStore, RenewErrorPolicy, Shards, group_status,
};
use taskrunner::runner::{Monitor, ProblemKind};

/// As a period, it does not end during a test.
const DECADE: Duration = Duration::from_secs(3650 * 86400);

fn builder(server: &Server) -> Builder {
    Elector::builder(server.url(), "billing").ttl(SAFE_TTL)
}

/// Makes Redis refuse scripts until a renewal has failed. The lease stays.
fn fail_a_renewal(server: &Server, elector: &Elector) {
    server.command(&["ACL", "SETUSER", "default", "-@scripting"]);
    wait_until(|| elector.status().last_error.is_some());
    server.command(&["ACL", "SETUSER", "default", "+@all"]);
}

fn holder(server: &Server) -> Option<String> {
    group_status(&server.url(), "billing").expect("it answers").lease.leader.map(|leader| leader.id)
}

/// The advice of each problem about a job that has not stopped.
fn overruns(server: &Server) -> Vec<String> {
    let snapshot =
        Monitor::new(RedisStore::open(&server.url()).expect("a valid URL")).snapshot().expect("it answers");
    let hung = snapshot.problems().into_iter().filter(|problem| problem.kind == ProblemKind::Hung);
    hung.map(|problem| problem.advice).collect()
}

#[test]
#[ignore = "slow"]
fn the_run_holds_the_lease_until_it_ends_and_is_not_repeated() {
    let (server, gate) = (Server::start(), Gate::new());
    let passing = gate.clone();
    let one =
        builder(&server).name("web-1").every(DECADE, move |_| passing.pass()).start().expect("good options");
    let term = leads(&one);
    let two =
        builder(&server).every(DECADE, |_| panic!("the run is repeated")).start().expect("good options");

    gate.hold(|| {
        fail_a_renewal(&server, &one);
        assert_eq!(one.on_demote().recv_timeout(CAP).expect("a demotion").reason, Reason::RenewError);
        wait_until(|| one.status().overrun.is_some());
        let overran_at = one.status().renewed_at;
        wait_until(|| one.status().renewed_at > overran_at || term.lease_remaining().is_zero());

        assert_eq!(holder(&server).as_deref(), Some(one.id()));
        assert_eq!(one.health().expect_err("the run overruns").kind(), ErrorKind::Overrun);
        let advice = overruns(&server);
        assert!(matches!(&advice[..], [only] if only.contains("restart web-1")), "{advice:?}");
    });

    leads(&two);
    assert!(group_status(&server.url(), "billing").expect("it answers").last_success.is_some());
    assert!(one.health().is_ok() && overruns(&server).is_empty());
}

#[test]
#[ignore = "slow"]
fn a_lease_that_has_expired_is_taken_back_for_the_run() {
    let (server, gate) = (Server::start(), Gate::new());
    let passing = gate.clone();
    let one = builder(&server).every(DECADE, move |_| passing.pass()).start().expect("good options");
    gate.hold(|| {
        server.command(&["ACL", "SETUSER", "default", "-@scripting"]);
        wait_until(|| server.command(&["EXISTS", one.key()]).int() == 0);
        server.command(&["ACL", "SETUSER", "default", "+@all"]);

        wait_until(|| holder(&server).as_deref() == Some(one.id()));
        assert!(!one.is_leader());
    });
}

#[test]
#[ignore = "slow"]
fn the_overrun_of_a_shard_names_its_instance() {
    let (server, gate) = (Server::start(), Gate::new());
    let passing = gate.clone();
    let builder = Shards::builder(server.url(), "billing", ["a"]).ttl(SAFE_TTL).name("web-1");
    let work = move |_: &str, leadership: Leadership| {
        leadership.step_down();
        passing.pass()
    };
    let _shards = builder.lead(work).start().expect("good options");
    gate.hold(|| wait_until(|| overruns(&server).iter().any(|advice| advice.contains("restart web-1"))));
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
