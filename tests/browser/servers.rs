//! The dashboard on a cluster, under Sentinel, and with the guide's read-only user.

use harness::dashboard::Dashboard;
use harness::{CAP, Cluster, Sentinels, eventually};
use taskrunner::runner::{Context, Task, TaskRunner};

use crate::browser::{Browser, ENTER};
use crate::marked;
use crate::shop::Shop;

fn the_overview_leads_to_a_dead_letter_and_deletes_it(url: &str) {
    let fail = |_: &Context, (): ()| Err("bounced");
    let runner = TaskRunner::builder(url, "shop").task(Task::new("mail").retries(0), fail).start();
    let runner = runner.expect("it starts");
    runner.dispatch("mail", &()).expect("an id");
    let (dashboard, browser) = (Dashboard::start(url, None, &["--allow-changes"]), Browser::start());
    browser.open(&dashboard.link("")).updates_to(&["has new dead letters", "bounced"]);
    browser.click("Queue shop / queue has new").click("Delete all").click("Delete 1");
    browser.shows(&["Deleted 1 dead letter.", "No dead letters"]);
    eventually(CAP, || {
        runner.client().stats().ok().filter(|it| it.dead_letters == 0).ok_or("it is still there")
    });
}

#[test]
fn the_overview_and_an_action_work_on_a_cluster() {
    let cluster = Cluster::start();
    the_overview_leads_to_a_dead_letter_and_deletes_it(&cluster.url());
}

#[test]
fn the_overview_and_an_action_work_under_sentinel() {
    let sentinels = Sentinels::start();
    the_overview_leads_to_a_dead_letter_and_deletes_it(&sentinels.url());
}

#[test]
fn the_guides_read_only_user_sees_the_pages_and_gets_no_actions() {
    let (shop, browser) = (Shop::start(), Browser::start());
    shop.dispatch("mail", "bounced");
    shop.wait_until(|stats| stats.dead_letters == 1);
    let acl =
        include_str!("../../src/guide/dashboard.md").lines().find(|line| line.starts_with("ACL SETUSER"));
    assert_eq!(shop.server.command(&Vec::from_iter(acl.expect("the guide has it").split(' '))).text(), "OK");
    let dashboard =
        Dashboard::start(&format!("redis://dashboard:password@{}", shop.server.address()), None, &[]);
    browser.open(&dashboard.link(""));
    for (link, text) in [("shop", "Throughput"), ("Dead", "bounced"), ("View latest", "Payload")] {
        browser.click(link).shows(&["Read-only", text]);
        let actions = "document.querySelectorAll('main [method=post], .button.critical').length";
        assert_eq!(browser.eval(actions), 0);
    }
    browser.fill("q", "bounced").press(&[ENTER]).shows(&["Found 1", &marked("mail")]);
    assert_eq!(browser.eval("fetch('ping').then((it) => it.status)"), 200);
}
