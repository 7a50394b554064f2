//! Elections on the two nodes of a real cluster.

use servers::Reply;

use super::*;
use crate::election::inspect;

const SLOTS: u16 = 16384;
/// The groups whose slots are at the one node and at the other.
const GROUPS: [&str; 2] = ["example", "my-app-coordinator"];

/// Two nodes that share the slots, the lower half at the first.
struct Cluster {
    nodes: [Server; 2],
}

impl Cluster {
    fn start() -> Self {
        // A node that is frozen must not be taken for a failed one in the middle of a test.
        let args = ["--cluster-enabled", "yes", "--cluster-node-timeout", "120000"];
        let nodes = [(); 2].map(|()| Server::with(&args));
        for (node, slots) in nodes.iter().zip([0..SLOTS / 2, SLOTS / 2..SLOTS]) {
            let slots: Vec<_> = slots.map(|slot| slot.to_string()).collect();
            let command: Vec<_> =
                ["CLUSTER", "ADDSLOTS"].into_iter().chain(slots.iter().map(|slot| &**slot)).collect();
            assert_eq!(node.command(&command), Reply::Text("OK".into()));
        }
        // Else both begin with the same epoch, and settle that first.
        nodes[1].command(&["CLUSTER", "SET-CONFIG-EPOCH", "2"]);
        nodes[0].command(&["CLUSTER", "MEET", "127.0.0.1", &nodes[1].port().to_string()]);
        for node in &nodes {
            wait_until(|| {
                let info = node.command(&["CLUSTER", "INFO"]);
                info.text().contains("cluster_state:ok") && info.text().contains("cluster_slots_ok:16384")
            });
        }
        Self { nodes }
    }

    fn store(&self) -> RedisStore {
        RedisStore::cluster(self.nodes.each_ref().map(Server::url)).expect("good URLs")
    }

    /// At which node the lease of this group is.
    fn slot_of(&self, group: &str) -> (usize, i64) {
        let group = Group::new(group).expect("a good name");
        let slot = self.nodes[0].command(&["CLUSTER", "KEYSLOT", group.lease()]).int();
        (usize::from(slot >= i64::from(SLOTS / 2)), slot)
    }
}

fn elector(store: &RedisStore, group: &str) -> Elector {
    Elector::builder(store.clone(), group)
        .ttl(SAFE_TTL)
        .wait(Duration::from_secs(1))
        .start()
        .expect("good options")
}

fn ok(node: &Server, command: &[&str]) {
    assert_eq!(node.command(command), Reply::Text("OK".into()), "{command:?}");
}

#[test]
#[ignore = "needs a server"]
fn a_slot_that_is_moved_key_by_key_keeps_its_leader() {
    let cluster = Cluster::start();
    let [from, to] = &cluster.nodes;
    let ids = [from, to].map(|node| node.command(&["CLUSTER", "MYID"]).text().to_owned());
    let names = (0..).map(|number| format!("group {number}")).filter(|name| cluster.slot_of(name).0 == 0);
    // Each group's slot is left at another stage of the move.
    let groups = ["begun", "keys moved", "finished"].into_iter().zip(names).map(|(stage, name)| {
        let (group, slot) = (Group::new(&name).expect("a good name"), cluster.slot_of(&name).1.to_string());
        let elector = elector(&cluster.store(), &name);
        let leadership = elector.wait_for_leadership(CAP).expect("leads");
        ok(to, &["CLUSTER", "SETSLOT", &slot, "IMPORTING", &ids[0]]);
        ok(from, &["CLUSTER", "SETSLOT", &slot, "MIGRATING", &ids[1]]);
        if stage != "begun" {
            for key in [group.term(), group.lease()] {
                ok(from, &["MIGRATE", "127.0.0.1", &to.port().to_string(), key, "0", "5000"]);
            }
            // It is asked for at the other node, and the first one says so each time.
            assert!(elector.current_leader().expect("the cluster answers").leader.is_some());
        }
        if stage == "finished" {
            for node in [to, from] {
                ok(node, &["CLUSTER", "SETSLOT", &slot, "NODE", &ids[1]]);
            }
        }
        // The failure of an earlier renewal would not end the term.
        let due = elector.status().renewed_at.expect("it leads") + SAFE_TTL / 2;
        (stage, group, elector, leadership, due)
    });
    for (stage, group, elector, leadership, due) in groups.collect::<Vec<_>>() {
        wait_until(|| elector.status().renewed_at >= Some(due));
        let status = elector.status();
        assert!(leadership.is_valid() && status.counters.errors == 0, "{stage}: {:?}", status.last_error);
        elector.stop().expect("the cluster answers");
        let node = if stage == "begun" { from } else { to };
        let keys = node.command(&["KEYS", &format!("*{}*", group.lease())]);
        assert_eq!(keys.list(), [Reply::Text(group.term().to_owned())], "{stage}");
    }
}

#[test]
#[ignore = "needs a server"]
fn a_release_at_one_node_wakes_a_follower_that_listens_at_the_other_and_anybody_can_look() {
    let cluster = Cluster::start();
    let day = Duration::from_secs(24 * 60 * 60);
    let mut urls = cluster.nodes.each_ref().map(Server::url);
    let stores = [(); 2].map(|()| {
        urls.reverse();
        RedisStore::cluster(&urls).expect("good URLs")
    });
    for group in GROUPS {
        let [one, two] = stores.each_ref().map(|store| {
            let builder = Elector::builder(store.clone(), group).ttl(day).wait(day);
            builder.start().expect("good options")
        });
        wait_until(|| one.is_leader() || two.is_leader());
        let (leader, follower) = if one.is_leader() { (one, two) } else { (two, one) };
        wait_until(|| follower.status().leader.is_some());
        for store in &stores {
            let found = inspect(store, group).expect("the cluster answers");
            assert_eq!(found.leader.expect("it is led").id, leader.id());
        }
        assert_eq!(follower.current_leader().expect("it answers").leader.expect("it is led").id, leader.id());
        // It may not listen yet. It asks the store once it does, so a missed notification does no harm.
        leader.stop().expect("the cluster answers");
        follower.wait_for_leadership(CAP).expect("nothing but the wake comes before a day");
    }
}
