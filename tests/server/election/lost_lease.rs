//! Redis loses a lease while its holder leads. With default options, nobody else wins it, and the holder keeps its term.

use std::time::Duration;

use harness::command_line::taskrunner;
use harness::electors::{
    LONG, MS, builder, expect_listeners, follows, holder, leads, long_lease, patient, renews_now,
    side_by_side, term_field, term_of,
};
use harness::replicas::{Replicas, acknowledge, ok};
use harness::warnings::warnings;
use harness::{CAP, Process, Proxy, Server, eventually, in_own_process, run, wait_until};
use taskrunner::election::{Elector, history, inspect};

/// A leader that cannot notice a loss until its link passes again.
pub(super) struct CutOff {
    elector: Elector,
    link: Proxy,
    token: u64,
}

impl CutOff {
    pub(super) fn start(server: &Server) -> Self {
        lead_and_stop(server);
        let link = Proxy::to(server);
        let elector = long_lease(&link.plain_url(), "job").start().expect("good options");
        let token = leads(&elector).token();
        expect_listeners(&mut server.admin(), elector.key(), 1);
        link.hold();
        Self { elector, link, token }
    }

    /// Checks that the standby does not win on this server, and that the leader then gets its lease back there.
    #[track_caller]
    pub(super) fn outlasts(&self, standby: &Elector, server: &Server) {
        let mut admin = server.admin();
        let scripts = admin.scripts();
        wait_until(|| admin.scripts() > scripts + 3 || standby.is_leader());
        assert!(self.elector.is_leader() && !standby.is_leader(), "one leads");
        assert_eq!(holder(&mut admin, standby.key()), None, "the lease was lost");

        let renewals = self.elector.status().counters.renewals;
        self.link.retarget(server.address());
        self.link.reset_all();
        self.link.pass();
        wait_until(|| holder(&mut admin, standby.key()).is_some());
        assert_eq!(follows(standby), self.elector.id());
        assert_eq!(term_field(&mut admin, standby.key(), "token"), self.token);
        wait_until(|| self.elector.status().counters.renewals > renewals);
        assert_eq!(self.elector.status().counters.demotions, 0);
    }
}

/// A standby that tries often.
pub(super) fn standby(url: &str) -> Elector {
    builder(url, "job").ttl(LONG).wait(50 * MS).start().expect("good options")
}

fn flush(server: &mut Server) {
    ok(server, &["FLUSHALL"]);
}

fn evict(server: &Server, policy: &str) {
    ok(server, &["CONFIG", "SET", "maxmemory-policy", policy]);
    ok(server, &["CONFIG", "SET", "maxmemory", "1"]);
    wait_until(|| !server.command(&["INFO", "keyspace"]).text().contains("expires=1"));
    ok(server, &["CONFIG", "SET", "maxmemory", "0"]);
}

/// Leaves the record of a term that has ended. Returns the lease key.
pub(super) fn lead_and_stop(server: &Server) -> String {
    let former = long_lease(&server.url(), "job").start().expect("good options");
    leads(&former);
    former.stop().expect("it releases");
    expect_listeners(&mut server.admin(), former.key(), 0);
    former.key().to_owned()
}

#[test]
fn a_standby_does_not_win_a_lease_that_was_lost_with_its_record() {
    side_by_side([Server::restart, flush, |server: &mut Server| evict(server, "allkeys-lru")], |lose| {
        let mut server = Server::start();
        let leader = CutOff::start(&server);
        let standby = standby(&server.plain_url());
        follows(&standby);
        lose(&mut server);
        leader.outlasts(&standby, &server);
    });
}

#[test]
fn a_new_process_does_not_win_a_lease_that_was_lost_with_its_record() {
    side_by_side([Server::restart, flush, |server: &mut Server| evict(server, "allkeys-lru")], |lose| {
        let mut server = Server::start();
        let leader = CutOff::start(&server);
        lose(&mut server);
        leader.outlasts(&standby(&server.plain_url()), &server);
    });
}

/// The Sentinels can fail back to a former primary before they have made it a replica.
#[test]
fn a_new_process_does_not_win_on_a_former_primary_that_is_promoted_again() {
    side_by_side(["SLAVEOF", "REPLICAOF"], |promotion| {
        let former = Server::start();
        ok(&former, &[promotion, "NO", "ONE"]);
        lead_and_stop(&former);
        let replacement = Server::start();
        let leader = CutOff::start(&replacement);
        ok(&former, &[promotion, "NO", "ONE"]);
        leader.outlasts(&standby(&former.plain_url()), &former);
    });
}

#[test]
fn everybody_waits_for_the_ttl_that_a_standby_has_seen() {
    let mut server = Server::start();
    let leader = CutOff::start(&server);
    let hasty = patient(builder(&server.plain_url(), "job").ttl(100 * MS).wait(50 * MS));
    let hasty = hasty.start().expect("good options");
    follows(&hasty);
    flush(&mut server);
    let parked_for = || inspect(&server.url(), "job").expect("an answer").remaining;
    wait_until(|| parked_for().is_some());
    assert!(parked_for() > Some(LONG / 2));
    leader.outlasts(&hasty, &server);
}

#[test]
fn status_explains_a_parked_lease_and_forget_does_not_end_the_wait() {
    let server = Server::start();
    let leader = CutOff::start(&server);
    server.command(&["DEL", leader.elector.key()]);
    let command = |name| run(&mut taskrunner(&[name, "--group", "job", "--redis", &server.plain_url()]));
    let status = String::from_utf8(command("status").stdout).expect("text");
    assert!(status.contains(" more, because a lease has vanished from Redis"), "{status}");

    assert!(command("forget").status.success());
    let standby = standby(&server.plain_url());
    server.runs_scripts(3);
    assert!(!standby.is_leader());
    leader.link.pass();
}

#[test]
fn a_command_that_may_give_up_waits_out_a_new_server() {
    side_by_side(["--try", "--try-for=500ms"], |option| {
        let server = Server::start();
        let mut command = taskrunner(&["run", "--group=job", "--ttl=3s", option, "--", "echo", "ran"]);
        let output = run(command.env("REDIS_URL", server.plain_url()));
        assert_eq!((output.status.code(), &*output.stdout), (Some(0), &b"ran\n"[..]), "{output:?}");
    });
}

#[test]
#[ignore = "slow"]
fn a_new_schedule_keeps_the_due_times_that_pass_while_the_lease_is_parked() {
    let server = Server::start();
    let mut command =
        taskrunner(&["run", "--group=job", "--ttl=4s", "--every=1s", "--missed=all", "--", "true"]);
    let _process = Process::capture(command.env("REDIS_URL", server.plain_url()));
    let (term, run) = eventually(CAP, || {
        let history = history(&server.url(), "job").expect("an answer");
        history.terms.last().cloned().zip(history.runs.last().cloned()).ok_or("nothing has run")
    });
    assert!(run.due.expect("a due time") + Duration::from_secs(1) < term.started_at, "{run:?} in {term:?}");
}

#[test]
fn a_parked_lease_is_no_problem() {
    let server = Server::with(&["--appendonly", "yes"]);
    let _elector = standby(&server.plain_url());
    wait_until(|| inspect(&server.url(), "job").expect("an answer").remaining.is_some());
    let output = run(&mut taskrunner(&["problems", "--redis", &server.plain_url()]));
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_new_process_does_not_win_a_lease_that_was_evicted() {
    let server = Server::start();
    let leader = CutOff::start(&server);
    evict(&server, "volatile-lru");
    let standby = standby(&server.plain_url());
    leader.outlasts(&standby, &server);

    leader.elector.stop().expect("it releases");
    assert!(leads(&standby).token() > leader.token, "a release ends the wait");
}

#[test]
fn a_new_process_does_not_win_after_a_restart_from_an_older_snapshot() {
    let mut server = Server::start();
    lead_and_stop(&server);
    ok(&server, &["SAVE"]);
    let leader = CutOff::start(&server);
    server.restart();
    leader.outlasts(&standby(&server.plain_url()), &server);
}

#[test]
fn a_record_that_begins_with_a_loss_names_its_server() {
    let mut server = Server::start();
    let leader = CutOff::start(&server);
    let standby = standby(&server.plain_url());
    follows(&standby);
    flush(&mut server);
    // A snapshot of this record could otherwise return unnoticed.
    wait_until(|| server.command(&["HEXISTS", &term_of(standby.key()), "server"]).int() == 1);
    leader.link.pass();
}

#[test]
fn a_new_process_does_not_win_on_a_promoted_replica_that_lagged() {
    let servers = Replicas::start(1);
    lead_and_stop(&servers.master);
    eventually(CAP, || acknowledge(&servers.master, 1).then_some(()).ok_or("the replica lags"));
    servers.cut(0);
    let leader = CutOff::start(&servers.master);
    servers.promote(0);
    leader.outlasts(&standby(&servers.replica(0).plain_url()), servers.replica(0));
}

#[test]
fn a_renewal_notices_a_failover_that_no_standby_has_seen() {
    let server = Server::start();
    let leader = long_lease(&server.url(), "job").start().expect("good options");
    leads(&leader);
    let term = term_of(leader.key());
    server.command(&["HSET", &term, "server", "the old primary"]);
    renews_now(&mut server.admin(), &leader);
    wait_until(|| server.command(&["HGET", &term, "server"]).text() != "the old primary");
    wait_until(|| server.command(&["HEXISTS", &term, "lost_at"]).int() == 0);
}

#[test]
fn a_user_without_info_is_protected_from_a_flush() {
    let mut server = Server::start();
    ok(&server, &["ACL", "SETUSER", "limited", "on", ">pw", "~*", "&*", "+@all", "-info"]);
    let leader = CutOff::start(&server);
    let standby = standby(&format!("redis://limited:pw@{}", server.address()));
    follows(&standby);
    flush(&mut server);
    leader.outlasts(&standby, &server);
}

#[test]
fn a_standby_takes_over_once_the_lost_lease_has_ended() {
    let mut server = Server::start();
    let start = |url: &str| {
        patient(builder(url, "job").ttl(Duration::from_secs(2)).wait(50 * MS)).start().expect("good options")
    };
    let link = Proxy::to(&server);
    let leader = start(&link.plain_url());
    leads(&leader);
    let standby = start(&server.plain_url());
    wait_until(|| standby.status().leader.is_some());
    link.hold();
    flush(&mut server);
    leads(&standby);
    assert!(!leader.is_leader());
    link.pass();
}

#[test]
#[ignore = "slow"]
fn the_wait_after_a_restart_counts_from_the_restart() {
    let mut server = Server::start();
    let now_ms = |server: &Server| {
        let time = server.command(&["TIME"]);
        let [seconds, micros] = [0, 1].map(|at| time.list()[at].text().parse::<u64>().expect("a number"));
        seconds * 1000 + micros / 1000
    };
    let key = lead_and_stop(&server);
    ok(&server, &["SAVE"]);
    let before_restart = now_ms(&server);
    server.restart();
    let is_young = |info: &str| (0..3).any(|age| info.contains(&format!("uptime_in_seconds:{age}\r")));
    wait_until(|| !is_young(server.command(&["INFO", "server"]).text()));

    let before_attempt = now_ms(&server);
    let _standby = standby(&server.plain_url());
    wait_until(|| server.command(&["HEXISTS", &term_of(&key), "lost_at"]).int() == 1);
    let lost_at = term_field(&mut server.admin(), &key, "lost_at");
    assert!(
        (before_restart..=before_attempt).contains(&lost_at),
        "{before_restart} {lost_at} {before_attempt}"
    );
}

#[test]
fn an_ephemeral_server_has_a_leader_right_after_a_flush() {
    let mut server = Server::start();
    let leader = CutOff::start(&server);
    let standby = standby(&server.url());
    follows(&standby);
    flush(&mut server);
    assert!(leads(&standby).token() > leader.token);
    leader.link.pass();
}

#[test]
fn on_an_ephemeral_server_a_restored_lease_is_handed_over_at_once() {
    let mut server = Server::start();
    let url = server.url();
    let leader = long_lease(&url, "job").start().expect("good options");
    let token = leads(&leader).token();
    flush(&mut server);
    renews_now(&mut server.admin(), &leader);
    leader.stop().expect("it releases");
    assert!(leads(&standby(&url)).token() > token);
}

#[test]
fn the_leader_and_the_standby_each_log_the_loss_once() {
    in_own_process(|| {
        let (logged, mut server) = (warnings(), Server::start());
        let leader = CutOff::start(&server);
        let standby = standby(&server.plain_url());
        follows(&standby);
        flush(&mut server);
        leader.outlasts(&standby, &server);
        for text in ["this leader has put it back", "no other instance can take over for"] {
            assert_eq!(logged.with(text).len(), 1, "{text}");
        }
    });
}
