//! A leader that keeps its lease but can open no connection for its job, and the shared faults that look like it.
//!
//! Each instance logs in as a user of its own name, and each run of its job creates a file of that name.

#![allow(clippy::print_stderr, reason = "the tests print their measurements")]

use std::any::Any;
use std::error::Error;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{fs, iter, thread};

use harness::cluster::Cluster;
use harness::command_line::taskrunner;
use harness::electors::{leads, side_by_side};
use harness::tls::{self, Authority, TlsServer};
use harness::{CAP, Gate, Process, Proxy, Server, eventually, wait_until};
use taskrunner::election::{
    Credentials, Elector, ErrorKind, RedisStore, RenewErrorPolicy, Tls, group_status, once_per,
};
use taskrunner::runner::{Schedule, TaskRunner};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
/// A leader that is locked out makes way after about 20 s, plus the time of its calls.
const LONG_FAULT: Duration = Duration::from_secs(35);
/// No lease expires during a test, and no scheduled command steps down because of its ttl.
const TTL: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Job {
    Every,
    Command,
    Crontab,
    PeriodicTask,
    /// A task runner whose leader has nothing to do.
    IdleQueue,
}

const JOBS: [Job; 4] = [Job::Every, Job::Command, Job::Crontab, Job::PeriodicTask];

struct Site {
    job: Job,
    crontab_ttl: &'static str,
    /// Only the instance `first` connects through this.
    proxy: Proxy,
    server: Server,
}

impl Site {
    fn new(job: Job) -> Self {
        Self::on(Server::start(), job)
    }

    fn on(server: Server, job: Job) -> Self {
        for user in ["first", "second"] {
            server.command(&["ACL", "SETUSER", user, "on", ">old", "~*", "&*", "+@all"]);
        }
        let crontab = "# taskrunner: name=job\n@every 1s touch $MACHINE\n";
        fs::write(server.dir().join("crontab"), crontab).expect("a writable directory");
        Self { job, crontab_ttl: "15s", proxy: Proxy::to(&server), server }
    }

    fn url(&self, name: &str) -> String {
        let url = if name == "first" { self.proxy.url() } else { self.server.url() };
        url.replace("//", &format!("//{name}:old@"))
    }

    /// The instance runs until the result is dropped.
    fn start(&self, name: &str) -> Box<dyn Any> {
        let url = self.url(name);
        let file = self.server.dir().join(name);
        let machine = |args: &[&str]| {
            let mut command = taskrunner(args);
            Box::new(Process::capture(
                command.env("REDIS_URL", &url).env("MACHINE", name).current_dir(self.server.dir()),
            ))
        };
        match self.job {
            Job::Every => {
                let builder = Elector::builder(&url, "shop").ttl(TTL).renew_error(RenewErrorPolicy::Retry);
                Box::new(
                    builder.every(SECOND, move |_| Ok(fs::write(&file, "")?)).start().expect("it starts"),
                )
            }
            Job::Command => machine(&[
                "run",
                "--group=shop",
                "--ttl=10m",
                "--every=5s",
                "--",
                "sh",
                "-c",
                "touch $MACHINE",
            ]),
            Job::Crontab => machine(&["cron", "--group=shop", "--ttl", self.crontab_ttl, "crontab"]),
            Job::PeriodicTask | Job::IdleQueue => {
                let mut builder =
                    TaskRunner::builder(&url, "shop").task("touch", move |_, (): ()| fs::write(&file, ""));
                if self.job == Job::PeriodicTask {
                    builder = builder.periodic("touch", &(), Schedule::every(SECOND));
                }
                Box::new(builder.start().expect("it starts"))
            }
        }
    }

    fn start_leader(&self) -> Box<dyn Any> {
        let leader = self.start("first");
        self.wait_for_run("first");
        leader
    }

    fn wait_for_run(&self, name: &str) {
        let file = self.server.dir().join(name);
        fs::remove_file(&file).ok();
        eventually(MINUTE, || file.exists().then_some(()).ok_or((self.job, "no run on", name)));
    }

    /// Returns once the server knows of the standby `second`.
    fn start_standby(&self) -> Box<dyn Any> {
        let standby = self.start("second");
        let args = ["status", "--group=shop", "--check", "--min-standbys=1", "--redis", &self.server.url()];
        wait_until(|| Process::capture(&mut taskrunner(&args)).exit_code() == 0);
        standby
    }

    fn group(&self) -> &'static str {
        if self.job == Job::Crontab { "shop/job" } else { "shop" }
    }

    fn token(&self) -> Option<u64> {
        eventually(CAP, || group_status(&self.server.url(), self.group())).lease.leader?.token
    }

    /// The address of the connection that renews the lease.
    fn election_address(&self) -> String {
        let commands = self.server.monitor(CAP);
        // A leader that loses its subscription renews at once.
        wait_until(|| self.server.command(&["CLIENT", "KILL", "USER", "first", "TYPE", "pubsub"]).int() > 0);
        let mut caller = String::new();
        for line in commands {
            let client = line.split(' ').nth(2).expect("a client").trim_end_matches(']');
            if client != "lua" {
                client.clone_into(&mut caller);
            } else if line.contains(r#""token" "resign" "runs""#) {
                return caller;
            }
        }
        panic!("{:?} has not renewed its lease", self.job);
    }

    /// Keeps `first` from connecting by means of `fault`, and closes all its connections but the election's.
    fn lock_out(&self, fault: impl FnOnce()) {
        let mut admin = self.server.admin();
        let election = self.election_address();
        // A command that could not record its result would step down after a ttl, so this strikes between two runs.
        if matches!(self.job, Job::Command | Job::Crontab) {
            self.wait_for_run("first");
            let last_run = || group_status(&self.server.url(), self.group()).ok()?.last_run;
            wait_until(|| last_run().is_some_and(|run| run.ended_at.is_some()));
        }

        fault();
        for client in
            admin.command(&["CLIENT", "LIST"]).text().lines().filter(|line| line.contains("user=first"))
        {
            let address = client.split(' ').find_map(|word| word.strip_prefix("addr=")).expect("an address");
            if address != election {
                admin.command(&["CLIENT", "KILL", "ADDR", address]);
            }
        }
    }

    fn set_password(&self, password: &str) {
        set_password(&self.server, "first", password);
    }
}

fn set_password(server: &Server, user: &str, password: &str) {
    server.command(&["ACL", "SETUSER", user, "resetpass", &format!(">{password}")]);
}

#[test]
fn a_standby_has_the_job_within_a_minute() {
    let faults: [fn(&Site); 2] = [|site| site.set_password("new"), |site| site.proxy.refuse(true)];
    side_by_side(JOBS.into_iter().flat_map(|job| faults.map(|fault| (job, fault))), |(job, fault)| {
        let site = Site::new(job);
        let _first = site.start_leader();
        let token = site.token();
        site.lock_out(|| fault(&site));
        let began = Instant::now();
        let _second = site.start("second");
        eventually(MINUTE, || (site.token() > token).then_some(()).ok_or((job, "no handover")));
        site.wait_for_run("second");
        eprintln!("lockouts: {job:?} ran on the standby after {:.1?}", began.elapsed());
        assert!(began.elapsed() < MINUTE, "{job:?}");
    });
}

/// It would not hear of a delayed task that another process adds.
#[test]
fn the_leader_of_an_idle_queue_makes_way_too() {
    let site = Site::new(Job::IdleQueue);
    let _first = site.start("first");
    let token = eventually(CAP, || site.token().ok_or("no leader"));
    // Lets the first chores of the term finish.
    thread::sleep(3 * SECOND);
    site.lock_out(|| site.set_password("new"));
    let _second = site.start("second");
    eventually(MINUTE, || (site.token() != Some(token)).then_some(()).ok_or("it still leads"));
}

#[test]
fn a_lone_instance_keeps_its_term_and_runs_its_job_once_it_can_connect() {
    side_by_side(JOBS, |job| {
        let site = Site { crontab_ttl: "10m", ..Site::new(job) };
        let _first = site.start_leader();
        let token = site.token();
        site.lock_out(|| site.set_password("new"));
        thread::sleep(LONG_FAULT);
        site.set_password("old");
        site.wait_for_run("first");
        assert_eq!(site.token(), token, "{job:?}");
    });
}

#[test]
fn a_login_that_is_wrong_everywhere_ends_no_term_until_only_the_standby_is_repaired() {
    let cases = JOBS.into_iter().flat_map(|job| [(job, true), (job, false)]);
    side_by_side(cases, |(job, repairs_both)| {
        let site = Site::new(job);
        let _first = site.start_leader();
        let _second = site.start_standby();
        let token = site.token();
        site.lock_out(|| {
            site.set_password("new");
            set_password(&site.server, "second", "new");
        });
        // A crontab's jobs use a connection that a standby already has.
        if job == Job::Crontab {
            site.server.command(&["CLIENT", "KILL", "USER", "second"]);
        }
        thread::sleep(LONG_FAULT);
        assert_eq!(site.token(), token, "{job:?}");

        set_password(&site.server, "second", "old");
        if repairs_both {
            site.set_password("old");
            thread::sleep(LONG_FAULT);
            // The shards may be shared out again when a crontab's machines return.
            assert!(site.token() == token || job == Job::Crontab, "{job:?}");
        } else {
            eventually(MINUTE, || (site.token() > token).then_some(()).ok_or((job, "no handover")));
            site.wait_for_run("second");
        }
    });
}

#[test]
fn the_standby_that_can_connect_goes_before_preferred_ones_that_cannot() {
    let site = Site::new(Job::Every);
    let _first = site.start_leader();
    site.server.command(&["ACL", "SETUSER", "stale", "on", ">old", "~*", "&*", "+@all"]);
    let preferred = [1, 2, 3].map(|priority| {
        let builder = Elector::builder(site.url("stale"), "shop").priority(priority);
        builder.every(SECOND, |_| Ok(())).start().expect("it starts")
    });
    let _second = site.start("second");
    wait_until(|| group_status(&site.server.url(), "shop").is_ok_and(|status| status.standbys.len() == 4));

    set_password(&site.server, "stale", "new");
    site.lock_out(|| site.set_password("new"));
    site.wait_for_run("second");
    assert_eq!(preferred.map(|elector| elector.status().counters.promotions), [0; 3]);
}

/// As when a secret store issues a new user with the wrong role.
#[test]
fn a_leader_whose_new_user_lacks_a_permission_makes_way() {
    let site = Site::new(Job::Every);
    site.server.command(&["ACL", "SETUSER", "reader", "on", ">old", "~*", "&*", "+@all", "-hset"]);
    let user = Arc::new(Mutex::new("first"));
    let issued = Arc::clone(&user);
    let store = RedisStore::open(&site.server.url())
        .expect("a valid URL")
        .with_credentials(move || Ok(Credentials::new(Some(*issued.lock().expect("no panic")), "old")));
    let first =
        Elector::builder(store, "shop").ttl(TTL).every(SECOND, |_| Ok(())).start().expect("it starts");
    leads(&first);

    site.lock_out(|| *user.lock().expect("no panic") = "reader");
    let _second = site.start("second");
    site.wait_for_run("second");
}

#[test]
fn on_a_cluster_the_standby_has_to_reach_the_node_that_the_leader_cannot() {
    let cluster = Cluster::start();
    let runners = ["first", "second"].map(|user| {
        for node in (0..6).map(|index| cluster.node(index)) {
            node.command(&["ACL", "SETUSER", user, "on", ">old", "~*", "&*", "+@all"]);
        }
        let url = cluster.url().replace("//", &format!("//{user}:old@"));
        let builder = TaskRunner::builder(&url, "shop").task("tick", |_, (): ()| Ok::<_, String>(()));
        let runner = builder.periodic("tick", &(), Schedule::every(SECOND)).start().expect("it starts");
        wait_until(|| user == "second" || runner.is_leader());
        runner
    });
    let lease = || eventually(CAP, || group_status(&cluster.url(), "shop")).lease;
    let before = lease();
    let lease_node = cluster.master_of(cluster.slot(&before.key));
    let set_on_other_nodes = |user, password| {
        for node in (0..3).filter(|index| *index != lease_node).map(|index| cluster.node(index)) {
            set_password(node, user, password);
            node.command(&["CLIENT", "KILL", "USER", user]);
        }
    };

    set_on_other_nodes("second", "new");
    set_on_other_nodes("first", "new");
    thread::sleep(LONG_FAULT);
    assert_eq!(lease().leader, before.leader);

    set_on_other_nodes("second", "old");
    eventually(MINUTE, || runners[1].is_leader().then_some(()).ok_or("no handover"));
}

#[test]
fn a_full_server_ends_no_term() {
    let limits = [("maxclients", "1000"), ("maxmemory", "0")];
    side_by_side(
        JOBS.into_iter().flat_map(|job| limits.map(|limit| (job, limit))),
        |(job, (limit, ample))| {
            // A job that the fault strikes during a run steps down after a ttl, whatever the error.
            let site = Site { crontab_ttl: "10m", ..Site::new(job) };
            let _first = site.start_leader();
            let _second = site.start_standby();
            let token = site.token();
            let mut admin = site.server.admin();
            site.lock_out(|| assert_eq!(admin.command(&["CONFIG", "SET", limit, "1"]).text(), "OK"));
            thread::sleep(LONG_FAULT);
            admin.command(&["CONFIG", "SET", limit, ample]);
            site.wait_for_run("first");
            assert_eq!(site.token(), token, "{job:?} at {limit}");
        },
    );
}

/// Redis closes such a connection before the handshake has all its replies.
#[test]
fn a_full_server_ends_no_term_over_tls_or_in_another_database() {
    side_by_side([false, tls::is_here()], |has_tls| {
        let (server, store) = if has_tls {
            let authority = Authority::new();
            let server = TlsServer::start(&authority, &[]);
            let store = RedisStore::open(&server.url().replace("//", "//first:old@")).expect("a valid URL");
            let trust = Tls::default().with_ca(authority.pem()).expect("a valid certificate");
            (server.server, store.with_tls(trust))
        } else {
            let server = Server::start();
            let url = format!("redis://first:old@{}/1?ephemeral=true", server.address());
            (server, RedisStore::open(&url).expect("a valid URL"))
        };
        let site = Site::on(server, Job::Every);
        let file = site.server.dir().join("first");
        let builder = Elector::builder(store.clone(), "shop")
            .ttl(TTL)
            .every(SECOND, move |_| Ok(fs::write(&file, "")?));
        let elector = builder.start().expect("it starts");
        let term = leads(&elector);
        site.wait_for_run("first");
        let as_second = store.with_credentials(|| Ok(Credentials::new(Some("second"), "old")));
        let standby =
            Elector::builder(as_second, "shop").every(SECOND, |_| Ok(())).start().expect("it starts");
        wait_until(|| standby.current_leader().is_ok());

        let mut admin = site.server.admin();
        site.lock_out(|| assert_eq!(admin.command(&["CONFIG", "SET", "maxclients", "1"]).text(), "OK"));
        thread::sleep(LONG_FAULT);
        admin.command(&["CONFIG", "SET", "maxclients", "1000"]);
        assert!(term.is_valid(), "TLS: {has_tls}");
        site.wait_for_run("first");
    });
}

#[test]
fn a_leader_that_makes_way_reports_the_cause() {
    let cases = [(false, "cannot connect", "WRONGPASS"), (true, "another server", "no longer has this term")];
    side_by_side(cases, |(is_misrouted, reason, cause)| {
        let site = Site::new(Job::Every);
        let elsewhere = Site::new(Job::Every);
        let (sender, errors) = mpsc::channel();
        let builder = Elector::builder(site.url("first"), "shop").ttl(TTL).every(SECOND, |_| Ok(()));
        let elector = builder.on_error(move |error| drop(sender.send(error))).start().expect("it starts");
        leads(&elector);
        site.lock_out(|| match is_misrouted {
            true => site.proxy.retarget(elsewhere.server.address()),
            false => site.set_password("new"),
        });
        let _second = site.start("second");

        let failure = eventually(MINUTE, || {
            errors.try_iter().find(|error| error.kind() == ErrorKind::Failed).ok_or("it still leads")
        });
        assert!(failure.to_string().contains(reason), "{failure}");
        let root = iter::successors(failure.source(), |&error| error.source()).last();
        let root = root.expect("a source").to_string();
        assert!(root.contains(cause) && !root.contains("steps down"), "{root}");
    });
}

#[test]
fn an_outage_within_the_ttl_ends_no_term() {
    side_by_side([Job::Every, Job::Command], |job| {
        let site = Site::new(job);
        let _first = site.start_leader();
        let token = site.token();
        site.proxy.refuse(true);
        site.proxy.reset_all();
        thread::sleep(LONG_FAULT);
        site.proxy.refuse(false);
        site.wait_for_run("first");
        assert_eq!(site.token(), token, "{job:?}");
    });
}

#[test]
fn a_leader_with_an_unrecorded_success_makes_way_only_once_the_next_run_is_due() {
    const DECADE: Duration = Duration::from_secs(3650 * 86400);
    let cases = [(true, SECOND), (true, DECADE), (false, SECOND), (false, DECADE)];
    side_by_side(cases, |(is_once_per, period)| {
        let site = Site::new(Job::Every);
        let url = site.url("first");
        let gate = Gate::new();
        let passing = gate.clone();
        let mut elector = None;
        if is_once_per {
            thread::spawn(move || once_per(&url, "shop", period, |_| passing.pass()));
        } else {
            let builder =
                Elector::builder(&url, "shop").ttl(TTL).wait(TTL).every(period, move |_| passing.pass());
            leads(elector.insert(builder.start().expect("it starts")));
        }

        // The run succeeds once its instance is locked out.
        gate.hold(|| site.lock_out(|| site.proxy.refuse(true)));
        let token = site.token();
        let _second = site.start("second");
        thread::sleep(LONG_FAULT);
        let still_leads = site.token() == token;
        site.proxy.refuse(false);
        assert_eq!(still_leads, period == DECADE, "once_per: {is_once_per}");
    });
}
