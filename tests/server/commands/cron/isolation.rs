//! Neither one job nor a deploy stops the other jobs.

use std::io::Read;

use harness::{BULK_CAP, Proxy};
use taskrunner::election::RunOutcome::{Interrupted, Succeeded};

use super::*;

const TICKS: &str = "# taskrunner: name=ticks\n@every 200ms echo tick | tee -a ticks\n";

#[test]
#[ignore = "slow"]
fn a_reader_that_stalls_loses_no_line_and_the_other_jobs_go_on() {
    // 20 MB are more than a job may leave in the buffer.
    const LINES: usize = 20_000;
    let job = JobFixture::new(Mode::Cron, "", &format!("echo > began; seq -f %01000g {LINES}"));
    job.miss(1);
    job.fleet.write("crontab", &(job.fleet.read("crontab") + TICKS));
    let (reader, writer) = std::io::pipe().expect("a pipe");
    // As under Node.js, whose children share its non-blocking output.
    rustix::io::ioctl_fionbio(&writer, true).expect("a pipe has that mode");
    let (mut machine, _) = Process::capture_through(&mut job.command("first", &[]), writer.into());
    job.fleet.wait_for_lines("began", 1);
    job.fleet.wait_for_lines("ticks", job.fleet.read("ticks").lines().count() + 10);

    let reading = thread::spawn(|| std::io::read_to_string(reader).expect("text"));
    assert_eq!(job.wait_for_runs(&[Succeeded])[0].detail, "exit status 0");
    machine.signal(Signal::TERM);
    machine.wait();
    let printed = reading.join().expect("no panic");
    let numbers = printed.lines().filter_map(|line| line.strip_prefix("backup: ")?.parse::<usize>().ok());
    assert!(numbers.eq(1..=LINES), "lines are missing or out of order");
    assert_eq!(printed.matches("ticks: tick").count(), job.fleet.read("ticks").lines().count());
}

#[test]
#[ignore = "slow"]
fn waiting_for_the_reader_of_the_log_does_not_count_towards_the_timeout() {
    // 20 MB are more than a job may leave in the buffer.
    let job = JobFixture::new(Mode::Cron, "timeout=4s", "echo > began; seq -f %010000g 2000");
    job.miss(1);
    let (mut reader, writer) = std::io::pipe().expect("a pipe");
    let _machine = Process::capture_through(&mut job.command("first", &[]), writer.into());
    job.fleet.wait_for_lines("began", 1);

    // The reader is away for longer than the timeout.
    thread::sleep(Duration::from_secs(5));
    thread::spawn(move || std::io::copy(&mut reader, &mut std::io::sink()));
    job.wait_for_runs(&[Succeeded]);
}

#[test]
#[ignore = "slow"]
fn the_runs_of_a_frequent_job_share_its_room_in_the_buffer() {
    // Each run prints less than a megabyte, and the second script's output even fits into its pipe.
    let scripts_and_runs = [("seq 70000", 3), ("yes '' | head -n 55000", 6)];
    harness::electors::side_by_side(scripts_and_runs, |(script, runs)| {
        let fleet = CronFixture::new();
        fleet.write(
            "crontab",
            &format!("# taskrunner: name=backup\n@every 200ms echo >> began; {script}\n{TICKS}"),
        );
        let (mut reader, writer) = std::io::pipe().expect("a pipe");
        let _machine = Process::capture_through(&mut fleet.cron_command("first", &[]), writer.into());
        for count in 1..=runs {
            fleet.wait_for_lines("began", count);
        }

        // That is longer than the few seconds that any run waits for its output.
        for _ in 0..4 {
            // A reader that takes nothing for a minute would hold up no job, and a busy machine can need that long.
            reader.read_exact(&mut [0; 4096]).expect("the pipe is full");
            fleet.wait_for_lines("ticks", fleet.read("ticks").lines().count() + 10);
        }
        assert_eq!(fleet.read("began").lines().count(), runs, "{script}");
    });
}

#[test]
#[ignore = "slow"]
fn a_forced_stop_does_not_wait_for_a_slow_reader() {
    harness::electors::side_by_side([Signal::INT, Signal::TERM], |signal| {
        in_both_modes(|mode| {
            let job = JobFixture::new(mode, "", "seq -f log%0100g 1000; echo > printed; sleep 600");
            job.miss(1);
            let (_reader, writer) = std::io::pipe().expect("a pipe");
            let mut command = job.command("first", &[]);
            // Unread data is dropped with its run, so under `run` it is the log that waits.
            let mut machine = if mode == Mode::Run {
                job.fleet.write("job.sh", &format!("exec >&2; {}", job.fleet.read("job.sh")));
                Process::spawn(command.stderr(writer))
            } else {
                Process::spawn(command.stdout(writer))
            };
            job.fleet.wait_for_lines("printed", 1);

            machine.signal(signal);
            if signal == Signal::TERM {
                // Two signals in quick succession can arrive as one.
                thread::sleep(Duration::from_secs(2));
                machine.signal(signal);
            }
            // This gives up before the minute that a reader gets otherwise.
            machine.wait();
            job.wait_for_runs(&[Interrupted]);
        });
    });
}

#[test]
#[ignore = "slow"]
fn a_stop_waits_for_a_slow_reader() {
    const LINES: usize = 1000;
    in_both_modes(|mode| {
        let job = JobFixture::new(mode, "", &format!("seq -f log%0100g {LINES} >&2"));
        job.miss(1);
        let (reader, writer) = std::io::pipe().expect("a pipe");
        let mut machine = Process::spawn(job.command("first", &[]).stderr(writer));
        job.wait_for_runs(&[Succeeded]);
        machine.signal(Signal::TERM);
        // Longer than the few seconds that a run waits for its output.
        thread::sleep(Duration::from_secs(7));

        let printed = std::io::read_to_string(reader).expect("text");
        assert_eq!(printed.matches("log").count(), LINES);
        machine.wait();
    });
}

#[test]
#[cfg(target_os = "linux")]
fn output_that_cannot_be_written_is_reported_and_fails_no_job() {
    let job = JobFixture::new(Mode::Cron, "", "echo worked");
    job.miss(1);
    let full = fs::File::options().write(true).open("/dev/full").expect("Linux has it");
    let (machine, _) = Process::capture_through(&mut job.command("first", &[]), full.into());
    assert_has(&job.wait_for_runs(&[Succeeded])[0].detail, &["standard output", "No space left"]);
    machine.prints("cannot write the jobs' output to standard output, so it is incomplete: No space left");
}

/// Starts a machine after this `ulimit`, with jobs that are due together and hold on to their open files.
fn crowded(fleet: &CronFixture, limit: &str, jobs: usize) -> Process {
    let line =
        |number| format!("# taskrunner: name={number:03}\n@every 1s echo {number} >> out; exec sleep 600\n");
    fleet.write("crontab", &String::from_iter((0..jobs).map(line)));
    let script = format!("ulimit {limit}; exec \"$0\" cron --group shop --ttl 1h crontab");
    let mut command = Command::new("sh");
    command.args(["-c", &script, env!("CARGO_BIN_EXE_taskrunner")]);
    Process::capture(command.env("REDIS_URL", fleet.server.url()).envs([AT_HOME]).current_dir(&fleet.dir))
}

#[test]
#[ignore = "slow"]
fn jobs_that_are_due_together_all_start_despite_the_limit_on_open_files() {
    for (limit, jobs) in [("-n 1024", 200), ("-S -n 64", 30)] {
        let fleet = CronFixture::new();
        let machine = crowded(&fleet, limit, jobs);
        // Every job is planned before the first one runs, which takes long on a busy machine.
        for number in (0..jobs).step_by(10) {
            wait_until(|| fleet.status(&format!("shop/{number:03}")).last_due.is_some());
        }
        for count in (10..=jobs).step_by(10) {
            fleet.wait_for_lines("out", count);
        }
        assert!(!machine.printed().contains("open files"), "{}", machine.printed());
    }
}

#[test]
#[ignore = "slow"]
fn the_polls_of_running_jobs_do_not_starve_a_start_on_a_slow_connection() {
    let job = JobFixture::new(Mode::Cron, "", "echo > started");
    let busy = String::from_iter((0..60).map(|it| format!("@every 1s echo {it} >> out; exec sleep 600\n")));
    job.fleet.write("crontab", &(job.fleet.read("crontab") + &busy));
    let proxy = Proxy::to(&job.fleet.server);
    let _machine = job.lead(&["--redis", &proxy.url(), "--ttl", "1h"]);
    eventually(BULK_CAP, || {
        Some(job.fleet.read("out").lines().count()).filter(|count| *count >= 60).ok_or("too few runs")
    });
    // A start takes several calls, and each would wait 18 s behind all the polls.
    proxy.delay_replies(Duration::from_millis(300));
    job.control("run");
    job.fleet.wait_for_lines("started", 1);
}

#[test]
#[ignore = "slow"]
fn jobs_beyond_the_hard_limit_on_open_files_wait_for_their_turn() {
    let fleet = CronFixture::new();
    let machine = crowded(&fleet, "-n 72", 30);
    machine.prints("only 2 jobs run at once");
    fleet.wait_for_lines("out", 2);
    let mut running = taskrunner::election::groups(&fleet.store()).expect("the server answers");
    running.retain(|job| job.last_run.is_some());
    assert_eq!(running.len(), 2);
    fleet.exits(&["job", "abort", "--group", running[0].name.as_ref().expect("a name")], 0);
    fleet.wait_for_lines("out", 3);
}

#[test]
fn other_jobs_keep_running_while_all_machines_stop_during_a_long_run() {
    let job = JobFixture::new(Mode::Cron, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
    job.miss(1);
    job.fleet.write("crontab", &(job.fleet.read("crontab") + TICKS));
    let mut first = job.start("first", &[]);
    job.fleet.wait_for_lines("out", 1);
    let mut second = job.start("second", &[]);
    second.prints("scheduling");
    first.signal(Signal::TERM);
    job.fleet.wait_for_leader("shop/ticks", "second");
    second.signal(Signal::TERM);
    second.wait();
    job.fleet.wait_for_lines("ticks", job.fleet.read("ticks").lines().count() + 3);
    job.fleet.write("go", "");
    assert_eq!(first.exit_code(), 128 + 15);
    job.wait_for_runs(&[Succeeded]);
}

#[test]
#[ignore = "slow"]
fn a_stopping_machine_does_not_keep_a_job_that_the_deploy_removes() {
    let job = JobFixture::new(Mode::Cron, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
    job.miss(1);
    job.fleet.write("crontab", &(job.fleet.read("crontab") + TICKS));
    let first = job.start("first", &[]);
    job.fleet.wait_for_lines("out", 1);
    job.fleet.wait_for_lines("ticks", 1);
    first.signal(Signal::TERM);
    job.fleet.write("crontab", "");
    let _second = job.start("second", &[]);
    wait_until(|| job.fleet.status("shop/ticks").lease.leader.is_none());
    job.fleet.write("go", "");
    job.wait_for_runs(&[Succeeded]);
}

#[test]
#[ignore = "slow"]
fn a_second_signal_also_interrupts_a_run_that_began_during_the_stop() {
    let job = JobFixture::new(Mode::Cron, "", &format!("{LOG_DUE}; sleep 600"));
    job.miss(1);
    job.fleet
        .write("crontab", &(job.fleet.read("crontab") + "# taskrunner: name=later\n0 3 29 2 * sh job.sh\n"));
    let mut machine = job.start("first", &[]);
    job.fleet.wait_for_leader("shop/later", "first");
    job.fleet.wait_for_lines("out", 1);
    machine.signal(Signal::TERM);
    machine.prints("letting the run finish");
    job.fleet.exits(&["job", "run", "--group", "shop/later"], 0);
    job.fleet.wait_for_lines("out", 2);
    machine.signal(Signal::TERM);
    machine.wait();
    assert_eq!(job.fleet.runs("shop/later")[0].outcome, Interrupted);
}

#[test]
#[ignore = "slow"]
fn a_run_that_would_outlast_the_stop_waits_for_the_restart() {
    let job = JobFixture::new(Mode::Cron, "", &format!("{LOG_DUE}; {WAIT_FOR_GO}"));
    job.miss(1);
    job.fleet.write(
        "crontab",
        &(job.fleet.read("crontab") + "# taskrunner: name=slow\n@every 1s test ! -e armed || echo >> slow\n"),
    );
    let mut first = job.start("first", &[]);
    job.fleet.wait_for_leader("shop/slow", "first");
    job.fleet.wait_for_lines("out", 1);
    job.fleet.exits(&["job", "pause", "--group", "shop/slow"], 0);
    // No run starts after this one.
    job.fleet.exits(&["job", "run", "--group", "shop/slow"], 0);
    wait_until(|| {
        job.fleet.runs("shop/slow").iter().any(|run| run.due.is_none() && run.outcome == Succeeded)
    });
    job.fleet.write("armed", "");
    let key = format!("{}:term", job.fleet.status("shop/slow").lease.key);
    let ten_minutes = "1 1 - 0 600000000 succeeded first\n";
    job.fleet.server.command(&["HSET", &key, "run:1", ten_minutes]);
    first.signal(Signal::TERM);
    first.prints("letting the run finish");
    job.fleet.exits(&["job", "resume", "--group", "shop/slow"], 0);
    first.prints("slow: this run waits");
    job.fleet.write("go", "");
    first.wait();
    assert_eq!(job.fleet.read("slow"), "");
    let _second = job.start("second", &[]);
    job.fleet.wait_for_lines("slow", 1);
}

#[test]
#[ignore = "slow"]
fn a_run_that_begins_during_a_stop_does_not_extend_it() {
    // On a busy machine, the deadline can pass before that run begins, or its end can be recorded late.
    let is_cut_short = |finish: Duration| {
        run_during_stop(finish)
            .is_some_and(|run| run.ended_at.expect("it has ended") < run.started_at + finish)
    };
    assert!([1, 2, 4, 8].map(Duration::from_secs).into_iter().any(is_cut_short));
}

/// Stops a machine during an endless run, lets another one begin, and returns that one.
fn run_during_stop(finish: Duration) -> Option<RunRecord> {
    let job = JobFixture::new(Mode::Cron, "", &format!("{LOG_DUE}; sleep 600"));
    job.miss(1);
    let later = "# taskrunner: name=later\n@every 100ms test ! -e go || sh job.sh\n";
    job.fleet.write("crontab", &(job.fleet.read("crontab") + later));
    let mut machine = job.start("first", &["--finish", &format!("{finish:?}")]);
    job.fleet.wait_for_leader("shop/later", "first");
    job.fleet.wait_for_lines("out", 1);
    machine.signal(Signal::TERM);
    machine.prints("backup: letting the run finish");
    thread::sleep(finish / 3);
    job.fleet.write("go", "");
    machine.wait();
    job.fleet.status("shop/later").last_run.filter(|_| job.logged().len() == 2)
}
