//! Planned operations on a healthy cluster, while the instances of the chaos run work. The judge grants no exception.
//!
//! Each round replaces every node that holds a slot in use. The instances never restart, so their URL soon names only removed nodes.

mod cluster;
mod latencies;

use harness::stalls::now_us;
use harness::{rounds, wait_until};

use self::cluster::{Cluster, KEEPER, SHARING_PAIRS};
use self::latencies::Latencies;
use super::instance::{Order, SCHEDULES, Workload};
use super::judge::Judge;
use super::network::INSTANCES;
use super::record::{Event, Reader};
use super::setup::Setup;
use super::{create_history, recovery, remove_history};

#[test]
fn replacing_every_node_loses_repeats_and_slows_nothing() {
    let dir = create_history("maintenance-");
    eprintln!("history in {}", dir.display());
    let mut setup = Setup::start(Workload::Steady, &dir, |recorder| Cluster::create(recorder, &dir));
    let mut history = Reader::new(&dir);
    let mut judge = Judge::without_exceptions();

    recovery::wait_for_jobs(&setup, &mut history);
    // Meanwhile the instances create their keys.
    Latencies::measure(&mut history);
    setup.servers.spread_slots_in_use();
    let before = Latencies::measure(&mut history);

    // Twice, so that both of its nodes are new.
    setup.servers.replace_primary(KEEPER);
    setup.servers.replace_primary(KEEPER);
    let goal = setup.servers.moves + rounds(300, 1);
    while setup.servers.moves < goal {
        let moves = setup.servers.moves;
        dispatch(&setup, true);
        let since = now_us();
        for _ in 0..SHARING_PAIRS {
            replace_oldest_pair(&mut setup.servers);
        }
        assert!(setup.servers.moves > moves, "no slot in use has moved");
        setup.recorder.add(Event::Healed { since });
        end_round(&setup, &mut history, &mut judge);
        eprintln!("{} moves of slots in use", setup.servers.moves);
    }

    dispatch(&setup, true);
    let after = Latencies::measure(&mut history);
    setup.servers.wait_until_nobody_listens_to_removed_nodes();
    end_round(&setup, &mut history, &mut judge);
    drop(setup);

    eprintln!("{}before: {before:?}\nafter: {after:?}", judge.figures);
    assert!(judge.has_evidence(), "too little has happened");
    after.assert_no_slower_than(&before);
    remove_history(&dir);
}

fn replace_oldest_pair(cluster: &mut Cluster) {
    cluster.add_pair();
    cluster.rebalance();
    cluster.replace_primary(rand::random_range(1..=SHARING_PAIRS));
    cluster.reshard_oldest_to_newest();
    cluster.remove_oldest_pair();
    cluster.rebalance();
}

fn dispatch(setup: &Setup<Cluster>, is_on: bool) {
    for machine in 0..INSTANCES {
        setup.order(machine, Order::Dispatch(is_on));
    }
}

fn end_round(setup: &Setup<Cluster>, history: &mut Reader, judge: &mut Judge) {
    dispatch(setup, false);
    setup.recorder.add(Event::Calm);
    let calm = now_us();
    for name in SCHEDULES {
        let is_later = |event: &Event| matches!(event, Event::Occurred { schedule, due } if schedule == name && *due > calm);
        wait_until(|| history.lines().iter().any(|line| is_later(&line.event)));
    }
    recovery::wait_for_jobs(setup, history);
    recovery::wait_for_rest(setup, history);
    let wrong = judge.round(&history.take());
    assert!(wrong.is_empty(), "after {} moves:\n{}", setup.servers.moves, wrong.join("\n"));
}
