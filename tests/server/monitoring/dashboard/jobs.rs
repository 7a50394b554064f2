//! The page of a scheduled command.

use std::time::Duration;

use harness::dashboard::Dashboard;
use harness::{CAP, Server, wait_until};
use taskrunner::election::Elector;
use taskrunner::election::RunOutcome::{Failed, Running};

use crate::commands::cron::{JobFixture, Mode, in_both_modes};

#[test]
fn a_job_can_be_paused_run_aborted_and_resumed() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "sleep 60");
        let (_machine, dashboard) =
            (job.lead(&[]), Dashboard::start(&job.fleet.server.url(), None, &["--allow-changes"]));
        let query = format!("?group={}", job.group.replace('/', "%2F"));
        let press = |action: &str| {
            let page = dashboard.shows(&format!("/election{query}"), &[action]);
            if action == "abort-job" {
                dashboard.confirm(&dashboard.get(&format!("/{action}{query}")));
                return;
            }
            let answer = dashboard.send(&format!("POST /{action}{query}"), &[], &page.form());
            assert!(answer.status < 400, "{answer:?}");
        };
        press("pause-job");
        assert!(job.status().paused_since.is_some());
        press("run-job");
        job.wait_for_runs(&[Running]);
        press("abort-job");
        job.wait_for_runs(&[Failed]);
        press("resume-job");
        assert!(job.status().paused_since.is_none());
    });
}

#[test]
fn a_crontab_has_the_state_of_its_worst_job_and_lists_its_jobs_and_machines() {
    let job = JobFixture::new(Mode::Cron, "", "exit 2");
    let healthy = "# taskrunner: name=report\n0 3 29 2 * true\n";
    job.fleet.write("crontab", &(job.fleet.read("crontab") + healthy));
    let (_machine, dashboard) = (job.lead(&[]), Dashboard::start(&job.fleet.server.url(), None, &[]));
    job.fleet.wait_for_leader("shop/report", "first");
    // The cells of the row that begins with this name.
    let row_has = |path: &str, name: &str, words: &[&str]| {
        wait_until(|| {
            let page = dashboard.get(path).text;
            let row = page.split("<tr>").find(|row| row.contains(&format!("<b>{name}</b>")));
            row.is_some_and(|row| words.iter().all(|word| row.contains(word)))
        });
    };
    row_has("/", "shop", &[">OK<", "crontab", "2 jobs on 1 machine"]);

    job.control("run");
    row_has("/", "shop", &[">Job failed<", ">critical<"]);
    row_has("/shards?group=shop", "backup", &[">Job failed<", ">critical<", "every ", "failed ", "first"]);
    row_has("/shards?group=shop", "report", &[">OK<", "0 3 29 2 *", "none", "in ", "first"]);
    row_has("/shards?group=shop", "first", &[">Active<", ">2<"]);

    let text = job.fleet.exits(&["status", "--group", "shop"], 0);
    let line = |start: &str| text.lines().find(|line| line.starts_with(start)).expect(&text);
    assert!(line("backup").contains(" critical ") && line("report").contains(" ok "), "{text}");
    assert!(line("first").ends_with("active  2") && !line("holder").contains("nobody"), "{text}");
    assert!(
        line("key").contains("taskrunner:leader:") && line("note").contains("`taskrunner shards`"),
        "{text}"
    );
}

#[test]
fn the_output_of_a_failed_run_is_escaped_and_is_hidden_with_the_payloads() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", "echo dropped; seq 3000; echo '</pre><script>hunter2'; exit 2");
        let _machine = job.lead(&[]);
        job.control("run");
        job.wait_for_runs(&[Failed]);
        let (url, path) =
            (job.fleet.server.url(), format!("/election?group={}", job.group.replace('/', "%2F")));
        let (open, hiding) =
            (Dashboard::start(&url, None, &[]), Dashboard::start(&url, None, &["--hide-payloads"]));
        assert!(!open.shows(&path, &["\n2999\n3000\n"]).text.contains("dropped"));
        for path in [&path, "/"] {
            let page = open.shows(path, &["exit status 2: ", "hunter2"]);
            assert!(!page.text.contains("<script>hunter2"), "{page:?}");
            let page = hiding.shows(path, &["failed on first", "exit status 2"]);
            assert!(!page.text.contains("hunter2"), "{page:?}");
        }
    });
}

#[test]
fn a_confirmation_aborts_only_its_own_run() {
    let job = JobFixture::new(Mode::Run, "", "sleep 60");
    let (_machine, dashboard) =
        (job.lead(&[]), Dashboard::start(&job.fleet.server.url(), None, &["--allow-changes"]));
    assert_eq!(dashboard.get("/abort-job?group=backup").status, 404);
    job.control("run");
    job.wait_for_runs(&[Running]);
    let page = dashboard.get("/abort-job?group=backup");
    let request = format!("POST /abort-job?group=backup&run={}", page.between("run=", '"'));
    dashboard.send(&request, &[], &page.form());
    job.wait_for_runs(&[Failed]);
    job.control("run");
    job.wait_for_runs(&[Failed, Running]);
    let answer = dashboard.send(&request, &[], &page.form());
    dashboard.shows(answer.between("Location: .", '\r'), &["That run has already ended"]);
    assert!(!job.status().job.is_abort_requested);
}

#[test]
fn the_job_of_a_program_shows_its_schedule_and_no_button_that_it_would_ignore() {
    let server = Server::start();
    let builder = Elector::builder(server.url(), "report");
    let _elector =
        builder.every(Duration::from_secs(3600), |it| Ok(it.sleep(CAP)?)).start().expect("good options");
    let dashboard = Dashboard::start(&server.url(), None, &["--allow-changes"]);
    let page = dashboard.shows("/election?group=report", &["every 1h", "Next run", "Running", "resign"]);
    assert!(!page.text.contains("-job"), "{page:?}");
}

#[test]
fn a_failed_job_of_a_crontab_has_its_advice_as_code_and_no_list_of_terms() {
    let job = JobFixture::new(Mode::Cron, "", "exit 2");
    job.miss(1);
    let (_machine, dashboard) = (job.lead(&[]), Dashboard::start(&job.fleet.server.url(), None, &[]));
    let page = dashboard
        .shows("/election?group=shop%2Fbackup", &["<code>taskrunner job run</code>", "Lease expires"]);
    assert!(!page.text.contains("<h2>Terms"), "{}", page.text);
}
