//! What a stop signal does to a run in progress.

use taskrunner::election::RunOutcome::{Failed, Interrupted, Running, Succeeded};

use super::*;

/// Starts a machine, and waits until it is in a run that ends with `last_command` once the test writes `go`.
fn busy(mode: Mode, flags: &[&str], last_command: &str) -> (JobFixture, Process) {
    let job = JobFixture::new(mode, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}; {last_command}"));
    job.miss(1);
    let machine = job.start("first", flags);
    job.fleet.wait_for_lines("out", 1);
    (job, machine)
}

#[test]
fn a_run_finishes_under_a_renewed_lease_and_is_not_repeated() {
    in_both_modes(|mode| {
        let (job, mut first) = busy(mode, &["--ttl", "8s", "--grace", "0"], "true");
        let _second = job.start("second", &[]);
        first.signal(Signal::TERM);
        first.prints("letting the run finish");
        let expiry = || {
            let status = job.status();
            status.now + status.lease.remaining.expect("the lease is held")
        };
        let before = expiry();
        wait_until(|| expiry() > before + Duration::from_millis(500));
        job.wait_for_runs(&[Running]);
        job.fleet.write("go", "");
        assert_eq!(first.exit_code(), 128 + 15);
        job.fleet.wait_for_leader(job.group, "second");
        job.wait_until_idle();
        job.wait_for_runs(&[Succeeded]);
        assert_eq!(job.logged().len(), 1);
    });
}

#[test]
#[ignore = "slow"]
fn idle_jobs_move_while_a_run_finishes() {
    let (job, mut first) = busy(Mode::Cron, &["--ttl", "1h"], "true");
    let idle = ["a", "b", "c"];
    let lines = idle.map(|name| format!("# taskrunner: name={name}\n0 3 29 2 * true\n")).concat();
    job.fleet.write("crontab", &(job.fleet.read("crontab") + &lines));
    first.signal(Signal::HUP);
    let wait_for_idle = |name| idle.map(|it| job.fleet.wait_for_leader(&format!("shop/{it}"), name));
    wait_for_idle("first");
    first.signal(Signal::TERM);
    let _second = job.start("second", &["--ttl", "1h"]);
    wait_for_idle("second");
    job.fleet.wait_for_leader(job.group, "first");
    job.wait_for_runs(&[Running]);
    job.fleet.write("go", "");
    first.wait();
    job.fleet.wait_for_leader(job.group, "second");
    job.wait_for_runs(&[Succeeded]);
}

#[test]
#[ignore = "slow"]
fn a_run_that_fails_during_a_stop_is_recorded_and_notified() {
    in_both_modes(|mode| {
        let (job, mut first) =
            busy(mode, &["--finish", "1h", "--notify", "cat > notified"], "echo broken; exit 2");
        first.signal(Signal::TERM);
        first.prints("letting the run finish");
        job.fleet.write("go", "");
        first.wait();
        job.wait_for_runs(&[Failed]);
        assert_eq!(job.fleet.read("notified"), "broken\n");
        assert!(job.status().lease.leader.is_none(), "the lease is released");
    });
}

/// Checks that these signals interrupt a run, and that another machine repeats it.
fn assert_repeated(finish: &str, signal: Signal, second_signal: Option<Signal>) {
    in_both_modes(|mode| {
        let (job, mut first) = busy(mode, &["--finish", finish, "--ttl", "1h"], "true");
        first.signal(signal);
        if let Some(signal) = second_signal {
            first.prints("letting the run finish");
            first.signal(signal);
        }
        first.wait();
        job.fleet.write("go", "");
        let _second = job.start("second", &[]);
        let runs = job.wait_for_runs(&[Interrupted, Succeeded]);
        assert_eq!(runs[0].due, runs[1].due);
    });
}

#[test]
#[ignore = "slow"]
fn a_run_that_does_not_finish_in_time_is_repeated_elsewhere() {
    assert_repeated("100ms", Signal::TERM, None);
}

#[test]
#[ignore = "slow"]
fn a_second_signal_interrupts_a_finishing_run() {
    assert_repeated("1h", Signal::TERM, Some(Signal::TERM));
}

#[test]
#[ignore = "slow"]
fn sigint_does_not_let_a_run_finish() {
    assert_repeated("1h", Signal::INT, None);
}

#[test]
#[ignore = "slow"]
fn a_machine_that_is_finishing_a_run_may_have_an_old_file() {
    let (job, first) = busy(Mode::Cron, &[], "true");
    let file = job.fleet.read("crontab") + "# taskrunner: name=ticks\n@every 200ms echo old >> ticks\n";
    job.fleet.write("crontab", &file);
    first.signal(Signal::HUP);
    job.fleet.wait_for_lines("ticks", 1);
    first.signal(Signal::TERM);
    first.prints("letting the run finish");
    job.fleet.write("crontab", &file.replace("job.sh", "job.sh --fast").replace("old >> ticks", ">> new"));
    let _second = job.start("second", &[]);
    // By then, each machine has looked at the other's job.
    job.fleet.wait_for_lines("new", 8);
    assert_eq!(job.status().disagreement, None);
    assert!(!first.printed().contains("another command"), "{}", first.printed());
    let log = taskrunner::election::RunLog::open(&job.fleet.store(), "shop").expect("a valid name");
    wait_until(|| {
        let mut record = log.read_crontab(false).expect("the server answers");
        record.machines.iter_mut().for_each(|machine| machine.loaded_at -= Duration::from_secs(120));
        record.machines.len() == 2 && record.disagreement().is_none()
    });
}

#[test]
#[ignore = "slow"]
fn a_run_that_keeps_stopping_its_own_service_fails_in_the_end() {
    const ATTEMPTS: usize = 5;
    // A due time and a request are counted in different ways.
    harness::electors::side_by_side([Mode::Run, Mode::Cron], |mode| {
        let job = JobFixture::new(mode, "", "echo >> out; exec sleep 600");
        let mut machine = if mode == Mode::Run {
            job.miss(1);
            job.start("first", &[])
        } else {
            let machine = job.lead(&[]);
            job.control("run");
            machine
        };
        for attempt in 1..=ATTEMPTS {
            job.fleet.wait_for_lines("out", attempt);
            machine.signal(Signal::INT);
            machine.wait();
            machine = job.start("first", &[]);
        }

        let runs = job.wait_for_runs(&[&[Interrupted; ATTEMPTS][..], &[Failed]].concat());
        assert_has(&runs[ATTEMPTS].detail, &["not started again"]);
    });
}
