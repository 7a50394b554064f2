//! `taskrunner cron --http`.

use harness::http::get;
use harness::server::free_port;
use serde_json::Value;

use super::*;

const LAST_SUCCESS: &str = "taskrunner_job_last_success_timestamp_seconds";

/// Starts a machine, and returns it with its HTTP port.
fn serving(fleet: &CronFixture, name: &str) -> (Process, u16) {
    let port = free_port();
    let machine = fleet.cron(name, &["--http", &format!("127.0.0.1:{port}")]);
    machine.prints("scheduling");
    (machine, port)
}

fn page(port: u16, path: &str) -> String {
    let (status, body) = get(port, path).expect("it answers");
    assert_eq!(status, 200, "{path}: {body}");
    body
}

fn state(port: u16) -> Value {
    serde_json::from_str(&page(port, "/")).expect("JSON")
}

fn metric(port: u16, name: &str, group: &str) -> Option<f64> {
    let series = format!("{name}{{name=\"{group}\"}} ");
    page(port, "/metrics").lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

/// On a busy machine, the election's thread can miss the second that a probe gives it.
#[track_caller]
fn assert_live(port: u16) {
    wait_until(|| get(port, "/livez").expect("it answers").0 == 200);
}

#[test]
fn a_machine_is_live_without_a_job_and_without_redis() {
    let mut job = JobFixture::new(Mode::Cron, "", "true");
    let (_first, holder) = serving(&job.fleet, "first");
    job.fleet.wait_for_leader(job.group, "first");
    let (_second, spare) = serving(&job.fleet, "second");
    wait_until(|| state(spare)["jobs"] == 1);
    for (port, held) in [(holder, 1), (spare, 0)] {
        assert_live(port);
        assert_eq!(state(port)["held"], held);
        assert_eq!(metric(port, "leader_election_shards_held", "shop"), Some(held.into()));
        assert_eq!(get(port, "/leader").expect("it answers").0, 404);
        wait_until(|| metric(port, LAST_SUCCESS, job.group).is_some());
    }

    job.fleet.server.kill();
    for port in [holder, spare] {
        wait_until(|| state(port)["error"].is_string() && state(port)["failing_since_us"].is_u64());
        assert_live(port);
        assert_eq!(metric(port, LAST_SUCCESS, job.group), Some(0.0));
    }
}

#[test]
fn a_machine_is_live_while_it_lets_a_run_finish() {
    let job = JobFixture::new(Mode::Cron, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
    job.miss(1);
    let (mut machine, port) = serving(&job.fleet, "first");
    job.fleet.wait_for_lines("out", 1);
    machine.signal(Signal::TERM);
    machine.prints("letting the run finish");
    assert_live(port);

    job.fleet.write("go", "");
    assert_eq!(machine.exit_code(), 128 + 15);
    job.wait_for_runs(&[RunOutcome::Succeeded]);
}

#[test]
#[ignore = "slow"]
fn the_metrics_follow_each_job_in_the_file() {
    let fleet = CronFixture::new();
    let job = |name, command| format!("# taskrunner: name={name}\n@every 500ms {command}\n");
    fleet.write("crontab", &(job("fails", "false") + &job("works", "true")));
    let (machine, port) = serving(&fleet, "first");
    wait_until(|| metric(port, LAST_SUCCESS, "shop/works") > Some(0.0));
    assert_eq!(metric(port, LAST_SUCCESS, "shop/fails"), Some(0.0));
    assert!(metric(port, "taskrunner_job_next_due_timestamp_seconds", "shop/works").is_some());
    let metrics = page(port, "/metrics");
    assert_eq!(metrics.matches(&format!("# TYPE {LAST_SUCCESS}")).count(), 1, "{metrics}");
    assert!(!metrics.contains("standby"), "{metrics}");
    assert_live(port);

    fleet.write("crontab", &job("works", "true"));
    machine.signal(Signal::HUP);
    wait_until(|| metric(port, LAST_SUCCESS, "shop/fails").is_none());
}

#[test]
#[ignore = "slow"]
fn an_address_that_is_taken_prevents_the_start_but_not_a_check() {
    let job = JobFixture::new(Mode::Cron, "", "true");
    let taken = job.fleet.server.address().to_string();
    let args = ["cron", "--group", "shop", "--http", &taken, "crontab"];
    assert_has(&job.fleet.exits(&args, 2), &["--http: cannot listen"]);
    job.fleet.exits(&[&args[..], &["--check"]].concat(), 0);
}

#[test]
fn every_status_of_a_job_has_the_series_of_its_standbys() {
    use taskrunner::election::groups;
    use taskrunner::runner::{Monitor, Snapshot};

    let job = JobFixture::new(Mode::Cron, "", "true");
    let (store, monitor) = (job.fleet.store(), Monitor::new(job.fleet.store()));
    let statuses = |snapshot: Snapshot| Vec::from_iter(snapshot.groups.into_iter().map(|group| group.status));
    let has_standbys = |count: usize| {
        let series = format!("taskrunner_group_standbys{{name=\"shop/backup\"}} {count}\n");
        eventually(CAP, || {
            let sources = [
                group_status(&store, job.group).map(|status| vec![status]),
                history(&store, job.group).map(|history| vec![history.status]),
                groups(&store),
                monitor.groups(),
                monitor.snapshot().map(statuses),
                monitor.snapshot_of("shop").map(statuses),
                monitor.snapshot_of(job.group).map(statuses),
            ];
            let found = sources.map(|read| read.iter().flatten().any(|it| it.metrics().contains(&series)));
            if found.contains(&false) { Err(found) } else { Ok(()) }
        });
    };

    let _first = job.lead(&[]);
    has_standbys(0);
    let _second = job.start("second", &[]);
    has_standbys(1);
}
