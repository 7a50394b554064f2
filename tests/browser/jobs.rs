//! The pages of commands, and the actions on a run or a leader.

use std::os::unix::fs::symlink;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::{env, fs};

use harness::calendar::distant_cron;
use harness::command_line::taskrunner;
use harness::dashboard::Dashboard;
use harness::{CAP, Process, Server, command_proxy, eventually};
use rustix::process::Signal;
use taskrunner::election::{
    Elector, JobControl, RedisStore, RunLog, RunOutcome, control_job, group_status, history,
};

use crate::browser::Browser;
use crate::marked;

const PAGE: &str = "election?group=backup";

/// Starts `taskrunner run` for the group `backup`.
fn command(server: &Server, options: &[&str], script: &str) -> Process {
    let mut run = taskrunner(&["run", "--redis", &server.url(), "--group", "backup"]);
    Process::capture(run.args(options).args(["--", "sh", "-c", script]))
}

/// Starts a job that runs only on request.
fn job(server: &Server, script: &str) -> Process {
    let job = command(server, &["--capture", "--cron", &distant_cron(), "--zone", "UTC"], script);
    eventually(CAP, || {
        group_status(&store(server), "backup").expect("a status").schedule.ok_or("no schedule")
    });
    job
}

fn store(server: &Server) -> RedisStore {
    RedisStore::open(&server.url()).expect("a URL")
}

/// Requests a run, and waits until it has failed.
fn fail_once(server: &Server) {
    let failures = || {
        let runs = history(&store(server), "backup").expect("a history").runs;
        runs.iter().filter(|run| run.outcome == RunOutcome::Failed).count()
    };
    let before = failures();
    control_job(&store(server), "backup", JobControl::RunNow).expect("it is requested");
    eventually(CAP, || (failures() > before).then_some(()).ok_or("no failure"));
}

#[test]
fn a_requested_run_is_shown_until_it_starts() {
    let (server, browser) = (Server::start(), Browser::start());
    let mut machine = job(&server, "sleep 60");
    machine.signal(Signal::TERM);
    machine.wait();
    let dashboard = Dashboard::start(&server.url(), None, &["--allow-changes"]);
    browser.open(&dashboard.link(PAGE)).click("Run now").click("Pause");
    browser.shows(&[
        "A requested run is pending. It starts as soon as an instance is up, although the job is paused.",
    ]);
    browser.click("Overview").shows(&["Run requested"]).click("backup");

    let _machine = job(&server, "sleep 60");
    browser.updates_to(&["Running"]).lacks("is pending");
    browser.click("Run now").shows(&["It starts when the current run has ended"]);
    browser.click("Abort").shows(&["Another run has been requested, and starts next."]);
}

#[test]
fn the_output_of_a_run_is_plain_text_and_stays_open_or_closed_as_later_runs_arrive() {
    let (server, browser) = (Server::start(), Browser::start());
    let script = r"printf '\033]0;title\007\033[1;31mdisk\033(B\033[m full\n\033[0m'; exit 2";
    let _machine = job(&server, script);
    (0..2).for_each(|_| fail_once(&server));
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    browser.open(&dashboard.link("")).shows(&["exit status 2: disk full"]).click("backup");
    assert_eq!(browser.eval("document.querySelector('details[open] pre').textContent"), "disk full\n");

    // This closes the latest output, and opens the one before.
    browser.eval("document.querySelectorAll('summary').forEach((it) => it.click())");
    // A standby adds a table above the runs.
    let _standby = job(&server, script);
    fail_once(&server);
    browser.updates_to(&["Standbys 1"]).wait_until("document.querySelectorAll('details').length == 3");
    let open = browser.eval("[...document.querySelectorAll('details')].map((it) => it.open)");
    assert_eq!(open, serde_json::json!([true, false, true]));
}

#[test]
fn a_hidden_output_is_said_to_be_hidden() {
    let (server, browser) = (Server::start(), Browser::start());
    command(&server, &["--capture"], "echo private; exit 2").wait();
    let dashboard = Dashboard::start(&server.url(), None, &["--hide-payloads"]);
    browser.open(&dashboard.link(PAGE)).shows(&["Its output is hidden by --hide-payloads"]).lacks("private");
}

#[test]
fn a_healthy_service_is_no_job_that_has_never_succeeded() {
    let (server, browser) = (Server::start(), Browser::start());
    let _service = command(&server, &["--restart"], "sleep 60");
    let dashboard = Dashboard::start(&server.url(), None, &[]);
    browser.open(&dashboard.link("")).reload_until(&["running"]).shows(&["backup OK election"]);
    browser.click("backup").shows(&["› Group", "Running"]).lacks("Last success");
}

#[test]
fn the_top_problem_of_the_demo_leads_to_the_output_and_the_buttons_of_its_job() {
    let (directory, browser) = (tempfile::tempdir().expect("a directory"), Browser::start());
    if let Some(server) = env::var_os("REDIS_SERVER").and_then(|server| fs::canonicalize(server).ok()) {
        symlink(server, directory.path().join("redis-server")).expect("a link");
    }
    let path = format!("{}:{}", directory.path().display(), env::var("PATH").expect("a PATH"));
    let demo = Dashboard::of(Process::capture(taskrunner(&["demo", "--dashboard"]).env("PATH", path)));
    browser.open(&demo.link("")).updates_to(&["Job backup failed"]).click("Job backup failed");
    browser.shows(&["dumping table orders", "No space left on device"]);
    browser.click("Pause").shows(&["Paused the job"]).click("Run now");
    browser.wait_until("(document.dispatchEvent(new Event('visibilitychange')), document.querySelectorAll('details').length > 1)");
}

/// Opens a confirmation, and confirms it. `replace` runs just before the action's request with this number reaches Redis,
/// counting from 1 those that `is_counted` selects.
fn confirm_while(
    server: &Server,
    action: &str,
    is_counted: fn(&[Vec<u8>]) -> bool,
    number: u32,
    replace: impl Fn() + Send + Sync + 'static,
) -> Browser {
    let remaining = Arc::new(AtomicU32::new(0));
    let countdown = Arc::clone(&remaining);
    let proxy = command_proxy::with_script_texts(server, move |command| {
        let count = || countdown.try_update(Ordering::SeqCst, Ordering::SeqCst, |it| it.checked_sub(1));
        if is_counted(command) && count() == Ok(1) {
            replace();
        }
    });
    let dashboard = Dashboard::start(&proxy.url(), None, &["--allow-changes"]);
    let browser = Browser::without_javascript();
    browser.open(&dashboard.link(&format!("{action}?group=backup")));
    remaining.store(number, Ordering::SeqCst);
    browser.click("A");
    assert_eq!(remaining.load(Ordering::SeqCst), 0, "nothing was replaced");
    browser
}

fn has_word(command: &[Vec<u8>], text: &str) -> bool {
    command.iter().any(|word| String::from_utf8_lossy(word).contains(text))
}

fn term_key(server: &Server) -> String {
    format!("{{{}}}:term", group_status(&store(server), "backup").expect("a status").lease.key)
}

#[test]
fn a_resignation_spares_a_successor_that_takes_over_at_the_last_moment() {
    let server = Server::start();
    let url = server.url();
    let lead = move |name: &str| {
        let elector = Elector::builder(&url, "backup").name(marked(name)).start().expect("it starts");
        elector.wait_for_leadership(CAP).expect("it leads");
        elector
    };
    let leader = Arc::new(Mutex::new(lead("first")));
    let replaced = Arc::clone(&leader);
    let replace = move || {
        let mut leader = replaced.lock().expect("no panic");
        leader.stop().expect("it stops");
        *leader = lead("second");
    };
    let browser =
        confirm_while(&server, "resign", |command| has_word(command, "'resign', token"), 1, replace);
    assert_eq!(server.command(&["HEXISTS", &term_key(&server), "resign"]).int(), 0);
    browser.shows(&["That term has already ended", &format!("Leader {}", marked("second"))]);
}

#[test]
fn an_abort_spares_a_run_that_starts_at_the_last_moment() {
    let server = Server::start();
    let elector = Elector::builder(server.url(), "backup").start().expect("it starts");
    let leadership = elector.wait_for_leadership(CAP).expect("it leads");
    // It poses as a scheduled command, whose runs could not follow each other as quickly.
    let declared = ["schedule", "every 1h", "command", "digest", "declared_by", elector.id()];
    server.command(&[&["HSET", &term_key(&server)], &declared[..]].concat());
    let log = RunLog::open(&store(&server), "backup").expect("it opens");
    let first = log.start(&leadership, None).expect("it is stored");
    let replace = move || {
        log.finish(&first, RunOutcome::Succeeded, "").expect("it is stored");
        log.start(&leadership, None).expect("it is stored");
    };
    // The first request finds the confirmed run.
    confirm_while(&server, "abort-job", |command| has_word(command, ":term"), 2, replace);
    assert!(!group_status(&store(&server), "backup").expect("a status").job.is_abort_requested);
}
