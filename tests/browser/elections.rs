//! The pages of elections, jobs and shards.

use harness::dashboard::Dashboard;
use harness::{CAP, Server, eventually};
use taskrunner::election::{Elector, RedisStore, RunLog, RunOutcome, Shards};

use crate::browser::Browser;
use crate::marked;

#[test]
fn terms_runs_and_shards_are_shown_and_only_the_confirmed_leader_resigns() {
    let (server, browser, group) = (Server::start(), Browser::start(), marked("backup"));
    let dashboard = Dashboard::start(&server.url(), None, &["--allow-changes"]);
    let join = |name| {
        Elector::builder(server.url(), &group)
            .name(marked(name))
            .metadata(marked("zone"))
            .start()
            .expect("it starts")
    };
    let leads = |elector: &Elector| eventually(CAP, || elector.leadership().ok_or("it follows"));
    let shards = Shards::builder(server.url(), marked("feeds"), [marked("news"), marked("sport")]);
    let _shards = shards.name(marked("reader")).max_per_instance(1).start().expect("it starts");
    let first = join("first");
    let log = RunLog::open(&RedisStore::open(&server.url()).expect("a URL"), &group).expect("it opens");
    let run = log.start(&leads(&first), None).expect("it is stored");
    log.finish(&run, RunOutcome::Failed, &marked("disk full")).expect("it is stored");

    browser.open(&dashboard.link("")).shows(&[&marked("disk full")]).click(&format!("Job {group} failed"));
    browser.shows(&[&marked("zone"), "Still leading", "Recent runs", &format!("{} Failed", marked("first"))]);
    browser.click("Resign").shows(&[&format!("Ask {} to resign?", marked("first"))]);
    first.stop().expect("it stops");
    let second = join("second");
    leads(&second);
    browser.click("Ask").shows(&["That term has already ended", "Stopped"]);

    let third = join("third");
    browser.reload_until(&["Standbys 1", &marked("third")]);
    browser.click("Resign").click("Ask").shows(&[&format!("Asked {} to resign", marked("second"))]);
    leads(&third);
    browser.reload_until(&["Asked to resign", &format!("Leader {}", marked("third"))]);
    assert_eq!(browser.eval("document.querySelectorAll('.timeline rect').length"), 3);

    browser.click("Overview").click(&marked("feeds"));
    browser.reload_until(&[
        &format!("{} Active 1", marked("reader")),
        "Unheld 1",
        &marked("news"),
        &marked("sport"),
    ]);
}
