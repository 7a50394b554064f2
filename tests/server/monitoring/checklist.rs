//! The commands and metrics of the production checklist are true for every kind of group, or say that they do not apply.

use std::fs;
use std::time::Duration;

use harness::command_line::taskrunner;
use harness::electors::LONG;
use harness::{CAP, Process, Server, eventually, wait_until};
use rustix::process::Signal;
use taskrunner::election::{RedisStore, Shards, inspect_shards};
use taskrunner::runner::{Monitor, TaskRunner};

const GROUPS: [&str; 6] = ["election", "shards", "command", "crontab", "crontab/backup", "queue"];
/// Short, because a standby that has gone can be counted for two ttls.
const TTL: Duration = Duration::from_secs(3);

struct Deployment(Server);

/// One instance of each group.
struct Machine {
    processes: [Process; 3],
    shards: Shards,
    runner: TaskRunner,
}

impl Deployment {
    fn start(&self, line: &str) -> Process {
        let mut command = taskrunner(&Vec::from_iter(line.split(' ')));
        Process::capture(command.env("REDIS_URL", self.0.url()).current_dir(self.0.dir()))
    }

    /// The jobs run only on request.
    fn cron(&self, jobs: &[&str], options: &str) -> Process {
        let file = format!("crontab-{}", rand::random::<u64>());
        let lines = jobs.iter().map(|job| format!("# taskrunner: name={job}\n0 3 29 2 * true\n"));
        fs::write(self.0.dir().join(&file), String::from_iter(lines)).expect("it is written");
        self.start(&format!("cron {options} {file}"))
    }

    fn shards(&self, max_per_instance: usize) -> Shards {
        let builder = Shards::builder(self.0.url(), "shards", ["a", "b", "c"]).ttl(TTL);
        builder.max_per_instance(max_per_instance).start().expect("good options")
    }

    fn machine(&self) -> Machine {
        let processes = [
            self.start(&format!("campaign --group election --ttl {TTL:?}")),
            self.start(&format!("run --group command --ttl {TTL:?} --cron @yearly -- true")),
            self.cron(&["backup", "report"], &format!("--group crontab --ttl {TTL:?}")),
        ];
        let runner = TaskRunner::builder(self.0.url(), "queue").election(|elector| elector.ttl(TTL));
        Machine { processes, shards: self.shards(3), runner: runner.start().expect("good options") }
    }

    /// Waits until the command exits with this status and says these words. Returns all that it has printed.
    #[track_caller]
    fn answers(&self, group: &str, line: &str, status: i32, words: &str) -> String {
        eventually(CAP, || {
            let mut command = self.start(&format!("{line} --group {group}"));
            let code = command.exit_code();
            let text = command.printed();
            if code == status && text.contains(words) { Ok(text) } else { Err((group, line, code, text)) }
        })
    }

    /// Waits until `status` and the metric agree on this number.
    #[track_caller]
    fn has_standbys(&self, group: &str, count: usize) {
        let more = count + 1;
        let text = self.answers(group, &format!("status --check --min-standbys {count}"), 0, "");
        assert!(!text.contains("nobody"), "{text}");
        self.answers(
            group,
            &format!("status --check --min-standbys {more}"),
            3,
            &format!("{count} of {more}"),
        );
        let series = format!("taskrunner_group_standbys{{name=\"{group}\"}}");
        if group == "shards" && count == 0 {
            // The guide's rule reads a missing series as 0, and a rule that names no group stays quiet.
            let monitor = Monitor::new(RedisStore::open(&self.0.url()).expect("a good URL"));
            assert!(!monitor.metrics().expect("readable").contains(&series));
        } else {
            self.has_metric(&format!("{series} {count}\n"));
        }
    }

    #[track_caller]
    fn has_metric(&self, text: &str) {
        let monitor = Monitor::new(RedisStore::open(&self.0.url()).expect("a good URL"));
        eventually(CAP, || match monitor.metrics() {
            Ok(page) if page.matches(text).count() == 1 => Ok(()),
            page => Err((text, page)),
        });
    }

    #[track_caller]
    fn has_members(&self, group: &str, count: usize) {
        wait_until(|| inspect_shards(&self.0.url(), group).is_ok_and(|found| found.members.len() == count));
    }
}

impl Machine {
    fn stop(self) {
        for mut process in self.processes {
            process.signal(Signal::TERM);
            process.wait();
        }
        self.shards.stop().expect("a clean stop");
        self.runner.stop(CAP).expect("a clean stop");
    }
}

#[test]
#[ignore = "slow"]
fn every_kind_of_group_gets_true_answers_on_two_machines_on_one_and_on_none() {
    let site = Deployment(Server::with(&["--appendonly", "yes"]));
    let [first, second] = [site.machine(), site.machine()];
    for group in GROUPS {
        site.has_standbys(group, 1);
        site.answers(group, "check", 0, "found no problem");
        site.answers(group, "problems", 0, "no problems");
    }

    second.stop();
    for group in GROUPS {
        site.has_standbys(group, 0);
        site.answers(group, "problems --critical", 0, "no critical problems");
    }

    first.stop();
    // A queue without tasks needs no instance.
    site.answers("queue", "queue dispatch mail 1", 0, "");
    for group in GROUPS {
        let text = site.answers(group, "status --check", 3, "nobody");
        assert!(!text.contains("no such group on this server"), "{text}");
        site.answers(group, "problems --critical --stuck-after 1s", 3, "critical: ");
    }
    site.has_metric("taskrunner_group_standbys{name=\"crontab/backup\"} 0\n");
}

#[test]
#[ignore = "slow"]
fn a_command_that_does_not_apply_to_a_group_says_so() {
    let site = Deployment(Server::start());
    let _machine = site.machine();
    let max_age = "status --check --max-age 1h";
    for group in ["command", "crontab/backup"] {
        site.answers(group, "job run", 0, "");
        site.answers(group, max_age, 0, "");
    }
    site.answers("election", max_age, 3, "only commands and scheduled jobs record their runs");
    for group in ["shards", "crontab", "queue"] {
        site.answers(group, max_age, 3, "--max-age does not apply");
    }

    site.answers("election", "queue workers", 0, "is running a task queue");
    for group in ["shards", "crontab", "crontab/backup"] {
        site.answers(group, "resign --to nobody", 2, "--to does not apply");
        site.answers(group, "queue workers", 1, "has no task queue");
        let text = site.answers(group, "queue stats", 0, "has no task queue");
        assert!(!text.contains("has no leader"), "{text}");
    }
}

#[test]
fn an_instance_without_room_for_the_shards_is_no_standby() {
    let site = Deployment(Server::start());
    let _instances = [site.shards(3), site.shards(2)];
    site.has_members("shards", 2);
    site.has_standbys("shards", 0);

    let _third = site.shards(1);
    site.has_standbys("shards", 1);
}

#[test]
fn a_machine_is_a_standby_only_for_the_jobs_in_its_crontab() {
    let site = Deployment(Server::start());
    let options = format!("--group crontab --ttl {TTL:?}");
    let _old = site.cron(&["backup"], &options);
    site.has_standbys("crontab", 0);

    let _new = site.cron(&["backup", "report"], &options);
    site.has_standbys("crontab/backup", 1);
    site.has_standbys("crontab/report", 0);
    site.has_standbys("crontab", 0);
}

#[test]
fn a_sharded_group_with_only_a_gateway_fails_the_check() {
    let site = Deployment(Server::start());
    let gateway = Shards::builder(site.0.url(), "shards", [""; 0]).ttl(LONG).candidate(false);
    let _gateway = gateway.start().expect("good options");
    site.has_members("shards", 1);
    site.answers("shards", "status --check", 3, "not every shard");
}

#[test]
fn check_sees_whether_a_crontab_is_strict() {
    let site = Deployment(Server::with(&["--appendonly", "no"]));
    let _strict = site.cron(&["backup"], &format!("--group strict --strict 0 --ttl {TTL:?}"));
    let _plain = site.cron(&["backup"], "--group plain");
    site.answers("plain/backup", "status --check", 0, "");
    for job in ["", "/backup"] {
        site.answers(&format!("strict{job}"), "check", 0, "strict mode prevents two leaders");
        site.answers(&format!("plain{job}"), "check", 3, "the append-only file is off");
    }
}
