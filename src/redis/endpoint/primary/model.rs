//! Runs the real choice of a server through random faults, and through the set-ups that must get a particular server.
//!
//! In every run, [`World::run`] checks that no client uses an outvoted server.

mod world;

use std::cell::Cell;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use servers::rounds;

use self::world::Health::{Dead, Stalled, Up};
use self::world::{ModelSentinel, Named, SERVERS, TICK, Verdict, World, is_outvoted, rank};
use super::rule::Rule;

/// How long clients may take to agree, in milliseconds.
const SETTLES_IN: u64 = 8000;

const REAL: usize = 1;
const STALE: usize = 0;
const PROMOTED: usize = 2;
/// In some set-ups, the Sentinels find the real server at this address too.
const ALIAS: usize = 3;

type Story = fn(&mut StdRng) -> Verdict;

const SET_UPS: [(&str, Story); 30] = [
    ("an outage beside a stale Sentinel", outage_beside_a_stale_sentinel),
    ("good Sentinels that restart", good_sentinels_restart),
    ("distant good Sentinels", distant_good_sentinels),
    ("good Sentinels that stall for longer than a poll", good_sentinels_stall_during_a_long_call),
    ("one Sentinel is pointed at the stale server", one_is_pointed_at_the_stale_server),
    ("a server that once failed becomes the best", an_old_failure_is_forgotten),
    ("one against one", one_against_one),
    ("rebuilt Sentinels", all_are_rebuilt),
    ("most are rebuilt, and one is gone", most_are_rebuilt_and_one_is_gone),
    ("the only good Sentinel restarts", the_only_good_sentinel_restarts),
    ("a stale restart just before a failover", stale_restart_before_a_failover),
    ("Sentinels return that have missed a failover", lagging_sentinels_return),
    ("a dead server with the highest epoch", highest_epoch_is_dead),
    ("one Sentinel knows of a failover", one_knows_of_a_failover),
    ("only a minority is reachable", only_a_minority_is_reachable),
    ("hidden epochs", hidden_epochs),
    ("only an alias is reachable", only_an_alias_is_reachable),
    ("an alias leads the clients elsewhere", an_alias_leads_elsewhere),
    ("an open connection turns out to be to an alias", an_alias_is_heard_first),
    ("one address, and a Sentinel with a dead placeholder", a_poll_lands_on_a_placeholder),
    ("one address, and a Sentinel that misses a failover", the_polled_sentinel_misses_a_failover),
    ("one address, and a Sentinel that learns only the epoch", the_polled_sentinel_learns_only_the_epoch),
    ("one address, and an outage beside a stale Sentinel", outage_behind_one_address),
    ("one address, and a promoted server that fails", failed_promotion_behind_one_address),
    ("one address, and a fork during an outage", fork_during_an_outage),
    ("one address, and a failover heard over a new connection", failover_over_a_new_connection),
    ("one address, and a start during an outage", a_start_during_an_outage_can_end_on_a_stale_server),
    ("one address, and a promotion after a second opinion", promotion_after_a_second_opinion),
    ("one address, and an old Sentinel after a rebuild", outage_beside_a_dead_server_with_a_higher_epoch),
    ("a long outage", an_outage_costs_few_connections),
];

thread_local! {
    static SWITCHED_OFF: Cell<&'static [Rule]> = const { Cell::new(&[]) };
}

impl Rule {
    pub(super) fn applies(self) -> bool {
        !SWITCHED_OFF.get().contains(&self)
    }
}

#[test]
fn after_random_faults_all_clients_use_the_best_server_that_works() {
    assert_eq!(try_seeds(rounds(20_000, 60), random_faults), Ok(()));
}

#[test]
fn each_set_up_gets_its_server() {
    for (name, story) in SET_UPS {
        assert_eq!(try_seeds(rounds(500, 8), story), Ok(()), "{name}");
    }
}

#[test]
fn the_model_fails_without_any_one_rule() {
    let cases: [(&[Rule], Story); 15] = [
        (&[Rule::OutvotedIsBarred], random_faults),
        (&[Rule::AliasIsNotOutvoted], only_an_alias_is_reachable),
        (&[Rule::AliasIsConfirmed], an_alias_leads_elsewhere),
        (&[Rule::FallsBack], random_faults),
        (&[Rule::FallbackEnds], one_against_one),
        (&[Rule::VoteStands], random_faults),
        (&[Rule::VoteLapses], random_faults),
        (&[Rule::VoteFollowsFailover], only_a_minority_is_reachable),
        (&[Rule::VoteFollowsMajority], most_are_rebuilt_and_one_is_gone),
        (&[Rule::HearsAll], one_knows_of_a_failover),
        (&[Rule::FirstWaitsLonger], distant_good_sentinels),
        (&[Rule::AsksAgain], a_poll_lands_on_a_placeholder),
        (&[Rule::NewerVoteStays], failover_over_a_new_connection),
        (&[Rule::ProofFollowsFailover], failed_promotion_behind_one_address),
        (&[Rule::ProvenVoteStays], outage_behind_one_address),
    ];
    for (rules, story) in cases {
        SWITCHED_OFF.set(rules);
        assert!(try_seeds(500, story).is_err(), "nothing needs {rules:?}");
    }
}

#[test]
fn the_model_finds_the_fault_of_a_client_that_takes_any_server_and_stays() {
    SWITCHED_OFF.set(&[Rule::OutvotedIsBarred, Rule::FallbackEnds, Rule::VoteStands, Rule::FirstWaitsLonger]);
    let broken = try_seeds(1, outage_beside_a_stale_sentinel).expect_err("it moves to the stale server");
    assert!(broken.contains("outvoted server 0"), "{broken}");
}

fn try_seeds(count: u64, story: Story) -> Verdict {
    (0..count).try_for_each(|seed| {
        story(&mut StdRng::seed_from_u64(seed)).map_err(|it| format!("seed {seed}: {it}"))
    })
}

fn random_faults(rng: &mut StdRng) -> Verdict {
    let count = rng.random_range(1..=5);
    let mut world = world_of(&vec![(STALE, 0); count], rng);
    let hides_epochs = rng.random_ratio(1, 5);
    each(&mut world, |sentinel| sentinel.hides_epoch = hides_epochs);
    world.start_client(0);

    // Each configuration so far, the present one last.
    let mut history = vec![(STALE, 0)];
    for _ in 0..rng.random_range(1..25) {
        world.run(rng.random_range(0..15) * TICK)?;
        inject_fault(&mut world, &mut history, rng);
    }

    // What is broken by now stays so, except that Sentinels usually return.
    if rng.random_ratio(2, 3) {
        each(&mut world, |sentinel| sentinel.health = Up);
    } else {
        world.run_for_minutes()?;
    }
    world.start_client(0);
    world.run(SETTLES_IN)?;
    all_use_the_best(&world)
}

fn inject_fault(world: &mut World, history: &mut Vec<Named>, rng: &mut StdRng) {
    let present = history[history.len() - 1];
    let past = history[rng.random_range(0..history.len())];
    let number = rng.random_range(0..world.site.sentinels.len());
    let sentinel = &mut world.site.sentinels[number];
    let health = [Up, Stalled, Dead][rng.random_range(0..3)];
    match rng.random_range(0..16) {
        // A failover, of which one Sentinel knows.
        0 | 1 => {
            sentinel.names = ((present.0 + rng.random_range(1..SERVERS)) % SERVERS, present.1 + 1);
            history.push(sentinel.names);
        }
        // The others lag, until one or all of them learn of it.
        2 | 3 => sentinel.names = present,
        4 => each(world, |sentinel| sentinel.names = present),
        5..=7 => sentinel.health = health,
        // A restart with old state, or with fresh state.
        8 => sentinel.restart(past),
        9 => sentinel.restart((present.0, 0)),
        // All are rebuilt.
        10 => {
            let fresh = (rng.random_range(0..SERVERS), 0);
            each(world, |sentinel| sentinel.restart(fresh));
            history.push(fresh);
        }
        11 | 12 => world.site.servers[present.0] = health,
        13 => world.site.servers[past.0] = health,
        14 => world.start_client(if rng.random() { 0 } else { rng.random() }),
        _ => world.clients[0].close(0),
    }
}

/// Each client uses the best working server that is not outvoted among the Sentinels that it hears. So clients that
/// hear the same ones agree, unless two servers rank the same.
fn all_use_the_best(world: &World) -> Verdict {
    let site = &world.site;
    for client in &world.clients {
        let heard = site
            .sentinels
            .iter()
            .enumerate()
            .filter(|(number, it)| client.reaches(*number) && it.health == Up);
        let votes = Vec::from_iter(heard.map(|(_, sentinel)| sentinel.answer()));
        let named = votes.iter().map(|(server, _)| *server);
        let usable = named.filter(|server| site.servers[*server] == Up && !is_outvoted(*server, &votes));
        let best = usable.map(|server| rank(server, &votes)).max();

        let used = client.servers();
        if !votes.is_empty() && used.map(|server| Some(rank(server?, &votes))) != [best; 2] {
            return Err(format!("a client that hears {votes:?} has settled on {used:?}, in {site:?}"));
        }
    }
    Ok(())
}

fn outage_beside_a_stale_sentinel(rng: &mut StdRng) -> Verdict {
    let mut world = beside_a_stale_sentinel(rng.random_range(2..=4), rng);
    settles_on(REAL, &mut world)?;
    world.site.servers[REAL] = if rng.random() { Stalled } else { Dead };
    world.start_client(0);
    world.run(SETTLES_IN)?;
    world.site.servers[REAL] = Up;
    settles_on(REAL, &mut world)?;
    never_used(STALE, &world)
}

fn good_sentinels_restart(rng: &mut StdRng) -> Verdict {
    let mut world = beside_a_stale_sentinel(rng.random_range(1..=4), rng);
    settles_on(REAL, &mut world)?;
    for sentinel in world.site.sentinels.iter_mut().filter(|it| it.names.0 == REAL) {
        sentinel.health = if rng.random() { Stalled } else { Dead };
    }
    world.run(SETTLES_IN)?;
    world.clients[0].close(0);
    all_use_within(SETTLES_IN, REAL, &mut world)?;
    never_used(STALE, &world)
}

fn distant_good_sentinels(rng: &mut StdRng) -> Verdict {
    let mut world = beside_a_stale_sentinel(rng.random_range(1..=4), rng);
    for sentinel in world.site.sentinels.iter_mut().filter(|it| it.names.0 == REAL) {
        sentinel.round_trip = rng.random_range(3..=12) * TICK;
    }
    settles_on(REAL, &mut world)?;
    never_used(STALE, &world)
}

fn good_sentinels_stall_during_a_long_call(rng: &mut StdRng) -> Verdict {
    let mut world = beside_a_stale_sentinel(rng.random_range(1..=4), rng);
    world.site.call_limit = 10_000;
    each(&mut world, |sentinel| sentinel.health = if sentinel.names.0 == REAL { Stalled } else { Up });
    world.start_client(0);
    world.run(4000)?;
    each(&mut world, |sentinel| sentinel.health = Up);
    settles_on(REAL, &mut world)?;
    never_used(STALE, &world)
}

fn one_is_pointed_at_the_stale_server(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&[(REAL, 1); 3], rng);
    let hides_epochs = rng.random();
    each(&mut world, |sentinel| sentinel.hides_epoch = hides_epochs);
    settles_on(REAL, &mut world)?;
    for sentinel in &mut world.site.sentinels[1..] {
        sentinel.health = Dead;
    }
    world.run(1000)?;
    // Without epochs, only its new connection shows that this is no failover.
    if hides_epochs {
        world.site.sentinels[0].restart((STALE, 0));
    } else {
        world.site.sentinels[0].names = (STALE, 0);
    }
    all_use_within(SETTLES_IN, REAL, &mut world)
}

fn an_old_failure_is_forgotten(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&[(REAL, 1); 2], rng);
    world.site.servers[REAL] = Stalled;
    world.start_client(0);
    // The failover comes while the client tries to connect.
    world.run(6 * TICK)?;
    world.site.sentinels[0].names = (PROMOTED, 2);
    settles_on(PROMOTED, &mut world)?;
    world.site.servers[REAL] = Up;
    world.site.sentinels[0].restart((PROMOTED, 0));
    settles_on(REAL, &mut world)
}

fn one_against_one(rng: &mut StdRng) -> Verdict {
    let mut world = beside_a_stale_sentinel(1, rng);
    world.site.servers[REAL] = if rng.random() { Stalled } else { Dead };
    settles_on(STALE, &mut world)?;
    world.site.servers[REAL] = Up;
    settles_on(REAL, &mut world)
}

fn all_are_rebuilt(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&vec![(STALE, 7); rng.random_range(1..=5)], rng);
    settles_on(STALE, &mut world)?;
    each(&mut world, |sentinel| sentinel.health = Dead);
    world.run(rng.random_range(0..30) * TICK)?;
    each(&mut world, |sentinel| sentinel.restart((REAL, 0)));
    settles_on(REAL, &mut world)
}

fn most_are_rebuilt_and_one_is_gone(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&vec![(STALE, 7); rng.random_range(3..=5)], rng);
    settles_on(STALE, &mut world)?;
    world.site.sentinels[0].health = if rng.random() { Stalled } else { Dead };
    for sentinel in &mut world.site.sentinels[1..] {
        sentinel.restart((REAL, 0));
    }
    settles_on(REAL, &mut world)
}

fn the_only_good_sentinel_restarts(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&[(REAL, 1); 3], rng);
    settles_on(REAL, &mut world)?;
    for sentinel in &mut world.site.sentinels[1..] {
        sentinel.restart((STALE, 0));
    }
    world.run(1000)?;
    world.site.sentinels[0].health = Dead;
    all_use_within(SETTLES_IN, REAL, &mut world)
}

fn stale_restart_before_a_failover(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&[(REAL, 1); 3], rng);
    settles_on(REAL, &mut world)?;
    world.site.sentinels[0].health = Dead;
    world.site.sentinels[1].restart((STALE, 0));
    world.run(1000)?;
    world.site.sentinels[2].names = (PROMOTED, 2);
    world.site.servers[PROMOTED] = Stalled;
    world.run(SETTLES_IN)?;
    never_used(STALE, &world)
}

fn lagging_sentinels_return(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&[(REAL, 1); 3], rng);
    settles_on(REAL, &mut world)?;
    for sentinel in &mut world.site.sentinels[1..] {
        sentinel.health = Dead;
    }
    world.site.sentinels[0].names = (PROMOTED, 2);
    world.run(2000)?;
    each(&mut world, |sentinel| sentinel.health = if sentinel.names.0 == REAL { Up } else { Dead });
    all_use_within(SETTLES_IN, PROMOTED, &mut world)
}

fn highest_epoch_is_dead(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&[(STALE, 7), (REAL, 0), (REAL, 0)][..rng.random_range(2..=3)], rng);
    world.site.servers[STALE] = if rng.random() { Stalled } else { Dead };
    settles_on(REAL, &mut world)?;
    // The stale Sentinel's repeated answers close nothing.
    (0..30).try_for_each(|_| all_use_within(TICK, REAL, &mut world))
}

fn one_knows_of_a_failover(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&vec![(REAL, 1); rng.random_range(1..=5)], rng);
    settles_on(REAL, &mut world)?;
    world.site.sentinels[0].names = (PROMOTED, 2);
    world.site.sentinels[0].round_trip = 4 * TICK;
    all_use_within(1500, PROMOTED, &mut world)?;

    world.clients.clear();
    settles_on(PROMOTED, &mut world)?;
    never_used(REAL, &world)
}

fn only_a_minority_is_reachable(rng: &mut StdRng) -> Verdict {
    let mut world = world_of(&vec![(REAL, 1); rng.random_range(2..=5)], rng);
    let hides_epochs = rng.random();
    each(&mut world, |sentinel| sentinel.hides_epoch = hides_epochs);
    settles_on(REAL, &mut world)?;
    for sentinel in &mut world.site.sentinels[1..] {
        sentinel.health = Stalled;
    }
    // The failover can come before their polls have timed out.
    world.run(rng.random_range(0..40) * TICK)?;
    each(&mut world, |sentinel| sentinel.names = (PROMOTED, 2));
    all_use_within(4000, PROMOTED, &mut world)?;
    settles_on(PROMOTED, &mut world)
}

fn hidden_epochs(rng: &mut StdRng) -> Verdict {
    let mut world = beside_a_stale_sentinel(rng.random_range(2..=4), rng);
    each(&mut world, |sentinel| sentinel.hides_epoch = true);
    settles_on(REAL, &mut world)?;
    never_used(STALE, &world)?;
    for sentinel in world.site.sentinels.iter_mut().filter(|it| it.names.0 == REAL) {
        sentinel.names = (PROMOTED, 2);
    }
    all_use_within(1500, PROMOTED, &mut world)
}

fn only_an_alias_is_reachable(rng: &mut StdRng) -> Verdict {
    let mut world = beside_an_alias(rng);
    world.site.clients_find[ALIAS] = REAL;
    world.site.servers[REAL] = if rng.random() { Stalled } else { Dead };
    settles_on(ALIAS, &mut world)?;
    (0..30).try_for_each(|_| all_use_within(TICK, ALIAS, &mut world))?;
    // It is a fallback like any other.
    world.site.servers[REAL] = Up;
    settles_on(REAL, &mut world)
}

fn an_alias_leads_elsewhere(rng: &mut StdRng) -> Verdict {
    let mut world = beside_an_alias(rng);
    world.site.servers[REAL] = if rng.random() { Stalled } else { Dead };
    world.start_client(0);
    world.run(SETTLES_IN)?;
    world.site.servers[REAL] = Up;
    settles_on(REAL, &mut world)?;
    never_used(ALIAS, &world)
}

fn an_alias_is_heard_first(rng: &mut StdRng) -> Verdict {
    let mut world = beside_an_alias(rng);
    each(&mut world, |sentinel| sentinel.health = if sentinel.names.0 == ALIAS { Up } else { Dead });
    world.site.servers[REAL] = Dead;
    settles_on(ALIAS, &mut world)?;
    // One against one, and then the rest.
    for number in 0..world.site.sentinels.len() {
        world.site.sentinels[number].health = Up;
        world.run(SETTLES_IN)?;
    }
    world.site.servers[REAL] = Up;
    settles_on(REAL, &mut world)
}

fn a_poll_lands_on_a_placeholder(rng: &mut StdRng) -> Verdict {
    let good = (REAL, rng.random_range(0..=1));
    let mut world = behind_one_address(&[good; 3], rng);
    world.site.servers[STALE] = if rng.random() { Stalled } else { Dead };
    settles_on(REAL, &mut world)?;
    world.site.sentinels[0].restart((STALE, 0));
    world.run(4000)?;
    // The address may still lead to that Sentinel too.
    let first = rng.random_range(0..=1);
    world.site.url[0] = Vec::from_iter(first..3);
    // A second opinion from there is wasted, and the next takes 2 s from the end of another failed call.
    let wasted = if first == 0 { 2000 + world.site.call_limit } else { 0 };
    all_use_within(SETTLES_IN + wasted, REAL, &mut world)
}

fn the_polled_sentinel_misses_a_failover(rng: &mut StdRng) -> Verdict {
    left_behind_with((REAL, 1), rng)
}

/// That happens if it cannot resolve the name of the new primary.
fn the_polled_sentinel_learns_only_the_epoch(rng: &mut StdRng) -> Verdict {
    left_behind_with((REAL, 2), rng)
}

/// After a failover, the Sentinel that the polls have reached has this vote.
fn left_behind_with(vote: Named, rng: &mut StdRng) -> Verdict {
    let mut world = behind_one_address(&[(REAL, 1); 3], rng);
    each(&mut world, |sentinel| sentinel.hides_epoch = false);
    settles_on(REAL, &mut world)?;
    world.site.url[0] = vec![0, 1, 2];
    world.site.servers[REAL] = if rng.random() { Stalled } else { Dead };
    each(&mut world, |sentinel| sentinel.names = (PROMOTED, 2));
    world.site.sentinels[0].names = vote;
    all_use_within(SETTLES_IN, PROMOTED, &mut world)
}

fn outage_behind_one_address(rng: &mut StdRng) -> Verdict {
    let good = (REAL, rng.random_range(0..=1));
    let mut world = behind_one_address(&[good, good, (STALE, 0)], rng);
    settles_on(REAL, &mut world)?;
    world.site.url[0] = vec![0, 1, 2];
    world.site.servers[REAL] = if rng.random() { Stalled } else { Dead };
    world.run(2 * SETTLES_IN)?;
    world.site.servers[REAL] = Up;
    all_use_within(SETTLES_IN, REAL, &mut world)?;
    never_used(STALE, &world)
}

fn failed_promotion_behind_one_address(rng: &mut StdRng) -> Verdict {
    let mut world = behind_one_address(&[(REAL, 1), (REAL, 1), (STALE, 0)], rng);
    settles_on(REAL, &mut world)?;
    world.site.url[0] = vec![0, 1, 2];
    world.site.sentinels[0].names = (PROMOTED, 2);
    waits_for(PROMOTED, &mut world, rng)
}

fn fork_during_an_outage(rng: &mut StdRng) -> Verdict {
    let mut world = behind_one_address(&[(REAL, 0), (STALE, 0)], rng);
    settles_on(REAL, &mut world)?;
    world.site.servers[REAL] = Dead;
    world.clients[0].fork();
    world.run(1000)?;
    world.site.url[0] = vec![0, 1];
    waits_for(REAL, &mut world, rng)
}

fn failover_over_a_new_connection(rng: &mut StdRng) -> Verdict {
    let mut world = behind_one_address(&[(REAL, 1), (REAL, 1), (STALE, 0)], rng);
    settles_on(REAL, &mut world)?;
    // Without epochs, a dead promoted server beside a working old one looks like a placeholder.
    if world.site.sentinels[0].hides_epoch {
        world.site.servers[REAL] = Dead;
    }
    world.site.servers[PROMOTED] = Dead;
    world.site.sentinels[0].restart((PROMOTED, 2));
    world.run(1000)?;
    world.site.url[0] = vec![0, 1, 2];
    waits_for(PROMOTED, &mut world, rng)
}

/// A new process cannot tell a primary that is down from a placeholder if the Sentinel hides its run id.
fn a_start_during_an_outage_can_end_on_a_stale_server(rng: &mut StdRng) -> Verdict {
    let good = (REAL, rng.random_range(0..=1));
    let mut world = behind_one_address(&[good, good, (STALE, 0)], rng);
    world.site.url[0] = vec![0, 1, 2];
    world.site.servers[REAL] = Dead;
    world.start_client(0);
    world.run(SETTLES_IN)?;
    world.site.servers[REAL] = Up;
    let hides_run_id = world.site.sentinels[0].hides_epoch;
    all_use_within(SETTLES_IN, if hides_run_id { STALE } else { REAL }, &mut world)
}

fn promotion_after_a_second_opinion(rng: &mut StdRng) -> Verdict {
    let mut world = behind_one_address(&[(REAL, 1); 2], rng);
    world.site.url[0] = vec![0, 1];
    world.site.servers[REAL] = Dead;
    world.start_client(0);
    while world.clients[0].connections_to_sentinels() < 2 && world.site.now < SETTLES_IN {
        world.run(TICK)?;
    }
    world.site.sentinels[0].names = (PROMOTED, 2);
    all_use_within(1500, PROMOTED, &mut world)
}

fn outage_beside_a_dead_server_with_a_higher_epoch(rng: &mut StdRng) -> Verdict {
    let mut world = behind_one_address(&[(REAL, 0), (STALE, 7)], rng);
    world.site.servers[STALE] = if rng.random() { Stalled } else { Dead };
    settles_on(REAL, &mut world)?;
    world.site.url[0] = vec![0, 1];
    waits_for(REAL, &mut world, rng)
}

/// Takes this server away for a while. The client must use no other meanwhile, and then return to it.
fn waits_for(server: usize, world: &mut World, rng: &mut StdRng) -> Verdict {
    world.site.servers[server] = if rng.random() { Stalled } else { Dead };
    world.run(2 * SETTLES_IN)?;
    if world.clients[0].servers() != [None; 2] {
        return Err(format!("a client uses {:?}, in {:?}", world.clients[0].servers(), world.site));
    }
    world.site.servers[server] = Up;
    all_use_within(SETTLES_IN, server, world)
}

fn an_outage_costs_few_connections(rng: &mut StdRng) -> Verdict {
    let addresses = rng.random_range(1..=3);
    let mut world = world_of(&vec![(REAL, 1); addresses], rng);
    settles_on(REAL, &mut world)?;
    world.site.servers[REAL] = Dead;
    world.run(SETTLES_IN)?;
    world.site.servers[REAL] = Up;
    all_use_within(SETTLES_IN, REAL, &mut world)?;

    // A URL's only address gets one more for each 2 s of the outage.
    let allowed = if addresses == 1 { 1 + SETTLES_IN as usize / 2000 } else { addresses };
    let connections = world.clients[0].connections_to_sentinels();
    match connections <= allowed {
        true => Ok(()),
        false => Err(format!("a client has opened {connections} connections to {addresses} Sentinels")),
    }
}

/// Sentinels with these votes, which may hide their epochs. The URL has one address, which leads to the first for now.
fn behind_one_address(votes: &[Named], rng: &mut StdRng) -> World {
    let sentinels = votes.iter().map(|names| ModelSentinel::new(*names, rng.random_range(0..=2) * TICK));
    let mut world = World::new(sentinels.collect());
    let hides_epochs = rng.random();
    each(&mut world, |sentinel| sentinel.hides_epoch = hides_epochs);
    world.site.url = vec![vec![0]];
    world
}

/// Sentinels with these votes, which begin at a random position in the URL.
fn world_of(votes: &[Named], rng: &mut StdRng) -> World {
    let mut sentinels =
        Vec::from_iter(votes.iter().map(|names| ModelSentinel::new(*names, rng.random_range(0..=2) * TICK)));
    sentinels.rotate_left(rng.random_range(0..votes.len()));
    World::new(sentinels)
}

fn beside_a_stale_sentinel(good: usize, rng: &mut StdRng) -> World {
    world_of(&[vec![(STALE, 0)], vec![(REAL, 1); good]].concat(), rng)
}

/// One Sentinel names another address of the real server. The clients find some other server there.
fn beside_an_alias(rng: &mut StdRng) -> World {
    let mut world = world_of(&[vec![(ALIAS, 0)], vec![(REAL, 0); rng.random_range(2..=4)]].concat(), rng);
    world.site.sentinels_find[ALIAS] = REAL;
    world
}

fn each(world: &mut World, change: impl FnMut(&mut ModelSentinel)) {
    world.site.sentinels.iter_mut().for_each(change);
}

/// Starts another client, and checks that all then use this server.
fn settles_on(server: usize, world: &mut World) -> Verdict {
    world.start_client(0);
    all_use_within(SETTLES_IN, server, world)
}

fn all_use_within(time: u64, server: usize, world: &mut World) -> Verdict {
    world.run(time)?;
    match world.clients.iter().map(|client| client.servers()).find(|used| *used != [Some(server); 2]) {
        Some(used) => Err(format!("a client uses {used:?} instead of server {server}, in {:?}", world.site)),
        None => Ok(()),
    }
}

fn never_used(server: usize, world: &World) -> Verdict {
    match world.clients.iter().any(|client| client.has_used[server]) {
        true => Err(format!("a client has used server {server}, in {:?}", world.site)),
        false => Ok(()),
    }
}
