//! Hosted services, imitated by local servers: one test for each service in the guide's table.
//!
//! A certificate authority of the test stands in for the public ones, and every host name resolves to loopback.

mod certificates;
mod replies;
mod settings;

use std::time::Duration;

use harness::cluster::join;
use harness::electors::{MS, leads};
use harness::tls::{Authority, ONLY_TLS, TlsServer, Validity, is_here, self_signed};
use harness::{CAP, Server, unique_group};
use taskrunner::election::{Elector, ErrorKind, IntoLeaseStore, RedisStore, Tls};
use taskrunner::runner::{Client, Context, Task, TaskRunner};

use crate::connections::topologies::group_at;

fn open(url: &str) -> RedisStore {
    let store = RedisStore::open(url).expect("a good URL");
    store.with_resolver(|_, port| Ok(vec![([127, 0, 0, 1], port).into()]))
}

fn trusting(pem: impl AsRef<[u8]>) -> Tls {
    Tls::default().with_ca(pem).expect("a good certificate")
}

#[track_caller]
fn elects(store: impl IntoLeaseStore) -> Elector {
    let elector = Elector::builder(store, unique_group("hosted")).ttl(2 * CAP).wait(100 * MS);
    let elector = elector.start().expect("good options");
    leads(&elector);
    elector
}

/// Checks that an elector of this group gets a permanent error with all these parts, and without a password.
#[track_caller]
fn refuses(store: impl IntoLeaseStore, group: &str, parts: &[&str]) {
    let elector = Elector::builder(store, group).wait(100 * MS).start().expect("good options");
    let (errors, deadline) = (elector.on_error(), std::time::Instant::now() + CAP);
    let error = std::iter::from_fn(|| errors.recv_deadline(deadline).ok())
        .find(|error| error.kind() == ErrorKind::Permanent)
        .unwrap_or_else(|| panic!("no permanent error with {parts:?}"));
    let shown = error.to_string();
    assert!(parts.iter().all(|part| shown.contains(part)), "{shown:?} lacks {parts:?}");
    assert!(!format!("{error:?}").contains("hunter2") && !elector.is_leader(), "{error:?}");
}

/// Runs a delayed task, which takes a client, a leader and a worker.
#[track_caller]
fn runs_tasks<S>(store: S, group: &str)
where
    S: TryInto<RedisStore, Error: Into<taskrunner::election::Error>> + Clone,
{
    let (task, (sender, done)) = (|| Task::<String>::new("greet"), crossbeam_channel::unbounded());
    let runner = TaskRunner::builder(store.clone(), group)
        .task(task(), move |_: &Context, name: String| sender.send(name));
    let runner = runner.start().expect("good options");
    let client = Client::builder(store, group).call_limit(CAP).connect().expect("good options");
    task().dispatch_after(&client, "world", Duration::from_millis(50)).expect("dispatched");
    assert_eq!(done.recv_timeout(CAP).as_deref(), Ok("world"));
    runner.stop(CAP).expect("a clean stop");
}

/// Requires a password, and takes away the administrative commands and these others.
fn lock_down(server: &Server, password: &str, denied: &[&str]) {
    let password = format!(">{password}");
    let command = [&["ACL", "SETUSER", "default", &password, "-@admin"], denied].concat();
    assert_eq!(server.command(&command).text(), "OK");
}

/// A TLS cluster whose nodes have certificates for these names, and announce their IP addresses.
fn cluster<const N: usize>(authority: &Authority, names: [&str; N]) -> [TlsServer; N] {
    let args = [&ONLY_TLS[..], &["--cluster-enabled", "yes", "--tls-cluster", "yes"]].concat();
    let nodes = names.map(|name| TlsServer::named(authority, &[name], Validity::Now, &args));
    join(&nodes.each_ref().map(|node| (&node.server, node.tls_port)));
    nodes
}

#[test]
fn heroku_with_a_self_signed_certificate_for_another_name() {
    if !is_here() {
        return;
    }
    let identity = self_signed(Validity::Now);
    let redis = TlsServer::presenting(&identity, &ONLY_TLS);
    lock_down(&redis.server, "hunter2", &[]);
    let url = format!("rediss://:hunter2@heroku.test:{}?ephemeral=true", redis.tls_port);
    refuses(open(&url), "g", &["--tls-ca", "Tls::with_ca"]);
    runs_tasks(open(&format!("{url}#insecure")), "insecure");
    runs_tasks(open(&url).with_tls(trusting(&identity.0)), "pinned");
}

#[test]
fn elasticache_with_a_primary_endpoint_and_with_one_endpoint_for_all_slots() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let primary = TlsServer::named(&authority, &["*.cache.test"], Validity::Now, &ONLY_TLS);
    let [serverless] = cluster(&authority, ["*.cache.test"]);
    for (redis, start) in [(primary, "rediss://"), (serverless, "rediss-cluster://default")] {
        lock_down(&redis.server, "hunter2#&", &[]);
        let url = format!("{start}:hunter2%23&@app.cache.test:{}", redis.tls_port);
        runs_tasks(open(&url).with_tls(trusting(authority.pem())), "app");
    }
}

#[test]
fn azure_with_a_base64_key_and_a_cluster_that_redirects_to_ip_addresses() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let single = TlsServer::named(&authority, &["*.azure.test"], Validity::Now, &ONLY_TLS);
    let [seed, other] = cluster(&authority, ["*.azure.test"; 2]);
    let group = group_at(&seed.server, 1).0;
    for redis in [&single, &seed, &other] {
        lock_down(&redis.server, "a+b/c=", &[]);
    }
    for (scheme, port) in [("rediss", single.tls_port), ("rediss-cluster", seed.tls_port)] {
        let url = format!("{scheme}://:a+b%2Fc=@app.azure.test:{port}");
        runs_tasks(open(&url).with_tls(trusting(authority.pem())), &group);
    }
}

#[test]
fn upstash_with_a_url_that_was_written_for_another_client() {
    if !is_here() {
        return;
    }
    let authority = Authority::new();
    let redis = TlsServer::named(&authority, &["*.upstash.test"], Validity::Now, &ONLY_TLS);
    lock_down(&redis.server, "hunter2", &["-role", "-wait", "-info", "-client"]);
    let url = format!(
        "rediss://default:hunter2@app.upstash.test:{}?ssl_cert_reqs=required&ephemeral=true",
        redis.tls_port
    );
    runs_tasks(open(&url).with_tls(trusting(authority.pem())), "app");
    refuses(open(&url), "g", &["--tls-ca", "Tls::with_ca"]);
}
