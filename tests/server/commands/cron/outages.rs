//! Jobs that lose Redis, its data, or all their machines.

use super::*;

/// Short enough to wait for, and long enough that a stall of two seconds does not end the term.
const SHORT_LEASE: [&str; 2] = ["--ttl", "5s"];

#[test]
fn a_run_is_repeated_if_redis_restarts_empty_during_it() {
    in_both_modes(|mode| {
        let mut job = JobFixture::new(mode, "", &format!("{LOG_DUE}; test $(wc -l < out) -gt 1 || sleep 60"));
        let due = job.miss(1)[0];
        let _machine = job.start("first", &SHORT_LEASE);
        job.fleet.wait_for_lines("out", 1);
        job.fleet.server.restart();
        job.wait_until_idle();
        job.wait_for_runs(&[RunOutcome::Succeeded]);
        assert_eq!(job.logged(), [due; 2]);
    });
}

#[test]
fn times_that_pass_while_redis_is_down_follow_the_policy_even_if_it_returns_empty() {
    in_both_modes(|mode| {
        let (mut job, interval) =
            (JobFixture::every("500ms", mode, "missed=all", LOG_DUE), Duration::from_millis(500));
        let machine = job.start("first", &SHORT_LEASE);
        job.fleet.wait_for_lines("out", 1);
        job.fleet.server.kill();
        let missed = SystemTime::now() + interval * 2;
        wait_until(|| SystemTime::now() > missed);
        job.fleet.server.restart();
        wait_until(|| job.logged().last() > Some(&missed));
        let mut times = job.logged();
        // The outage may have interrupted a run.
        times.dedup();
        assert!(times.windows(2).all(|pair| pair[1] == pair[0] + interval), "{times:?}");
        machine.prints("Redis has lost the record");
    });
}

#[test]
fn a_job_whose_machines_have_all_stopped_becomes_overdue() {
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", LOG_DUE);
        job.miss(1);
        assert_has(&job.fleet.exits(&["groups"], 0), &[job.group, "overdue by"]);
    });
}

#[test]
fn a_machine_with_many_runs_stops_although_redis_hangs() {
    let fleet = Fleet::new();
    let line = |number| format!("@every 300ms echo {number} >> out; sleep 600\n");
    fleet.write("crontab", &String::from_iter((0..30).map(line)));
    let mut machine = fleet.cron("first", &["--ttl", "8s"]);
    fleet.wait_for_lines("out", 30);
    fleet.server.freeze();
    machine.signal(Signal::INT);
    assert_eq!(machine.exit_code(), 130);
}

#[test]
fn a_pause_survives_a_redis_that_restarts_empty() {
    in_both_modes(|mode| {
        let mut job = JobFixture::new(mode, "", LOG_DUE);
        job.miss(1);
        job.control("pause");
        let (since, _machine) = (job.status().paused_since, job.lead(&["--ttl", "6s"]));
        job.control("run");
        job.wait_for_runs(&[RunOutcome::Succeeded]);
        job.fleet.server.restart();
        job.fleet.wait_for_leader(job.group, "first");
        assert_eq!((job.status().paused_since, job.fleet.read("out").as_str()), (since, "\n"));
    });
}
