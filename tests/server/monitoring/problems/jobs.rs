//! The runs of scheduled commands, and the files of a crontab.

use std::fs::{self, File};
use std::time::{SystemTime, UNIX_EPOCH};

use harness::command_line::taskrunner;
use harness::{Process, wait_until};
use rustix::process::Signal;
use taskrunner::election::{GroupStatus, RunOutcome, group_status, history};

use super::{HOUR, Shop};

/// A schedule that is not due during a test.
const RARELY: &str = "0 3 29 2 *";

impl Shop {
    fn write(&self, file: &str, text: &str) {
        fs::write(self.server.dir().join(file), text).expect("it is written");
    }

    /// Writes a crontab with one job.
    fn write_crontab(&self, file: &str, job: &str, line: &str) {
        self.write(file, &format!("# taskrunner: name={job}\n{line}\n"));
    }

    /// Starts a machine of the group `cron`, and waits until it holds this job.
    fn machine(&self, name: &str, file: &str, job: &str) -> Process {
        let mut command = taskrunner(&["cron", "--redis", &self.server.url(), "--group", "cron"]);
        let machine = Process::capture(command.args(["--name", name, file]).current_dir(self.server.dir()));
        wait_until(|| self.job(job).lease.leader.is_some_and(|leader| leader.id.starts_with(name)));
        machine
    }

    fn job(&self, name: &str) -> GroupStatus {
        group_status(&self.server.url(), &format!("cron/{name}")).expect("a status")
    }

    #[track_caller]
    fn run_job(&self, name: &str) {
        let (status, _, err) = self.shell(&format!("taskrunner job run --group cron/{name}"));
        assert_eq!(status, 0, "{err}");
    }
}

fn stop(mut machine: Process) {
    machine.signal(Signal::TERM);
    machine.wait();
}

#[test]
#[ignore = "slow"]
fn a_run_that_seems_to_hang_is_left_to_finish() {
    let shop = Shop::new();
    shop.write("slow", "");
    shop.write_crontab("crontab", "backup", "@every 1s while test -e slow; do sleep 0.1; done");
    let machine = shop.machine("db-1", "crontab", "backup");
    wait_until(|| shop.job("backup").last_run.is_some());

    let job = shop.job("backup");
    let started = job.last_run.expect("it runs").started_at;
    let micros = |time: SystemTime| time.duration_since(UNIX_EPOCH).expect("a clock").as_micros().to_string();
    let record = format!("{}:term", job.lease.key);
    let stored = shop.server.command(&["HGET", &record, "last_run"]);
    let older = stored.text().replace(&micros(started), &micros(started - 10 * HOUR));
    shop.server.command(&["HSET", &record, "last_run", &older]);
    shop.reports("long_run", &["critical", "is still running on db-1", "its timeout if it has one"]);
    shop.keeps_reporting("long_run");

    fs::remove_file(shop.server.dir().join("slow")).expect("it exists");
    shop.recovers();
    let runs = history(&shop.server.url(), "cron/backup").expect("a history").runs;
    assert_eq!(runs.last().map(|run| run.outcome), Some(RunOutcome::Succeeded));
    stop(machine);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn leftover_processes_are_reported_until_a_run_leaves_none() {
    let shop = Shop::new();
    shop.write("job.sh", "tail -f /dev/null &");
    shop.write_crontab("crontab", "backup", &format!("# taskrunner: timeout=4s\n{RARELY} sh job.sh"));
    let machine = shop.machine("db-1", "crontab", "backup");
    shop.run_job("backup");
    shop.reports("leftover_processes", &["on db-1", "had to be stopped"]);
    shop.keeps_reporting("leftover_processes");

    shop.write("job.sh", "true");
    shop.run_job("backup");
    shop.recovers();
    stop(machine);
}

#[test]
#[ignore = "slow"]
fn a_machine_with_a_stale_crontab_is_reported_until_it_loads_the_newest() {
    let shop = Shop::new();
    shop.write_crontab("old", "removed", &format!("{RARELY} echo removed"));
    let old = File::open(shop.server.dir().join("old")).expect("a file");
    old.set_modified(SystemTime::now() - HOUR).expect("it is ours");
    stop(shop.machine("db-1", "old", "removed"));
    shop.write_crontab("new", "added", &format!("{RARELY} echo added"));
    let current = shop.machine("db-1", "new", "added");
    let stale = shop.machine("db-2", "old", "removed");
    shop.reports("disagreement", &["critical", "still runs 1 removed job on db-2"]);
    shop.keeps_reporting("disagreement");

    fs::copy(shop.server.dir().join("new"), shop.server.dir().join("old")).expect("it is copied");
    stale.signal(Signal::HUP);
    shop.recovers();
    assert!(shop.job("added").lease.leader.is_some() && shop.job("removed").last_run.is_none());
    [current, stale].into_iter().for_each(stop);
}

#[test]
#[ignore = "slow"]
fn the_history_of_a_crontab_names_its_jobs() {
    let shop = Shop::new();
    shop.write_crontab("crontab", "backup", &format!("{RARELY} true"));
    let machine = shop.machine("db-1", "crontab", "backup");
    wait_until(|| {
        shop.shell("taskrunner history --group cron").2.contains("`taskrunner history --group cron/backup`")
    });
    stop(machine);
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "slow"]
fn the_status_of_a_crontab_and_of_its_job_fits_80_columns() {
    let shop = Shop::new();
    shop.write_crontab("crontab", "backup-of-the-database", &format!("{RARELY} true"));
    let machine = shop.machine("db-1.example.internal", "crontab", "backup-of-the-database");
    for group in ["cron", "cron/backup-of-the-database"] {
        let shown = shop.in_80_columns(&format!("status --group {group}"));
        assert!(shown.contains("db-1") && shown.lines().all(|line| line.len() <= 80), "{shown}");
    }
    stop(machine);
}
