//! During and after an outage of Redis, every view explains a parked lease and blames no instance.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use harness::command_line::taskrunner;
use harness::dashboard::Dashboard;
use harness::electors::{LONG, expire, key_of, leads, term_of};
use harness::replicas::ok;
use harness::sentinels::Sentinels;
use harness::{CAP, Process, Proxy, wait_until};
use serde_json::Value;
use taskrunner::election::{Elector, RedisStore, Shards, group_status, inspect, inspect_shards};
use taskrunner::runner::Monitor;

use super::{HOUR, Shop};

/// Instances get 10 s to reconnect, and the server's uptime is rounded by a second. A look that a slow machine has
/// delayed for longer may find them missing.
const TIME_TO_RECONNECT: Duration = Duration::from_secs(9);
const NEW_SERVER: &str = "more, because Redis is new or has lost its data";
const RESTART: &str = "more, because Redis has restarted or failed over";

impl Shop {
    /// Both outputs of a command that has to succeed.
    #[track_caller]
    fn output_of(&self, arguments: &str) -> String {
        let (status, out, err) = self.shell(&format!("taskrunner {arguments}"));
        assert_eq!(status, 0, "{arguments}: {out}{err}");
        out + &err
    }

    #[track_caller]
    fn prints(&self, arguments: &str, texts: &[&str]) {
        let output = self.output_of(arguments);
        assert!(texts.iter().all(|text| output.contains(text)), "{arguments}: {output}");
    }

    #[track_caller]
    fn json_of(&self, arguments: &str) -> Value {
        serde_json::from_str(&self.output_of(&format!("{arguments} --format json"))).expect("JSON")
    }

    /// Starts a machine of the crontab `cron`. Its only job, `backup`, fails when it is asked to run.
    fn failing_machine(&self, url: &str, ttl: &str) -> Process {
        let file = self.server.dir().join("crontab");
        std::fs::write(&file, "# taskrunner: name=backup\n0 3 29 2 * exit 3\n").expect("it is written");
        Process::capture(taskrunner(&["cron", "--redis", url, "--group", "cron", "--ttl", ttl]).arg(file))
    }

    /// Starts an instance of `feeds`, and waits until both its shards are parked.
    fn parked_shards(&self, ttl: Duration) -> Shards {
        let builder = Shards::builder(self.server.plain_url(), "feeds", ["a", "b"]);
        let shards = builder.ttl(ttl).start().expect("it starts");
        self.wait_for_parked_shards("feeds", 2);
        shards
    }

    fn wait_for_parked_shards(&self, group: &str, count: usize) {
        wait_until(|| {
            let shards = inspect_shards(&self.server.url(), group).expect("a list").shards;
            shards.iter().filter(|shard| shard.leader.is_none() && shard.remaining.is_some()).count() == count
        });
    }

    /// Starts an instance of `billing`, and waits until it has found the lease parked.
    fn waiting_instance(&self, ttl: Duration) -> Elector {
        let elector =
            Elector::builder(self.server.plain_url(), "billing").ttl(ttl).start().expect("it starts");
        wait_until(|| {
            let status = group_status(&self.server.url(), "billing").expect("a status");
            status.lease.remaining.is_some() && status.standbys.iter().any(|it| it.id == elector.id())
        });
        elector
    }

    /// Starts a leader of `billing` that saves a checkpoint, and then never reaches Redis again. Also returns its token.
    fn cut_off_leader(&self, ttl: Duration) -> (Elector, u64) {
        let proxy = Proxy::to(&self.server);
        let elector = Elector::builder(proxy.url(), "billing").ttl(ttl).start().expect("it starts");
        let leadership = leads(&elector);
        leadership.save_checkpoint("row 7").expect("it is saved");
        (elector, leadership.token())
    }

    /// Lets the lease of `billing` expire, and records that it did so this long ago.
    fn expire_lease(&self, age: Duration) {
        let key = key_of("billing");
        expire(&mut self.server.admin(), &key);
        let end = (SystemTime::now() - age).duration_since(UNIX_EPOCH).expect("a time");
        self.server.command(&["HSET", &term_of(&key), "until", &end.as_millis().to_string()]);
    }

    /// To a client, this is the same as a failover to a replica that has all the data.
    fn fail_over(&self) {
        ok(&self.server, &["REPLICAOF", "NO", "ONE"]);
    }

    /// Takes the choice to end a parking, which only a problem's text offers.
    #[track_caller]
    fn choose_to_end_parking(&self, problem: &Value) {
        let advice = problem["advice"].as_str().expect("a text");
        assert!(advice.contains("two will work at once"), "{advice}");
        let (status, out, err) = self.shell(advice.split('`').nth(1).expect(advice));
        assert!(status == 0 && out.contains("ended the parking"), "{advice}: {out}{err}");
    }
}

#[test]
fn every_view_says_why_an_election_is_parked_and_for_how_long() {
    let shop = Shop::new();
    let _instance = shop.waiting_instance(LONG);

    shop.prints("status --group billing", &["parked     for 1m", NEW_SERVER]);
    shop.prints("groups", &["parked for 1m", NEW_SERVER]);
    shop.prints("problems", &["no problems", NEW_SERVER]);
    assert_eq!(shop.json_of("status --group billing")["parked_reason"], "new_server");

    let dashboard = Dashboard::start(&shop.server.url(), None, &[]);
    dashboard.shows("/", &[">Parked<", NEW_SERVER]);
    dashboard.shows("/election?group=billing", &["The lease is parked for 1m", NEW_SERVER]);
}

#[test]
fn every_view_says_why_shards_and_jobs_are_parked_and_for_how_long() {
    let shop = Shop::new();
    let _machine = shop.failing_machine(&shop.server.plain_url(), "2m");
    let _shards = shop.parked_shards(LONG);
    shop.wait_for_parked_shards("cron", 1);

    shop.prints("status --group feeds", &["parked     2 shards, for 1m", NEW_SERVER]);
    shop.prints("status --group cron", &["parked     1 job, for 1m", "backup  parked"]);
    shop.prints("status --group cron/backup", &["parked     for 1m"]);
    shop.prints("shards --group feeds", &["2 shards are parked for 1m", NEW_SERVER]);
    shop.prints("groups", &["2 leases are parked for 1m", NEW_SERVER]);
    assert_eq!(shop.json_of("shards --group feeds")["shards"][0]["parked_reason"], "new_server");

    let dashboard = Dashboard::start(&shop.server.url(), None, &[]);
    dashboard.shows("/", &["2 shards are parked for 1m", "1 job is parked for 1m"]);
    dashboard.shows("/shards?group=feeds", &[">Parked<", NEW_SERVER]);
    dashboard.shows("/shards?group=cron", &[">Parked<", NEW_SERVER]);
}

#[test]
fn the_reason_for_a_parking_follows_from_the_record() {
    let shop = Shop::new();
    let _leader = shop.cut_off_leader(LONG);
    shop.server.command(&["DEL", &key_of("billing")]);
    assert_eq!(shop.json_of("status --group billing")["parked_reason"], "vanished");

    let term = term_of(&key_of("billing"));
    let until = shop.server.command(&["HGET", &term, "until"]);
    shop.server.command(&["HSET", &term, "waited", until.text()]);
    assert_eq!(shop.json_of("status --group billing")["parked_reason"], "outage");

    shop.expire_lease(Duration::ZERO);
    assert_eq!(shop.json_of("status --group billing")["parked_reason"], Value::Null);

    shop.fail_over();
    let _instance = shop.waiting_instance(LONG);
    assert_eq!(shop.json_of("status --group billing")["parked_reason"], "restart");
}

#[test]
fn a_parking_of_an_hour_is_a_problem_that_only_an_explicit_command_ends() {
    let shop = Shop::new();
    drop(shop.waiting_instance(HOUR));
    let instance = shop.waiting_instance(Duration::from_secs(10));
    let problem = shop.reports("no_leader", &["critical", "is parked", NEW_SERVER]);

    shop.keeps_reporting("no_leader");
    shop.prints("resign --group billing", &["nobody leads", "--end-parking"]);
    assert!(inspect(&shop.server.url(), "billing").expect("a lease").remaining > Some(HOUR / 2));

    shop.choose_to_end_parking(&problem);
    leads(&instance);
    shop.has_no_problem();
}

#[test]
fn ending_a_parking_keeps_the_checkpoint_and_the_token() {
    let shop = Shop::new();
    let (_leader, token) = shop.cut_off_leader(HOUR);
    shop.server.command(&["DEL", &key_of("billing")]);
    shop.reports("no_leader", &["warning", "has vanished"]);

    // No instance has seen this server, and the next one must not park the lease for that.
    shop.fail_over();
    shop.prints("resign --group billing --end-parking", &["ended the parking of 1 lease"]);
    assert_eq!(
        shop.server.command(&["HGET", &term_of(&key_of("billing")), "token"]).text(),
        token.to_string()
    );

    let next = Elector::builder(shop.server.plain_url(), "billing").start().expect("it starts");
    assert_eq!(leads(&next).checkpoint().expect("it is read"), Some(b"row 7".to_vec()));
}

#[test]
fn ending_a_parking_leaves_a_leader_alone() {
    let shop = Shop::new();
    let (leader, _) = shop.cut_off_leader(HOUR);
    let record = || format!("{:?}", shop.server.command(&["HGETALL", &term_of(leader.key())]));
    let before = record();

    shop.prints("resign --group billing --end-parking", &["no lease of group \"billing\" is parked"]);
    assert_eq!(record(), before);
}

#[test]
fn an_operator_can_end_the_parking_of_shards_and_of_a_crontabs_job() {
    let shop = Shop::new();
    let _machine = shop.failing_machine(&shop.server.plain_url(), "1h");
    let shards = shop.parked_shards(HOUR);
    shop.wait_for_parked_shards("cron", 1);
    shop.reports("unheld_shards", &["critical", "Group cron has parked jobs"]);

    shop.choose_to_end_parking(&shop.reports("unheld_shards", &["critical", "2 shards are parked"]));
    wait_until(|| shards.held().len() == 2);

    shop.prints("resign --group cron/backup --end-parking", &["ended the parking of 1 lease"]);
    wait_until(|| group_status(&shop.server.url(), "cron/backup").is_ok_and(|it| it.lease.leader.is_some()));
}

#[test]
fn a_failover_is_no_evidence_against_a_leader_but_excuses_no_dead_group() {
    let shop = Shop::new();
    let _leader = shop.cut_off_leader(LONG);
    shop.expire_lease(Duration::from_secs(5));
    shop.fail_over();
    // With this, the server's recent start excuses nothing.
    shop.prints("problems --stuck-after 1ms", &["no problems", "instances may still be reconnecting"]);
    shop.prints("history --group billing", &["Redis was unavailable"]);

    // No failover takes this long.
    shop.expire_lease(Duration::from_secs(120));
    shop.reports("no_leader", &["critical", "crashed, hung or was cut off"]);
}

#[test]
fn instances_are_missed_only_once_they_have_had_time_to_reconnect_after_a_restart() {
    let mut shop = Shop::new();
    let _leader = shop.cut_off_leader(LONG);
    shop.expire_lease(HOUR);

    let runner = shop.instance().start().expect("it starts");
    wait_until(|| runner.is_leader());
    runner.stop(CAP).expect("it stops");
    // Without the time of the stop, this is no deploy.
    shop.server.command(&["HDEL", &term_of(&key_of("shop")), "terms"]);
    shop.server.command(&["XADD", "shop:queue", "1-1", "payload", "{}"]);

    let proxy = Proxy::to(&shop.server);
    let shards = Shards::builder(proxy.url(), "feeds", ["a"]).ttl(LONG).start().expect("it starts");
    wait_until(|| shards.held().len() == 1);
    drop(proxy);
    lose_members(&shop, "feeds");

    let restarted = Instant::now();
    shop.server.restart();
    wait_until(|| inspect(&shop.server.url(), "billing").is_ok());
    // Unlike the dashboard, `problems` would wait for the shards' instance.
    let page = Dashboard::start(&shop.server.url(), None, &[]).get("/").text;
    let is_waiting = page.contains("No problems") && page.contains("may still be reconnecting");
    assert!(is_waiting || restarted.elapsed() > TIME_TO_RECONNECT, "{page}");

    shop.reports("no_leader", &["critical", "crashed, hung or was cut off"]);
    shop.reports("unheld_shards", &["critical", "crashed, hung or was cut off"]);
    shop.reports("no_workers", &["critical"]);
}

#[test]
fn a_monitor_blames_no_instance_for_an_outage_that_it_has_seen() {
    let shop = Shop::new();
    let _leader = shop.cut_off_leader(LONG);
    shop.expire_lease(HOUR);
    let proxy = Proxy::to(&shop.server);
    let monitor = Monitor::new(RedisStore::open(&proxy.url()).expect("a URL"));
    let dashboard = Dashboard::start(&proxy.url(), None, &[]);

    let began = Instant::now();
    proxy.refuse(true);
    proxy.reset_all();
    assert_eq!(dashboard.get("/election?group=billing").status, 503);
    monitor.snapshot().expect_err("Redis is away");
    proxy.refuse(false);
    let page = dashboard.shows("/", &["billing"]).text;
    assert!(page.contains("No problems") || began.elapsed() > TIME_TO_RECONNECT, "{page}");

    let allowed = Duration::from_millis(1);
    wait_until(|| !monitor.snapshot().expect("a snapshot").stuck_after(allowed).problems().is_empty());
}

#[test]
fn a_parked_job_stays_listed_with_its_problem_and_without_an_offer_to_forget_it() {
    let shop = Shop::new();
    let proxy = Proxy::to(&shop.server);
    let mut machine = shop.failing_machine(&proxy.url(), "2m");
    let job = || group_status(&shop.server.url(), "cron/backup").expect("a status");
    wait_until(|| job().next_due.is_some());
    shop.output_of("job run --group cron/backup");
    shop.reports("job_failed", &["cron/backup"]);

    // Its lease and its machine's entry expire during a long outage, and the job becomes overdue.
    drop(proxy);
    machine.kill();
    let term = format!("{}:term", job().lease.key);
    let run = shop.server.command(&["HGET", &term, "last_run"]).text().to_owned();
    let mut words = Vec::from_iter(run.split(' '));
    words[3..5].fill("1");
    shop.server.command(&["HSET", &term, "last_run", &words.join(" "), "next_due", "1"]);
    lose_members(&shop, "cron");
    shop.fail_over();
    let _machine = shop.failing_machine(&shop.server.plain_url(), "2m");
    shop.wait_for_parked_shards("cron", 1);

    shop.prints("groups", &["cron/backup"]);
    for options in ["", "--group cron", "--group cron/backup"] {
        let problems = shop.problems(options);
        assert_eq!(Vec::from_iter(problems.iter().map(|it| &it["kind"])), ["job_failed"], "{options}");
        assert!(!problems[0].to_string().contains("forget"), "{options}: {problems:?}");
    }
    Dashboard::start(&shop.server.url(), None, &[]).shows("/election?group=cron/backup", &[RESTART]);
}

#[test]
#[ignore = "slow"]
fn a_primary_that_the_sentinels_name_is_not_taken_for_a_wrong_address() {
    // One Sentinel cannot reach the quorum of two, so it keeps naming the dead primary.
    let mut sentinels = Sentinels::with_replicas(1, 1);
    sentinels.kill(0);
    Dashboard::start(&sentinels.url(), None, &[]).shows("/", &["was refused", "a failover under way"]);
}

#[test]
fn an_empty_overview_allows_for_a_restart() {
    let shop = Shop::new();
    Dashboard::start(&shop.server.url(), None, &[])
        .shows("/", &["If Redis has just restarted without its data"]);
}

/// Leaves a sharded group as an outage of hours would: without members and leases.
fn lose_members(shop: &Shop, group: &str) {
    for shard in inspect_shards(&shop.server.url(), group).expect("a list").shards {
        expire(&mut shop.server.admin(), &shard.key);
    }
    shop.server.command(&["DEL", &format!("{{{}}}:shards", key_of(group))]);
    shop.server.command(&["HSET", &format!("{{{}}}:roster", key_of(group)), "seen", "1"]);
}
