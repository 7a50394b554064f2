//! Causes the faults of a round. Each has its own thread, so they overlap.

use std::fs;
use std::sync::atomic::Ordering;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use harness::Flow;
use harness::stalls::now_us;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::instance::{Health, JOBS, Order, QUEUES, keys};
use super::network::{HOLE, Host, INSTANCES, Link, Network};
use super::record::Event;
use super::schedule::{Act, Fault, OnData, OnInstance, OnNetwork, OnServer, Round};
use super::servers::Servers;
use super::setup::Setup;
use super::{MS, SECOND};

/// Returns when the last fault has ended.
pub(super) fn run(setup: &Setup, round: &Round) {
    (0..INSTANCES).for_each(|machine| setup.order(machine, Order::Dispatch(true)));
    let (began, since) = (Instant::now(), now_us());
    thread::scope(|scope| {
        for fault in &round.faults {
            sleep(fault.at.saturating_sub(began.elapsed()));
            scope.spawn(|| {
                let since = now_us();
                if let Some(target) = cause(setup, *fault) {
                    setup.recorder.add(Event::Fault { act: fault.act, target, since });
                }
            });
        }
        sleep(round.length.saturating_sub(began.elapsed()));
    });
    setup.recorder.add(Event::Healed { since });
}

/// Returns whom the fault has affected, or `None` if another fault has prevented it.
fn cause(setup: &Setup, Fault { act, lasts, seed, .. }: Fault) -> Option<String> {
    let (servers, mut dice) = (&setup.servers, StdRng::seed_from_u64(seed));
    let (topology, network) = (servers.topology, &servers.network);
    let (machine, set) = (dice.random_range(0..INSTANCES), dice.random_range(0..topology.sets()));
    let (primary, member) = (servers.primary(set), dice.random_range(topology.members(set)));
    let sentinel = topology.sentinels().choose(&mut dice);
    let instance = format!("m{machine}");
    match act {
        Act::Instance(act) => on_instance(setup, machine, act, lasts).map(|()| instance),
        Act::Network(act) => {
            on_network(network, machine, act, lasts);
            Some(instance)
        }
        Act::Server(act) => on_server(servers, if dice.random() { primary } else { member }, act, lasts),
        Act::Sentinel(act) => on_server(servers, sentinel?, act, lasts),
        Act::Data(act) => on_data(servers, &mut dice, act, lasts),
        Act::Partition => {
            // Usually the primary is on the smaller side, with some of the instances.
            let side = Vec::from_iter(network.hosts().filter(|host| match host {
                Host::Instance(_) => dice.random(),
                Host::Node(node) => dice.random_bool(0.15) || *node == primary,
            }));
            network.partition(&side, lasts);
            Some(format!("{side:?}"))
        }
        Act::Blackout => {
            thread::scope(|scope| {
                for later in 0..INSTANCES {
                    let (machine, lasts) = ((machine + later) % INSTANCES, lasts + later as u32 * 250 * MS);
                    scope.spawn(move || on_network(network, machine, OnNetwork::Hole, lasts));
                }
            });
            Some("all instances".to_owned())
        }
        Act::Lag => {
            let replicas = if member == primary { topology.members(set) } else { member..member + 1 };
            let affects =
                |link: &Link| !link.is_bus && replicas.clone().any(|it| link.from == Host::Node(it));
            let flow = if dice.random() { Flow::Hold } else { Flow::Delay(lasts / 8) };
            network.disturb(affects, (Flow::Pass, flow), lasts);
            Some(format!("nodes {replicas:?}"))
        }
        Act::PlannedFailover => {
            let node = sentinel.or(topology.members(set).filter(|it| *it != primary).choose(&mut dice))?;
            servers.fail_over(node).ok().map(|_| format!("node {node}"))
        }
        Act::MoveSlot | Act::HalfMoveSlot => {
            let name = if dice.random() { QUEUES[0].to_owned() } else { keys().choose(&mut dice)?.0 };
            servers.move_slot(&name, lasts).map(|()| name)
        }
        Act::ExtraReplica => {
            servers.add_and_remove_replica(primary, lasts).map(|()| format!("node {primary}"))
        }
        Act::StalePrimary => {
            let sentinel = sentinel?;
            servers.with_stale_primary(sentinel, || stall_halfway(setup, primary, lasts))?;
            Some(format!("node {sentinel}"))
        }
        Act::Deploy => {
            let version = setup.version.fetch_add(1, Ordering::Relaxed) + 1;
            for machine in 0..INSTANCES {
                on_instance(setup, machine, OnInstance::Stop, Duration::ZERO);
                sleep(lasts / INSTANCES as u32);
            }
            Some(format!("version {version}"))
        }
        Act::FailWork | Act::HangWork => {
            setup.order(
                machine,
                Order::Be(if act == Act::FailWork { Health::Failing } else { Health::Hanging }),
            );
            sleep(lasts);
            setup.order(machine, Order::Be(Health::Working));
            Some(instance)
        }
    }
}

/// Freezes the server for the middle third of this time. The judge sees that as an ordinary freeze.
fn stall_halfway(setup: &Setup, node: usize, lasts: Duration) {
    sleep(lasts / 3);
    let since = now_us();
    if let Some(target) = on_server(&setup.servers, node, OnServer::Freeze, lasts / 3) {
        setup.recorder.add(Event::Fault { act: Act::Server(OnServer::Freeze), target, since });
    }
    sleep(lasts / 3);
}

fn on_instance(setup: &Setup, machine: usize, act: OnInstance, lasts: Duration) -> Option<()> {
    let mut instance = setup.claim(machine)?;
    match act {
        OnInstance::Kill => _ = instance.process().kill(),
        OnInstance::Stop => instance.stop(),
        OnInstance::Freeze => instance.process().freeze(),
    }
    sleep(lasts);
    match act {
        OnInstance::Kill | OnInstance::Stop => instance.start(),
        OnInstance::Freeze => instance.process().thaw(),
    }
    Some(())
}

fn on_network(network: &Network, machine: usize, act: OnNetwork, lasts: Duration) {
    let disturb = |flows, lasts| network.disturb(|link| link.from == Host::Instance(machine), flows, lasts);
    let proxies = || network.proxies_of(machine);
    match act {
        OnNetwork::Hole => disturb(HOLE, lasts),
        OnNetwork::HoldCommands => disturb((Flow::Hold, Flow::Pass), lasts),
        OnNetwork::HoldReplies => disturb((Flow::Pass, Flow::Hold), lasts),
        // The delay depends on the duration, so that something arrives even during a short fault.
        OnNetwork::Delay => disturb((Flow::Delay(lasts / 8), Flow::Delay(lasts / 8)), lasts),
        OnNetwork::LateReplies => thread::scope(|scope| {
            // For the shortest ttl, this is much more than the safety margin, and still in time for a renewal.
            scope.spawn(|| disturb((Flow::Pass, Flow::Delay(150 * MS)), lasts + SECOND));
            sleep(lasts);
            disturb(HOLE, SECOND);
        }),
        OnNetwork::Trickle => disturb((Flow::Pass, Flow::Trickle(MS)), lasts),
        OnNetwork::Reset => proxies().for_each(|proxy| proxy.reset_all()),
        OnNetwork::Close => proxies().for_each(|proxy| proxy.close_all()),
        OnNetwork::Refuse => {
            proxies().for_each(|proxy| proxy.refuse(true));
            sleep(lasts);
            proxies().for_each(|proxy| proxy.refuse(false));
        }
    }
}

fn on_server(servers: &Servers, node: usize, act: OnServer, lasts: Duration) -> Option<String> {
    let say = |command: &[&str]| servers.ask(node, command).ok().map(drop);
    match act {
        OnServer::Freeze => {
            let server = servers.claim(node)?;
            // Otherwise a Sentinel would do nothing for 30 s afterwards. Other servers refuse this.
            say(&["SENTINEL", "DEBUG", "TILT-PERIOD", "2000"]);
            server.freeze();
            sleep(lasts);
            server.thaw();
        }
        OnServer::CutOff => servers.network.partition(&[Host::Node(node)], lasts),
        OnServer::Restart | OnServer::RestartEmpty => {
            let mut server = servers.claim(node)?;
            server.kill();
            sleep(lasts);
            if act == OnServer::RestartEmpty {
                fs::remove_dir_all(server.dir().join("appendonlydir")).expect("the data can be removed");
            }
            server.restart();
        }
        OnServer::Pause => {
            say(&["CLIENT", "PAUSE", &lasts.as_millis().to_string(), "ALL"])?;
            sleep(lasts);
        }
        OnServer::Backup => servers.back_up(node, lasts)?,
        OnServer::FlushScripts => say(&["SCRIPT", "FLUSH"])?,
        OnServer::KillClients => {
            ["normal", "pubsub"].iter().try_for_each(|kind| say(&["CLIENT", "KILL", "TYPE", kind]))?;
        }
    }
    Some(format!("node {node}"))
}

fn on_data(servers: &Servers, dice: &mut StdRng, act: OnData, lasts: Duration) -> Option<String> {
    let (server, job) = (servers.claim(0)?, JOBS.choose(dice)?);
    let (lease, term) = job.keys(job.names().choose(dice)?);
    match act {
        OnData::DeleteLease => server.command(&["DEL", &lease]),
        OnData::OverwriteLease => {
            server.command(&["SET", &lease, "a-third-party", "PX", &lasts.as_millis().to_string()])
        }
        OnData::DeleteTerm => server.command(&["DEL", &term]),
        OnData::FlushAll => server.command(&["FLUSHALL"]),
    };
    Some(if act == OnData::FlushAll { "node 0" } else { job.group }.to_owned())
}
