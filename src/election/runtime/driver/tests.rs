//! The threads over stores that hang, die or refuse, and many elections over one connection.

mod cluster;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crossbeam_channel::bounded;
use servers::{Admin, CAP, Server, rounds, wait_until};

use super::*;
use crate::base::{Instant, locked};
use crate::election::leadership::{Event, Leadership};
use crate::election::model::{Answer, Group, LeaseOperation, Options};
use crate::election::runtime::{
    Command, ElectionHandle, ElectionSetup, EventReceivers, EventSenders, Participant, Runtime, Settings,
    Started, elector_channels,
};
use crate::election::store::sealed::Open;
use crate::election::store::{Backend, LeaseStore, Listener, ListenerEvent, RedisStore};
use crate::election::{Builder, Elector, ErrorKind, MemoryStore, Reason, Role};
use crate::redis::{CallError, Deadline, ErrorClass, Outcome, Waker};

/// A memory store whose sessions do what the test wants.
#[derive(Clone)]
struct Rigged {
    memory: MemoryStore,
    fault: Arc<Mutex<Option<Fault>>>,
    /// Whether a session is inside a fault now.
    caught: Arc<AtomicBool>,
    /// Held by each listener while its thread has it.
    listeners: Arc<()>,
}

enum Fault {
    /// Waits until its budget has ended.
    Hang,
    Panic,
    /// Waits until the sender is dropped, whatever its budget says.
    Stuck(Receiver<()>),
    /// Drops this elector on the I/O thread.
    Drop(Box<Elector>),
}

struct RiggedListener {
    memory: Box<dyn Listener>,
    _alive: Arc<()>,
}

struct RiggedSession {
    store: Rigged,
    memory: Box<dyn Session>,
    waker: Waker,
}

impl Rigged {
    fn new() -> Self {
        Self {
            memory: MemoryStore::new(),
            fault: Arc::default(),
            caught: Arc::default(),
            listeners: Arc::default(),
        }
    }

    fn rig(&self, fault: impl Into<Option<Fault>>) {
        *locked(&self.fault) = fault.into();
    }

    fn wait_until_caught(&self) {
        wait_until(|| self.caught.load(Ordering::Acquire));
    }
}

impl LeaseStore for Rigged {}

impl Open for Rigged {
    fn backend(&self) -> Backend<'_> {
        self.memory.backend()
    }

    fn open(&self) -> std::io::Result<Box<dyn Session>> {
        let waker = Waker::new()?;
        Ok(Box::new(RiggedSession { store: self.clone(), memory: self.memory.open()?, waker }))
    }

    fn open_with_listener(&self) -> std::io::Result<(Box<dyn Session>, Box<dyn Listener>)> {
        let memory = self.memory.open_with_listener()?.1;
        let listener = RiggedListener { memory, _alive: Arc::clone(&self.listeners) };
        Ok((self.open()?, Box::new(listener)))
    }
}

impl Listener for RiggedListener {
    fn next(&mut self, group: &Group, budget: &Deadline) -> Result<ListenerEvent, CallError> {
        self.memory.next(group, budget)
    }

    fn reset(&mut self) {
        self.memory.reset();
    }

    fn waker(&self) -> Waker {
        self.memory.waker()
    }
}

impl Session for RiggedSession {
    fn execute(&mut self, batch: &[LeaseOperation], budget: &Deadline) -> Vec<Result<Answer, CallError>> {
        let fault = locked(&self.store.fault).take();
        match fault {
            None => self.memory.execute(batch, budget),
            Some(Fault::Stuck(freed)) => {
                self.store.caught.store(true, Ordering::Release);
                freed.recv().expect_err("nothing is sent");
                self.memory.execute(batch, budget)
            }
            Some(Fault::Panic) => panic!("the store was rigged to panic"),
            Some(Fault::Drop(elector)) => {
                drop(elector);
                self.store.caught.store(true, Ordering::Release);
                self.memory.execute(batch, budget)
            }
            Some(Fault::Hang) => {
                self.store.caught.store(true, Ordering::Release);
                while let Some(left) = budget.remaining() {
                    self.waker.wait(left);
                }
                self.store.caught.store(false, Ordering::Release);
                self.store.rig(Fault::Hang);
                let error = || CallError::new(Outcome::Unknown, ErrorClass::Transient, "hung");
                batch.iter().map(|_| Err(error())).collect()
            }
        }
    }

    fn waker(&self) -> Waker {
        self.waker.clone()
    }
}

fn start_runtime(store: &(impl LeaseStore + Clone), options: Options) -> Started {
    let mut settings = Settings::new(Ok(Box::new(store.clone())), "group".into());
    settings.options = options;
    Runtime::start(settings).expect("good options")
}

fn candidate(group: Group, shard: Arc<str>, events: EventSenders) -> ElectionSetup {
    let participant = Participant::Elector { is_candidate: true, priority: 0 };
    ElectionSetup { group, shard, participant, events, on_activity: None }
}

/// Adds an election without leader work.
fn add(runtime: &Runtime, group: Group) -> (Arc<ElectionHandle>, EventReceivers) {
    let (senders, receivers) = elector_channels(group.name());
    let name = group.name().into();
    (runtime.add(candidate(group, name, senders)), receivers)
}

/// The ttl for a term that must last through regular renewals. A stall of two seconds costs neither a call nor the term.
const SAFE_TTL: Duration = Duration::from_secs(5);

/// An elector that neither renews nor loses its lease within the cap.
fn builder(store: impl LeaseStore) -> Builder {
    Elector::builder(store, "group").ttl(4 * CAP).wait(Duration::from_millis(400))
}

/// An elector that soon renews, and whose call limit is 200 ms.
fn expiring(store: impl LeaseStore) -> Builder {
    builder(store).ttl(Duration::from_millis(400))
}

#[test]
fn the_handles_may_be_shared_by_threads() {
    fn shared<T: Send + Sync + 'static>() {}
    shared::<Elector>();
    shared::<Leadership>();
    shared::<Error>();
    shared::<Event>();
    shared::<RedisStore>();
    shared::<MemoryStore>();
}

#[test]
fn a_store_that_panics_ends_the_elector_and_everybody_is_told() {
    let store = Rigged::new();
    let (demoted, demotions) = bounded(1);
    let elector = builder(store.clone())
        .on_demote(move |it| _ = demoted.send(it.reason))
        .start()
        .expect("good options");
    let events = elector.events();
    let leadership = elector.wait_for_leadership(CAP).expect("leads");
    store.rig(Fault::Panic);
    elector.current_leader().expect_err("the store panics");
    assert!(leadership.lost().recv_timeout(CAP).expect_err("disconnects").is_disconnected());
    assert!(!elector.is_leader() && !leadership.is_valid());
    assert_eq!(elector.wait_for_leadership(None).expect_err("dead").kind(), ErrorKind::Crashed);
    assert_eq!(leadership.check().expect_err("it has ended").kind(), ErrorKind::NotLeading);
    assert_eq!((elector.status().role, elector.status().token), (Role::Stopped, None));
    for outcome in [
        elector.health(),
        elector.current_leader().map(drop),
        elector.step_down(Duration::ZERO),
        elector.run(|_| unreachable!("it never leads")),
        elector.stop(),
    ] {
        assert_eq!(outcome.expect_err("dead").kind(), ErrorKind::Crashed);
    }
    assert!(!events.iter().any(|event| matches!(event, Event::Stopped)), "it has not stopped, it has died");
    assert_eq!(demotions.try_recv(), Ok(Reason::Lost), "the job is stopped");
    assert!(elector.events().recv().is_err(), "a new subscription ends at once");
    assert!(elector.on_promote().try_iter().count() <= 1 && elector.on_promote().recv().is_err());
    wait_until(|| Arc::strong_count(&store.listeners) == 1);
}

#[test]
fn a_store_that_hangs_delays_neither_the_demotion_nor_a_stop() {
    let store = Rigged::new();
    // With leader work a stop may take the grace period, so a stall does not fail it.
    let idles = |leadership: Leadership| Ok(leadership.sleep(Duration::MAX)?);
    let elector = expiring(store.clone()).grace_period(CAP).lead(idles).start().expect("good options");
    let leadership = elector.wait_for_leadership(CAP).expect("leads");
    store.rig(Fault::Hang);
    let demotion = elector.on_demote().recv_timeout(CAP).expect("demoted");
    assert!(demotion.token >= leadership.token() && demotion.reason == Reason::Expired, "{demotion:?}");
    assert!(!elector.is_leader() && leadership.lost().try_recv().is_err_and(|e| e.is_disconnected()));
    store.wait_until_caught();

    // The lease has expired by itself, or the release hangs until the stop is over.
    if let Err(error) = elector.stop() {
        assert_eq!(error.kind(), ErrorKind::Transient, "{error}");
    }
}

#[test]
fn stops_of_a_stuck_elector_are_bounded_together_and_say_that_it_leads_no_more() {
    let store = Rigged::new();
    let elector = Arc::new(expiring(store.clone()).start().expect("good options"));
    let leadership = elector.wait_for_leadership(CAP).expect("leads");
    let (free, freed) = bounded(0);
    store.rig(Fault::Stuck(freed));
    store.wait_until_caught();
    let from = Instant::now();
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| assert_eq!(elector.stop().expect_err("stuck").kind(), ErrorKind::Overrun));
        }
    });
    // Two call limits and the slack are 0.9 s; one after the other they would take four times that. Only the full
    // run measures it.
    assert!(from.elapsed() < rounds(Duration::from_secs(2), CAP), "{:?}", from.elapsed());
    assert!(!elector.is_leader() && !leadership.is_valid());

    // Nobody is held up by the threads that are left, whatever is sent to them.
    let subscriptions: Vec<_> = (0..2 * MESSAGE_CAPACITY).map(|_| elector.events()).collect();
    drop(free);
    for events in subscriptions {
        events.iter().for_each(drop);
    }
    // A stop joins the threads once they have ended. It succeeds, unless a stall made the first ones give up before the
    // driver had stopped: that error stays.
    wait_until(|| {
        elector.stop().ok();
        Arc::strong_count(&store.listeners) == 1
    });
    assert!(rounds(elector.stop().is_ok(), true));
}

#[test]
fn nothing_is_sent_in_the_name_of_an_instance_that_has_stopped() {
    let store = Rigged::new();
    let (free, freed) = bounded(0);
    store.rig(Fault::Stuck(freed));
    let options =
        Options { ttl: Duration::from_millis(200), wait: Duration::from_millis(50), ..Options::default() };
    let Started { runtime, stopper, .. } = start_runtime(&store, options);
    let start = |number: u64| {
        let group = Group::new(&format!("group {number}")).expect("a good name");
        Arc::clone(&add(&runtime, group).0.shared)
    };
    let busy = start(0);
    store.wait_until_caught();
    let shared = start(1);
    // Its attempt waits behind the one that is stuck.
    wait_until(|| shared.status().counters.attempts > 0);
    runtime.driver.commands(1).send(Command::Stop);
    wait_until(|| shared.outcome().is_some());
    // A third one's attempt, which still has time, goes in the next batch: the second one's must not.
    let third = start(2);
    wait_until(|| third.status().counters.attempts > 0);
    drop(free);
    busy.wait(Some(CAP)).expect("leads");
    third.wait(Some(CAP)).expect("leads");
    // Once another one has renewed, what was waiting has been sent, if it was.
    wait_until(|| busy.status().counters.renewals > 0);
    assert_eq!(
        format!("{:?}", store.memory),
        "MemoryStore { groups: 2 }",
        "the second group was never touched"
    );
    drop(stopper);
}

#[test]
fn an_elector_dropped_on_its_own_thread_does_not_wait_for_itself() {
    let store = Rigged::new();
    let elector = Box::new(expiring(store.clone()).start().expect("good options"));
    elector.wait_for_leadership(CAP).expect("leads");
    let events = elector.events();
    store.rig(Fault::Drop(elector));
    wait_until(|| store.caught.load(Ordering::Acquire));
    assert!(events.iter().any(|event| matches!(event, Event::Stopped)), "it stops all the same");
}

#[test]
fn stops_at_the_same_time_all_return_the_same_and_leave_no_lease() {
    let store = MemoryStore::new();
    let elector = builder(store.clone()).start().expect("good options");
    elector.wait_for_leadership(CAP).expect("leads");
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| elector.stop().expect("the memory answers"));
        }
    });
    elector.stop().expect("as before");
    assert_eq!(elector.wait_for_leadership(None).expect_err("stopped").kind(), ErrorKind::Stopped);
    assert_eq!(elector.step_down(Duration::ZERO).expect_err("stopped").kind(), ErrorKind::Stopped);
    let last: Vec<_> = elector.events().iter().collect();
    assert!(matches!(last[..], [Event::Stopped]), "{last:?}");
    let next = builder(store).start().expect("good options");
    next.wait_for_leadership(CAP).expect("the lease was released, not left to expire");
}

#[test]
fn a_subscription_begins_with_the_present_state_and_ends_with_the_end() {
    let elector = builder(MemoryStore::new()).start().expect("good options");
    let token = elector.wait_for_leadership(CAP).expect("leads").token();
    let events = elector.events();
    elector.step_down(Duration::from_secs(60)).expect("the memory answers");
    elector.stop().expect("the memory answers");
    let seen: Vec<_> = events.iter().collect();
    assert!(matches!(&seen[0], Event::Promoted(leadership) if leadership.token() == token), "{seen:?}");
    assert!(matches!(&seen[1], Event::LeaderChanged(Some(leader)) if leader.id == elector.id()), "{seen:?}");
    assert!(
        matches!(&seen[2], Event::Demoted(demotion) if demotion.reason == Reason::SteppedDown),
        "{seen:?}"
    );
    assert!(matches!(&seen[3], Event::LeaderChanged(None)), "{seen:?}");
    assert!(matches!(&seen[4], Event::Stopped), "{seen:?}");
    assert_eq!(seen.len(), 5, "{seen:?}");
}

#[test]
fn promotions_and_demotions_never_contradict_each_other() {
    let elector = builder(MemoryStore::new()).start().expect("good options");
    let (promote, demote) = (elector.on_promote(), elector.on_demote());
    for _ in 0..50 {
        let leadership = elector.wait_for_leadership(CAP).expect("leads");
        wait_until(|| promote.len() == 1);
        assert_eq!(demote.len(), 0, "a demotion of an earlier term stands beside the promotion");
        elector.step_down(Duration::ZERO).expect("the memory answers");
        assert!(!leadership.is_valid());
    }
    elector.step_down(Duration::from_secs(60)).expect("the memory answers");
    assert_eq!((promote.len(), demote.len()), (0, 1));
    assert_eq!(demote.recv().expect("the last one").reason, Reason::SteppedDown);
}

#[test]
fn a_leadership_steps_down_for_its_own_term_only() {
    let elector = builder(MemoryStore::new()).start().expect("good options");
    let first = elector.wait_for_leadership(CAP).expect("leads");
    elector.step_down(Duration::ZERO).expect("the memory answers");
    let second = elector.wait_for_leadership(CAP).expect("leads again");
    assert!(second.token() > first.token());
    first.step_down();
    elector.events().recv().expect("a subscription is made after the step down");
    assert!(second.is_valid(), "an earlier term's step down has ended a later one");
    second.step_down();
    assert!(second.lost().recv_timeout(CAP).is_err_and(|error| error.is_disconnected()));
}

#[test]
fn a_step_down_whose_pause_ends_before_the_attempt_in_flight_does_not_wait_for_the_term_that_it_wins() {
    let store = Rigged::new();
    let (free, freed) = bounded(0);
    store.rig(Fault::Stuck(freed));
    let elector = builder(store.clone()).start().expect("good options");
    store.wait_until_caught();
    thread::scope(|scope| {
        let stepped_down = scope.spawn(|| elector.step_down(Duration::ZERO));
        // It most likely waits by then. If not, it steps down from the term itself, which is answered, too.
        thread::sleep(Duration::from_millis(50));
        drop(free);
        stepped_down.join().expect("no panic").expect("nothing is left to be released");
    });
    elector.wait_for_leadership(CAP).expect("leads");
}

#[test]
#[ignore = "needs a server"]
fn a_hundred_elections_share_one_connection_and_one_of_them_fails_alone() {
    let server = Server::start();
    let store = RedisStore::open(&server.url()).expect("a good url");
    let options = Options { ttl: SAFE_TTL, wait: Duration::from_secs(1), ..Options::default() };
    let Started { runtime, stopper, .. } = start_runtime(&store, options);
    let elections: Vec<_> = (0..100)
        .map(|number| {
            let group = Group::new(&format!("group {number}")).expect("a good name");
            if number == 42 {
                server.command(&["SET", group.term(), "not a hash"]);
            }
            let (election, receivers) = add(&runtime, group);
            (Arc::clone(&election.shared), receivers)
        })
        .collect();

    let (_, receivers) = &elections[42];
    let error = receivers.error.recv_timeout(CAP).expect("the term key is no hash");
    assert_eq!(error.kind(), ErrorKind::Permanent, "{error}");
    let others =
        || elections.iter().enumerate().filter(|(number, _)| *number != 42).map(|(_, election)| election);
    for (shared, _) in others() {
        shared.wait(Some(CAP)).expect("leads");
    }
    let mut admin = server.admin();
    let before = traffic(&mut admin);
    let renewals = || others().map(|(shared, _)| shared.status().counters.renewals);
    let earlier: Vec<_> = renewals().collect();
    wait_until(|| renewals().zip(&earlier).all(|(now, earlier)| now > *earlier));
    let after = traffic(&mut admin);
    let (reads, scripts) = (after.reads - before.reads - 1, after.scripts - before.scripts);
    for (shared, receivers) in others() {
        assert!(shared.is_leader() && receivers.demote.is_empty() && receivers.error.is_empty());
    }
    assert!(reads < scripts, "{scripts} scripts came in {reads} reads: they are not pipelined");
    let clients = server.command(&["CLIENT", "LIST", "TYPE", "normal"]);
    assert_eq!(clients.text().matches("name=taskrunner").count(), 1, "{}", clients.text());

    stopper.stop().expect("released");
    assert_eq!(server.command(&["KEYS", "taskrunner:leader:*"]).list().len(), 0, "every lease is released");
}

/// What a server has been sent.
struct Traffic {
    /// How often it read from a connection, the question for these figures included.
    reads: u64,
    scripts: u64,
}

fn traffic(admin: &mut Admin) -> Traffic {
    let info = admin.command(&["INFO", "everything"]);
    let field = |name: &str| {
        let line = info.text().lines().find_map(|line| line.strip_prefix(name)).unwrap_or("0");
        let digits = line.split(|c: char| !c.is_ascii_digit()).find(|digits| !digits.is_empty());
        digits.and_then(|digits| digits.parse().ok()).expect("a number")
    };
    Traffic {
        reads: field("total_reads_processed:"),
        scripts: field("cmdstat_eval:calls=") + field("cmdstat_evalsha:calls=")
            - field("errorstat_NOSCRIPT:count="),
    }
}
