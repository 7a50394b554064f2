//! Drains, stops and hangs. Most tests call the coordinator's steps themselves, so that their order is fixed.

use crossbeam_channel::{TryRecvError, bounded, unbounded};
use servers::{CAP, Server, eventually, wait_until};

use super::*;
use crate::election::model::Group;
use crate::election::runtime::{Settings, Started, Stopper};
use crate::election::store::IntoLeaseStore;
use crate::election::{MemoryStore, Shards};

/// The shortest ttl, so that the coordinator soon gives up on a ping.
const SHORT_TTL: Duration = Duration::from_millis(100);

/// A coordinator without a thread, and the owner of its driver.
fn unstarted(store: impl IntoLeaseStore, ttl: Duration) -> (Coordinator, Stopper) {
    let mut settings = Settings::new(store.into_store(), "group".into());
    settings.options.ttl = ttl;
    let Started { runtime, stopper, store, .. } = Runtime::start(settings).expect("good options");

    let started_at = Instant::now();
    let coordinator = Coordinator {
        balancer: Balancer::new(&runtime.id, runtime.timing, None, started_at),
        runtime,
        started_at,
        has_service: false,
        session: store.open_membership().expect("a session"),
        state: SharedShards::default(),
        reports: unbounded(),
        draining: Vec::new(),
        waiting: Vec::new(),
        recovered_at: None,
        stop_began_at: Instant::NEVER,
        stop_by: Instant::NEVER,
    };
    (coordinator, stopper)
}

fn add(name: &str) -> ShardsCommand {
    ShardsCommand::ChangeNames { added: vec![name.into()], removed: Vec::new() }
}

fn stop() -> ShardsCommand {
    ShardsCommand::Stop(Instant::now() + CAP)
}

/// Passes on the deadline of each request, and gives no useful reply.
struct DeadlineRecorder(Sender<Instant>);

impl MembershipSession for DeadlineRecorder {
    fn exchange(
        &mut self,
        _: &Group,
        _: &MembershipRequest,
        until: Instant,
    ) -> Result<MembershipReply, CallError> {
        self.0.send(until).ok();
        Ok(MembershipReply::TextMissing)
    }
}

#[test]
fn no_heartbeat_is_sent_while_the_driver_hangs() {
    let (mut coordinator, _stopper) = unstarted(MemoryStore::new(), SHORT_TTL);
    let (sender, requests) = unbounded();
    coordinator.session = Box::new(DeadlineRecorder(sender));

    let unblock = coordinator.runtime.block_driver();
    coordinator.round();
    assert!(requests.is_empty());

    drop(unblock);
    wait_until(|| {
        coordinator.round();
        !requests.is_empty()
    });
}

#[test]
fn the_health_check_fails_while_the_driver_hangs() {
    let shards = Shards::builder(MemoryStore::new(), "group", ["a"]).ttl(CAP).start().expect("good options");
    let unblock = shards.runtime.block_driver();
    assert_eq!(shards.health().map_err(|error| error.kind()), Err(ErrorKind::Timeout));

    drop(unblock);
    wait_until(|| shards.health().is_ok());
}

#[test]
fn becoming_a_candidate_does_not_wait_for_the_coordinator() {
    let mut shards = Shards::builder(MemoryStore::new(), "group", ["a"]).start().expect("good options");
    let (commands, _unread) = unbounded();
    shards.commands = commands;
    shards.set_candidate(true).expect("it needs no answer");
}

#[test]
fn becoming_a_candidate_ends_the_wait_for_a_drain() {
    let (mut coordinator, _stopper) = unstarted(MemoryStore::new(), CAP);
    let (done, drained) = bounded(1);
    coordinator.execute(ShardsCommand::SetCandidate(false, done));
    assert_eq!(drained.try_recv(), Err(TryRecvError::Empty));

    coordinator.execute(ShardsCommand::SetCandidate(true, bounded(1).0));
    assert_eq!(drained.try_recv(), Ok(()));
}

#[test]
#[ignore = "needs a server"]
fn a_refused_shard_ends_the_wait_for_readiness_before_the_next_round() {
    let server = Server::start();
    server.command(&["ACL", "SETUSER", "default", "-eval", "-evalsha"]);
    let (mut coordinator, _stopper) = unstarted(server.url(), CAP);
    let (done, answer) = bounded(1);
    coordinator.execute(add("a"));
    coordinator.execute(ShardsCommand::WaitUntilReady(Instant::NEVER, done));
    coordinator.send("a", Command::SetCandidate { is_candidate: true, done: None });

    let outcome = eventually(CAP, || {
        if let Ok(report) = coordinator.reports.1.try_recv() {
            coordinator.handle_report(report);
        }
        answer.try_recv()
    });
    assert_eq!(outcome.map_err(|error| error.kind()), Err(ErrorKind::Permanent));
}

#[test]
fn a_caller_whose_command_arrives_during_a_stop_does_not_wait() {
    let (mut coordinator, _stopper) = unstarted(MemoryStore::new(), CAP);
    let (done, answer) = bounded(1);
    coordinator.execute(stop());
    coordinator.execute(ShardsCommand::WaitUntilReady(Instant::NEVER, done));
    assert!(matches!(answer.try_recv(), Err(TryRecvError::Disconnected)));
}

/// A stop joins the leader work of the listed elections, and returns their errors.
#[test]
fn a_removed_shard_stays_listed_once_a_stop_has_begun() {
    let (mut coordinator, _stopper) = unstarted(MemoryStore::new(), CAP);
    coordinator.execute(add("a"));
    coordinator.execute(ShardsCommand::ChangeNames { added: Vec::new(), removed: vec!["a".into()] });
    coordinator.execute(stop());

    // The balancer forgets the shard with its next request.
    coordinator.balancer.request(Instant::now());
    coordinator.carry_out_orders();
    assert!(coordinator.runtime.elections().contains_key("a"));
}

#[test]
fn leaving_the_group_gets_none_of_an_unused_grace_period() {
    let (mut coordinator, _stopper) = unstarted(MemoryStore::new(), CAP);
    let (sender, deadlines) = unbounded();
    coordinator.session = Box::new(DeadlineRecorder(sender));
    coordinator.execute(stop());

    // There was no clean-up, and a slow store has used up the time for the releases.
    let now = Instant::now();
    coordinator.stop_began_at = now.saturating_sub(coordinator.runtime.timing.release_limit());
    coordinator.leave_group();
    assert_eq!(deadlines.try_recv(), Ok(now));
}

#[test]
fn a_coordinator_that_ends_without_a_stop_counts_as_crashed() {
    let (coordinator, stopper) = unstarted(MemoryStore::new(), CAP);
    drop(coordinator);
    assert_eq!(stopper.stop().map_err(|error| error.kind()), Err(ErrorKind::Crashed));
}
