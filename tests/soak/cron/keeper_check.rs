//! Commands before a final `&` that end just as their keeper looks for background processes, 3 s after their line.

use std::fs;
use std::time::Duration;

use harness::command_line::taskrunner;
use harness::{CAP, Process, Server, eventually, rounds};
use taskrunner::election::{RunOutcome, group_status};

const CHECK: Duration = Duration::from_secs(3);
/// A run counts as swept if it ends this close to the check.
const NEAR: Duration = Duration::from_millis(10);
/// Each round has a machine with this many jobs. Every other one fails.
const JOBS: u32 = 50;
/// The commands sleep for this long, and up to [`SPAN_SECONDS`] longer. Starting them takes the rest of the 3 s.
const SHORTEST_SECONDS: f64 = 2.97;
const SPAN_SECONDS: f64 = 0.035;
/// Between its two programs, the shell is alone for some milliseconds.
const TRAP: &str = "sleep 0; i=0; while [ $i -lt 3000 ]; do i=$((i + 1)); done; rmdir $lock";

#[test]
fn a_sweep_across_the_check_loses_no_failure_and_kills_no_trap() {
    let round_count = rounds(20, 1);
    let mut sweep = Sweep::default();
    for round in 0..round_count {
        let seconds = |job| {
            SHORTEST_SECONDS
                + SPAN_SECONDS * f64::from(job * round_count + round) / f64::from(JOBS * round_count)
        };
        run_each_job_once(seconds, &mut sweep);
    }
    let Sweep { faults, early, late } = sweep;
    eprintln!(
        "keeper's check: {} faults in {} runs, of which {early} ended just before it and {late} just after it",
        faults.len(),
        JOBS * round_count
    );
    assert!(faults.is_empty(), "{faults:#?}");
    // On a busy machine, a single round can miss it.
    if round_count > 1 {
        assert!(early > 0 && late > 0, "the sweep has missed the check");
    }
}

#[derive(Default)]
struct Sweep {
    faults: Vec<String>,
    /// How many traps began just before the check was due, and how many just after.
    early: u32,
    late: u32,
}

fn run_each_job_once(seconds: impl Fn(u32) -> f64, sweep: &mut Sweep) {
    let (server, dir) = (Server::start(), tempfile::tempdir().expect("a temporary directory can be made"));
    let (url, code) = (server.url(), |job| job % 2 * 7);
    let line = |job| {
        let work = format!("sh -c 'sleep {:.6}; exit {}'", seconds(job), code(job));
        format!(
            "# taskrunner: name={job}\n0 3 29 2 * lock=lock{job}; mkdir $lock; trap ': > ended{job}; {TRAP}' EXIT; : > began{job}; {work} &\n"
        )
    };
    fs::write(dir.path().join("crontab"), String::from_iter((0..JOBS).map(line)))
        .expect("a writable directory");
    let mut command = taskrunner(&["cron", "--redis", &url, "--group", "sweep", "crontab"]);
    let _machine = Process::capture(command.current_dir(&dir));

    let group = |job| format!("sweep/{job}");
    let status = |job| eventually(CAP, || group_status(&url, &group(job)));
    for job in 0..JOBS {
        eventually(CAP, || status(job).next_due.ok_or("it is not scheduled"));
        Process::capture(&mut taskrunner(&["job", "run", "--redis", &url, "--group", &group(job)])).finish();
    }

    let written_at = |name: String| fs::metadata(dir.path().join(name)).and_then(|file| file.modified()).ok();
    for job in 0..JOBS {
        let run = eventually(CAP, || {
            let run = status(job).last_run;
            // A run can be listed as a success while its command goes on.
            let ended =
                run.filter(|run| run.outcome != RunOutcome::Running && !run.detail.contains("background"));
            ended.ok_or("it has not ended")
        });
        let expected = if code(job) == 0 { RunOutcome::Succeeded } else { RunOutcome::Failed };
        if run.outcome != expected {
            sweep.faults.push(format!("exit {} after {:.6} s: {}", code(job), seconds(job), run.detail));
        }
        if dir.path().join(format!("lock{job}")).exists() {
            sweep.faults.push(format!("the trap after {:.6} s has left its lock", seconds(job)));
        }
        match written_at(format!("began{job}")).zip(written_at(format!("ended{job}"))) {
            Some((began, ended)) if ended < began + CHECK - NEAR || ended > began + CHECK + NEAR => {}
            Some((began, ended)) if ended < began + CHECK => sweep.early += 1,
            Some(_) => sweep.late += 1,
            None => sweep.faults.push(format!("the trap after {:.6} s has not begun", seconds(job))),
        }
    }
}
