//! A leader leaves a checkpoint for its successors.

use std::thread;
use std::time::Duration;

use crossbeam_channel::unbounded;
use harness::electors::{
    LONG, MS, builder, expect_listeners, leads, long_lease, renews_now, side_by_side, store_at, term_of,
};
use harness::replicas::{Replicas, ok};
use harness::warnings::warnings;
use harness::{CAP, Cluster, Sentinels, Server, in_own_process, prefix, wait_until};
use taskrunner::election::{Elector, ErrorKind, Leadership, MemoryStore, RenewErrorPolicy, Shards};
use taskrunner::runner::TaskRunner;

const LIMIT: usize = 64 << 10;

fn start(url: &str) -> Elector {
    long_lease(url, "relay").start().expect("good options")
}

#[track_caller]
fn save(term: &Leadership, value: &str) {
    term.save_checkpoint(value).expect("it holds the lease");
}

#[track_caller]
fn read(term: &Leadership) -> Option<String> {
    let value = term.checkpoint().expect("it holds the lease");
    value.map(|bytes| String::from_utf8(bytes).expect("text"))
}

fn stored(server: &Server, elector: &Elector) -> String {
    server.command(&["HGET", &term_of(elector.key()), "checkpoint"]).text().to_owned()
}

/// What every store must do.
fn hands_over(start: impl Fn() -> Elector) {
    let first = start();
    let term = leads(&first);
    assert_eq!(read(&term), None);
    save(&term, "");
    assert_eq!(read(&term).as_deref(), Some(""));

    let largest = Vec::from_iter((0..=u8::MAX).cycle().take(LIMIT));
    let clean_up = term.hold_release().expect("it leads");
    term.step_down();
    term.save_checkpoint(&largest).expect("a clean-up may save");
    let error = term.save_checkpoint(vec![0; LIMIT + 1]).expect_err("it is too large");
    assert_eq!(error.kind(), ErrorKind::Permanent);
    drop(clean_up);
    first.stop().expect("it releases");

    let second = start();
    let successor = leads(&second);
    let error = term.save_checkpoint("late").expect_err("the lease is gone");
    assert_eq!(error.to_string(), term.check().expect_err("the term has ended").to_string());
    assert_eq!(term.checkpoint().expect_err("the lease is gone").kind(), ErrorKind::NotLeading);
    assert!(successor.checkpoint().expect("it leads") == Some(largest));
}

#[test]
fn the_successor_reads_what_a_clean_up_has_saved_in_memory() {
    let store = MemoryStore::new();
    hands_over(|| Elector::builder(store.clone(), "relay").start().expect("good options"));
}

#[test]
fn the_successor_reads_what_a_clean_up_has_saved_with_minimal_permissions() {
    let server = Server::start();
    let rules = prefix::acl(
        "on >pw resetchannels -@all ~taskrunner:leader:* ~{taskrunner:leader:* &taskrunner:leader:* \
         +eval +get +set +del +pttl +pexpire +hset +hdel +hmget +time +publish +subscribe +info +wait",
    );
    ok(&server, &Vec::from_iter(["ACL", "SETUSER", "leases"].into_iter().chain(rules.split_whitespace())));
    hands_over(|| start(&format!("redis://leases:pw@{}?ephemeral=true", server.address())));
}

#[test]
fn the_successor_reads_what_a_clean_up_has_saved_under_a_lease_prefix() {
    let server = Server::start();
    let store = store_at(&prefix::unrestricted(&server.url())).with_lease_prefix("app:");
    hands_over(|| Elector::builder(store.clone(), "relay").start().expect("good options"));
}

#[test]
#[ignore = "slow"]
fn the_successor_reads_what_a_clean_up_has_saved_on_a_cluster_and_under_sentinel() {
    let (cluster, sentinels) = (Cluster::start(), Sentinels::start());
    side_by_side([cluster.url(), sentinels.url()], |url| {
        hands_over(|| builder(&url, "relay").start().expect("good options"));
    });
}

#[test]
fn each_shard_has_a_checkpoint_of_its_own() {
    let server = Server::start();
    for expected in [[None, None], [Some("a".to_owned()), Some("b".to_owned())]] {
        let (found, reads) = unbounded();
        let shards =
            Shards::builder(store_at(&server.url()), "feeds", ["a", "b"]).lead(move |shard, term| {
                let last = read(&term);
                term.save_checkpoint(shard)?;
                found.send(last)?;
                Ok(term.sleep(LONG)?)
            });
        let shards = shards.start().expect("good options");
        let mut found = [(); 2].map(|()| reads.recv_timeout(CAP).expect("each shard is led"));
        found.sort();
        assert_eq!(found, expected);
        shards.stop().expect("it releases");
    }
}

#[test]
fn a_run_of_every_reads_what_the_last_run_has_saved() {
    let (found, reads) = unbounded();
    let builder = Elector::builder(MemoryStore::new(), "relay").every(Duration::from_secs(1), move |run| {
        found.send(read(&run))?;
        Ok(run.save_checkpoint("done")?)
    });
    let _elector = builder.start().expect("good options");
    assert_eq!(reads.recv_timeout(CAP), Ok(None));
    assert_eq!(reads.recv_timeout(CAP), Ok(Some("done".to_owned())));
}

#[test]
fn the_leader_of_a_task_runner_reads_what_the_last_one_has_saved() {
    let server = Server::start();
    for expected in [None, Some("17")] {
        let runner = TaskRunner::builder(server.url(), "shop").start().expect("good options");
        let term = leads(runner.elector());
        assert_eq!(read(&term).as_deref(), expected);
        save(&term, "17");
    }
}

#[test]
fn a_late_write_replaces_nothing_newer() {
    let server = Server::start();
    let first = start(&server.url());
    let term = leads(&first);
    let script =
        include_str!(concat!(env!("OUT_DIR"), "/lua/election/store/redis/scripts/save_checkpoint.lua"));
    let (key, token) = (term_of(first.key()), term.token().to_string());
    let save_late = |number| {
        server.command(&["EVAL", script, "2", first.key(), &key, first.id(), &token, number, "late"])
    };

    save(&term, "first");
    save(&term, "second");
    assert_eq!(save_late("1").list()[0].text(), "saved");
    assert_eq!(stored(&server, &first), "second");

    first.stop().expect("it releases");
    let second = start(&server.url());
    let successor = leads(&second);
    assert_eq!(save_late("3").list()[0].text(), "ghost");
    assert_eq!(read(&successor).as_deref(), Some("second"));
    save(&successor, "third");
    assert_eq!(stored(&server, &second), "third");
}

#[test]
fn a_leader_puts_back_the_checkpoint_that_it_has_read_or_saved() {
    let server = Server::start();
    let first = start(&server.url());
    save(&leads(&first), "17");
    let outlasts_a_flush = |leader: &Elector| {
        ok(&server, &["FLUSHALL"]);
        renews_now(&mut server.admin(), leader);
        assert_eq!(stored(&server, leader), "17");
    };
    outlasts_a_flush(&first);
    first.stop().expect("it releases");

    let second = start(&server.url());
    assert_eq!(read(&leads(&second)).as_deref(), Some("17"));
    outlasts_a_flush(&second);
}

#[test]
fn a_leader_puts_back_its_checkpoint_if_a_snapshot_has_its_lease_and_an_older_one() {
    let mut server = Server::start();
    let leader =
        builder(&server.url(), "relay").ttl(Duration::from_secs(20)).renew_error(RenewErrorPolicy::Retry);
    let leader = leader.start().expect("good options");
    let term = leads(&leader);
    save(&term, "old");
    ok(&server, &["SAVE"]);
    save(&term, "new");
    server.restart();
    wait_until(|| stored(&server, &leader) == "new");
    assert!(term.is_valid());
}

#[test]
fn a_save_restores_a_lost_lease_also_in_a_clean_up() {
    let server = Server::start();
    let leader = start(&server.url());
    let term = leads(&leader);
    ok(&server, &["FLUSHALL"]);
    save(&term, "leading");

    let _clean_up = term.hold_release().expect("it leads");
    term.step_down();
    ok(&server, &["FLUSHALL"]);
    save(&term, "cleaning up");
    assert_eq!(stored(&server, &leader), "cleaning up");
}

#[test]
fn an_instance_that_leads_again_after_a_loss_logs_it_and_goes_on_from_its_own_checkpoint() {
    in_own_process(|| {
        let (logged, server) = (warnings(), Server::start());
        let leader = builder(&server.url(), "relay").ttl(LONG).wait(10 * MS).start().expect("good options");
        save(&leads(&leader), "17");
        leader.step_down(Duration::ZERO).expect("it releases");
        let term = leads(&leader);
        server.command(&["HDEL", &term_of(leader.key()), "checkpoint", "saved"]);
        assert_eq!(read(&term).as_deref(), Some("17"));
        wait_until(|| !logged.with("has lost the latest checkpoint").is_empty());
    });
}

#[test]
#[ignore = "slow"]
fn a_save_waits_for_the_replica_and_delays_no_renewal() {
    let servers = Replicas::start(1);
    let leader = start(&servers.master.url());
    let term = leads(&leader);
    servers.lag(0, 200 * MS);
    for value in ["1", "2"] {
        save(&term, value);
        assert_eq!(stored(servers.replica(0), &leader), value);
    }

    let busy = builder(&servers.master.url(), "busy")
        .ttl(2000 * MS)
        .renew_error(RenewErrorPolicy::Retry)
        .start()
        .expect("good options");
    let term = leads(&busy);
    // This save stays in flight for longer than the lease lasts without a renewal.
    servers.lag(0, LONG);
    let saves = thread::spawn(move || term.save_checkpoint("3"));
    let renewals = busy.status().counters.renewals;
    wait_until(|| saves.is_finished());
    assert!(busy.status().counters.renewals > renewals);
    assert_eq!(busy.status().counters.demotions, 0);
    saves.join().expect("no panic").expect("the silent replica stops counting");
}

#[test]
fn a_checkpoint_from_a_term_with_a_larger_token_replaces_no_later_save() {
    let server = Server::start();
    let leader = start(&server.url());
    let term = leads(&leader);
    // An operator has lowered the group's token since this was saved.
    let saved = format!("{} 1 1 3", term.token() + 1_000_000);
    server.command(&["HSET", &term_of(leader.key()), "saved", &saved, "checkpoint", "old"]);

    assert_eq!(read(&term).as_deref(), Some("old"));
    save(&term, "new");
    assert_eq!(read(&term).as_deref(), Some("new"));
}

#[test]
fn only_a_program_that_uses_a_checkpoint_has_a_connection_for_it_until_it_stops() {
    let server = Server::start();
    let mut admin = server.admin();
    let leader = start(&server.url());
    let term = leads(&leader);
    expect_listeners(&mut admin, leader.key(), 1);
    assert_eq!(admin.our_clients().len(), 2);

    save(&term, "1");
    let scripts = admin.scripts();
    (0..10).for_each(|_| save(&term, "2"));
    assert_eq!(admin.scripts() - scripts, 10);
    wait_until(|| admin.our_clients().len() == 3);

    leader.stop().expect("it releases");
    wait_until(|| admin.our_clients().is_empty());
}
