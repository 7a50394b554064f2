//! The URL has one Sentinel. A client learns the others, and needs most of those that have answered it.

use std::time::Duration;

use harness::electors::{MS, builder, leads, patient, side_by_side};
use harness::replicas::{ARGS, ok, wait_for_replicas};
use harness::{Admin, CAP, Proxy, Server, free_port, rounds, wait_until};
use taskrunner::election::{Elector, RedisStore};

use super::switchover::{primary_and_replica, sentinel_of};

/// Everybody logs in as the user of its side, so that taking a user's permissions away cuts that side off.
const USERS: [&str; 2] = ["minority", "majority"];

/// The minority has the primary and the first Sentinel. The majority has the replica and the other two.
struct Site {
    primary: Server,
    replica: Server,
    sentinels: [Server; 3],
}

impl Site {
    fn start() -> Self {
        Self::with(String::new)
    }

    /// `lines` adds to the configuration of each Sentinel.
    fn with(lines: impl Fn() -> String) -> Self {
        let users = String::from_iter(USERS.map(|user| format!("user {user} on >pw ~* &* +@all\n")));
        let primary = Server::configured(&users, &ARGS);
        let port = primary.port();
        let follows = format!("{users}masteruser majority\nmasterauth pw\nreplicaof 127.0.0.1 {port}\n");
        let replica = Server::configured(&follows, &ARGS);
        wait_for_replicas(&primary, 1);

        let sentinels = [USERS[0], USERS[1], USERS[1]].map(|user| {
            let settings = format!(
                "{users}sentinel monitor m 127.0.0.1 {port} 2\nsentinel down-after-milliseconds m 1500\n\
                 sentinel failover-timeout m 3000\nsentinel auth-user m {user}\nsentinel auth-pass m pw\n\
                 sentinel sentinel-user {user}\nsentinel sentinel-pass pw\n{}",
                lines()
            );
            Server::configured(&settings, &["--sentinel"])
        });
        for sentinel in &sentinels {
            wait_until(|| sentinel.command(&["SENTINEL", "SENTINELS", "m"]).list().len() == 2);
            wait_until(|| !sentinel.command(&["SENTINEL", "REPLICAS", "m"]).list().is_empty());
        }
        Self { primary, replica, sentinels }
    }

    /// The URL for one side, with one of its Sentinels.
    fn url(&self, side: usize) -> String {
        let (user, address) = (USERS[side], self.sentinels[side].address());
        format!(
            "redis-sentinel://{user}:pw@{address}/m?sentinel_username={user}&sentinel_password=pw&ephemeral=true"
        )
    }

    /// A leader on the minority's side that polls all three Sentinels.
    fn informed_leader(&self) -> Elector {
        let leader = start(&self.url(0));
        leads(&leader);
        let is_poll = |client: &str| client.contains("user=minority") && !client.contains("name=sentinel-");
        wait_until(|| {
            let is_polled =
                |sentinel: &Server| sentinel.command(&["CLIENT", "LIST"]).text().lines().any(is_poll);
            self.sentinels.iter().all(is_polled) || leader.status().counters.renewals > 5
        });
        leader
    }

    fn partition(&self) {
        let [first, second, third] = &self.sentinels;
        for (server, other_side) in
            [(&self.primary, 1), (first, 1), (&self.replica, 0), (second, 0), (third, 0)]
        {
            ok(server, &["ACL", "SETUSER", USERS[other_side], "-@all"]);
            server.command(&["CLIENT", "KILL", "USER", USERS[other_side]]);
        }
    }
}

fn start(url: &str) -> Elector {
    patient(builder(url, "job").ttl(Duration::from_secs(3)).wait(100 * MS)).start().expect("good options")
}

fn url_of(sentinel: &Server) -> String {
    format!("redis-sentinel://{}/m?ephemeral=true", sentinel.address())
}

#[track_caller]
fn keeps_its_term(leader: &Elector) {
    let renewals = leader.status().counters.renewals;
    wait_until(|| leader.status().counters.renewals > renewals + 1 || leader.status().counters.demotions > 0);
    assert_eq!(leader.status().counters.demotions, 0);
}

fn advice_of_check(url: &str) -> Option<String> {
    let findings = RedisStore::open(url).expect("a good URL").check("job").expect("an answer");
    findings.into_iter().map(|finding| finding.text).find(|text| text.contains("fewer than three"))
}

#[test]
#[ignore = "slow"]
fn a_leader_that_is_cut_off_with_its_sentinel_stops_before_another_one_begins() {
    for _ in 0..rounds(5, 1) {
        side_by_side(0..rounds(5, 1), |_| {
            let site = Site::start();
            let leader = site.informed_leader();
            let standby = start(&site.url(1));
            wait_until(|| site.replica.command(&["EXISTS", leader.key()]).int() == 1);
            site.partition();
            leads(&standby);
            assert!(!leader.is_leader());
        });
    }
}

#[test]
#[ignore = "slow"]
fn a_replica_and_any_one_sentinel_can_be_away() {
    side_by_side([0, 1], |number| {
        let mut site = Site::start();
        let leader = site.informed_leader();
        assert_eq!(advice_of_check(&site.url(0)), None);
        site.replica.kill();
        site.sentinels[number].kill();
        // A new connection has to find the primary too.
        site.primary.command(&["CLIENT", "KILL", "USER", "minority"]);
        keeps_its_term(&leader);
        site.sentinels[number].restart();
        keeps_its_term(&leader);
    });
}

#[test]
#[ignore = "slow"]
fn peers_that_cannot_be_learned_cost_no_leader_and_check_says_so() {
    let behind_nat = || (Site::with(|| format!("sentinel announce-port {}\n", free_port())), "they announce");
    let dead = || {
        let mut site = Site::start();
        site.sentinels[1..].iter_mut().for_each(Server::kill);
        (site, "they announce")
    };
    let old_acl = || {
        let site = Site::start();
        let rights = ["-@all", "+sentinel|get-master-addr-by-name", "+sentinel|master"];
        ok(&site.sentinels[0], &[&["ACL", "SETUSER", "minority"][..], &rights].concat());
        (site, "+sentinel|sentinels")
    };
    let cases: [fn() -> (Site, &'static str); 3] = [behind_nat, dead, old_acl];
    side_by_side(cases, |start_site| {
        let (mut site, advice) = start_site();
        site.replica.kill();
        let leader = start(&site.url(0));
        leads(&leader);
        keeps_its_term(&leader);
        let said = advice_of_check(&site.url(0));
        assert!(said.as_ref().is_some_and(|text| text.contains(advice)), "{said:?}");
    });
}

/// One address leads to each of the Sentinels in turn, as a Kubernetes Service does.
#[test]
#[ignore = "slow"]
fn an_address_that_moves_to_another_sentinel_costs_no_term_and_gives_no_second_vote() {
    side_by_side([true, false], |are_reachable| {
        let hidden = || format!("sentinel announce-port {}\n", free_port());
        let mut site = if are_reachable { Site::start() } else { Site::with(hidden) };
        let service = Proxy::to(&site.sentinels[0]);
        let url =
            site.url(0).replace(&site.sentinels[0].address().to_string(), &service.address().to_string());
        let leader = start(&url);
        leads(&leader);
        site.replica.kill();
        keeps_its_term(&leader);

        service.retarget(site.sentinels[1].address());
        service.reset_all();
        keeps_its_term(&leader);
        if are_reachable {
            site.sentinels[0].kill();
            site.sentinels[2].kill();
            wait_until(|| !leader.is_leader());
        }
    });
}

/// A dead Sentinel's address can go to a Sentinel of another deployment, which has the same name for its primary.
#[test]
fn another_sentinel_at_a_listed_address_does_not_count() {
    let (own, foreign) = (Server::start(), Server::start());
    let watching = |server: &Server, lines: &str| {
        Server::configured(
            &format!("sentinel monitor m 127.0.0.1 {} 2\n{lines}\n", server.port()),
            &["--sentinel"],
        )
    };
    let stranger = watching(&foreign, "sentinel config-epoch m 9");
    let listed = format!("sentinel known-sentinel m 127.0.0.1 {} {}", stranger.port(), "a".repeat(40));
    let sentinel = watching(&own, &listed);
    assert!(advice_of_check(&url_of(&sentinel)).is_some_and(|text| text.contains("they announce")));
}

#[test]
#[ignore = "slow"]
fn a_primary_that_cannot_fail_over_needs_no_proof_until_it_has_a_replica() {
    let primary = Server::with(&ARGS);
    let mut sentinel = sentinel_of(&primary);
    let leader = start(&url_of(&sentinel));
    leads(&leader);
    sentinel.kill();
    keeps_its_term(&leader);

    let mut replica = Server::with(&ARGS);
    ok(&replica, &["REPLICAOF", "127.0.0.1", &primary.port().to_string()]);
    wait_for_replicas(&primary, 1);
    keeps_its_term(&leader);
    replica.kill();
    wait_until(|| !leader.is_leader());
}

#[test]
#[ignore = "slow"]
fn a_backup_that_the_sentinels_still_list_is_no_replica() {
    let (primary, _replica) = primary_and_replica();
    let mut backup = Admin::tcp(primary.port(), CAP).expect("the server accepts");
    backup.send(&["SYNC"]).expect("the server reads");
    wait_until(|| primary.command(&["INFO", "replication"]).text().contains("port=0"));
    let mut sentinel = sentinel_of(&primary);
    wait_until(|| sentinel.command(&["SENTINEL", "REPLICAS", "m"]).list().len() == 2);
    drop(backup);

    let leader = start(&url_of(&sentinel));
    leads(&leader);
    keeps_its_term(&leader);
    sentinel.kill();
    keeps_its_term(&leader);
}
