//! Looking at a crontab takes far fewer round trips than it has jobs, whatever state they are in.

use harness::dashboard::Dashboard;
use harness::electors::side_by_side;
use harness::{BULK_CAP, Proxy};
use taskrunner::election::groups;

use super::*;

const JOBS: usize = 100;

#[test]
#[ignore = "slow"]
fn the_jobs_of_a_crontab_are_read_together() {
    let fleet = CronFixture::new();
    let mut machine = start_jobs(&fleet, JOBS);
    assert_few_round_trips(&fleet, "idle");

    side_by_side(0..10, |first| {
        for job in (first..JOBS).step_by(10) {
            fleet.exits(&["job", "run", "--group", &format!("shop/job{job}")], 0);
        }
    });
    wait_for_jobs(&fleet, JOBS, has_failed);
    assert_few_round_trips(&fleet, "failed");

    machine.signal(Signal::TERM);
    machine.wait();
    assert_few_round_trips(&fleet, "stopped");
}

#[test]
#[ignore = "slow"]
fn a_job_without_a_recorded_schedule_does_not_hide_the_problems_of_later_ones() {
    let fleet = CronFixture::new();
    let mut machine = start_jobs(&fleet, 2);
    fleet.exits(&["job", "run", "--group", "shop/job1"], 0);
    // The machine steps down after the failure. If it died before its next term, the job would have no holder.
    wait_for_jobs(&fleet, 1, |job| {
        let term = job.lease.leader.as_ref().and_then(|leader| leader.token);
        has_failed(job) && term > job.last_run.as_ref().map(|run| run.token)
    });
    machine.kill();

    let record = format!("{}:term", fleet.status("shop/job0").lease.key);
    assert_eq!(fleet.server.command(&["HDEL", &record, "schedule"]).int(), 1);
    let problems = fleet.exits(&["problems", "--group", "shop"], 3);
    assert!(problems.contains("shop/job1"), "{problems}");
}

/// Starts a machine whose jobs run only on request, and then fail.
fn start_jobs(fleet: &CronFixture, count: usize) -> Process {
    let line = |job| format!("# taskrunner: name=job{job}\n@every {} false {job}\n", rarely()[1]);
    fleet.write("crontab", &String::from_iter((0..count).map(line)));
    let machine = fleet.cron("first", &["--ttl", "2m"]);
    wait_for_jobs(fleet, count, |job| job.next_due.is_some());
    machine
}

fn has_failed(job: &GroupStatus) -> bool {
    job.last_run.as_ref().is_some_and(|run| run.outcome == RunOutcome::Failed)
}

#[track_caller]
fn wait_for_jobs(fleet: &CronFixture, count: usize, is_ready: fn(&GroupStatus) -> bool) {
    let counts = |job: &&GroupStatus| job.lease.leader.is_some() && is_ready(job);
    eventually(BULK_CAP, || {
        thread::sleep(Duration::from_millis(200));
        let ready = groups(&fleet.store()).unwrap_or_default().iter().filter(counts).count();
        if ready == count { Ok(()) } else { Err(ready) }
    });
}

fn assert_few_round_trips(fleet: &CronFixture, state: &str) {
    let proxy = Proxy::to(&fleet.server);
    let dashboard = Dashboard::start(&proxy.url(), None, &[]);
    let run = |command, code| fleet.exits(&[command, "--group", "shop", "--redis", &proxy.url()], code);
    let looks: [(&str, &dyn Fn()); 3] = [
        ("status", &|| assert!(run("status", 0).contains("job99"))),
        ("problems", &|| _ = run("problems", 3)),
        ("the page", &|| _ = dashboard.shows("/shards?group=shop", &["job99"])),
    ];

    for (name, look) in looks {
        // `problems` looks several times while the machine may only be restarting.
        eventually(CAP, || {
            let before = proxy.traffic().to_server.chunks;
            look();
            let requests = proxy.traffic().to_server.chunks - before;
            if requests <= JOBS as u64 / 2 { Ok(()) } else { Err((name, state, requests)) }
        });
    }
}
