//! An outage of Redis ends no term if it is short, and starts no second run if it is long.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::{
    LONG, MS, SAFE_TTL, builder, expect_listeners, follows, holder, key_of, leads, long_lease, renews,
    side_by_side, store_at, term_of,
};
use harness::replicas::{Replicas, acknowledge, ok};
use harness::warnings::warnings;
use harness::{CAP, Proxy, Server, eventually, in_own_process, wait_until};
use taskrunner::election::{Elector, Instant, Shards};

const HOUR: Duration = Duration::from_secs(3600);

fn cut(link: &Proxy) {
    link.refuse(true);
    link.reset_all();
}

fn is_parked(server: &Server, key: &str) -> bool {
    server.command(&["HEXISTS", &term_of(key), "lost_at"]).int() == 1
}

#[test]
fn a_renewal_that_is_due_during_a_restart_keeps_the_term() {
    let with_data: fn(&mut Server) = |server| {
        ok(server, &["SAVE"]);
        server.restart();
    };
    side_by_side([|_: &mut Server| {}, with_data, Server::restart], |meanwhile| {
        let mut server = Server::start();
        let link = Proxy::to(&server);
        // The job runs until `on_demote`, so a demotion would leave the group without a leader.
        let is_demoted = Arc::new(AtomicBool::new(false));
        let job_must_end = Arc::clone(&is_demoted);
        let test_is_over = Arc::clone(&is_demoted);
        let leader = builder(&link.url(), "job")
            .on_promote(move |_| wait_until(|| job_must_end.load(Ordering::Relaxed)))
            .on_demote(move |_| is_demoted.store(true, Ordering::Relaxed))
            .start()
            .expect("good options");
        let term = leads(&leader);

        cut(&link);
        meanwhile(&mut server);
        let has_failed_at = leader.status().renewed_at.expect("it has won") + SAFE_TTL / 2 + 100 * MS;
        wait_until(|| Instant::now() > has_failed_at);
        assert!(term.is_valid(), "the renewal is repeated");

        link.refuse(false);
        renews(&leader, 1);
        assert!(term.is_valid());
        assert_eq!(leader.status().counters.errors, 0);
        test_is_over.store(true, Ordering::Relaxed);
    });
}

#[test]
fn a_renewal_whose_connection_is_cut_is_sent_again() {
    let server = Server::start();
    let link = Proxy::to(&server);
    let leader = builder(&link.url(), "job").start().expect("good options");
    let term = leads(&leader);
    let due_at = leader.status().renewed_at.expect("it has won") + SAFE_TTL / 2;
    wait_until(|| Instant::now() + SAFE_TTL / 10 > due_at);
    link.hold_requests();
    link.wait_for_held_script();

    link.reset_all();
    link.pass();
    renews(&leader, 1);
    assert!(term.is_valid());
}

/// What happens to Redis for longer than a lease lasts.
#[derive(Clone, Copy)]
enum Outage {
    ServerHangs,
    NetworkHangs,
    ReturnsEmpty,
    /// A standby reaches the empty server before the worker does, and parks the lease.
    ReturnsEmptyToAStandby,
}

impl Outage {
    const ALL: [Self; 4] =
        [Self::ServerHangs, Self::NetworkHangs, Self::ReturnsEmpty, Self::ReturnsEmptyToAStandby];

    /// The first link is the worker's.
    fn strike(self, server: &mut Server, links: &[Proxy; 2]) {
        match self {
            Self::ServerHangs => server.freeze(),
            Self::NetworkHangs => links.iter().for_each(Proxy::hold),
            Self::ReturnsEmpty | Self::ReturnsEmptyToAStandby => server.kill(),
        }
        thread::sleep(Duration::from_secs(7));
        match self {
            Self::ServerHangs => server.thaw(),
            Self::NetworkHangs => links.iter().for_each(Proxy::pass),
            Self::ReturnsEmpty => server.restart(),
            Self::ReturnsEmptyToAStandby => {
                cut(&links[0]);
                server.restart();
                wait_until(|| is_parked(server, &key_of("job")));
                links[0].refuse(false);
            }
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_run_of_every_that_outlasts_an_outage_gets_no_second_run() {
    side_by_side(Outage::ALL, |outage| {
        let mut server = Server::start();
        let links = [(); 2].map(|()| Proxy::to(&server));
        let (started, runs) = unbounded();
        let (finish, may_finish) = unbounded::<()>();
        let start = |url: &str| {
            let (started, may_finish) = (started.clone(), may_finish.clone());
            let job = move |_| {
                started.send(())?;
                // One call, which does not notice the end of its term.
                may_finish.recv_timeout(2 * CAP).ok();
                Ok(())
            };
            builder(url, "job").every(24 * HOUR, job).start().expect("good options")
        };
        let worker = start(&links[0].url());
        runs.recv_timeout(CAP).expect("the run starts");
        let standbys = [(); 2].map(|()| start(&links[1].plain_url()));
        assert_eq!(standbys.each_ref().map(follows), [worker.id(); 2]);

        outage.strike(&mut server, &links);
        wait_until(|| holder(&mut server.admin(), worker.key()).is_some());
        assert_eq!(holder(&mut server.admin(), worker.key()).as_deref(), Some(worker.id()));

        drop(finish);
        // A parking outlasts the worker's cooldown. It could then win again, and it knows of its own run.
        worker.set_candidate(false).expect("it releases the lease");
        wait_until(|| standbys.iter().any(Elector::is_leader));
        drop((worker, standbys));
        assert_eq!(runs.len(), 0, "a second run");
    });
}

#[test]
#[ignore = "slow"]
fn the_job_of_a_shard_that_outlasts_an_outage_keeps_its_lease() {
    let server = Server::start();
    let (started, jobs) = unbounded();
    let (finish, may_finish) = unbounded::<()>();
    let start = |link: &Proxy| {
        let (started, may_finish) = (started.clone(), may_finish.clone());
        let shards = Shards::builder(store_at(&link.url()), "feeds", ["one"]).ttl(Duration::from_secs(8));
        let shards = shards.lead(move |_, _| {
            started.send(())?;
            may_finish.recv_timeout(2 * CAP).ok();
            Ok(())
        });
        shards.start().expect("good options")
    };
    let links = [(); 2].map(|()| Proxy::to(&server));
    let _worker = start(&links[0]);
    jobs.recv_timeout(CAP).expect("the job starts");
    let standby = start(&links[1]);
    standby.wait_until_ready(CAP).expect("it joins");
    let leases = || {
        let keys = server.command(&["KEYS", "*:shard:*"]);
        keys.list().iter().filter(|key| !key.text().ends_with(":term")).count()
    };
    assert_eq!(leases(), 1);

    links.iter().for_each(cut);
    wait_until(|| leases() == 0);
    // The standby returns first.
    links[1].refuse(false);
    wait_until(|| standby.status().failing_since.is_none() && standby.status().members == 1);
    server.runs_scripts(3);
    links[0].refuse(false);
    wait_until(|| leases() == 1);
    assert_eq!((standby.held().len(), jobs.len()), (0, 0));
    drop(finish);
}

#[test]
fn a_leader_prevails_over_an_older_job_that_has_taken_the_lease_back() {
    let server = Server::start();
    let links = [(); 2].map(|()| Proxy::to(&server));
    let former = builder(&links[0].url(), "job").ttl(1000 * MS).start().expect("good options");
    let _job = eventually(CAP, || leads(&former).hold_release());
    cut(&links[0]);
    let leader = long_lease(&links[1].plain_url(), "job").start().expect("good options");
    let term = leads(&leader);
    expect_listeners(&mut server.admin(), leader.key(), 1);

    links[1].hold();
    ok(&server, &["FLUSHALL"]);
    links[0].refuse(false);
    wait_until(|| holder(&mut server.admin(), leader.key()).as_deref() == Some(former.id()));
    assert!(!former.is_leader(), "that begins no term");

    links[1].reset_all();
    links[1].pass();
    wait_until(|| holder(&mut server.admin(), leader.key()).as_deref() == Some(leader.id()));
    assert!(term.is_valid());
}

#[test]
fn a_lease_that_was_taken_back_does_not_end_the_parking() {
    let server = Server::start();
    let links = [(); 2].map(|()| Proxy::to(&server));
    let former = builder(&links[0].url(), "job").ttl(1000 * MS).start().expect("good options");
    let job = eventually(CAP, || leads(&former).hold_release());
    cut(&links[0]);
    let leader = long_lease(&links[1].plain_url(), "job").start().expect("good options");
    let term = leads(&leader);

    // A new process finds the server empty, and records its ttl.
    links[1].hold();
    ok(&server, &["FLUSHALL"]);
    let standby = builder(&server.plain_url(), "job").ttl(LONG).wait(50 * MS).start().expect("good options");
    wait_until(|| is_parked(&server, leader.key()));
    links[0].refuse(false);
    assert_eq!(follows(&standby), former.id());

    drop(job);
    wait_until(|| holder(&mut server.admin(), leader.key()).is_none());
    server.runs_scripts(5);
    assert!(term.is_valid() && !standby.is_leader());
    let ttl = server.command(&["HGET", &term_of(leader.key()), "ttl"]);
    assert_eq!(ttl.text(), LONG.as_millis().to_string());
    links[1].pass();
}

#[test]
fn a_deploy_after_a_failover_that_the_leader_has_survived_hands_over_at_once() {
    let servers = Replicas::start(1);
    let link = Proxy::to(&servers.master);
    let leader = long_lease(&link.url(), "job").start().expect("good options");
    let term = leads(&leader);
    wait_until(|| acknowledge(&servers.master, 1));
    expect_listeners(&mut servers.master.admin(), leader.key(), 1);

    servers.promote(0);
    let primary = servers.replica(0);
    let standby = long_lease(&primary.plain_url(), "job").start().expect("good options");
    follows(&standby);
    assert!(is_parked(primary, leader.key()));
    link.retarget(primary.address());
    link.reset_all();
    wait_until(|| !is_parked(primary, leader.key()));

    assert!(term.is_valid());
    leader.stop().expect("it releases");
    leads(&standby);
}

#[test]
fn the_log_does_not_blame_a_job_that_waits_in_a_save() {
    in_own_process(|| {
        let (logged, server) = (warnings(), Server::start());
        let link = Proxy::to(&server);
        let (saved, results) = unbounded();
        let (go_on, may_save) = unbounded();
        let leader = builder(&link.url(), "job").lead(move |term| {
            may_save.recv_timeout(CAP)?;
            Ok(saved.send(term.save_checkpoint("1"))?)
        });
        let leader = leader.start().expect("good options");
        leads(&leader);
        link.hold();
        go_on.send(()).expect("the job waits");
        // The lease expires at about the time when the save gives up, and then needs no release.
        leader.step_down(HOUR).ok();

        results.recv_timeout(CAP).expect("it returns").expect_err("Redis does not answer");
        leader.stop().ok();
        assert_eq!(logged.with("the clean-up took"), [""; 0]);
    });
}

#[test]
fn a_save_that_waits_for_redis_does_not_miss_the_heartbeat() {
    const HEARTBEAT: Duration = Duration::from_secs(2);
    let server = Server::start();
    let link = Proxy::to(&server);
    let (saved, results) = unbounded();
    let leader = long_lease(&link.url(), "job").heartbeat(HEARTBEAT).lead({
        let link = Arc::new(link);
        move |term| {
            link.refuse(true);
            term.alive();
            thread::scope(|scope| {
                scope.spawn(|| {
                    thread::sleep(HEARTBEAT + 500 * MS);
                    link.refuse(false);
                });
                saved.send(term.save_checkpoint("1").and_then(|()| term.check()))
            })?;
            Ok(term.sleep(CAP)?)
        }
    });
    let _leader = leader.start().expect("good options");
    results.recv_timeout(CAP).expect("it returns").expect("the term has lasted");
}

#[test]
fn a_warning_of_an_outage_is_followed_by_one_of_its_end() {
    in_own_process(|| {
        let (logged, server) = (warnings(), Server::start());
        let link = Proxy::to(&server);
        link.refuse(true);
        let elector = long_lease(&link.url(), "job").start().expect("good options");
        wait_until(|| elector.status().counters.errors > 0);
        link.refuse(false);
        leads(&elector);
        assert_eq!(logged.with("Redis is back after").len(), 1);
    });
}

#[test]
fn a_new_group_on_a_new_server_logs_one_short_line() {
    in_own_process(|| {
        let (logged, server) = (warnings(), Server::start());
        let _elector = builder(&server.plain_url(), "job").ttl(LONG).wait(50 * MS).start();
        wait_until(|| is_parked(&server, &key_of("job")));
        server.runs_scripts(2);
        let lines = logged.with("");
        assert!(matches!(&lines[..], [line] if line.split(' ').count() < 30), "{lines:?}");
    });
}
