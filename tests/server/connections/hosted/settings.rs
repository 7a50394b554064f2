//! Settings that come from a URL, an env file or the application's Redis client.

use harness::electors::{LONG, holder, key_of, known_group, leads, term_of};
use harness::tls::{TlsServer, Validity, is_here, self_signed};
use harness::warnings::warnings;
use harness::{Admin, Server, in_own_process, wait_until};
use redis::{ConnectionAddr, IntoConnectionInfo};
use taskrunner::election::{
    Elector, ErrorKind, IntoLeaseStore, MemoryStore, PeriodicRun, RunLog, Shards, group_status, groups,
    history, inspect, inspect_shards, once_per, resign,
};

use super::{elects, open, refuses, runs_tasks};
use crate::connections::logins::{OF_SENTINEL, rights, set_user};

/// Like `elects`, for a store that cannot be ephemeral.
fn elects_on(admin: &mut Admin, store: impl IntoLeaseStore) -> Elector {
    let elector =
        Elector::builder(store, known_group(admin, "hosted")).ttl(LONG).start().expect("good options");
    leads(&elector);
    elector
}

#[test]
fn a_redis_client_supplies_the_address_the_login_and_the_database() {
    let server = Server::start();
    // The redis crate ignores a user without a password.
    let client = redis::Client::open(format!("redis://nobody@{}", server.address()));
    _ = elects_on(&mut server.admin(), client.expect("a good URL"));
    set_user(&server, "a/b", &["~*", "&*", "+@all"]);
    let mut admin = server.admin();
    assert_eq!(admin.command(&["ACL", "SETUSER", "default", "-@scripting"]).text(), "OK");
    admin.command(&["SELECT", "3"]);
    let tcp = format!("redis://a%2Fb:a%2Fb@{}/3?protocol=resp3&ephemeral=true", server.address());
    let unix = format!("unix://{}?db=3&user=a/b&pass=a/b&ephemeral=true", server.socket().display());
    for (group, url) in [("tcp", tcp), ("unix", unix)] {
        let client = redis::Client::open(url.as_str()).expect("a good URL");
        let info = client.get_connection_info();
        for elector in [
            elects_on(&mut admin, &client),
            elects_on(&mut admin, info),
            elects_on(&mut admin, info.clone()),
            elects(&url),
            elects(url.as_str()),
        ] {
            assert_eq!(holder(&mut admin, elector.key()).as_deref(), Some(elector.id()));
        }
        runs_tasks(&client, group);
    }
}

#[test]
fn a_redis_client_supplies_tls_and_its_opt_out() {
    if !is_here() {
        return;
    }
    let server = TlsServer::presenting(&self_signed(Validity::Now), &[]);
    let info = |insecure| {
        let address = ConnectionAddr::TcpTls {
            host: "127.0.0.1".into(),
            port: server.tls_port,
            insecure,
            tls_params: None,
        };
        address.into_connection_info().expect("a good address")
    };
    _ = elects_on(&mut server.server.admin(), info(true));
    refuses(info(false), "g", &["Tls::with_ca"]);
}

#[test]
fn start_reports_a_bad_url_or_client() {
    let client = |host, port| redis::Client::open((host, port)).expect("the crate checks neither");
    for (builder, part) in [
        (Elector::builder("'redis://:hunter2@127.0.0.1:0'", "g"), "URL has quotes"),
        (Elector::builder(client("127.0.0.1", 0), "g"), "client names the port 0"),
        (Elector::builder(client("redis://:hunter2@127.0.0.1", 1), "g"), "URL where the host name should be"),
    ] {
        let error = builder.start().expect_err(part);
        assert_eq!(error.kind(), ErrorKind::Permanent);
        assert!(error.to_string().contains(part) && !format!("{error:?}").contains("hunter2"), "{error}");
    }
}

#[test]
fn a_password_without_its_colon_is_pointed_out_and_a_user_without_a_password_still_works() {
    let server = Server::start();
    let store = open(&format!("redis://hunter2@{}?ephemeral=true", server.address()));
    assert!(!format!("{store:?}").contains("hunter2"));
    refuses(store, "g", &["WRONGPASS", "colon", "redis://:PASSWORD@HOST"]);
    set_user(&server, "app", &[&rights()[..], &["nopass"]].concat());
    _ = elects(format!("redis://app@{}?ephemeral=true", server.address()));
}

/// A Sentinel that watches this server as `m`.
fn sentinel(server: &Server, lines: &str) -> Server {
    let lines =
        format!("sentinel monitor m 127.0.0.1 {} 2\nsentinel auth-pass m hunter2\n{lines}\n", server.port());
    Server::configured(&lines, &["--sentinel"])
}

#[test]
fn a_sentinel_gets_the_servers_password_only_if_it_asks_and_never_with_less_encryption() {
    let server = Server::with(&["--requirepass", "hunter2"]);
    let url =
        |sentinel: &Server| format!("redis-sentinel://:hunter2@{}/m?ephemeral=true", sentinel.address());
    // This one would answer AUTH with an error.
    let unprotected = sentinel(&server, "");
    _ = elects(url(&unprotected));
    let protected = sentinel(&server, "requirepass hunter2");
    runs_tasks(url(&protected), "app");
    refuses(open(&url(&protected)).with_tls(Default::default()), "g", &["NOAUTH", "sentinel_password"]);
}

#[test]
fn a_url_can_give_the_sentinels_a_separate_login() {
    let server = Server::with(&["--requirepass", "hunter2"]);
    let sentinel = sentinel(&server, "requirepass a+B@c");
    let mut admin = sentinel.admin();
    admin.command(&["AUTH", "a+B@c"]);
    let user = [&["ACL", "SETUSER", "watch", "on", ">other"][..], &OF_SENTINEL].concat();
    assert_eq!(admin.command(&user).text(), "OK");
    let url = format!("redis-sentinel://:hunter2@{}/m?ephemeral=true", sentinel.address());
    _ = elects(format!("{url}&sentinel_password=a+B%40c"));
    _ = elects(format!("{url}&db=2&sentinel_username=watch&sentinel_password=other"));
    refuses(url, "g", &["rejected the servers' login", "sentinel_password", "WRONGPASS"]);
}

#[test]
fn a_group_name_with_stray_characters_is_reported_once_and_keeps_its_own_key() {
    in_own_process(|| {
        let (log, store) = (warnings(), MemoryStore::new());
        let mut leaders = Vec::new();
        for (name, shown) in [
            ("backup", None),
            ("the team's grüße 备份", None),
            ("backup ", Some(r#""backup ""#)),
            ("\u{feff}backup", Some(r#""\u{feff}backup""#)),
            ("back\u{a0}up", Some(r#""back\u{a0}up""#)),
            ("\"backup\"", Some(r#""\"backup\"" has quotes"#)),
        ] {
            let start = || Elector::builder(store.clone(), name).start().expect("a valid name");
            let leader = start();
            leads(&leader);
            leaders.push(leader);
            drop(start());
            let logged = std::mem::take(&mut *log.lock().expect("no panic"));
            assert_eq!(logged.len(), shown.iter().len(), "{name:?}: {logged:?}");
            assert!(shown.is_none_or(|shown| logged[0].contains(shown)), "{logged:?}");
        }
    });
}

#[test]
fn one_off_calls_take_whatever_a_builder_takes() {
    let server = Server::start();
    let url = format!("redis://{}/3?ephemeral=true", server.address());
    let client = redis::Client::open(&*url).expect("a good URL");
    let shards = Shards::builder(&url, "feeds", ["a"]).ttl(LONG).start().expect("good options");
    wait_until(|| shards.held().len() == 1);
    let mut admin = server.admin();
    admin.command(&["SELECT", "3"]);
    admin.command(&["HSET", &term_of(&key_of("backup")), "token", "1"]);
    once_per(&client, "backup", LONG, |_| Ok(())).expect("it runs");
    macro_rules! check {
        ($($store:expr),+) => {$(
            assert_eq!(inspect_shards($store, "feeds").expect("an answer").shards.len(), 1);
            assert!(once_per($store, "backup", LONG, |_| panic!("it has run")).expect("an answer").is_some());
            PeriodicRun::request($store, "backup", LONG).expect("an answer");
            assert_eq!(inspect($store, "backup").expect("an answer").leader, None);
            assert_eq!(resign($store, "backup").expect("an answer"), None);
            assert_eq!(history($store, "backup").expect("an answer").runs.len(), 1);
            assert_eq!(groups($store).expect("an answer").len(), 2);
            assert!(group_status($store, "backup").expect("an answer").exists);
            assert!(RunLog::open($store, "backup").and_then(|log| log.status()).expect("an answer").exists);
        )+};
    }
    check!(&client, &&client, client.get_connection_info(), &url, url.as_str(), &url.as_str(), &open(&url));
    assert_eq!(inspect_shards("no URL", "feeds").expect_err("a bad URL").kind(), ErrorKind::Permanent);
}
