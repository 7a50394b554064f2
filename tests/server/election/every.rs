//! `every` on a real server: what a run costs, and faults of its record. `tests/local/every.rs` has its rules.

use std::thread;
use std::time::{Duration, UNIX_EPOCH};

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::{MS, SAFE_TTL, expect_listeners, key_of, leads, long_lease, store_at, term_of};
use harness::warnings::warnings;
use harness::{CAP, Gate, Proxy, Server, eventually, in_own_process, wait_until};
use taskrunner::election::{Builder, Elector, Operation, RunOutcome, group_status, history};

use crate::connections::logins::{rights, set_user};

/// As a period, it does not end during a test.
const DECADE: Duration = Duration::from_secs(3650 * 86400);

/// Starts an instance whose job succeeds. The channel gets a message for each run.
fn start(builder: Builder, period: Duration) -> (Elector, Receiver<()>) {
    let (ran, runs) = unbounded();
    (builder.every(period, move |_| Ok(ran.send(())?)).start().expect("good options"), runs)
}

fn wait_for_success(server: &Server) {
    wait_until(|| {
        group_status(&store_at(&server.url()), "report").expect("it answers").last_success.is_some()
    });
}

#[test]
fn a_run_takes_at_most_six_round_trips_and_nothing_is_sent_between_runs() {
    let server = Server::start();
    set_user(&server, "svc", &rights());
    let proxy = Proxy::to(&server);
    let url = proxy.url().replace("//", "//svc:svc@");
    let requests = || proxy.traffic().to_server.chunks;

    let (often, runs) = start(long_lease(&url, "report"), 100 * MS);
    expect_listeners(&mut server.admin(), often.key(), 1);
    (0..3).for_each(|_| runs.recv_timeout(CAP).expect("a run"));
    runs.try_iter().for_each(drop);
    let before = requests();
    (0..10).for_each(|_| runs.recv_timeout(CAP).expect("a run"));
    let (sent, runs) = (requests() - before, 10 + runs.len() as u64);
    assert!(sent <= 6 * runs, "{sent} requests for {runs} runs");
    often.stop().expect("a clean stop");

    let (rarely, _runs) = start(long_lease(&url, "report"), DECADE);
    wait_until(|| {
        group_status(&store_at(&url), "report").expect("it answers").schedule.as_deref()
            == Some("every 3650d")
    });
    expect_listeners(&mut server.admin(), rarely.key(), 1);
    // The election checks its lease once more after subscribing.
    eventually(CAP, || {
        let before = requests();
        thread::sleep(1000 * MS);
        (requests() == before).then_some(()).ok_or("it keeps sending")
    });
}

#[test]
fn while_the_record_cannot_be_read_the_job_waits_and_that_is_reported() {
    let (server, gate) = (Server::start(), Gate::new());
    let (proxy, passing) = (Proxy::to(&server), gate.clone());
    let builder =
        long_lease(&proxy.url(), "report").heartbeat(2000 * MS).on_promote(move |_| drop(passing.pass()));
    let (elector, runs) = start(builder, DECADE);
    // The election keeps its connections, and the record gets none.
    gate.hold(|| proxy.refuse(true));
    let leadership = leads(&elector);
    let errors = elector.on_error();
    for _ in 0..6 {
        assert_eq!(errors.recv_timeout(CAP).expect("an error").operation(), Some(Operation::Record));
    }
    assert!(runs.is_empty() && leadership.is_valid());

    proxy.refuse(false);
    runs.recv_timeout(CAP).expect("the job runs");
    assert!(leadership.is_valid());
}

#[test]
fn a_slow_record_does_not_count_against_the_heartbeat() {
    let (server, gate) = (Server::start(), Gate::new());
    let (proxy, passing) = (Proxy::to(&server), gate.clone());
    let builder =
        long_lease(&proxy.url(), "report").heartbeat(1500 * MS).on_promote(move |_| drop(passing.pass()));
    let (elector, runs) = start(builder, DECADE);
    // A call to the record times out after 2 s.
    gate.hold(|| proxy.hold());
    let leadership = leads(&elector);
    assert_eq!(elector.on_error().recv_timeout(CAP).expect("an error").operation(), Some(Operation::Record));

    proxy.pass();
    runs.recv_timeout(CAP).expect("the job runs");
    assert!(leadership.is_valid());
}

#[test]
#[ignore = "slow"]
fn a_job_with_a_short_ttl_goes_on_once_a_replica_has_died() {
    let servers = harness::Replicas::start(1);
    let builder = long_lease(&servers.master.url(), "report").ttl(3000 * MS).wait(1000 * MS);
    let (_elector, runs) = start(builder, 1000 * MS);
    runs.recv_timeout(CAP).expect("the job runs");
    servers.cut(0);
    (0..3).for_each(|_| runs.recv_timeout(CAP).expect("it runs again"));
}

#[test]
fn a_result_is_recorded_during_a_stop_once_redis_is_back() {
    let (server, gate) = (Server::start(), Gate::new());
    let (proxy, passing) = (Proxy::to(&server), gate.clone());
    let builder = long_lease(&proxy.url(), "report").every(DECADE, move |_| passing.pass());
    let elector = builder.start().expect("good options");
    let leadership = leads(&elector);
    thread::scope(|scope| {
        gate.hold(|| {
            proxy.refuse(true);
            proxy.reset_all();
            scope.spawn(|| elector.stop().expect("a clean stop"));
            leadership.sleep(CAP).expect_err("the term ends");
        });
        thread::sleep(500 * MS);
        proxy.refuse(false);
    });
    assert_eq!(
        history(&store_at(&server.url()), "report").expect("it answers").runs[0].outcome,
        RunOutcome::Succeeded
    );
}

#[test]
fn an_instance_does_not_repeat_its_run_after_redis_has_lost_its_data() {
    let server = Server::start();
    let (elector, runs) = start(long_lease(&server.url(), "report").ttl(SAFE_TTL).wait(10 * MS), DECADE);
    wait_for_success(&server);
    server.command(&["FLUSHALL"]);
    wait_for_success(&server);
    elector.stop().expect("a clean stop");
    assert_eq!(runs.len(), 1);
}

#[test]
fn a_success_far_in_the_future_does_not_stop_the_job() {
    let server = Server::start();
    let future = (UNIX_EPOCH.elapsed().expect("after 1970") + DECADE).as_micros().to_string();
    server.command(&[
        "HSET",
        &term_of(&key_of("report")),
        "run",
        &future,
        "last_due",
        &future,
        "next_due",
        &future,
    ]);
    let (_elector, runs) = start(long_lease(&server.url(), "report"), 100 * MS);
    (0..2).for_each(|_| runs.recv_timeout(CAP).expect("a run"));
}

#[test]
fn different_jobs_in_one_group_are_warned_of_unless_their_databases_differ() {
    in_own_process(|| {
        let (server, logged) = (Server::start(), warnings());
        let in_database =
            |number| long_lease(&format!("redis://{}/{number}?ephemeral=true", server.address()), "shop");
        let _apart = [start(in_database(0), DECADE), start(in_database(1), DECADE / 2)];
        assert_eq!(logged.with("a group of its own").len(), 0);
        let _starving = start(in_database(0), DECADE / 2);
        assert_eq!(logged.with("a group of its own").len(), 1);
    });
}

#[test]
fn a_rolling_deploy_that_changes_the_period_gets_no_warning() {
    in_own_process(|| {
        let (server, logged) = (Server::start(), warnings());
        let (old, _runs) = start(long_lease(&server.url(), "report"), DECADE / 2);
        wait_for_success(&server);
        // With another address, the new instance knows as little of the old one as another process would.
        let proxy = Proxy::to(&server);
        let (new, _runs) = start(long_lease(&proxy.url(), "report"), DECADE);
        expect_listeners(&mut server.admin(), new.key(), 2);
        old.stop().expect("a clean stop");
        wait_until(|| {
            group_status(&store_at(&server.url()), "report").expect("it answers").schedule.as_deref()
                == Some("every 3650d")
        });
        assert_eq!(logged.with(""), [""; 0]);
    });
}

#[test]
fn the_pause_after_a_death_counts_from_the_last_renewal() {
    const PAUSE: Duration = Duration::from_secs(1800);
    for (minutes_since_renewal, has_passed) in [(50, true), (10, false)] {
        let server = Server::start();
        let now = UNIX_EPOCH.elapsed().expect("after 1970").as_secs();
        let run = format!("1 7 - {}000000 - running dead\n", now - 3600);
        let renewed = (now - 60 * minutes_since_renewal).to_string();
        server.command(&[
            "HSET",
            &term_of(&key_of("report")),
            "runs",
            "1",
            "last_run",
            &run,
            "renewed",
            &renewed,
        ]);

        let _elector = start(long_lease(&server.url(), "report").retry_backoff(|_| PAUSE), DECADE);
        let status = || group_status(&store_at(&server.url()), "report").expect("it answers");
        wait_until(|| status().next_due.is_some());
        assert_eq!(status().last_run.expect("a run").outcome != RunOutcome::Abandoned, has_passed);
    }
}
