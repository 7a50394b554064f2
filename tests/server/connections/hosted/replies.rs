//! Services whose replies differ from those of Redis.

use harness::Server;
use harness::electors::{MS, builder, leads};
use harness::replicas::ok;
use taskrunner::election::{Finding, RedisStore};
use taskrunner::runner::{Client, ErrorKind};

use super::runs_tasks;
use crate::connections::imitations::{AZURE, DRAGONFLY_CACHE, ENVOY, Imitation, RANDOM_ID, REDIS_CLOUD};

/// The findings of both checks, for a server that evicts keys.
fn findings_of(imitation: Imitation) -> [Vec<Finding>; 2] {
    let server = Server::start();
    ok(&server, &["CONFIG", "SET", "maxmemory", "1gb"]);
    ok(&server, &["CONFIG", "SET", "maxmemory-policy", "volatile-lru"]);
    let service = imitation.before(&server);
    let store = RedisStore::open(&service.url()).expect("a good URL");
    [store.check("job"), store.check_settings("job")].map(|findings| findings.expect("an answer"))
}

#[test]
fn check_reports_the_policy_although_info_lacks_fields_or_is_refused_in_scripts() {
    for findings in [AZURE, REDIS_CLOUD].into_iter().flat_map(findings_of) {
        let problem = |subject| findings.iter().find(|it| it.subject == subject && it.advice.is_some());
        assert!(problem("eviction").is_some_and(|it| it.text.contains("volatile-lru")), "{findings:?}");
        assert_eq!(problem("info"), None);
    }
}

#[test]
fn a_dispatch_is_refused_under_an_unfamiliar_eviction_policy() {
    let server = Server::start();
    let service = DRAGONFLY_CACHE.before(&server);
    let client = Client::builder(service.url(), "app").task("mail").connect().expect("good options");
    let error = client.dispatch("mail", &1).expect_err("it could be evicted");
    assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
    assert_eq!(server.command(&["EXISTS", "app:queue"]).int(), 0);
}

#[test]
fn a_proxy_that_lists_the_roles_of_its_servers_runs_tasks() {
    let server = Server::start();
    let proxy = ENVOY.before(&server);
    runs_tasks(format!("{}?ephemeral=true", proxy.url()), "app");
}

#[test]
fn a_server_that_makes_up_its_id_has_a_leader() {
    let server = Server::start();
    let service = RANDOM_ID.before(&server);
    let url = format!("{}?ephemeral=true", service.url());
    let elector = builder(&url, "job").ttl(2000 * MS).wait(100 * MS).start().expect("good options");
    leads(&elector);
}
