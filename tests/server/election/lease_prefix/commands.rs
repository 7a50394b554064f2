//! Every feature and command of the election, for a user who has only `~app:* &app:*`.

use std::fs;
use std::process::Command;

use harness::command_line::{refused, taskrunner};
use harness::dashboard::Dashboard;
use harness::electors::{LONG, MS, follows, leads, strict_builder};
use harness::{CAP, Cluster, Process, Sentinels, Server, eventually, run, wait_until};
use rustix::process::Signal;
use taskrunner::election::{Fence, RedisStore, Strict, group_status, once_per};

use super::{connect, instance, names, open, set_user, start};

/// A Redis that other applications use too.
struct SharedRedis {
    url: String,
    prefix: &'static str,
    store: RedisStore,
}

impl SharedRedis {
    fn new<'a>(url: &str, servers: impl IntoIterator<Item = &'a Server>, prefix: &'static str) -> Self {
        for server in servers {
            set_user(server, "app", &["resetchannels", "~app:*", "&app:*", "+@all"]);
        }
        let url = as_app(url);
        Self { store: open(&url, prefix), url, prefix }
    }

    fn command(&self, line: &str) -> Command {
        let mut command = taskrunner(&Vec::from_iter(line.split(' ')));
        command.args(["--redis", &self.url, "--lease-prefix", self.prefix]);
        command
    }

    /// Repeats a command until it prints this text.
    #[track_caller]
    fn prints(&self, line: &str, text: &str) {
        eventually(CAP, || {
            let output = run(&mut self.command(line));
            let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
            if printed.contains(text) { Ok(()) } else { Err(printed) }
        });
    }

    fn succeeds(&self, group: &str) {
        wait_until(|| group_status(&self.store, group).is_ok_and(|status| status.last_success.is_some()));
    }

    /// `primary_of` returns the server that has a key.
    fn runs_everything<'a>(&self, replicas: u32, primary_of: impl Fn(&str) -> &'a Server) {
        self.hands_over_and_fences(primary_of(&format!("{}leader", self.prefix)));
        leads(&start(strict_builder(self.store.clone(), Strict::replicas(replicas)).ttl(1000 * MS)));

        let _timer = start(instance(&self.store, "timer").every(LONG, |_| Ok(())));
        self.succeeds("timer");
        once_per(&self.store, "once", LONG, |_| Ok(())).expect("it runs");
        Process::capture(self.command("run --group command").args(["--", "true"])).finish();
        self.prints("history --group command", "succeeded");
        self.prints("check --group command", "this user has all that an election needs");

        self.runs_and_forgets_a_crontab();
        assert_eq!(names(&self.store), ["command", "group", "leader", "once", "timer"]);
    }

    fn hands_over_and_fences(&self, primary: &Server) {
        let first = start(instance(&self.store, "leader"));
        leads(&first);
        let preferred = start(instance(&self.store, "leader").priority(1));
        follows(&preferred);
        let standbys = group_status(&self.store, "leader").expect("it answers").standbys;
        assert_eq!(standbys[0].priority, 1);
        first.stop().expect("it stops");

        let term = leads(&preferred);
        let key = format!("app:{{{}}}:cursor", term.hash_tag());
        let mut connection = connect(&as_app(&primary.url()));
        Fence::by_lease(&term).exec(&mut connection, &[&key], redis::pipe().set(&key, 7)).expect("it leads");
        assert_eq!(primary.command(&["GET", &key]).text(), "7");
    }

    fn runs_and_forgets_a_crontab(&self) {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        fs::write(&file, "# taskrunner: name=tick\n@yearly true\n").expect("it is writable");
        let mut cron = Process::capture(self.command("cron --group jobs").arg(file.path()));
        self.prints("job run --group jobs/tick", "asked for a run");
        self.succeeds("jobs/tick");
        self.prints("groups", "jobs/tick");
        self.prints("shards --group jobs", "tick");

        self.prints("job pause --group jobs/tick", "paused");
        self.prints("problems", "taskrunner job resume --group jobs/tick --lease-prefix ");
        let dashboard = Dashboard::start(&self.url, None, &["--lease-prefix", self.prefix]);
        dashboard.shows("/", &["jobs/tick", "timer", "--lease-prefix"]);

        cron.signal(Signal::TERM);
        cron.wait();
        self.prints("forget --group jobs", "forgot");
    }
}

fn as_app(url: &str) -> String {
    url.replace("//", "//app:app@")
}

#[test]
fn everything_works_on_one_server() {
    let server = Server::start();
    SharedRedis::new(&server.url(), [&server], "app:").runs_everything(0, |_| &server);
    assert_eq!(server.command(&["ACL", "LOG"]).list(), []);
}

#[test]
#[ignore = "slow"]
fn everything_works_on_sentinel() {
    let sentinels = Sentinels::start();
    let redis = SharedRedis::new(&sentinels.url(), (0..3).map(|at| sentinels.server(at)), "app:");
    redis.runs_everything(2, |_| sentinels.server(sentinels.master()));
}

#[test]
#[ignore = "slow"]
fn everything_works_on_a_cluster_with_and_without_a_hash_tag() {
    // It has three primaries with two replicas each.
    let cluster = Cluster::start();
    for prefix in ["app:", "app:{tag}:"] {
        let redis = SharedRedis::new(&cluster.url(), (0..9).map(|at| cluster.node(at)), prefix);
        redis.runs_everything(2, |key| cluster.node(cluster.master_of(cluster.slot(key))));
    }
}

#[test]
fn an_old_lock_is_shown_as_held_by_another_program() {
    let server = Server::start();
    let redis = SharedRedis::new(&server.url(), [&server], "app:");
    redis.prints("status --group leader", "`taskrunner groups --lease-prefix app:`");
    server.command(&["SET", "app:leader", "web-1", "EX", "600"]);
    redis.prints("status --group leader", "another program (web-1)");

    let waiting = Process::capture(redis.command("run --group leader").args(["--", "true"]));
    waiting.prints("waiting for another program");
    redis.prints("groups", "another program");
    redis.prints("problems --critical", "no critical problems in 1 group");
    let dashboard = Dashboard::start(&redis.url, None, &["--lease-prefix", "app:"]);
    for page in ["/", "/election?group=leader"] {
        dashboard.shows(page, &["another program"]);
    }
}

#[test]
fn a_key_without_expiry_fails_the_check_and_its_value_is_not_shown() {
    let server = Server::start();
    let redis = SharedRedis::new(&server.url(), [&server], "app:");
    server.command(&["SET", "app:leader", "hunter2"]);
    let mut status = Process::capture(&mut redis.command("status --group leader --check"));
    assert_eq!(status.exit_code(), 3);
    assert!(!status.printed().contains("hunter2"), "{}", status.printed());
    redis.prints("status --group leader --format json", r#""holder":"another program""#);
}

#[test]
fn the_commands_of_the_task_queue_refuse_a_prefix() {
    let server = Server::start();
    let redis = SharedRedis::new(&server.url(), [&server], "app:");
    for line in ["queue stats --group shop", "queue migrate --group shop", "check --tasks"] {
        let message = refused(redis.command(line));
        assert!(message.replace('-', " ").contains("lease prefix"), "{message}");
    }
}
