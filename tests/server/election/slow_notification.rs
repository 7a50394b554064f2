//! A slow `on_demote` that only notifies costs a term only if another instance can do the job.

use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::{expire, leads, term_of};
use harness::{CAP, Server, wait_until};
use taskrunner::election::{Elector, ErrorKind, RenewErrorPolicy};

#[test]
#[ignore = "slow"]
fn after_a_lost_lease_a_lone_instance_resumes_its_job_when_on_demote_returns() {
    let server = Server::start();
    let (unblock, blocked) = unbounded::<()>();
    let (started, works) = unbounded();
    let (failed, errors) = unbounded();
    let elector = Elector::builder(server.url(), "lone")
        .renew_error(RenewErrorPolicy::Retry)
        .wait_for_callbacks(false)
        .on_promote(|_| ())
        .on_demote(move |_| _ = blocked.recv_timeout(2 * CAP))
        .on_error(move |error| _ = failed.send(error.kind()))
        .lead(move |leadership| Ok(started.send(leadership.token())?))
        .start()
        .expect("valid options");
    let first = leads(&elector);
    assert_eq!(works.recv_timeout(CAP), Ok(first.token()));

    expire(&mut server.admin(), elector.key());
    wait_until(|| !first.is_valid());
    let waiting = leads(&elector);
    // A standby that died long ago does not count.
    server.command(&["HSET", &term_of(elector.key()), "standby:3", "1000 11000 dead"]);

    // Beside a live standby, the term would end with this report.
    while errors.recv_timeout(CAP).expect("the wait is reported") != ErrorKind::Overrun {}
    thread::sleep(Duration::from_millis(1500));
    drop(unblock);
    assert_eq!(works.recv_timeout(CAP), Ok(waiting.token()));
}

#[test]
#[ignore = "slow"]
fn a_standby_takes_over_while_on_demote_holds_up_the_job() {
    let server = Server::start();
    let (unblock, blocked) = unbounded::<()>();
    let builder = || Elector::builder(server.url(), "pair").wait(Duration::from_millis(200));
    let stuck = builder()
        .wait_for_callbacks(false)
        .on_promote(|_| ())
        .on_demote(move |_| _ = blocked.recv_timeout(2 * CAP))
        .lead(|_| Ok(()))
        .start()
        .expect("valid options");
    leads(&stuck).fail("a fault");
    leads(&stuck);

    leads(&builder().start().expect("valid options"));
    drop(unblock);
}
