//! Certificates, keys and authorities that are replaced while a program runs.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, SystemTime};

use harness::cluster::join;
use harness::command_line::taskrunner;
use harness::electors::{MS, expect_listeners, leads, side_by_side};
use harness::tls::{Authority, ONLY_TLS, TlsServer, Validity, is_here};
use harness::warnings::warnings;
use harness::{CAP, Campaign, Process, Server, eventually, in_own_process, wait_until};
use taskrunner::election::{Elector, ErrorKind, RedisStore, Tls, inspect};
use taskrunner::runner::{Client, Context, Task, TaskRunner};
use tempfile::TempDir;

use crate::connections::topologies::group_at;

const FILE_FLAGS: [&str; 6] = ["--tls-ca", "ca.pem", "--tls-cert", "client.pem", "--tls-key", "client.key"];

/// A client's `ca.pem`, `client.pem` and `client.key`, and the servers' list of the authorities that they accept.
struct Secrets {
    dir: TempDir,
    servers: Authority,
    clients: Authority,
}

impl Secrets {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let secrets = Self { dir, servers: Authority::new(), clients: Authority::new() };
        secrets.write("ca.pem", &secrets.servers.pem());
        secrets.issue("");
        secrets
    }

    /// Issues a certificate from a new authority. Servers that reload their list refuse the old one.
    fn renew(&mut self, folder: &str) {
        self.clients = Authority::new();
        self.issue(folder);
    }

    fn issue(&self, folder: &str) {
        let (certificate, key) = self.clients.sign(&["client"], Validity::Now);
        self.write(&format!("{folder}client.pem"), &(certificate + &self.clients.pem()));
        self.write(&format!("{folder}client.key"), &key);
        self.write("accepted.pem", &(self.servers.pem() + &self.clients.pem()));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("a writable directory");
    }

    /// Unlike [`write`](Self::write), it shows no reader an empty file in between.
    fn replace(&self, name: &str, text: &str) {
        self.write("next", text);
        fs::rename(self.path("next"), self.path(name)).expect("a writable directory");
    }

    fn link(&self, name: &str, target: &str) {
        symlink(target, self.path("next")).expect("a writable directory");
        fs::rename(self.path("next"), self.path(name)).expect("a writable directory");
    }

    fn set_modified(&self, name: &str, time: SystemTime) {
        File::open(self.path(name)).and_then(|file| file.set_modified(time)).expect("the file is ours");
    }

    fn accepted(&self) -> String {
        self.path("accepted.pem").display().to_string()
    }

    /// Starts a server that asks for a client certificate.
    fn server(&self, args: &[&str]) -> TlsServer {
        let accepted = self.accepted();
        let asks = ["--tls-auth-clients", "yes", "--tls-ca-cert-file", &accepted];
        TlsServer::start(&self.servers, &[&asks, args].concat())
    }

    /// Makes the server reload its list, and drops its clients.
    fn enforce(&self, server: &Server) {
        let reply = server.command(&["CONFIG", "SET", "tls-ca-cert-file", &self.accepted()]);
        assert_eq!(reply.text(), "OK");
        drop_clients(server);
    }

    fn store(&self, url: &str) -> RedisStore {
        let tls = Tls::default().with_ca_file(self.path("ca.pem")).expect("a good file");
        let tls = tls.with_client_certificate_files(self.path("client.pem"), self.path("client.key"));
        RedisStore::open(url).expect("a good URL").with_tls(tls.expect("good files"))
    }
}

fn drop_clients(server: &Server) {
    for kind in ["normal", "pubsub"] {
        server.command(&["CLIENT", "KILL", "TYPE", kind]);
    }
}

/// Each of these calls makes a new connection.
#[track_caller]
fn connects(store: &RedisStore) {
    eventually(CAP, || inspect(store, "g"));
}

#[track_caller]
fn is_refused(store: &RedisStore, part: &str) {
    eventually(CAP, || match inspect(store, "g") {
        Err(error) if error.to_string().contains(part) => Ok(()),
        other => Err(other),
    });
}

#[test]
fn scheduled_jobs_run_again_with_a_client_certificate_that_was_renewed_in_place() {
    if !is_here() {
        return;
    }
    let cron = ["cron", "crontab"];
    let run = ["run", "--every", "300ms"];
    side_by_side([(&cron[..], &[][..]), (&run, &["--", "sh", "-c", "echo >> out"])], |(start, end)| {
        let mut secrets = Secrets::new();
        let redis = secrets.server(&[]);
        secrets.write("crontab", "@every 300ms echo >> out\n");
        let mut command = taskrunner(start);
        command.args(["--group", "shop", "--wait", "100ms", "--ttl", "5s", "--redis", &redis.url()]);
        let _machine = Process::capture(command.args(FILE_FLAGS).args(end).current_dir(&secrets.dir));
        wait_until(|| !secrets.read("out").is_empty());

        secrets.renew("");
        secrets.enforce(&redis.server);

        // Only a new connection can record a run.
        let scripts = redis.server.admin().scripts();
        let runs = secrets.read("out").len();
        wait_until(|| redis.server.admin().scripts() > scripts && secrets.read("out").len() > runs + 3);
    });
}

/// Swaps a link to a folder as Kubernetes does, and checks that an elector, its subscription and a queue carry on.
fn survives_a_swap(secrets: &mut Secrets, url: &str, primary: &Server, enforce: impl FnOnce(&Secrets)) {
    for folder in ["..1", "..2"] {
        fs::create_dir(secrets.path(folder)).expect("a writable directory");
    }
    secrets.issue("..1/");
    secrets.link("..data", "..1");
    secrets.link("client.pem", "..data/client.pem");
    secrets.link("client.key", "..data/client.key");

    let store = secrets.store(url);
    let group = if url.contains("cluster") { group_at(primary, 1).0 } else { "g".to_owned() };
    let elector = Elector::builder(store.clone(), &group).wait(100 * MS).start().expect("good options");
    let task = || Task::<String>::new("greet");
    let (sender, done) = crossbeam_channel::unbounded();
    let runner = TaskRunner::builder(store.clone(), "tasks");
    let runner = runner.task(task(), move |_: &Context, name: String| sender.send(name));
    let _runner = runner.start().expect("good options");
    let client = Client::builder(store, "tasks").call_limit(CAP).connect().expect("good options");
    let works = |name: &str| {
        eventually(CAP, || task().dispatch_after(&client, name, 50 * MS));
        while done.recv_timeout(CAP).expect("the task runs") != name {}
        expect_listeners(&mut primary.admin(), elector.key(), 1);
        let token = leads(&elector).token();
        eventually(CAP, || elector.step_down(Duration::ZERO));
        assert!(leads(&elector).token() > token);
    };
    works("before");

    secrets.renew("..2/");
    secrets.link("..data", "..2");
    fs::remove_dir_all(secrets.path("..1")).expect("a writable directory");
    enforce(secrets);
    works("after");
}

#[test]
#[ignore = "slow"]
fn every_node_of_a_cluster_gets_the_certificate_behind_a_swapped_link() {
    if !is_here() {
        return;
    }
    let mut secrets = Secrets::new();
    let args = [&ONLY_TLS[..], &["--cluster-enabled", "yes", "--tls-cluster", "yes"]].concat();
    let nodes = [(); 2].map(|()| secrets.server(&args));
    join(&nodes.each_ref().map(|node| (&node.server, node.tls_port)));
    let url = format!("rediss-cluster://127.0.0.1:{}?ephemeral=true", nodes[0].tls_port);
    survives_a_swap(&mut secrets, &url, &nodes[1].server, |secrets| {
        for node in &nodes {
            secrets.enforce(&node.server);
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_sentinel_and_its_primary_get_the_certificate_behind_a_swapped_link() {
    if !is_here() {
        return;
    }
    let mut secrets = Secrets::new();
    let primary = secrets.server(&ONLY_TLS);
    let lines = format!("sentinel monitor m 127.0.0.1 {} 2\n", primary.tls_port);
    let asks = ["--tls-auth-clients", "yes", "--tls-ca-cert-file", &secrets.accepted()];
    let mut sentinel = TlsServer::sentinel_with(&secrets.servers, &lines, &asks);
    let url = format!("rediss-sentinel://127.0.0.1:{}/m?ephemeral=true", sentinel.tls_port);
    survives_a_swap(&mut secrets, &url, &primary.server, |secrets| {
        // A Sentinel has no CONFIG SET.
        sentinel.server.restart();
        secrets.enforce(&primary.server);
    });
}

#[test]
#[ignore = "slow"]
fn a_half_written_file_is_logged_once_and_replaces_nothing() {
    if !is_here() {
        return;
    }
    in_own_process(|| {
        let log = warnings();
        let mut secrets = Secrets::new();
        let redis = secrets.server(&[]);
        let other = Authority::new().pem();
        secrets.write("ca.pem", &(other.clone() + &secrets.servers.pem()));
        let store = secrets.store(&redis.url());
        connects(&store);
        assert_eq!(log.with(""), [""; 0]);

        let without_end = |name| secrets.read(name)[..secrets.read(name).len() - 40].to_owned();
        let leaf = secrets.read("client.pem").replace(&secrets.clients.pem(), "");
        let cases = [
            ("ca.pem", Some(String::new()), "it is empty"),
            ("ca.pem", Some(without_end("ca.pem")), "has no end"),
            ("ca.pem", Some(other), "fewer certificates"),
            ("ca.pem", None, "No such file"),
            ("client.pem", Some(String::new()), "it is empty"),
            ("client.pem", Some(without_end("client.pem")), "has no end"),
            ("client.pem", Some(leaf), "fewer certificates"),
            ("client.pem", Some(Authority::new().sign(&["client"], Validity::Now).0), "does not belong"),
            ("client.key", Some(without_end("client.key")), "has no end"),
            ("client.key", None, "No such file"),
        ];
        for (earlier, (name, text, cause)) in cases.into_iter().enumerate() {
            let good = secrets.read(name);
            match &text {
                Some(text) => secrets.replace(name, text),
                None => fs::remove_file(secrets.path(name)).expect("it exists"),
            }
            let connect = || {
                if text.is_some() {
                    // Keeps the file recent, however slow the machine is.
                    secrets.set_modified(name, SystemTime::now() + Duration::from_secs(9));
                }
                connects(&store);
                log.with("could not reload")
            };
            wait_until(|| connect().len() > earlier);
            let logged = connect();
            assert_eq!(logged.len(), earlier + 1, "{logged:?}");
            assert!(logged[earlier].contains(cause), "{name}: {logged:?}");
            secrets.replace(name, &good);
        }
        let key = secrets.read("client.key");
        assert_eq!(log.with(key.lines().nth(1).expect("a line of the key")), [""; 0]);

        secrets.renew("");
        secrets.enforce(&redis.server);
        connects(&store);
    });
}

#[test]
fn a_new_authority_is_trusted_at_once_and_a_removed_one_until_its_file_has_settled() {
    if !is_here() {
        return;
    }
    let secrets = Secrets::new();
    let next = Authority::new();
    let old_server = TlsServer::start(&secrets.servers, &[]);
    let new_server = TlsServer::start(&next, &[]);
    let tls = Tls::default().with_ca_file(secrets.path("ca.pem")).expect("a good file");
    let store = |server: &TlsServer| RedisStore::open(&server.url()).expect("a URL").with_tls(tls.clone());
    is_refused(&store(&new_server), "UnknownIssuer");

    secrets.write("ca.pem", &(next.pem() + &secrets.servers.pem()));
    connects(&store(&new_server));
    connects(&store(&old_server));

    secrets.write("ca.pem", &next.pem());
    secrets.set_modified("ca.pem", SystemTime::now() - Duration::from_secs(10));
    is_refused(&store(&old_server), "UnknownIssuer");
    connects(&store(&new_server));
}

#[test]
#[ignore = "slow"]
fn shorter_files_settle_although_they_are_copied_again_and_again() {
    if !is_here() {
        return;
    }
    let mut secrets = Secrets::new();
    let redis = secrets.server(&[]);
    let next = Authority::new();
    let next_server = TlsServer::start(&next, &[]);
    secrets.write("ca.pem", &(secrets.servers.pem() + &next.pem()));
    let (store, next_store) = (secrets.store(&redis.url()), secrets.store(&next_server.url()));
    connects(&store);
    connects(&next_store);

    secrets.renew("");
    let leaf = secrets.read("client.pem").replace(&secrets.clients.pem(), "");
    secrets.enforce(&redis.server);
    eventually(CAP, || {
        for (name, text) in [("client.pem", &leaf), ("ca.pem", &secrets.servers.pem())] {
            secrets.replace(name, text);
            // Keeps the file recent, however slow the machine is.
            secrets.set_modified(name, SystemTime::now() + Duration::from_secs(9));
        }
        drop_clients(&next_server.server);
        match (inspect(&store, "g"), inspect(&next_store, "g")) {
            (Ok(_), Err(error)) if error.to_string().contains("UnknownIssuer") => Ok(()),
            other => {
                thread::sleep(200 * MS);
                Err(format!("{other:?}"))
            }
        }
    });
}

#[test]
#[ignore = "slow"]
fn the_authorities_of_the_system_are_read_again_and_survive_an_empty_file() {
    if !is_here() {
        return;
    }
    let secrets = Secrets::new();
    let redis = TlsServer::start(&secrets.servers, &[]);
    secrets.write("system.pem", &Authority::new().pem());
    let mut command = taskrunner(&["campaign", "--format", "json", "--group", "g", "--wait", "100ms"]);
    command.args(["--redis", &redis.url()]);
    command.env("SSL_CERT_FILE", secrets.path("system.pem")).env_remove("SSL_CERT_DIR");
    let campaign = Campaign::spawn(command);
    campaign.wait_for(|line| line.is("error") && line.text("message").contains("UnknownIssuer"), CAP);

    secrets.replace("system.pem", &secrets.servers.pem());
    campaign.wait_event(0, "promoted", CAP);

    secrets.replace("system.pem", "");
    wait_until(|| {
        drop_clients(&redis.server);
        campaign.stderr().contains("could not reload the certificate authorities of this system")
    });
    drop_clients(&redis.server);
    redis.server.runs_scripts(1);
}

#[test]
#[ignore = "slow"]
fn files_that_are_pipes_are_read_once_and_serve_every_connection() {
    if !is_here() {
        return;
    }
    let secrets = Secrets::new();
    let redis = secrets.server(&[]);
    let script = r#"exec "$0" campaign --format json --group g --wait 100ms --redis "$1" \
        --tls-ca <(cat ca.pem) --tls-cert client.pem --tls-key <(cat client.key)"#;
    let mut command = Command::new("bash");
    command.args(["-c", script, env!("CARGO_BIN_EXE_taskrunner"), &redis.url()]).current_dir(&secrets.dir);
    let mut campaign = Campaign::spawn(command);
    campaign.wait_event(0, "promoted", CAP);

    drop_clients(&redis.server);
    redis.server.runs_scripts(1);
    campaign.terminate();
    campaign.wait_exit(CAP);
    assert!(!campaign.stderr().contains("reload"), "{}", campaign.stderr());
}

#[test]
#[ignore = "slow"]
fn a_bad_file_at_the_start_is_an_error_that_quotes_no_key() {
    let secrets = Secrets::new();
    let key = secrets.read("client.key");
    secrets.write("other.key", &secrets.clients.sign(&["client"], Validity::Now).1);
    let with_key =
        |key: PathBuf| Tls::default().with_client_certificate_files(secrets.path("client.pem"), key);
    for (result, part) in [
        (Tls::default().with_ca_file(secrets.path("missing.pem")), "missing.pem: No such file"),
        (Tls::default().with_ca_file(secrets.path("client.key")), "it holds a private key"),
        (with_key(secrets.path("other.key")), "does not belong"),
        (with_key(key.into()), "key cannot be read from its file"),
    ] {
        let error = result.expect_err(part);
        assert_eq!(error.kind(), ErrorKind::Permanent);
        assert!(error.to_string().contains(part) && !format!("{error:?}").contains("BEGIN"), "{error}");
    }
}
