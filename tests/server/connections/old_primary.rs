//! Under Sentinel, a lease counts only on a server that proves to be the primary.

use std::time::Duration;

use harness::electors::{MS, SAFE_TTL, attempts, builder, holder, leads, patient};
use harness::replicas::ok;
use harness::warnings::warnings;
use harness::{CAP, Proxy, Reply, Server, eventually, in_own_process, wait_until};
use taskrunner::election::{Elector, RedisStore};

use super::switchover::{primary_and_replica, sentinel_of};

/// A primary, its replica and three Sentinels.
struct Site {
    primary: Server,
    replica: Server,
    sentinels: [Server; 3],
}

impl Site {
    fn start() -> Self {
        let (primary, replica) = primary_and_replica();
        let sentinels = [(); 3].map(|()| sentinel_of(&primary));
        for sentinel in &sentinels {
            wait_until(|| !sentinel.command(&["SENTINEL", "REPLICAS", "m"]).list().is_empty());
        }
        Self { primary, replica, sentinels }
    }

    /// A way to each Sentinel, and the URL that uses them.
    fn links(&self) -> ([Proxy; 3], String) {
        let links = self.sentinels.each_ref().map(Proxy::to);
        let addresses = links.each_ref().map(|link| link.address().to_string());
        (links, format!("redis-sentinel://{}/m", addresses.join(",")))
    }
}

fn start(url: &str, ttl: Duration) -> Elector {
    patient(builder(url, "job").ttl(ttl).wait(100 * MS)).start().expect("good options")
}

#[test]
#[ignore = "slow"]
fn a_leader_that_is_cut_off_with_the_old_primary_stops_before_another_one_begins() {
    let site = Site::start();
    let ((links, url), (_other_links, other_url)) = (site.links(), site.links());
    let leader = start(&url, Duration::from_secs(2));
    leads(&leader);
    let standby = start(&other_url, Duration::from_secs(2));

    // The Sentinels can neither demote the old primary nor disconnect its clients.
    ok(&site.primary, &["ACL", "SETUSER", "default", "-slaveof", "-replicaof"]);
    links.iter().for_each(Proxy::hold);
    eventually(CAP, || match site.sentinels[0].command(&["SENTINEL", "FAILOVER", "m"]) {
        Reply::Text(_) => Ok(()),
        refusal => Err(refusal),
    });

    wait_until(|| {
        standby.is_leader()
            && holder(&mut site.replica.admin(), standby.key()).as_deref() == Some(standby.id())
    });
    assert!(!leader.is_leader());
}

#[test]
fn a_win_is_withdrawn_if_neither_most_sentinels_nor_all_replicas_confirm_it() {
    let mut site = Site::start();
    let (_links, url) = site.links();
    site.sentinels[1..].iter_mut().for_each(Server::kill);
    site.replica.kill();

    let elector = builder(&format!("{url}?ephemeral=true"), "job").start().expect("good options");
    let error = elector.on_error().recv_timeout(CAP).expect("the attempt fails");
    assert!(error.to_string().contains("may no longer be the primary"), "{error}");
    assert_eq!(elector.status().counters.promotions, 0);
    assert_eq!(holder(&mut site.primary.admin(), elector.key()), None, "it is withdrawn");

    // Further wins would keep the lease from an instance that reaches the Sentinels.
    let wins = site.primary.admin().calls("set");
    attempts(&elector, 2);
    assert_eq!(site.primary.admin().calls("set"), wins);
    let store = RedisStore::open(&url).expect("a good URL");
    let findings = store.check("job").expect("an answer");
    assert!(findings.iter().any(|finding| finding.text.starts_with("nobody can lead")), "{findings:?}");

    site.sentinels[1].restart();
    leads(&elector);
}

#[test]
#[ignore = "slow"]
fn a_leader_keeps_its_term_without_the_sentinels_or_without_its_replica() {
    let outages: [fn(&mut Site); 2] =
        [|site| site.sentinels.iter_mut().for_each(Server::kill), |site| site.replica.kill()];
    for outage in outages {
        let mut site = Site::start();
        let (_links, url) = site.links();
        let leader = start(&format!("{url}?ephemeral=true"), SAFE_TTL);
        leads(&leader);
        outage(&mut site);
        let renewals = leader.status().counters.renewals;
        wait_until(|| leader.status().counters.renewals > renewals + 1);
        assert_eq!(leader.status().counters.demotions, 0);
    }
}

#[test]
#[ignore = "slow"]
fn a_user_without_wait_keeps_its_leader_without_the_sentinels_and_is_warned() {
    in_own_process(|| {
        let (logged, mut site) = (warnings(), Site::start());
        let (_links, url) = site.links();
        ok(&site.primary, &["ACL", "SETUSER", "default", "-wait"]);
        let findings = RedisStore::open(&url).expect("a good URL").check("job").expect("an answer");
        assert!(findings.iter().any(|finding| finding.to_string().contains("+wait")), "{findings:?}");

        let leader = start(&format!("{url}?ephemeral=true"), SAFE_TTL);
        leads(&leader);
        site.sentinels.iter_mut().for_each(Server::kill);
        let renewals = leader.status().counters.renewals;
        wait_until(|| leader.status().counters.renewals > renewals + 1);
        assert_eq!((leader.status().counters.demotions, logged.with("+wait").len()), (0, 1));
    });
}
