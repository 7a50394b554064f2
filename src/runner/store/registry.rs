//! The registry of a group's queues. Runners renew their queues with each poll, and clients those that they dispatch to.

pub(super) mod instances;
pub(super) mod poll;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use redis::{Value, cmd};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::reply::{array, int, malformed, pairs, text};
use super::{BoundedConnection, ChoreError, ChoreFence, DelayedSet, QueueStore, Script, Session, script};
use crate::base::{from_unix_ms, millis};
use crate::redis::{Outcome, Reply};
use crate::runner::error::{Error, ErrorKind};
use crate::runner::model::Retention;
use crate::runner::settings::{Queue, Settings};

const REGISTER: Script = script!("registry/register");
const READ_REGISTRY: Script = script!("registry/read_registry");
const FORGET_QUEUE: Script = script!("registry/forget_queue");

/// For how many ms after a runner's last poll its main queue counts as one.
const MAIN_LASTS: u64 = 30_000;

/// The queues of a group at one moment. Go and older releases register none.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    now_ms: u64,
    queues: BTreeMap<String, RegisteredQueue>,
}

#[derive(Debug)]
struct RegisteredQueue {
    used_ms: u64,
    /// 0 if it never was a main queue.
    main_ms: u64,
    /// `None` until a runner serves it.
    options: Option<RegisteredOptions>,
}

#[derive(Debug, Deserialize, Serialize)]
struct RegisteredOptions {
    delete_on_ack: bool,
    reclaim_delay_ms: u64,
    dead_max_age_ms: Option<u64>,
    dead_max_count: Option<u64>,
    spares_format_1: bool,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    results: BTreeMap<String, u64>,
    /// The longest time in ms and the largest number of finished tasks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    finished: Option<(Option<u64>, Option<u64>)>,
}

impl Registry {
    /// The queues by name, with their registered options.
    pub(crate) fn queues(&self) -> impl Iterator<Item = Queue> {
        self.names().filter_map(|name| self.get(name))
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.queues.keys().map(String::as_str)
    }

    pub(crate) fn get(&self, name: &str) -> Option<Queue> {
        let mut queue = Queue::named(name);
        let Some(options) = &self.queues.get(name)?.options else { return Some(queue) };
        queue.finished = options.finished.map(|(ms, max_count)| Retention {
            max_age: ms.map(Duration::from_millis),
            max_count,
            ..Retention::unlimited()
        });
        let reclaim_delay = Duration::from_millis(options.reclaim_delay_ms);
        Some(
            queue
                .delete_on_ack(options.delete_on_ack)
                .reclaim_delay(reclaim_delay)
                .with_results(&options.results),
        )
    }

    /// Like [`get`](Self::get), if a runner has registered the queue's options.
    pub(crate) fn served(&self, name: &str) -> Option<Queue> {
        self.get(name).filter(|_| self.queues[name].options.is_some())
    }

    /// By the server's clock.
    pub(crate) fn read_at(&self) -> Option<SystemTime> {
        from_unix_ms(self.now_ms)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The retention of the runners that serve a queue. `None` if none ever did.
    pub(crate) fn retention(&self, name: &str) -> Option<Retention> {
        let options = self.queues.get(name)?.options.as_ref()?;
        Some(Retention {
            max_age: options.dead_max_age_ms.map(Duration::from_millis),
            max_count: options.dead_max_count,
            spares_format_1: options.spares_format_1,
        })
    }

    /// How long ago a runner or client last renewed a queue.
    pub(crate) fn unused_for(&self, name: &str) -> Option<Duration> {
        Some(Duration::from_millis(self.now_ms.saturating_sub(self.queues.get(name)?.used_ms)))
    }

    /// The main queues that live runners serve, except those that [no older instance has](Queue::may_have_older_leader).
    pub(super) fn main_queues(&self) -> Vec<&str> {
        self.names().filter(|name| self.now_ms.abs_diff(self.queues[*name].main_ms) <= MAIN_LASTS).collect()
    }

    /// The same, including those of runners that are gone.
    pub(super) fn past_main_queues(&self) -> Vec<&str> {
        self.names().filter(|name| self.queues[*name].main_ms > 0).collect()
    }
}

impl Queue {
    /// Whether Go or an older release could be configured like this. Their leaders do not say which queue is theirs.
    pub(crate) fn may_have_older_leader(&self, group: &str) -> bool {
        self.has_prefix() || self.is_own(group)
    }
}

/// The registry of the group's queues.
pub(crate) struct RegistryStore<'a> {
    pub(super) session: Session<'a>,
}

impl RegistryStore<'_> {
    pub(crate) fn read(&mut self) -> Result<Registry, Error> {
        let key = self.session.keys.registry();
        self.session.store.parse_registry(self.session.send(&key, &READ_REGISTRY.eval(&[&key])), "read")
    }

    /// This queue with the options that its runners have registered, or with its own if those are unknown.
    pub(crate) fn with_registered_options(&mut self) -> Result<QueueStore, Error> {
        // A registration without queues only reads, and respects a producer's ACL.
        let reply = self.send_registration(self.session.call_limit() / 4, "[]");
        let registry = self.session.store.parse_registry(reply, "read").unwrap_or_default();
        self.session.store.sibling(
            registry.served(&self.session.store.name).as_ref().unwrap_or(&self.session.store.options),
        )
    }

    /// Registers this queue by name, within `limit`. Returns an empty registry after a failure that need not affect the
    /// queue itself: a refusal, or the outage of another cluster node.
    pub(crate) fn register(&mut self, limit: Duration) -> Result<Registry, Error> {
        let limit = if self.session.keys.is_cluster { limit / 4 } else { limit };
        match self.send_registration(limit, &json!([[&*self.session.store.name, false, ""]]).to_string()) {
            Err(error) if self.session.keys.is_cluster || error.outcome() == Outcome::Refused => {
                crate::base::log::debug!("could not register queue {:?}: {error}", self.session.store.name);
                Ok(Registry::default())
            }
            // No task was sent, whatever became of this call.
            reply => self
                .session
                .store
                .parse_registry(reply.map_err(|error| error.with_outcome(Outcome::NotSent)), "register"),
        }
    }

    /// Writes a runner's [`registration`](Self::registration) in a call of its own.
    pub(crate) fn register_runner(&mut self, queues: &str) -> Result<Registry, Error> {
        let reply = self.send_registration(self.session.call_limit(), queues);
        self.session.store.parse_registry(reply, "register")
    }

    /// The queue for delayed tasks that name none, if this is the leader's main queue. They come from older producers,
    /// which cannot have meant a queue that was added for a specialized instance.
    pub(crate) fn queue_of_older_producers(&mut self) -> Result<Arc<str>, Error> {
        let (own, may_be_theirs) = (
            Arc::clone(&self.session.store.name),
            self.session.store.options.may_have_older_leader(&self.session.keys.group),
        );
        if may_be_theirs && self.session.store.options.weight > 0 {
            return Ok(own);
        }
        let registered = self.read()?.queues.into_iter().filter(|(_, queue)| queue.main_ms > 0);
        if let Some((name, _)) = registered.max_by_key(|(name, queue)| (**name == *own, queue.main_ms)) {
            return Ok(name.into());
        }
        if may_be_theirs {
            return Ok(own);
        }
        let default = self.session.store.sibling(&Queue::default())?;
        match self
            .session
            .for_queue(&default)
            .is_nonzero("EXISTS", std::slice::from_ref(&default.keys.stream))
        {
            Ok(true) => Ok(default.name),
            Err(error) if error.kind() != ErrorKind::Permanent => Err(error),
            _ => Ok(own),
        }
    }

    /// Whether the queue has no task in any state, no schedule and no pause.
    pub(crate) fn is_queue_unused(&mut self) -> Result<bool, Error> {
        let keys = self.session.keys;
        let beside = [
            keys.retries(),
            keys.own_delayed(),
            keys.delayed_set(DelayedSet::Workflow),
            keys.limit_held(),
            keys.outbox(),
            keys.schedules(),
            keys.paused(),
        ];
        let mut any = |command, keys: &[String]| self.session.is_nonzero(command, keys);
        Ok(!any("EXISTS", &beside)?
            && !any("XLEN", std::slice::from_ref(&keys.stream))?
            && !any("XLEN", std::slice::from_ref(&keys.dead_letters))?)
    }

    fn send_registration(&mut self, limit: Duration, queues: &str) -> Reply {
        let key = self.session.keys.registry();
        self.session.connection.send_within(
            limit,
            &key,
            &REGISTER.eval_with(&[&key], &[queues, &self.session.keys.registry_channel()]),
        )
    }

    /// Removes this queue from the registry, unless it was used since `registry` was read. Returns whether it did.
    pub(crate) fn forget_queue(
        &mut self,
        fence: &ChoreFence<'_>,
        registry: &Registry,
    ) -> Result<bool, ChoreError> {
        let (key, name) = (self.session.keys.registry(), &*self.session.store.name);
        let mut eval = fence.eval(FORGET_QUEUE, &[&key]);
        eval.arg(name).arg(registry.queues.get(name).map_or(0, |queue| queue.used_ms));
        Ok(
            int(&fence
                .send(&mut self.session, &key, &eval, || format!("remove queue {name:?} from {key:?}"))?)
                == Some(1),
        )
    }
}

impl QueueStore {
    /// What a runner registers: its configured queues, and the `others` in which it has schedules.
    pub(crate) fn registration<'a>(
        &self,
        settings: &Settings,
        others: impl Iterator<Item = &'a str>,
    ) -> String {
        let (group, Retention { max_age, max_count, spares_format_1 }) =
            (&self.keys.group, settings.retention);
        let configured = settings.queues().enumerate().map(|(index, queue)| {
            let options = RegisteredOptions {
                delete_on_ack: queue.delete_on_ack,
                reclaim_delay_ms: millis(queue.reclaim_delay),
                dead_max_age_ms: max_age.map(millis),
                dead_max_count: max_count,
                spares_format_1,
                results: queue.results.clone(),
                finished: queue.finished.map(|it| (it.max_age.map(millis), it.max_count)),
            };
            let options = if queue.weight > 0 { json!(options).to_string() } else { String::new() };
            json!([
                queue.name_in(group),
                index == 0 && queue.weight > 0 && queue.may_have_older_leader(group),
                options
            ])
        });
        serde_json::Value::from_iter(configured.chain(others.map(|name| json!([name, false, ""]))))
            .to_string()
    }

    fn parse_registry(&self, reply: Reply, verb: &str) -> Result<Registry, Error> {
        reply
            .and_then(|reply| parse_registry_reply(reply).ok_or_else(malformed))
            .map_err(|error| Error::call(format!("{verb} the queues in {:?}", self.keys.registry()), error))
    }
}

/// Skips fields that are not entries of a queue.
pub(super) fn parse_registry_reply(reply: Value) -> Option<Registry> {
    let [now, fields] = array(reply)?;
    let queue = |(name, entry): (Value, Value)| {
        let mut parts = text(&entry)?.splitn(3, ' ');
        let (used_ms, main_ms) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let options = parts.next().and_then(|options| serde_json::from_str(options).ok());
        Some((text(&name)?.to_owned(), RegisteredQueue { used_ms, main_ms, options }))
    };
    Some(Registry {
        now_ms: text(&now)?.parse().ok()?,
        queues: pairs(fields)?.into_iter().filter_map(queue).collect(),
    })
}
