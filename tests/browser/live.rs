//! An open page stays current, or says that it cannot.

use harness::dashboard::Dashboard;
use harness::{CAP, Server};
use serde_json::json;
use taskrunner::election::Elector;
use taskrunner::runner::{Client, TaskRunner};

use crate::browser::{Browser, ENTER, TAB};
use crate::marked;
use crate::shop::Shop;

#[test]
fn an_open_page_follows_changes_and_outages_and_keeps_the_keyboard_focus() {
    let (mut server, browser) = (Server::with(&["--appendonly", "yes"]), Browser::start());
    let mut dashboard = Dashboard::start(&server.url(), None, &[]);
    let url = server.url();
    let join = |group| Elector::builder(&url, marked(group)).start().expect("it starts");
    let _billing = join("billing");
    browser.open(&dashboard.link("")).reload_until(&["billing", "Live"]).press(&[TAB, ENTER, TAB]);
    let _search = join("search");
    browser.shows(&[&marked("search")]);
    assert_eq!(browser.eval("document.activeElement.innerText"), marked("billing"));

    server.kill();
    browser.updates_to(&["This page is from", "Redis is unavailable", "billing"]);
    assert!(browser.eval("document.title").as_str().is_some_and(|title| title.starts_with("Outdated")));
    server.restart();
    browser.drops("This page is from");
    dashboard.process.kill();
    browser.updates_to(&["The dashboard is not responding", "billing"]);
}

#[test]
fn a_page_recovers_from_an_outage_without_javascript() {
    let (mut server, browser) = (Server::start(), Browser::without_javascript());
    server.kill();
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    browser.open(&dashboard.link("")).shows(&["Redis is unavailable"]);
    server.restart();
    browser.shows(&["no groups yet"]);
}

#[test]
fn an_open_queue_page_recovers_after_redis_has_lost_its_data() {
    let (server, browser) = (Server::start(), Browser::start());
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    let start = || TaskRunner::builder(server.url(), "shop").start().expect("it starts");
    let runner = start();
    browser.open(&dashboard.link("queue?group=shop&queue=queue")).reload_until(&["Throughput"]);
    drop(runner);
    server.command(&["FLUSHALL"]);
    browser.updates_to(&["No such queue"]);
    let _runner = start();
    browser.updates_to(&["Throughput"]);
}

#[test]
fn a_page_that_does_not_update_says_how_old_it_is_and_notices_an_outage_and_a_sign_out() {
    let (mut shop, browser) = (Shop::with(Some("hunter2"), &[], |it| it), Browser::start());
    shop.dispatch("mail", "private");
    shop.wait_until(|stats| stats.dead_letters == 1);
    shop.runner.stop(CAP).expect("it stops");
    shop.server.command(&["SAVE"]);
    browser
        .open(&shop.queue_url())
        .fill("password", "hunter2")
        .press(&[ENTER])
        .shows(&["Summary"])
        .click("Dead");
    browser.click_in_row("private", "mail").shows(&["The latest 1 with this error"]);
    let cause = browser.eval("location.href");
    browser.click("Dead").click("List all").fill("task", &marked("mail")).click("Filter");
    let filtered_list = browser.eval("location.href");
    let search = browser.fill("q", "private").press(&[ENTER]).shows(&["Found 1"]).eval("location.href");

    for address in [cause, filtered_list, search] {
        browser.open(address.as_str().expect("an address")).skip_a_minute();
        browser.updates_to(&["This page is from", "1m ", "Reload it to update it", "private"]);
        shop.server.kill();
        browser.updates_to(&["This page is from", "Redis is unavailable"]);
        shop.server.restart();
        browser.drops("Redis is unavailable");
    }

    // As in another tab.
    browser.eval("void fetch('sign-out', {method: 'POST', body: 'csrf=' + document.querySelector('[name=csrf]').value})");
    browser.updates_to(&["Dashboard password"]).lacks("private");
}

#[test]
fn a_page_whose_updates_are_on_hold_or_paused_notices_an_outage() {
    let (mut shop, browser) = (Shop::start(), Browser::start());
    shop.runner.client().inspector().pause(&marked("orders")).expect("it pauses");
    shop.runner.stop(CAP).expect("it stops");
    shop.server.command(&["SAVE"]);
    browser.open(&shop.queue_url()).click_on(".command").updates_to(&["Updates on hold"]);
    shop.server.kill();
    browser.updates_to(&["This page is from", "Redis is unavailable"]);
    assert_eq!(browser.eval("[live.className, getSelection().isCollapsed]"), json!(["critical", false]));

    shop.server.restart();
    browser.skip_a_minute().updates_to(&["This page is from", "on hold while text is selected"]);
    browser.click_on("#live").updates_to(&["Updates are paused"]);
    shop.server.kill();
    browser.updates_to(&["Redis is unavailable"]);
}

#[test]
fn the_result_of_an_action_goes_when_the_page_has_moved_on() {
    let (mut shop, browser) = (Shop::start(), Browser::start());
    browser.open(&shop.queue_url()).click("Pause queue").shows(&["Paused the queue"]);
    shop.runner.client().inspector().resume(&marked("orders")).expect("it resumes");
    browser.skip_a_minute().updates_to(&["Pause queue"]).lacks("Paused the queue");
    browser.go("refresh").lacks("Paused the queue");

    shop.runner.stop(CAP).expect("it stops");
    shop.server.command(&["SAVE"]);
    shop.server.kill();
    browser.click("Pause queue").shows(&["The action did not complete", "Redis is unavailable"]);
    shop.server.restart();
    browser.updates_to(&["Pause queue"]).lacks("Redis is unavailable");
    // Coming back to the tab leaves time to read it.
    let set_hidden = |is_hidden: bool| {
        browser.eval(&format!(
            "void Object.defineProperty(document, 'hidden', {{value: {is_hidden}, configurable: true}})"
        ));
        browser.eval("document.dispatchEvent(new Event('visibilitychange'))");
    };
    set_hidden(true);
    browser.skip_a_minute();
    set_hidden(false);
    let client = Client::builder(shop.server.url(), marked("shop")).connect().expect("valid options");
    client.inspector().pause(&marked("orders")).expect("it pauses");
    browser.updates_to(&["Resume queue"]).shows(&["The action did not complete"]);
    browser.skip_a_minute().drops("The action did not complete");
}
