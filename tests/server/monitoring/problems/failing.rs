//! Work that is busy failing. The rule's times are tested in `src/monitor/diagnosis/streaks`.

use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use harness::dashboard::Dashboard;
use harness::electors::{key_of, term_of};
use harness::{CAP, wait_until};
use taskrunner::election::{Elector, Leadership, Shards, group_status};
use taskrunner::runner::{Context, HistorySpan, Task};

use super::{HOUR, Shop, completes, succeed};

const HISTORY: &str = "shop:queue:history:shop";
const MOMENT: Duration = Duration::from_millis(10);

/// Payloads from 1000 on fail.
fn send(_: &Context, number: u32) -> Result<(), String> {
    match number {
        0..1000 => Ok(()),
        1000 => Err("disk full".to_owned()),
        _ => Err(format!("no route to host-{number}")),
    }
}

impl Shop {
    /// Runs each round of tasks on one new instance, whose stop reports the runs.
    fn deploy(&self, task: &Task<u32>, rounds: &[&[u32]]) {
        let runner = self.instance().task(task, send).start().expect("it starts");
        for round in rounds {
            assert!(task.dispatch_many(&self.client, *round).iter().all(Result::is_ok));
            self.wait_until(|stats| stats.length + stats.limited == 0);
        }
        runner.stop(CAP).expect("it stops");
    }

    /// Deploys a handler that works, and pastes everything. Then this many tasks have run.
    #[track_caller]
    fn recovers_with_a_fix(&self, task: &Task<u32>, count: u64) {
        let runner = self.instance().task(task, succeed).start().expect("it starts");
        self.recovers();
        completes(&runner, count);
    }

    #[track_caller]
    fn stops_reporting(&self, kind: &str) {
        self.looks(|problems| problems.iter().all(|it| it["kind"] != kind).then_some(()));
    }
}

#[test]
#[ignore = "slow"]
fn neither_old_successes_nor_a_deploy_hide_a_broken_task_and_its_commonest_error() {
    let (shop, mail) = (Shop::new(), Task::new("mail").backoff(|_| HOUR));
    shop.deploy(&mail, &[&[1; 500]]);
    shop.deploy(&mail, &[&[1000], &Vec::from_iter(1001..1031)]);
    let (_, history, _) = shop.shell("taskrunner queue stats --group shop --stuck-after 1h");
    assert!(!history.contains("every run"), "it has only just begun: {history}");
    // Times are kept in seconds, and this failure has to be later than the last success.
    std::thread::sleep(Duration::from_secs(1));
    shop.deploy(&mail, &[&[1000]]);
    let words = ["critical", "every run of mail", "32 of 32 runs", "last succeeded", "no route to host-10"];
    shop.reports("failing", &words);
    shop.deploy(&mail, &[&[1]]);
    shop.stops_reporting("failing");
}

#[test]
#[ignore = "slow"]
fn tasks_without_retries_are_critical_also_without_a_stored_streak() {
    let (shop, mail) = (Shop::with_old_letters(), Task::new("mail").retries(0));
    shop.deploy(&mail, &[&[1000; 20]]);
    let words = ["critical", "20 of 20 runs", "disk full", "dead requeue"];
    shop.reports("failing", &words);
    assert_eq!(shop.server.command(&["HDEL", HISTORY, "streaks:mail"]).int(), 1);
    shop.reports("failing", &words);
    shop.recovers_with_a_fix(&mail, 20);
    shop.has_only_unrelated_letters(3);
}

#[test]
#[ignore = "slow"]
fn a_later_success_in_the_history_ends_a_streak() {
    let (shop, mail) = (Shop::new(), Task::new("mail").retries(0));
    shop.deploy(&mail, &[&[1000; 20]]);
    shop.reports("failing", &[]);
    let now = UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    shop.server.command(&["HSET", HISTORY, "task:mail", &format!("{} 1 20 21 9 9 {now}", now - now % 600)]);
    shop.stops_reporting("failing");
}

#[test]
#[ignore = "slow"]
fn a_coalescing_key_that_always_fails_is_reported_among_healthy_ones_and_not_quoted() {
    let shop = Shop::new();
    let sync = Task::new("sync").coalesce_by(|it: &u32| format!("tenant-{}", it % 1000)).backoff(|_| HOUR);
    // A damaged record holds up nothing.
    shop.server.command(&["HSET", HISTORY, "streaks:sync", "1 [7"]);
    shop.deploy(&sync, &[&[1]]);
    for _ in 0..2 {
        shop.deploy(&sync, &[&[1, 2, 1007][..]; 6]);
    }
    let problem = shop.reports("failing", &["critical", "sync for 1 key", "12 of 12 runs", "no route"]);
    assert!(!problem.to_string().contains("tenant-7"), "{problem}");
    shop.keeps_reporting("failing");
    shop.deploy(&sync, &[&[7]]);
    shop.stops_reporting("failing");
}

#[test]
#[ignore = "slow"]
fn expired_tasks_are_reported_and_are_no_runs() {
    let shop = Shop::new();
    let late = shop.client.prepare("mail").expires_at(UNIX_EPOCH + HOUR).send_many(0..19);
    assert!(late.iter().all(Result::is_ok), "{late:?}");
    shop.client.dispatch("mail", &1).expect("an id");
    let slow = |context: &Context, _: u32| context.sleep(MOMENT);
    let runner = shop.instance().task("mail", slow).start().expect("it starts");
    shop.wait_until(|stats| stats.length == 0);
    runner.stop(CAP).expect("it stops");
    shop.reports("expiring", &["most tasks of mail", "19 of 20 tasks"]);
    // No command brings them back.
    shop.keeps_reporting("expiring");
    let mail = shop.client.history(HistorySpan::Hour).expect("a history").tasks.remove(0);
    assert_eq!((mail.succeeded, mail.failed, mail.expired, mail.average), (1, 0, 19, mail.longest));
    assert!(shop.client.stats().expect("stats").average >= MOMENT);
}

fn relay(leadership: &Leadership, works: bool) -> Result<(), Box<dyn Error + Send + Sync>> {
    works.then(|| _ = leadership.lost().recv_timeout(4 * CAP)).ok_or_else(|| "no table\noutbox".into())
}

#[test]
fn leader_work_that_fails_everywhere_is_critical_until_a_term_lasts() {
    let (shop, is_fixed) = (Shop::new(), Arc::<AtomicBool>::default());
    let electors = [(); 2].map(|()| {
        let (builder, is_fixed) = (Elector::builder(shop.server.url(), "relay"), Arc::clone(&is_fixed));
        builder
            .wait(MOMENT)
            .lead(move |it| relay(&it, is_fixed.load(Ordering::SeqCst)))
            .start()
            .expect("it starts")
    });
    shop.reports("failing", &["critical", "work of group relay", "terms failed", "no table outbox"]);
    shop.keeps_reporting("failing");
    is_fixed.store(true, Ordering::SeqCst);
    shop.recovers();

    // The next deploy must not bring the streak back.
    let term = term_of(&group_status(&shop.server.url(), "relay").expect("a status").lease.key);
    shop.server.command(&["HSET", &term, "streak", "12 1 2 0\nold", "since", "3"]);
    drop(electors);
    assert_eq!(shop.server.command(&["HEXISTS", &term, "streak"]).int(), 0);
}

#[test]
#[ignore = "slow"]
fn leader_work_that_fails_every_ten_minutes_is_reported_across_a_deploy() {
    let (shop, term) = (Shop::new(), term_of(&key_of("relay")));
    let pass = |minutes: u64| {
        let script =
            "local function back(time) return #time == 16 and string.format('%.0f', time - ARGV[1] * 6e7) end
            for _, field in ipairs({'since', 'streak'}) do
              local text = redis.call('HGET', KEYS[1], field)
              if text then redis.call('HSET', KEYS[1], field, (text:gsub('%d+', back))) end
            end";
        shop.server.command(&["EVAL", script, "1", &term, &minutes.to_string()]);
    };
    let breaks = Arc::<AtomicBool>::default();
    let deploy = || {
        let breaks = Arc::clone(&breaks);
        let work = move |it: Leadership| {
            while !breaks.swap(false, Ordering::SeqCst) {
                if !it.lost().recv_timeout(MOMENT).is_err_and(|error| error.is_timeout()) {
                    return Ok(());
                }
            }
            relay(&it, false)
        };
        Elector::builder(shop.server.url(), "relay")
            .ttl(CAP)
            .wait(MOMENT)
            .lead(work)
            .start()
            .expect("it starts")
    };
    let fail = |elector: &Elector| {
        let token = elector.wait_for_leadership(CAP).expect("it leads").token();
        pass(10);
        breaks.store(true, Ordering::SeqCst);
        wait_until(|| elector.leadership().is_some_and(|it| it.token() > token));
    };
    let old = deploy();
    fail(&old);
    fail(&old);
    assert!(shop.problems("").is_empty(), "two failures can be chance");
    pass(7);
    drop(old);
    let new = deploy();
    fail(&new);
    pass(9);
    shop.reports("failing", &["3 of 3 terms failed, most recently ", "no table outbox"]);
    pass(30);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_shard_that_always_fails_is_named_until_it_is_removed() {
    let shop = Shop::new();
    let builder = Shards::builder(shop.server.url(), "feeds", ["good", "bad"]).wait(MOMENT);
    let shards = builder.lead(|name, it| relay(&it, name == "good")).start().expect("it starts");
    let dashboard = Dashboard::start(&shop.server.url(), None, &[]);
    dashboard.shows("/shards?group=feeds", &["keeps failing on 1 shard: bad", "no table outbox"]);
    shop.reports("failing_shards", &["critical"]);
    shop.keeps_reporting("failing_shards");
    shards.remove("bad").expect("it runs");
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn an_instance_that_fails_where_others_succeed_is_named_until_it_stops() {
    let shop = Shop::new();
    let builder = || {
        let builder = Shards::builder(shop.server.url(), "feeds", ["a", "b", "c", "d"]);
        builder.ttl(Duration::from_millis(500)).wait(Duration::from_millis(200))
    };
    let healthy = builder().start().expect("it starts");
    let canary = builder().name("canary").lead(|_, it| relay(&it, false)).start().expect("it starts");
    shop.reports("failing_instance", &["keeps failing on canary", "fix or stop it"]);
    shop.keeps_reporting("failing_instance");
    drop(canary);
    wait_until(|| healthy.held().len() == 4);
    shop.recovers();
}

#[test]
#[ignore = "slow"]
fn a_pause_that_the_leader_ignores_is_said_to_be_not_in_force() {
    let shop = Shop::new();
    let plain = Elector::builder(shop.server.url(), "backup").name("db-1").start().expect("it starts");
    wait_until(|| plain.is_leader());
    let term = term_of(&group_status(&shop.server.url(), "backup").expect("a status").lease.key);
    shop.server.command(&[
        "HSET",
        &term,
        "schedule",
        "every 1h",
        "command",
        "x",
        "declared_by",
        "y",
        "paused",
        "1",
    ]);
    shop.reports("paused", &["is not in force", "db-1, runs no scheduled command"]);
    shop.recovers();
}
