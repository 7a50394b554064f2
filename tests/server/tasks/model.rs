//! Random sequences of operations on two groups that share one server, each with three queues, compared with a model
//! after every step.
//!
//! Instances are real processes. Their tasks report that they have started and then wait for the test's verdict, and
//! every delay is so long that it ends only when [`clock`] skips it. So each operation leads to one predictable state,
//! however slow the machine is. The one free choice is which instance gets a task, and the model is told that.
//!
//! To add an operation: declare and draw it in [`operation`], predict it in [`expected`], and perform it in [`group`].
//!
//! `QUEUE_MODEL_SEED` sets the first seed, and `QUEUE_MODEL_SEQUENCES` how many consecutive seeds are run.

mod app;
mod clock;
mod expected;
mod group;
mod operation;
mod poison;
mod process;
mod test_client;

use std::env;
use std::panic::{AssertUnwindSafe, catch_unwind};

use harness::fleet::child_arguments;
use harness::{CAP, Server, eventually, rounds};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::group::Group;
use self::operation::Operation;
use super::replicated::Replicated;

const STEPS: usize = 200;
const GROUPS: [[&str; 2]; 3] =
    [["staging", "prod"], ["a {b} \"*\"", "a {b} \"*\":queue"], ["Jörg's 100%", "Jörg"]];

/// Runs a sequence for each seed. If one fails, this prints its seed and the operations that it has logged.
fn for_each_seed(sequence: impl Fn(&mut StdRng, &mut Vec<String>)) {
    let setting = |name, default: u64| env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let first = setting("QUEUE_MODEL_SEED", 1);
    for seed in first..first + setting("QUEUE_MODEL_SEQUENCES", 1) {
        let mut log = Vec::new();
        let result = catch_unwind(AssertUnwindSafe(|| sequence(&mut StdRng::seed_from_u64(seed), &mut log)));
        assert!(
            result.is_ok(),
            "{}\nrepeat with QUEUE_MODEL_SEED={seed} QUEUE_MODEL_SEQUENCES=1",
            log.join("\n")
        );
    }
}

#[test]
#[ignore = "slow"]
fn random_operations_on_two_groups_follow_the_rules_of_the_queue() {
    if let Some((url, group, number, version)) = child_arguments() {
        return process::serve(url, group, number, version);
    }
    for_each_seed(|random, log| {
        let (server, names) = (Server::start(), GROUPS[random.random_range(0..GROUPS.len())]);
        Sequence { server: &server, url: &server.url(), names, steps: STEPS, disturb: &|| () }
            .run(random, log);
    });
}

pub(super) fn run_with_replicas(start: fn() -> Replicated) {
    for_each_seed(|random, log| {
        let servers = start();
        let (server, url, disturb) = (servers.primary(), &servers.url(), &|| servers.fail_over_and_back());
        // With a hash tag in these names, a cluster has the same keys as a single server.
        Sequence { server, url, names: GROUPS[1], steps: rounds(STEPS, 40), disturb }.run(random, log);
    });
}

/// One run of the model.
struct Sequence<'a> {
    server: &'a Server,
    url: &'a str,
    names: [&'a str; 2],
    steps: usize,
    /// Called now and then between two steps. It must change nothing that the model knows.
    disturb: &'a dyn Fn(),
}

impl Sequence<'_> {
    fn run(&self, random: &mut StdRng, log: &mut Vec<String>) {
        let Self { server, url, names, steps, disturb } = *self;
        let mut groups = names.map(|name| Group::new(server, url, name));
        let mut step = |groups: &mut [Group<'_>], index: usize, operation: Operation| {
            log.push(format!("group {index}: {operation:?}"));
            groups[index].perform(&operation);
            // The comparison after the next operation covers this one too.
            if matches!(operation, Operation::Schedule(..)) {
                return;
            }
            // The other group must not have changed.
            groups.iter_mut().for_each(Group::settle);
            let expected: usize = groups.iter().map(|group| group.model.locks()).sum();
            eventually(CAP, || match server.command(&["KEYS", "taskrunner:unique:*"]) {
                locks if locks.list().len() == expected => Ok(()),
                locks => Err(format!("expected {expected} locks, found {locks:?}")),
            });
        };
        for number in 0..steps {
            if number % 100 == 30 {
                disturb();
                groups.iter().for_each(Group::outlive_parking);
            }
            let index = random.random_range(0..groups.len());
            let seed: u64 = random.random();
            let for_schedules = &mut StdRng::seed_from_u64(!seed);
            for operation in operation::draw(&groups[index].model, seed) {
                if let Some(edit) = operation::draw_schedule_step(&groups[index].model, for_schedules) {
                    step(&mut groups, index, edit);
                }
                step(&mut groups, index, operation);
            }
        }
        for index in 0..groups.len() {
            // A rate's record is deleted by an instance that serves its queue.
            step(&mut groups, index, Operation::Start(app::Version::New));
            while let Some(operation) = operation::wind_down(&groups[index].model) {
                if matches!(operation, Operation::Stop(_)) {
                    groups[index].outlive_rates();
                }
                step(&mut groups, index, operation);
            }
        }
        assert_nothing_is_left(server);
    }
}

/// Once all tasks have ended, there are only empty streams, expiring records and the keys that belong to a group as a whole.
fn assert_nothing_is_left(server: &Server) {
    let of_group = [
        ":leader:",
        ":replication:",
        ":metrics",
        ":capacity",
        ":schedules:",
        ":declarations:",
        ":reclaim:",
        ":queues",
        ":history:",
        ":token",
    ];
    for key in server.command(&["KEYS", "*"]).list().iter().map(|key| key.text()) {
        match server.command(&["TYPE", key]).text() {
            "stream" => assert_eq!(server.command(&["XLEN", key]).int(), 0, "{key}"),
            _ if [":records:", ":expiries:", ":sent:"].iter().any(|part| key.contains(part)) => {
                assert!(server.command(&["TTL", key]).int() > 0, "{key} never expires");
            }
            _ => assert!(of_group.iter().any(|part| key.contains(part)), "{key} is left behind"),
        }
    }
}
