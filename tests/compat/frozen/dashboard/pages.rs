//! What the pages show.

use taskrunner::runner::Task;

use super::{MAIN, serve};
use crate::frozen::setup::queues::{Indexer, Shop, finished_task};
use crate::frozen::setup::{leader_and_standby, member};
use crate::harness::{Redis, wait_for};

#[test]
fn the_pages_show_queues_and_tasks() {
    let shop = Shop::open();
    let (browser, _dashboard) = serve(&shop.redis, "");
    browser.sees("", 200, "example");
    browser.sees("election?group=example", 200, "example");
    browser.sees(&format!("queue?{MAIN}"), 200, "web-1");
    browser.sees(&browser.link(&format!("queue?{MAIN}"), "queue?span=day"), 200, "web-1");
    for (state, queue, id) in shop.tasks() {
        browser.sees(&format!("tasks?group=example&queue={queue}&state={state}"), 200, id);
        browser.sees(&format!("task?group=example&queue={queue}&id={id}"), 200, id);
    }
    let dead = format!("dead?{MAIN}");
    browser.sees(&browser.link(&dead, "dead?task=doomed&pattern"), 200, &shop.dead);
    browser.sees(&browser.link(&dead, "task?id&letter"), 200, &shop.dead);

    let results = Task::<u32>::new("mail").queue("bulk").dispatch_many(shop.runner.client(), 0..200);
    assert!(results.iter().all(Result::is_ok));
    let list = "tasks?group=example&queue=bulk&state=waiting";
    browser.sees(&browser.link(list, "tasks?after"), 200, "mail");
    let last = Task::<u32>::new("last").queue("bulk").dispatch(shop.runner.client(), &1).expect("a dispatch");
    browser.sees(&format!("{list}&task=last"), 200, &last);

    for page in ["no-such-page", "election?group=other", "queue?group=example&queue=other"] {
        browser.sees(page, 404, "");
    }
    browser.sees(&format!("purge?{MAIN}&state=delayed"), 403, "");
}

#[test]
fn the_page_of_a_finished_task_shows_its_payload() {
    let redis = Redis::start();
    let (_runner, id) = finished_task(&redis);
    let (browser, _dashboard) = serve(&redis, "");
    browser.sees(&format!("task?{MAIN}&id={id}"), 200, "ada.lovelace");
}

#[test]
fn the_page_of_a_sharded_group_shows_its_shards() {
    let redis = Redis::start();
    let _shards = member(redis.url(), &["globex"]).start().expect("valid options");
    let (browser, _dashboard) = serve(&redis, "");
    browser.sees("shards?group=example", 200, "globex");
}

#[test]
fn the_page_of_an_election_shows_its_standbys() {
    let redis = Redis::start();
    let (_electors, (browser, _dashboard)) = (leader_and_standby(&redis), serve(&redis, ""));
    browser.sees("election?group=example", 200, "web-2:80");
}

#[test]
fn the_dashboard_lists_schedules_from_a_name() {
    let redis = Redis::start();
    for name in ["acme", "globex"] {
        redis.answers(&format!("queue schedules --group example set {name} --task report --every 1h"), 0);
    }
    let (browser, _dashboard) = serve(&redis, "");
    browser.sees("schedules?group=example&queue=queue", 200, "acme");
    assert!(!browser.open("schedules?group=example&queue=queue&from=b", "globex").body.contains("acme"));
}

#[test]
fn a_search_finds_tasks() {
    let indexer = Indexer::open();
    let (browser, _dashboard) = serve(&indexer.redis, "");
    let task = wait_for(|| {
        indexer.runner.client().inspector().task("queue", &indexer.failing).expect("a readable queue")
    });
    let pattern = task.error_pattern().expect("an error").replace(' ', "+");
    for query in ["q=lovelace", "task=flaky", &format!("{MAIN}&state=failing&pattern={pattern}")] {
        assert!(
            !browser.open(&format!("search?{query}"), &indexer.failing).body.contains(&indexer.debounced)
        );
    }
    browser.open(&format!("search?q={}", indexer.failing), "ada.lovelace");
}

#[test]
fn payloads_can_be_hidden() {
    let indexer = Indexer::open();
    let (browser, _dashboard) = serve(&indexer.redis, "--hide-payloads");
    for page in [format!("task?{MAIN}&id={}", indexer.failing), format!("tasks?{MAIN}&state=failing")] {
        assert!(!browser.open(&page, "flaky").body.contains("lovelace"));
    }
    assert!(!browser.open("search?q=lovelace", "").body.contains(&indexer.failing));
}
