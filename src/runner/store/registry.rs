//! The registry of a group's queues. Runners renew their queues with each poll, and clients those that they dispatch to.
//!
//! A runner's *main queue* is the first that it is configured with. Go instances have only that one,
//! and do not register it. A runner *serves* a queue if it runs its tasks, which it does if the queue's weight is above 0.

pub(super) mod instances;
pub(super) mod poll;
pub(super) mod queues;

use std::slice;
use std::sync::Arc;
use std::time::Duration;

use self::queues::client_registration;
use super::reply::{int, malformed};
use super::{ChoreError, ChoreFence, DelayedSet, QueueStore, Registry, Script, Session, script};
use crate::redis::{Outcome, Reply};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::settings::Queue;

const REGISTER: Script = script!("registry/register");
const READ_REGISTRY: Script = script!("registry/read_registry");
const FORGET_QUEUE: Script = script!("registry/forget_queue");

/// Much less than the day after which the leader forgets an unused queue.
const RENEW_AFTER: Duration = Duration::from_secs(60 * 60);

/// The registry of the group's queues.
pub(crate) struct RegistryStore<'a> {
    pub(super) session: Session<'a>,
}

impl RegistryStore<'_> {
    pub(crate) fn read(&mut self) -> Result<Registry, Error> {
        let key = self.session.keys.registry();
        let reply = self.session.send(&key, &READ_REGISTRY.eval(&[&key]));
        self.parse(reply, "read")
    }

    /// This queue with the options that its runners have registered, or with its own if those are unknown.
    pub(crate) fn with_registered_options(&mut self) -> Result<QueueStore, Error> {
        let registry = self.read_or_empty();
        let store = self.session.store;
        store.sibling(registry.served(&store.name).as_ref().unwrap_or(&store.options))
    }

    /// Reads the registry for a caller that can do without it. So this gets only a part of the time, and a failure counts as an
    /// empty registry.
    pub(crate) fn read_or_empty(&mut self) -> Registry {
        self.read_as_producer(self.session.call_limit() / 4).unwrap_or_default()
    }

    pub(crate) fn read_as_producer(&mut self, limit: Duration) -> Result<Registry, Error> {
        // A registration without queues only reads, and respects a producer's ACL.
        let read = client_registration(&[]);
        let reply = self.session.unconfirmed(|session| session.registry().send_registration(limit, &read));
        self.parse(reply, "read")
    }

    /// Registers this queue by name, within `limit`, and returns the registry. That is empty after a failure that need not
    /// affect the queue itself: a refusal, or the outage of another cluster node.
    pub(crate) fn register(&mut self, limit: Duration) -> Result<Registry, Error> {
        let store = self.session.store;
        self.register_names(&[&store.name], limit)
    }

    /// Like [`register`](Self::register), for any queues of the group.
    pub(super) fn register_names(&mut self, names: &[&str], limit: Duration) -> Result<Registry, Error> {
        let keys = self.session.keys;
        // On a cluster, the registry's node may hang while the queue's works. The caller then needs the remaining time.
        let limit = if keys.is_cluster { limit / 4 } else { limit };

        match self.send_registration(limit, &client_registration(names)) {
            Err(error) if keys.is_cluster || error.outcome() == Outcome::Refused => {
                crate::base::log::debug!("could not register the queues {names:?}: {error}");
                Ok(Registry::default())
            }
            // A client registers before it dispatches. So no task was sent, whatever became of this call.
            reply => self.parse(reply.map_err(|error| error.with_outcome(Outcome::NotSent)), "register"),
        }
    }

    /// Reads the registry, and registers this queue unless the leader is far from forgetting it. Unlike
    /// [`register`](Self::register), it returns every failure.
    pub(super) fn ensure_registered(&mut self) -> Result<Registry, Error> {
        let store = self.session.store;
        let registry = self.read()?;
        if registry.unused_for(&store.name).is_some_and(|unused_for| unused_for < RENEW_AFTER) {
            return Ok(registry);
        }
        let reply = self.send_registration(self.session.call_limit(), &client_registration(&[&store.name]));
        self.parse(reply, "register")
    }

    /// Writes a runner's [`registration`](queues::registration) in a call of its own.
    pub(crate) fn register_runner(&mut self, registration: &str) -> Result<Registry, Error> {
        let reply = self.send_registration(self.session.call_limit(), registration);
        self.parse(reply, "register")
    }

    /// The name of the queue for delayed tasks that name none. The leader calls this on its main queue.
    ///
    /// Such tasks come from Go producers, which know only one queue. The best guess at it is, in this order:
    ///
    /// 1. this queue, if Go could be configured with it and this instance serves it;
    /// 2. a queue that a runner has registered as its main one: this one, or else the most recent;
    /// 3. this queue, if Go could be configured with it;
    /// 4. the default queue, if its stream exists;
    /// 5. this queue.
    pub(crate) fn queue_of_go_producers(&mut self) -> Result<Arc<str>, Error> {
        let store = self.session.store;
        let own = Arc::clone(&store.name);
        let is_served = store.options.weight > 0;
        let suits_go = store.suits_go();
        if suits_go && is_served {
            return Ok(own);
        }
        if let Some(main) = self.read()?.latest_main_queue(&own) {
            return Ok(main.into());
        }
        if suits_go {
            return Ok(own);
        }

        // No runner has said which queue is theirs. If the default queue exists, it is that.
        let default = store.sibling(&Queue::default())?;
        let exists = self.session.for_queue(&default).any_exists(slice::from_ref(&default.keys.stream));
        match exists {
            Ok(true) => Ok(default.name),
            Err(error) if error.kind() != ErrorKind::Permanent => Err(error),
            // It does not exist, or asking again would not help, as when the ACL forbids its key.
            _ => Ok(own),
        }
    }

    /// Whether the queue has no task in any state, no schedule and no pause.
    pub(crate) fn is_queue_unused(&mut self) -> Result<bool, Error> {
        let keys = self.session.keys;
        let beside_stream = [
            keys.retries(),
            keys.own_delayed(),
            keys.delayed_set(DelayedSet::Workflow),
            // Tasks that a limit holds back.
            keys.limit_held(),
            // Messages for other queues that are not yet delivered.
            keys.outbox(),
            keys.schedules(),
            keys.paused(),
            // Only the leader deletes the copies of idempotency keys.
            keys.idempotency_ends(),
        ];

        // A stream still exists when it is empty.
        let is_used = self.session.any_exists(&beside_stream)?
            || self.session.has_entries(&keys.stream)?
            || self.session.has_entries(&keys.dead_letters)?;
        Ok(!is_used)
    }

    /// Removes this queue from the registry, unless it was used since `registry` was read. Returns whether it did.
    ///
    /// Only the leader does this: `fence` makes the script fail once its term has ended.
    pub(crate) fn forget_queue(
        &mut self,
        fence: &ChoreFence<'_>,
        registry: &Registry,
    ) -> Result<bool, ChoreError> {
        let key = self.session.keys.registry();
        let name = &*self.session.store.name;
        let mut eval = fence.eval(FORGET_QUEUE, &[&key]);
        let last_used_ms = registry.used_ms(name).unwrap_or(0);
        eval.arg(name).arg(last_used_ms);

        let reply =
            fence.send(&mut self.session, &key, &eval, || format!("remove queue {name:?} from {key:?}"))?;
        Ok(int(&reply) == Some(1))
    }

    /// Adds or renews the queues in `registration`, a JSON list. The reply has the whole registry.
    fn send_registration(&mut self, limit: Duration, registration: &str) -> Reply {
        let keys = self.session.keys;
        let key = keys.registry();
        let eval = REGISTER.eval_with(&[&key], &[registration, &keys.registry_channel()]);
        self.session.connection.send_within(limit, &key, &eval)
    }

    /// An error says "could not `verb` the queues in ...".
    fn parse(&self, reply: Reply, verb: &str) -> Result<Registry, Error> {
        reply.and_then(|reply| Registry::parse(reply).ok_or_else(malformed)).map_err(|error| {
            Error::call(format!("{verb} the queues in {:?}", self.session.keys.registry()), error)
        })
    }
}
