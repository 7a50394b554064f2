//! The questions of somebody on call.

use std::time::Duration;

use serde_json::json;
use taskrunner::runner::{Context, Task};

use crate::browser::{Browser, ENTER};
use crate::marked;
use crate::shop::Shop;

#[test]
fn one_search_finds_a_customers_task_among_100_000() {
    let (shop, browser) = (Shop::start(), Browser::start());
    let mails = (0..100_000).map(|number| json!({"to": format!("customer{number}@example.com")}));
    assert!(
        shop.runner
            .client()
            .prepare(&marked("mail"))
            .queue("bulk")
            .send_many(mails)
            .iter()
            .all(Result::is_ok)
    );
    browser.open(&shop.dashboard.link("")).fill("q", "Customer99998@example.com").press(&[ENTER]);
    browser.shows(&["Searching: found 0 in the first", "of about 100,000 tasks"]);
    browser.wait_for_search(100_000);
    browser.shows(&["Found 1 among 100,000 tasks", r#"{"to":"customer99998@example.com"}"#, "Waiting"]);
}

#[test]
fn the_slowest_kind_of_task_is_one_click_from_the_overview() {
    let sleep = |context: &Context, ms: u64| context.sleep(Duration::from_millis(ms));
    let shop = Shop::with(None, &[], |it| it.task("fast", sleep).task(Task::new(marked("slow")), sleep));
    assert!(shop.runner.client().dispatch_many("fast", [0; 20]).iter().all(Result::is_ok));
    shop.runner.dispatch(marked("slow").as_str(), &1200).expect("an id");
    let browser = Browser::start();
    browser.open(&shop.dashboard.link("")).click(&format!("{} / ", marked("shop")));
    browser.reload_until(&[&format!("Replaced {} 1.", marked("slow")), " 1 0 fast ", " 20 0"]);
}

#[test]
fn failing_tasks_are_grouped_by_cause_and_one_cause_is_retried_or_cancelled() {
    let (shop, browser) = (Shop::start(), Browser::without_javascript());
    for error in ["timeout after 1s", "timeout after 2s", "timeout after 3s", "refused", "refused", "other"] {
        shop.dispatch("sync", error);
    }
    shop.wait_until(|stats| stats.failing == 6);
    shop.repair();
    let causes = || browser.open(&shop.queue_url()).click("Failing").click("Group by cause");
    causes().shows(&["By cause", "Found 6 among 6"]).click_in_row("timeout after *", "sync");
    browser
        .click("Cancel all matches")
        .click("Cancel 3 tasks")
        .shows(&["Cancelled 3 tasks.", "Found 0 among 3"]);
    causes()
        .click_in_row("refused", "sync")
        .click("Retry all matches")
        .click("Retry 2 tasks")
        .shows(&["Retrying 2"]);
    (0..2).for_each(|_| shop.succeeds("refused"));
    shop.wait_until(|stats| stats.failing == 1);
}

#[test]
fn an_action_keeps_the_filter_of_its_list() {
    let (shop, browser) = (Shop::start(), Browser::without_javascript());
    for payload in ["first", "second"] {
        shop.dispatch("sync", payload);
    }
    shop.wait_until(|stats| stats.failing == 2);
    browser.open(&shop.queue_url()).click("Failing").fill("task", &marked("sync")).click("Filter");
    browser.click_in_row("first", "Retry now").shows(&["Retrying 1 task.", "Retry all that match"]);
    browser.click_in_row("second", "Cancel").click("Go back").shows(&["Retry all that match"]);
}

#[test]
fn a_large_payload_is_collapsed() {
    let (shop, browser) = (Shop::start(), Browser::without_javascript());
    let sent = shop.runner.client().prepare(&marked("mail")).queue("bulk").send(&Vec::from_iter(0..5000));
    browser
        .open(&shop.dashboard.link(&format!("search?q={}", sent.expect("it is sent").id())))
        .shows(&["Payload", "characters"]);
    for is_open in [false, true] {
        browser.eval(&format!("document.querySelector('details').open = {is_open}"));
        assert_eq!(
            browser.eval("[document.body.innerText.includes('4999'), document.body.scrollHeight < 1500]"),
            json!([is_open, true])
        );
    }
}

#[test]
fn a_queue_has_had_no_workers_only_since_they_were_killed() {
    let (shop, browser) = (Shop::start(), Browser::start());
    let client = shop.runner.client();
    client.prepare(&marked("mail")).queue("bulk").send(&()).expect("it is sent");
    // The task is an hour old, and the last report of its killed worker 20 s.
    let now_ms: u64 = shop.server.command(&["TIME"]).list()[0].text().parse::<u64>().expect("seconds") * 1000;
    let stream = format!("{}:bulk", marked("shop"));
    shop.server.command(&["DEL", &stream]);
    let message = r#"{"task_name":"mail","payload":1}"#;
    shop.server.command(&["XADD", &stream, &format!("{}-0", now_ms - 3_600_000), "payload", message]);
    let instances = shop.server.command(&["KEYS", "*instances"]);
    let record = format!("{} 4 web-1\t{stream}", now_ms - 20_000);
    shop.server.command(&["HSET", instances.list()[0].text(), "killed", &record]);

    browser.open(&shop.dashboard.link("")).shows(&["bulk has no workers"]);
    let age = browser.eval("document.querySelector('.problems .critical .word').innerText");
    assert!(age.as_str().is_some_and(|age| age.starts_with("for ") && !age.contains('h')), "{age}");
}

#[test]
fn the_latest_and_the_most_frequent_error_of_a_problem_are_told_apart() {
    let (shop, browser) = (Shop::start(), Browser::start());
    for (count, error) in (1..).zip(["timeout", "timeout", "refused"]) {
        shop.dispatch("mail", error);
        shop.wait_until(|stats| stats.dead_letters == count);
    }
    browser.open(&shop.dashboard.link("")).shows(&[&format!("Latest error: {}", marked("refused"))]);
    let quoted = browser.eval("[...document.querySelectorAll('.problems p code')].map((it) => it.innerText)");
    assert!(
        quoted
            .as_array()
            .expect("a list")
            .iter()
            .any(|it| it.as_str().is_some_and(|it| it.starts_with("timeout")))
    );
}
