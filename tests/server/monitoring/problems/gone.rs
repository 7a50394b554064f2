//! Groups that have died or were stopped, and `taskrunner forget`.

use std::time::Duration;

use harness::cluster::Cluster;
use harness::command_line::taskrunner;
use harness::electors::{LONG, expire_soon, key_of, leads, term_of};
use harness::{CAP, Process, Proxy, eventually, wait_until};
use rustix::process::Signal;
use taskrunner::election::{Elector, RedisStore, Shards, group_status, groups, history};
use taskrunner::runner::{Monitor, Schedule, TaskRunner, TaskState};

use super::{HOUR, Shop, succeed};

impl Shop {
    #[track_caller]
    fn forget(&self, group: &str, status: i32, words: &str) {
        eventually(CAP, || {
            let (code, out, err) = self.shell(&format!("taskrunner forget --group {group}"));
            assert!(code != 0 || status == 0, "{out}");
            (code == status && format!("{out}{err}").contains(words)).then_some(()).ok_or((out, err))
        });
    }

    /// Runs a crontab with these jobs, and waits until it holds them.
    fn cron(&self, jobs: &[&str], ttl: &str) -> Process {
        let (file, url) = (self.server.dir().join("crontab"), self.server.url());
        let lines = jobs.iter().map(|job| format!("# taskrunner: name={job}\n0 3 29 2 * echo {job}\n"));
        std::fs::write(&file, String::from_iter(lines)).expect("it is written");
        let machine = Process::capture(
            taskrunner(&["cron", "--redis", &url, "--group", "cron", "--ttl", ttl]).arg(file),
        );
        let status = |job| group_status(&url, &format!("cron/{job}")).expect("a status");
        wait_until(|| jobs.iter().map(status).all(|it| it.next_due.is_some() && it.lease.leader.is_some()));
        machine
    }
}

#[test]
#[ignore = "slow"]
fn a_queue_that_is_scaled_to_zero_needs_a_leader_only_while_it_has_work() {
    let shop = Shop::new();
    let run = |builder: taskrunner::runner::Builder, schedules| {
        let runner = builder.start().expect("it starts");
        wait_until(|| runner.is_leader() && shop.client.schedules().expect("a list").len() == schedules);
        shop.forget("shop", 1, "a leader");
        runner.stop(CAP).expect("it stops");
        // Without the time of the stop, this is no handover.
        shop.server.command(&["HDEL", &term_of(&key_of("shop")), "terms"]);
    };
    run(shop.instance(), 0);
    assert!(shop.problems("").is_empty() && shop.problems("--group shop").is_empty());

    shop.client.dispatch_after("mail", &1, HOUR).expect("it is stored");
    assert!(shop.reports("no_leader", &[])["command"].is_null());
    shop.forget("shop", 1, "1 unfinished task in queue \"queue\"");
    shop.client.inspector().purge("queue", TaskState::QUEUED, drop).expect("a count");
    shop.server.command(&["XADD", "shop:queue:dead", "*", "payload", "{}"]);
    shop.forget("shop", 1, "1 dead letter");
    shop.server.command(&["DEL", "shop:queue:dead"]);

    let rarely = Schedule::cron("0 3 29 2 *", "UTC");
    run(shop.instance().task("mail", succeed).periodic("mail", &1, rarely), 1);
    shop.reports("no_leader", &["taskrunner forget --group shop"]);
    shop.keeps_reporting("no_leader");
    shop.forget("shop", 0, "its history, 1 empty queue, 1 schedule");
    assert!(shop.problems("").is_empty() && shop.client.schedules().expect("a list").is_empty());
    shop.forget("shop", 1, "there is no group");
}

#[test]
fn a_sharded_group_is_critical_after_its_death_but_not_after_a_clean_stop() {
    let shop = Shop::new();
    let join = |url, ttl| {
        let shards = Shards::builder(url, "feeds", ["a", "b"]).ttl(ttl).start().expect("it starts");
        wait_until(|| shards.held().len() == 2);
        shards
    };
    drop(join(shop.server.url(), CAP));
    let named = shop.problems("--group feeds --stuck-after 1ms");
    assert_eq!(named[0]["cause"], "The last one was stopped, and nobody is working on its 2 shards.");
    assert!(shop.problems("--stuck-after 1ms").is_empty());

    let proxy = Proxy::to(&shop.server);
    let _cut_off = join(format!("redis://{}?ephemeral=true", proxy.address()), Duration::from_secs(2));
    drop(proxy);
    shop.reports("unheld_shards", &["critical", "crashed, hung or was cut off", "forget --group feeds"]);
    shop.keeps_reporting("unheld_shards");
    shop.server.command(&["HSET", &format!("{{{}}}:roster", key_of("feeds")), "seen", "1"]);
    let page = Monitor::new(RedisStore::open(&shop.server.url()).expect("a URL")).metrics().expect("a page");
    for series in [r#"kind="unheld_shards",severity="critical"} 1"#, r#"state="unheld"} 2"#] {
        assert!(page.contains(series), "{page}");
    }
    shop.forget("feeds", 0, "2 shards");
    assert!(shop.problems("").is_empty());
}

#[test]
#[ignore = "slow"]
fn a_crontab_without_machines_is_one_problem_in_text_and_one_for_each_job_in_json_and_metrics() {
    let shop = Shop::new();
    for (jobs, signal) in [(&["kept", "removed"][..], Signal::TERM), (&["kept"], Signal::KILL)] {
        let mut machine = shop.cron(jobs, "2s");
        machine.signal(signal);
        machine.wait();
    }
    wait_until(|| group_status(&shop.server.url(), "cron/kept").is_ok_and(|it| it.lease.leader.is_none()));
    let problem = shop
        .reports("unheld_shards", &["Group cron has no instances", "its 1 job.", "forget --group cron to"]);
    shop.keeps_reporting("unheld_shards");
    for options in ["--stuck-after 1s", "--stuck-after 1s --group cron"] {
        assert_eq!(
            Vec::from_iter(shop.problems(options).iter().map(|it| &it["group"])),
            ["cron", "cron/kept"]
        );
        let (_, text, _) = shop.shell(&format!("taskrunner problems {options}"));
        assert!(text.contains("has no instances") && !text.contains("cron/kept"), "{text}");
    }
    shop.server.command(&["HSET", &format!("{{{}}}:roster", key_of("cron")), "seen", "1"]);
    let job = group_status(&shop.server.url(), "cron/kept").expect("a status");
    shop.server.command(&["HSET", &format!("{}:term", job.lease.key), "next_due", "1"]);
    let page = Monitor::new(RedisStore::open(&shop.server.url()).expect("a URL")).metrics().expect("a page");
    let is_overdue = |line: &str| line.contains(r#"kind="overdue",severity="critical"} 1"#);
    assert!(page.lines().any(|line| line.contains("cron/kept") && is_overdue(line)), "{page}");
    let listed = groups(&shop.server.url()).expect("a list");
    assert_eq!(Vec::from_iter(listed.iter().flat_map(|it| &it.name)), ["cron", "cron/kept"]);
    shop.forget("cron/removed", 0, "its history");
    shop.choose_to_forget(&problem);
    assert_eq!(groups(&shop.server.url()).expect("a list"), []);
}

#[test]
#[ignore = "slow"]
fn a_crontab_that_has_crashed_keeps_its_alarm_and_its_requests_until_it_is_back() {
    let shop = Shop::new();
    shop.cron(&["backup"], "2s").kill();
    shop.reports("unheld_shards", &["critical", "crashed, hung or was cut off", "forget --group cron"]);
    let status = || group_status(&shop.server.url(), "cron/backup").expect("a status");
    wait_until(|| status().lease.leader.is_none());
    assert_eq!(shop.shell("taskrunner job run --group cron/backup").0, 0);
    shop.keeps_reporting("unheld_shards");

    let _machine = shop.cron(&["backup"], "2m");
    shop.recovers();
    wait_until(|| status().last_success.is_some());
}

#[test]
#[ignore = "slow"]
fn an_election_that_has_crashed_keeps_its_alarm_and_its_history_until_it_is_back() {
    let shop = Shop::new();
    let url = shop.server.url();
    let proxy = Proxy::to(&shop.server);
    let cut_off = Elector::builder(proxy.url(), "billing").ttl(LONG).start().expect("it starts");
    leads(&cut_off);
    drop(proxy);
    expire_soon(&mut shop.server.admin(), cut_off.key());
    shop.reports("no_leader", &["critical", "crashed, hung or was cut off", "forget --group billing"]);
    shop.keeps_reporting("no_leader");

    let next = Elector::builder(&url, "billing").ttl(LONG).start().expect("it starts");
    leads(&next);
    shop.recovers();
    assert_eq!(history(&url, "billing").expect("a history").terms.len(), 2);
}

#[test]
#[ignore = "slow"]
fn a_job_of_a_live_crontab_is_not_forgotten_between_two_holders() {
    let shop = Shop::new();
    let machine = shop.cron(&["backup"], "2m");
    machine.signal(Signal::STOP);
    let job = group_status(&shop.server.url(), "cron/backup").expect("a status");
    shop.server.command(&["DEL", &job.lease.key]);
    shop.forget("cron/backup", 1, "still in use");
    machine.signal(Signal::KILL);
}

#[test]
#[ignore = "slow"]
fn a_group_is_not_forgotten_while_its_instances_pause_after_a_failure() {
    let shop = Shop::new();
    let builder = Elector::builder(shop.server.url(), "relay").wait(2 * CAP);
    let elector = builder.lead(|_| Err::<(), _>("no table".into())).start().expect("it starts");
    let status = || group_status(&shop.server.url(), "relay").expect("a status");
    wait_until(|| status().last_failure.is_some() && status().lease.leader.is_none());
    shop.forget("relay", 1, "a term that failed");
    drop(elector);
    let long_ago = format!("{} 1 web-7\nno table", status().last_failure.expect("a failure").token);
    shop.server.command(&["HSET", &term_of(&key_of("relay")), "failure", &long_ago]);
    shop.forget("relay", 0, "its history");
}

#[test]
fn tokens_keep_increasing_after_a_group_is_forgotten_whatever_the_clock_says() {
    let (shop, ahead) = (Shop::new(), 1_u64 << 52);
    shop.server.command(&["HSET", &term_of(&key_of("api")), "token", &ahead.to_string()]);
    for term in 1..=2 {
        let elector = Elector::builder(shop.server.url(), "api").start().expect("it starts");
        assert_eq!(elector.wait_for_leadership(CAP).expect("it leads").token(), ahead + term);
        drop(elector);
        shop.forget("api", 0, "its history");
    }
}

#[test]
#[ignore = "slow"]
fn a_group_with_queues_and_shards_is_forgotten_on_a_cluster() {
    let cluster = Cluster::start();
    let store = RedisStore::open(&cluster.url()).expect("a URL");
    let runner = TaskRunner::builder(store.clone(), "shop").add_queue("bulk").start().expect("it starts");
    let shards = Shards::builder(store.clone(), "shop", ["a"]).start().expect("it starts");
    let (monitor, inspector) = (Monitor::new(store), runner.client().inspector());
    wait_until(|| {
        runner.is_leader()
            && shards.held().len() == 1
            && inspector.queue_names().is_ok_and(|it| it.len() == 2)
    });
    drop(runner);
    assert!(monitor.forget("shop").expect_err("it has a member").to_string().contains("1 live instance"));
    drop(shards);
    assert_eq!(eventually(CAP, || monitor.forget("shop")), ["its history", "1 shard", "2 empty queues"]);
    assert_eq!(monitor.groups().expect("a list"), []);
}
