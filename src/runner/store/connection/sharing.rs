//! Calls that wait for a connection share its next round trip: those of a runner, and the writes of a client.
//!
//! Each queue has threads of its own, and on a single server they all use the same few connections. If their calls took turns,
//! each would wait for a round trip of every queue. So a caller that has to wait leaves its call in the pool's line. Whoever gets
//! the next connection sends the waiting calls along with its own, and passes their responses on. Writes also share
//! their wait for replicas, so a distant one caps no rate.

use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender, bounded};

use crate::base::Instant;
use crate::redis::{CallError, ErrorClass, Generation, Outcome, Request, Written};
use crate::runner::threads::StopSignal;

/// The most calls of any kind in one round trip. The server may run them all before it turns to another client.
pub(super) const MOST_CALLS: usize = 32;
/// The most bytes of those calls, including the text of their scripts. Every server accepts a command of this size, so none of
/// them can make it close the connection on the others.
pub(super) const MOST_BYTES: usize = 1 << 20;

/// When a call may be sent, and when it must end.
#[derive(Clone, Debug)]
pub(super) struct CallBounds {
    pub(super) end: Instant,
    /// How much earlier than `end` a shared round trip may time out.
    pub(super) slack: Duration,
    pub(super) stop: Arc<StopSignal>,
    /// The only generation in which it may be sent.
    pub(super) generation: Option<Generation>,
    /// `None` unless it waits for replicas.
    pub(super) confirmation: Option<Confirmation>,
}

/// What writes must have in common to share a wait for replicas.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Confirmation {
    pub(super) demanded: u32,
    /// Only on a cluster.
    pub(super) slot: Option<u16>,
}

/// Whether a request can go along with others without harming them.
pub(super) fn may_share(request: &Request) -> bool {
    request.has_plain_replies() && (1..MOST_BYTES).contains(&request.size())
}

impl CallBounds {
    /// Whether a round trip within these bounds also keeps `other`.
    pub(super) fn keeps(&self, other: &Self) -> bool {
        let is_in_time = self.end <= other.end && other.end <= self.end + other.slack;
        let is_alike = self.generation == other.generation && self.confirmation == other.confirmation;
        is_in_time && is_alike && Arc::ptr_eq(&self.stop, &other.stop)
    }
}

/// A call that another thread may send.
#[derive(Debug)]
pub(super) struct WaitingCall {
    pub(super) request: Request,
    pub(super) bounds: CallBounds,
    caller: Thread,
    response: Sender<Result<Written, CallError>>,
}

/// The response to a [`WaitingCall`].
pub(super) struct AwaitedResponse(Receiver<Result<Written, CallError>>);

impl WaitingCall {
    /// A call of the current thread.
    pub(super) fn new(request: &Request, bounds: &CallBounds) -> (Self, AwaitedResponse) {
        let (response, awaited) = bounded(1);
        let call =
            Self { request: request.clone(), bounds: bounds.clone(), caller: thread::current(), response };
        (call, AwaitedResponse(awaited))
    }
}

/// Takes the results of a round trip, or why there was none. Passes those of the `others` on, and returns the first.
pub(super) fn respond(
    others: Vec<WaitingCall>,
    results: Result<Vec<Written>, CallError>,
) -> Result<Written, CallError> {
    let mut results = results.map(Vec::into_iter);
    let mut next = || match &mut results {
        Ok(results) => Ok(results.next().expect("one result for each request")),
        Err(error) => Err(error.clone()),
    };
    let own = next();
    for other in others {
        // There is room for this one message, and the caller waits for it.
        other.response.try_send(next()).ok();
        other.caller.unpark();
    }
    own
}

impl AwaitedResponse {
    /// Waits for the thread that has taken the call. Its round trip [keeps](CallBounds::keeps) this call's bounds.
    pub(super) fn wait(self) -> Result<Written, CallError> {
        self.0.recv().unwrap_or_else(|_| {
            Err(CallError::new(
                Outcome::Unknown,
                ErrorClass::Transient,
                "the thread that sent it has panicked",
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use redis::{Value, cmd};
    use servers::{CAP, Proxy, Server, wait_until};

    use super::*;
    use crate::election::RedisStore;
    use crate::redis::Reply;
    use crate::runner::settings::Queue;
    use crate::runner::store::{BoundedConnection, QueueStore};

    /// Lets `count` threads call while the only connection is busy. Returns their replies, and how many round trips they took.
    fn call_while_busy(
        server: &Server,
        count: usize,
        call: impl Fn(usize, &mut BoundedConnection) -> Reply + Sync,
    ) -> (Vec<Reply>, u64) {
        let proxy = Proxy::to(server);
        let redis = RedisStore::open(&proxy.url()).expect("a good URL");
        let store = QueueStore::new(redis, "g", &Queue::default()).expect("good names");
        let mut first = store.blocking_connection(&Arc::default(), CAP);
        let pool = Arc::clone(&first.pool);
        let another = |_| BoundedConnection::new(Arc::clone(&pool), first.borrow_limit, &first.stop, CAP);
        let mut others = Vec::from_iter((0..count).map(another));
        first.send("key", &cmd("PING")).expect("it connects");

        proxy.hold();
        let before = proxy.traffic().round_trips;
        let replies = thread::scope(|scope| {
            scope.spawn(|| first.send("key", &cmd("PING")));
            wait_until(|| proxy.traffic().held > 0);
            let mut callers = Vec::new();
            for (number, connection) in others.iter_mut().enumerate() {
                let call = &call;
                callers.push(scope.spawn(move || call(number, connection)));
                wait_until(|| pool.waiting() == number + 1);
            }
            proxy.pass();
            Vec::from_iter(callers.into_iter().map(|caller| caller.join().expect("no panic")))
        });
        (replies, proxy.traffic().round_trips - before - 1)
    }

    #[test]
    #[ignore = "needs a server"]
    fn waiting_calls_share_round_trips_and_each_gets_its_own_reply() {
        let refused = 3;
        let (replies, round_trips) =
            call_while_busy(&Server::start(), MOST_CALLS + 1, |number, connection| {
                let amount = if number == refused { "no number".to_owned() } else { number.to_string() };
                connection.send("key", cmd("INCRBY").arg(number).arg(amount))
            });

        for (number, reply) in replies.into_iter().enumerate() {
            assert_eq!(reply.ok(), (number != refused).then_some(Value::Int(number as i64)));
        }
        assert_eq!(round_trips, 2);
    }

    #[test]
    fn a_round_trip_takes_no_call_whose_bounds_it_would_break() {
        let now = Instant::now();
        let own = CallBounds {
            end: now + CAP,
            slack: CAP / 4,
            stop: Arc::default(),
            generation: Some(1),
            confirmation: None,
        };
        assert!(own.keeps(&own));
        assert!(own.keeps(&CallBounds { end: own.end + Duration::from_secs(1), ..own.clone() }));

        assert!(!own.keeps(&CallBounds { end: now, ..own.clone() }));
        assert!(!own.keeps(&CallBounds { end: own.end + CAP / 2, ..own.clone() }));
        assert!(!own.keeps(&CallBounds { stop: Arc::default(), ..own.clone() }));
        assert!(!own.keeps(&CallBounds { generation: Some(2), ..own.clone() }));
        assert!(!own.keeps(&CallBounds { generation: None, ..own.clone() }));
        let confirmation = Some(Confirmation { demanded: 0, slot: None });
        assert!(!own.keeps(&CallBounds { confirmation, ..own.clone() }));
    }

    #[test]
    #[ignore = "needs a server"]
    fn a_script_that_the_server_has_lost_is_sent_again_without_the_other_requests() {
        let server = Server::start();
        let redis = RedisStore::open(&server.url()).expect("a good URL");
        let store = QueueStore::new(redis, "g", &Queue::default()).expect("good names");
        let mut connection = store.connection(&Arc::default(), CAP);
        let script = cmd("EVAL").arg("return redis.call('INCR', KEYS[1])").arg(1).arg("by script").take();
        let requests = [Request::one("by script", &script), Request::one("plain", cmd("INCR").arg("plain"))];

        // The script goes as a digest from the third call on.
        for round in 1..=5 {
            if round == 5 {
                server.command(&["SCRIPT", "FLUSH"]);
            }
            let replies = connection.send_each(&requests).into_iter().flatten().map(Result::ok);
            assert_eq!(Vec::from_iter(replies), [Some(Value::Int(round)), Some(Value::Int(round))]);
        }
        assert!(server.admin().calls("evalsha") >= 3);
    }
}
