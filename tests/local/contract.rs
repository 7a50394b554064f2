//! What `Elector` and `Shards` both promise about callbacks and stopping. Every test runs against both.

mod clean_ups;
mod heartbeat;
mod interruptible;
mod order;
mod recovery;
mod returned_work;
mod services;
mod settled;
mod spawn;
mod stops;

use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, unbounded};
use harness::electors::{MS, SAFE_TTL, side_by_side};
use harness::warnings::warnings;
use harness::{CAP, Gate, eventually, in_own_process, wait_until};
use taskrunner::election::{
    Elector, Error, ErrorKind, Leadership, MemoryStore, Reason, Role, Shards, WorkResult, inspect,
    inspect_shards,
};

/// As a ttl, it makes even the safety margin longer than any test.
const HOUR: Duration = Duration::from_secs(3600);
/// The default of `wait_for_callbacks`, which is `true`, and its other value.
const WAITS: [Option<bool>; 2] = [None, Some(false)];

#[derive(Debug, PartialEq)]
enum Call {
    Promote(u64),
    Demote(u64, Reason),
}

/// The user's code. It can reach its own handle.
type Code = Arc<dyn Fn(&Weak<Handle>, &Leadership) + Send + Sync>;

fn code(body: impl Fn(&Weak<Handle>, &Leadership) + Send + Sync + 'static) -> Option<Code> {
    Some(Arc::new(body))
}

/// Code that blocks in each call, until the closure of one `gate.hold` has returned.
fn gated(gate: &Gate) -> Option<Code> {
    let gate = gate.clone();
    code(move |_, _| _ = gate.pass())
}

/// Code that blocks until the first value is dropped, and never again.
fn blocking() -> (impl Sized, Option<Code>) {
    let (unblock, blocked) = unbounded::<()>();
    (unblock, code(move |_, _| _ = blocked.recv_timeout(2 * CAP)))
}

/// An elector, or an instance with one shard.
#[derive(Clone)]
struct Program {
    is_sharded: bool,
    store: MemoryStore,
    ttl: Duration,
    wait: Duration,
    grace_period: Duration,
    heartbeat: Duration,
    waits: Option<bool>,
    has_on_promote: bool,
    on_promote: Option<Code>,
    on_demote: Option<Code>,
    lead: Option<Code>,
    service: Option<Service>,
}

/// A service whose value is its term.
#[derive(Clone)]
struct Service {
    start: Arc<ServiceStep>,
    stop: Arc<ServiceStep>,
}

type ServiceStep = dyn Fn(&Leadership) -> WorkResult + Send + Sync;

/// Runs a test against both handles, with each of these values of `wait_for_callbacks`.
fn for_both(waits: &[Option<bool>], test: impl Fn(Program) + Sync) {
    thread::scope(|scope| {
        for (is_sharded, waits) in waits.iter().flat_map(|&waits| [(false, waits), (true, waits)]) {
            let program = Program {
                is_sharded,
                store: MemoryStore::new(),
                ttl: HOUR,
                // The balancer withdraws from a shard that pauses. If the pause were as short as one of its rounds, that
                // could end the next term.
                wait: if is_sharded { 200 * MS } else { 10 * MS },
                grace_period: CAP,
                heartbeat: HOUR,
                waits,
                has_on_promote: true,
                on_promote: None,
                on_demote: None,
                lead: None,
                service: None,
            };
            let thread = thread::Builder::new().name(format!("sharded: {is_sharded}, waits: {waits:?}"));
            thread.spawn_scoped(scope, || test(program)).expect("a thread");
        }
    });
}

impl Program {
    fn start(&self) -> Instance {
        let own = Arc::<OnceLock<Weak<Handle>>>::default();
        let [promote, demote, lead] = [&self.on_promote, &self.on_demote, &self.lead].map(|code| {
            let (code, own) = (code.clone(), Arc::clone(&own));
            move |leadership: &Leadership| code.iter().for_each(|code| code(own.wait(), leadership))
        });
        let ((promoted, calls), (failed, errors), (begun, terms)) = (unbounded(), unbounded(), unbounded());
        let demoted = promoted.clone();
        macro_rules! start {
            ($builder:expr $(, $shard:pat)?) => {{
                let builder = $builder.ttl(self.ttl).wait(self.wait).jitter(Duration::ZERO);
                let builder = builder.grace_period(self.grace_period).heartbeat(self.heartbeat);
                let builder = self.waits.into_iter().fold(builder, |it, waits| it.wait_for_callbacks(waits));
                let builder = match self.lead {
                    Some(_) => builder.lead(move |$($shard,)? leadership| {
                        lead(&leadership);
                        Ok(())
                    }),
                    None => builder,
                };
                let builder = match self.service.clone() {
                    Some(Service { start, stop }) => builder.service(
                        move |$($shard,)? leadership| start(&leadership).map(|()| leadership),
                        move |leadership| stop(&leadership),
                    ),
                    None => builder,
                };
                let builder = match self.has_on_promote {
                    true => builder.on_promote(move |$($shard,)? leadership| {
                        promoted.send(Call::Promote(leadership.token())).ok();
                        begun.send(leadership.clone()).ok();
                        promote(&leadership);
                    }),
                    false => builder,
                };
                builder
                    .on_demote(move |$($shard,)? demotion| {
                        demoted.send(Call::Demote(demotion.token, demotion.reason)).ok();
                        // Only `on_promote` learns the real one.
                        demote(&terms.try_recv().unwrap_or_else(|_| Leadership::for_test(demotion.token)));
                    })
                    .on_error(move |$($shard,)? error| _ = failed.send(error))
                    .start()
                    .expect("valid options")
            }};
        }
        let handle = Arc::new(match self.is_sharded {
            true => Handle::Shards(Box::new(start!(Shards::builder(self.store.clone(), "job", ["only"]), _))),
            false => Handle::Elector(Box::new(start!(Elector::builder(self.store.clone(), "job")))),
        });
        own.set(Arc::downgrade(&handle)).expect("set once");
        Instance { handle, calls, errors }
    }

    /// Starts a second instance, once the first has told the group whether it holds the shard. Until then, the shard looks
    /// free, and could move back and forth between them.
    #[track_caller]
    fn start_beside(&self, first: &Instance) -> Instance {
        if let Handle::Shards(shards) = &*first.handle {
            shards.wait_until_ready(CAP).expect("the first instance is ready");
        }
        self.start()
    }

    /// The token of the lease in the store.
    fn lease(&self) -> Option<u64> {
        let leader = match self.is_sharded {
            true => inspect_shards(&self.store, "job").expect("it answers").shards.pop()?.leader,
            false => inspect(&self.store, "job").expect("it answers").leader,
        };
        leader?.token
    }
}

enum Handle {
    Elector(Box<Elector>),
    Shards(Box<Shards>),
}

macro_rules! either {
    ($handle:expr, $($call:tt)+) => {
        match $handle {
            Handle::Elector(it) => it.$($call)+,
            Handle::Shards(it) => it.$($call)+,
        }
    };
}

impl Handle {
    fn stop(&self) -> Result<(), Error> {
        either!(self, stop())
    }

    fn drain(&self) -> Result<(), Error> {
        either!(self, set_candidate(false))
    }

    /// Only an elector takes a pause and waits for the release. A shard steps down through its term.
    fn step_down(&self, pause: Duration) -> Result<(), Error> {
        match self {
            Self::Elector(elector) => elector.step_down(pause)?,
            Self::Shards(_) => self.leadership().expect("it leads").step_down(),
        }
        Ok(())
    }

    fn health(&self) -> Result<(), ErrorKind> {
        either!(self, health()).map_err(|error| error.kind())
    }

    fn health_error(&self) -> Option<String> {
        either!(self, health()).err().map(|error| error.to_string())
    }

    fn last_error(&self) -> Option<ErrorKind> {
        either!(self, status().last_error).map(|(error, _)| error.kind())
    }

    fn leadership(&self) -> Option<Leadership> {
        match self {
            Self::Elector(it) => it.leadership(),
            Self::Shards(it) => it.leadership("only"),
        }
    }
}

struct Instance {
    handle: Arc<Handle>,
    calls: Receiver<Call>,
    errors: Receiver<Error>,
}

impl Instance {
    #[track_caller]
    fn leads(&self) -> Leadership {
        eventually(CAP, || self.handle.leadership().ok_or("it does not lead"))
    }

    /// Waits until `on_promote` is called for the present term.
    #[track_caller]
    fn promoted(&self) -> Leadership {
        let leadership = self.leads();
        assert_eq!(self.next_call(), Call::Promote(leadership.token()));
        leadership
    }

    #[track_caller]
    fn next_call(&self) -> Call {
        self.calls.recv_timeout(CAP).expect("a callback is called")
    }

    #[track_caller]
    fn next_error(&self, kind: ErrorKind) -> String {
        let error = self.errors.recv_timeout(CAP).expect("an error is reported");
        assert_eq!(error.kind(), kind, "{error}");
        error.to_string()
    }
}
