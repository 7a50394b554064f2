//! The events of an ordinary month, one after another. None leaves anything critical behind.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use std::{fs, thread};

use harness::electors::side_by_side;
use harness::rounds::rounds;
use harness::{CAP, Server, eventually, wait_until};
use taskrunner::election::{RedisStore, RunOutcome, group_status};
use taskrunner::runner::{Client, Monitor, Problem, ProblemKind, Severity};
use tempfile::TempDir;

use super::SECOND;
use super::idle_proxy::IdleProxy;
use super::machine::{Image, Machine, webhook};

const MACHINES: usize = 3;
/// Failed work counts as recovered once it has run for a minute, and its instances pause before that. Together with
/// the event itself, this is less than the two minutes after which the guide's rule pages.
const RECOVERY: Duration = Duration::from_secs(85);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Names {
    /// As on servers.
    Fixed,
    /// As in containers.
    EverNew,
}

struct Month {
    machines: Vec<Machine>,
    names: Names,
    started: usize,
    image: Image,
    /// What `on_error` has heard on the machines that have stopped.
    errors: Vec<String>,
    events: u32,
    client: Client,
    monitor: Monitor,
    proxy: IdleProxy,
    directory: TempDir,
    _server: Server,
}

#[test]
fn an_ordinary_month_pages_nobody() {
    side_by_side([Names::Fixed, Names::EverNew], |names| {
        let mut month = Month::begin(names);
        month.roll_out(month.with_job("sync"));
        month.recreate();
        month.roll_back_a_release();
        month.reload_one_by_one();
        month.wait_for_idle_timeouts();
        month.has_had_no_error();

        month.crash_the_service();
        // Each of these takes up to a minute to pass.
        if rounds(true, false) {
            month.kill_a_canary();
            month.kill_a_machine();
            month.has_had_no_error();
            month.lose_the_database();
        }
        month.finish_work();
        month.stays_calm("at the end", rounds(70, 0) * SECOND);
        Machine::stop_all(month.machines.split_off(0));
    });
}

fn job(name: &str) -> String {
    format!("# taskrunner: name={name}\n@every 5s test ! -e down # {name}\n")
}

/// The events.
impl Month {
    fn roll_out(&mut self, image: Image) {
        self.image = image;
        for _ in 0..MACHINES {
            let old = self.machines.remove(0);
            let name = old.name.clone();
            if self.names == Names::EverNew {
                self.start(&name);
            }
            self.errors.extend(Machine::stop_all(vec![old]));
            self.stays_calm("in a rolling deploy", Duration::ZERO);
            if self.names == Names::Fixed {
                self.start(&name);
            }
            self.stays_calm("in a rolling deploy", rounds(20, 0) * SECOND);
        }
    }

    fn recreate(&mut self) {
        let names = Vec::from_iter(self.machines.iter().map(|machine| machine.name.clone()));
        self.errors.extend(Machine::stop_all(self.machines.split_off(0)));
        self.stays_calm("while all machines are stopped", rounds(4, 0) * SECOND);
        names.iter().for_each(|name| self.start(name));
        self.stays_calm("after all machines were replaced", rounds(20, 0) * SECOND);
    }

    fn roll_back_a_release(&mut self) {
        let good = self.image.clone();
        self.roll_out(self.with_job("mistake"));
        self.roll_out(good);
        self.stays_calm("after a rollback", rounds(40, 0) * SECOND);
    }

    /// The edit makes a new job, since this one has no name.
    fn reload_one_by_one(&mut self) {
        self.image = Image::build(self.image.crontab.replace("echo old", "echo new"));
        for index in 0..MACHINES {
            self.machines[index].reload(&self.image);
            self.stays_calm("between reloads", rounds(55, 0) * SECOND);
        }
    }

    fn wait_for_idle_timeouts(&mut self) {
        let before = self.proxy.timeouts();
        self.stays_calm("behind the proxy", idle_timeout() + 2 * SECOND);
        wait_until(|| self.proxy.timeouts() > before);
    }

    fn crash_the_service(&mut self) {
        let run = || group_status(self.monitor.store(), "worker").expect("a status").last_run;
        let token =
            eventually(CAP, || run().filter(|run| run.outcome == RunOutcome::Running).ok_or("idle")).token;
        fs::write(self.directory.path().join("crash"), "").expect("a writable directory");
        wait_until(|| run().is_some_and(|run| run.token > token));
        self.stays_calm("after a crash of the service", rounds(10, 0) * SECOND);
    }

    fn kill_a_canary(&mut self) {
        let good = self.image.clone();
        self.image = self.with_job("experiment");
        let old = self.machines.remove(0);
        let name = old.name.clone();
        self.errors.extend(Machine::stop_all(vec![old]));
        self.start(&name);
        self.stays_calm("with a canary", 20 * SECOND);

        // Dropping a machine kills its processes.
        self.machines.pop();
        self.image = good;
        self.start(&name);
        // The entry of a dead machine lasts 30 s.
        thread::sleep(35 * SECOND);
        self.calms_down("after a canary");
    }

    fn kill_a_machine(&mut self) {
        let name = self.machines.remove(0).name;
        thread::sleep(20 * SECOND);
        self.calms_down("after the death of a machine");
        self.start(&name);
        self.stays_calm("after its replacement", 20 * SECOND);
    }

    fn lose_the_database(&mut self) {
        let down = self.directory.path().join("down");
        fs::write(&down, "").expect("a writable directory");
        for _ in 0..8 {
            self.dispatch();
            thread::sleep(SECOND);
        }
        fs::remove_file(down).expect("it exists");
        assert_ne!(self.alarms(), [], "the outage is noticed");
        self.finish_work();
        self.calms_down("after the database's outage");
    }
}

/// HAProxy's timeout in Debian's configuration, or else one that is just above a worker's blocking read.
fn idle_timeout() -> Duration {
    rounds(50, 6) * SECOND
}

impl Month {
    fn begin(names: Names) -> Self {
        let server = Server::with(&["--appendonly", "yes"]);
        let jobs = ["a", "b", "c", "d", "e", "f"].map(job).concat();
        let mut month = Self {
            machines: Vec::new(),
            names,
            started: 0,
            image: Image::build(jobs + "0 3 29 2 * echo old\n"),
            errors: Vec::new(),
            events: 0,
            client: Client::builder(server.url(), "shop").connect().expect("a client"),
            monitor: Monitor::new(RedisStore::open(&server.url()).expect("a URL")),
            proxy: IdleProxy::start(&server, idle_timeout()),
            directory: tempfile::tempdir().expect("a directory"),
            _server: server,
        };
        (0..MACHINES).for_each(|number| month.start(&format!("web-{number}")));
        month.calms_down("at the start");
        month
    }

    fn with_job(&self, name: &str) -> Image {
        Image::build(self.image.crontab.clone() + &job(name))
    }

    /// Starts a machine with the current image, in place of the one with this name.
    fn start(&mut self, name: &str) {
        self.started += 1;
        let name = if self.names == Names::Fixed { name.to_owned() } else { format!("pod-{}", self.started) };
        self.machines.push(Machine::start(&self.proxy.url(), self.directory.path(), name, &self.image));
    }

    fn dispatch(&mut self) {
        webhook().dispatch(&self.client, &self.events).expect("an id");
        self.events += 1;
    }

    /// The critical problems, and any blame on a machine.
    fn alarms(&self) -> Vec<Problem> {
        let mut problems = eventually(CAP, || self.monitor.snapshot()).problems();
        problems.retain(|it| it.severity == Severity::Critical || it.kind == ProblemKind::FailingInstance);
        problems
    }

    /// Looks at least once, and dispatches a webhook each time.
    #[track_caller]
    fn stays_calm(&mut self, when: &str, time: Duration) {
        let began = Instant::now();
        loop {
            self.dispatch();
            assert_eq!(self.alarms(), [], "{when}, with {:?} names", self.names);
            if began.elapsed() >= time {
                return;
            }
            thread::sleep(SECOND);
        }
    }

    #[track_caller]
    fn calms_down(&mut self, when: &str) {
        let began = Instant::now();
        while let Some(alarm) = self.alarms().pop() {
            assert!(began.elapsed() < RECOVERY, "{when}, with {:?} names: {alarm:?}", self.names);
            thread::sleep(SECOND);
        }
        eprintln!("{:?} names: calm {when}, within {:.0?}", self.names, began.elapsed());
    }

    #[track_caller]
    fn has_had_no_error(&self) {
        let running = Vec::from_iter(self.machines.iter().flat_map(Machine::errors));
        assert_eq!([&self.errors[..], &running].concat(), [""; 0]);
    }

    #[track_caller]
    fn finish_work(&self) {
        eventually(RECOVERY, || {
            let delivered = fs::read_to_string(self.directory.path().join("delivered")).unwrap_or_default();
            let missing = self.events as usize - BTreeSet::from_iter(delivered.lines()).len();
            if missing == 0 { Ok(()) } else { Err(format!("{missing} webhooks are missing")) }
        });
    }
}
