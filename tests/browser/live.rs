//! An open page stays current, or says that it cannot.

use harness::command_line::taskrunner;
use harness::dashboard::Dashboard;
use harness::{CAP, Server, run};
use taskrunner::election::Elector;
use taskrunner::runner::TaskRunner;

use crate::browser::{Browser, ENTER, TAB};
use crate::marked;

#[test]
fn an_open_page_follows_changes_and_outages_and_keeps_the_keyboard_focus() {
    let (mut server, browser) = (Server::with(&["--appendonly", "yes"]), Browser::start());
    let mut dashboard = Dashboard::start(&server.url(), None, &[]);
    let url = server.url();
    let join = |group| Elector::builder(&url, marked(group)).start().expect("it starts");
    let _billing = join("billing");
    browser.open(&dashboard.url).reload_until(&["billing", "Live"]).press(&[TAB, ENTER, TAB]);
    let _search = join("search");
    browser.shows(&[&marked("search")]);
    assert_eq!(browser.eval("document.activeElement.innerText"), marked("billing"));

    server.kill();
    browser.shows(&["Redis is unavailable"]);
    server.restart();
    browser.shows(&["billing"]);
    dashboard.process.kill();
    browser.shows(&["The dashboard is not responding", "billing"]);
}

#[test]
fn a_page_recovers_from_an_outage_without_javascript() {
    let (mut server, browser) = (Server::start(), Browser::without_javascript());
    server.kill();
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    browser.open(&dashboard.url).shows(&["Redis is unavailable"]);
    server.restart();
    browser.shows(&["no groups yet"]);
}

#[test]
fn an_open_queue_page_recovers_after_redis_has_lost_its_data() {
    let (server, browser) = (Server::start(), Browser::start());
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    let start = || TaskRunner::builder(server.url(), "shop").start().expect("it starts");
    let runner = start();
    browser.open(&format!("{}queue?group=shop&queue=queue", dashboard.url)).reload_until(&["Throughput"]);
    drop(runner);
    server.command(&["FLUSHALL"]);
    browser.shows(&["No such queue"]);
    let _runner = start();
    browser.shows(&["Throughput"]);
}

#[test]
fn the_output_of_a_job_is_plain_text_and_stays_collapsed() {
    let (server, browser) = (Server::start(), Browser::start());
    let (url, script) =
        (server.url(), r"printf '\033]0;title\007\033[1;31mdisk\033(B\033[m full\n\033[0m'; exit 2");
    run(taskrunner(&["run", "--redis", &url, "--group", "backup", "--capture"]).args([
        "--once-per",
        "1h",
        "--",
        "sh",
        "-c",
        script,
    ]));
    let dashboard = Dashboard::start(&url, None, &[]);
    browser.open(&dashboard.url).shows(&["exit status 2: disk full"]);
    browser.open(&format!("{}election?group=backup", dashboard.url)).shows(&["Live"]);
    assert_eq!(browser.eval("document.querySelector('details[open] pre').textContent"), "disk full\n");
    browser.eval("document.querySelector('details[open] summary').click()");
    let elector = Elector::builder(&url, "backup").name("db-2").start().expect("it starts");
    elector.wait_for_leadership(CAP).expect("it leads");
    browser.eval("document.dispatchEvent(new Event('visibilitychange'))");
    assert_eq!(browser.shows(&["db-2"]).eval("document.querySelectorAll('details[open]').length"), 0);
}
